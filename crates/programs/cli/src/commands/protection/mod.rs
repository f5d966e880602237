//! Commands for snapshots and backups.

pub mod backup;
pub mod policy;
pub mod settings;
pub mod site;
pub mod snapshot;
pub mod tiering_keys;
