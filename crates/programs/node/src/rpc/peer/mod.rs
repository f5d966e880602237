//! Services that nodes call on each other. The `Work` service is in the `backup` crate.

pub mod enrolment;
mod keys;
mod liveness;
mod probes;
mod raft;
mod replicas;

use std::sync::Arc;

use crate::daemon::Daemon;

/// Implements all of these services.
pub struct PeerService {
    pub daemon: Arc<Daemon>,
}
