//! Work on a whole repository: the consistency check, the inventory of its objects and blocks, and prune.

pub(crate) mod check;
pub(crate) mod inventory;
pub(crate) mod prune;
