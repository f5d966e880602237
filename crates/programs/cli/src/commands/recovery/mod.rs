//! Commands that read repositories and restore from them.

mod dry_run;
pub mod import;
pub mod repo;
pub mod restore;
pub mod thaw;
