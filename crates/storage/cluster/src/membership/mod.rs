//! Cluster membership: the state of each node, which nodes vote in Raft, and which users are revoked
//! (docs/protocols/storage-cluster.md#failure-detection).
//!
//! Administrators and the failure detector only change a [`NodeState`]. Controllers on the leader then move replicas and
//! votes to match, and finally unregister what has been drained for removal.

mod admin;
mod controller;
mod detector;
mod disks;
mod force;
mod node_state;
mod plan;
mod replacement;
mod revision_gap;
mod revocations;
mod take_back;
mod volume_monitor;
mod voters;

pub use admin::{NodeAdmin, drain_progress};
pub use controller::MembershipController;
pub use detector::FailureDetector;
pub use disks::{Disk, DiskMonitor};
pub use force::{continue_alone, running_nodes};
pub use node_state::{Health, Mode, NodeState, NodeStates, Outage, down_timeout};
pub use placement::Disposition;
pub use replacement::Replacement;
pub(crate) use revision_gap::{GAP, skip_to, unknown_session};
pub use revocations::{RevocationSync, SessionCloser, close_sessions_without_owner};
pub use take_back::TakeBack;
pub use volume_monitor::VolumeMonitor;
