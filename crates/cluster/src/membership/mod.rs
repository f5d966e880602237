//! Cluster membership: which nodes vote in Raft, and which take over from a lost node.

mod controller;
mod plan;
mod replacement;

pub use controller::MembershipController;
pub use replacement::{Replacement, plan_replacement};
