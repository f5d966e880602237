//! Services that nodes call on each other. The `Work` service is in the `backup` crate.

pub mod enrolment;
mod keys;
mod raft;

pub use self::enrolment::EnrolmentService;
pub use self::keys::KeysService;
pub use self::raft::RaftService;
