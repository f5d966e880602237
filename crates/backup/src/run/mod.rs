//! One run of a backup policy.
//!
//! A job is a state machine in the replicated state (crate `namespace`); this crate performs its I/O. The [`crate::Runner`] on
//! each node starts a [`coordinator`] for the jobs assigned to it, and a [`worker`] for every job.
//!
//! 1. **Start.** One Raft operation picks the coordinator, issues its fencing token, takes the snapshot, and finds the
//!    base: the last backup that the policy committed to the site.

pub(crate) mod coordinator;
pub(crate) mod dedup;
pub(crate) mod plan;
pub(crate) mod rpc;
pub(crate) mod worker;
