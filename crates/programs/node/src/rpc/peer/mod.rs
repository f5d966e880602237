//! Services that nodes call on each other. The `Work` service is in the `backup` crate.

pub mod enrolment;
mod keys;
mod liveness;
mod probes;
mod raft;
mod replicas;

pub use self::enrolment::EnrolmentService;
pub use self::keys::KeysService;
pub use self::liveness::LivenessService;
pub use self::probes::ProbesService;
pub use self::raft::RaftService;
pub use self::replicas::ReplicasService;
