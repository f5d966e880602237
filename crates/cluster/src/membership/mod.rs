//! Cluster membership: which nodes vote in Raft, which take over from a lost node, and which users are revoked.

mod controller;
mod node_state;
mod plan;
mod revocations;

pub use controller::MembershipController;
pub use node_state::{Health, Mode, NodeState, NodeStates, Outage, down_timeout};
pub use placement::Disposition;
pub use revocations::RevocationSync;
