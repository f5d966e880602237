//! Writing a backup: coalescing and compacting its runs, reusing the objects of failed jobs, and copying it from other sites.

pub(crate) mod checkpoint;
pub(crate) mod coalesce;
pub(crate) mod compaction;
pub(crate) mod copy;
pub(crate) mod resume;
