//! The file system model: inodes, extents, locks, quotas, snapshots and the changes that apply to them.

pub(crate) mod allowance;
pub(crate) mod attributes;
pub(crate) mod change;
pub(crate) mod extent;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod name;
pub(crate) mod path;
pub(crate) mod quota;
pub(crate) mod range;
pub(crate) mod removed;
pub(crate) mod snapshot;
