//! Snapshots and the differences between them.

mod diffs;
mod directories;
mod lifecycle;
mod space;
