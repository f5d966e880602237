//! Services that nodes call on each other.

pub mod enrolment;
mod keys;
mod raft;
mod work;

pub use self::enrolment::EnrolmentService;
pub use self::keys::KeysService;
pub use self::raft::RaftService;
pub use self::work::WorkService;
