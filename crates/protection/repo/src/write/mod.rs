//! Writing a backup: coalescing and compacting its runs, reusing the objects of failed jobs, and copying it from other sites.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is committed")]

pub(crate) mod checkpoint;
pub(crate) mod coalesce;
pub(crate) mod compaction;
pub(crate) mod copy;
pub(crate) mod resume;
