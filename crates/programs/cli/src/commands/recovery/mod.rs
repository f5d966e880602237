//! Commands that read repositories and restore from them.

pub mod import;
pub mod repo;
pub mod restore;
