//! Snapshots and the differences between them.

mod diffs;
mod lifecycle;
mod space;
