//! File I/O: reading, creating, overwriting, appending and cloning.

pub(crate) mod append;
pub(crate) mod clone;
pub(crate) mod full_tails;
pub(crate) mod random_access;
pub(crate) mod reader;
pub(crate) mod restore_paths;
pub(crate) mod small;
pub(crate) mod temporary;
pub(crate) mod update;
pub(crate) mod writer;
