//! Cluster membership: which nodes vote in Raft, which take over from a lost node, and which users are revoked.

mod controller;
mod plan;
mod replacement;
mod revocations;

pub use controller::MembershipController;
pub use replacement::{Replacement, plan_replacement};
pub use revocations::RevocationSync;
