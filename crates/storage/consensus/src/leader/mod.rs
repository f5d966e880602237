//! Leader duties beyond replication: heartbeats, leadership transfer, stall detection and membership changes.
//!
//! Two related behaviours are set in openraft's configuration. A restarted leader must win a new election, because it
//! may have lost entries that it had already replicated. A leader without a quorum stops sending heartbeats for two
//! election timeouts at a time, so that the followers it still reaches are free to vote.

pub(crate) mod membership;
mod stall;
mod timers;
mod transfer;

pub(crate) use membership::MembershipChanger;
pub(crate) use transfer::LeaderTransfer;
