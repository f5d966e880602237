//! Services that nodes call on each other.

pub mod enrolment;
mod keys;
mod liveness;
mod raft;
mod replicas;
mod work;

pub use self::enrolment::EnrolmentService;
pub use self::keys::KeysService;
pub use self::liveness::LivenessService;
pub use self::raft::RaftService;
pub use self::replicas::ReplicasService;
pub use self::work::WorkService;
