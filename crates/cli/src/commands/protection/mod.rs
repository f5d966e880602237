//! Commands for snapshots and backups.

pub mod backup;
pub mod policy;
pub mod read_key;
pub mod retention;
pub mod settings;
pub mod site;
pub mod snapshot;
