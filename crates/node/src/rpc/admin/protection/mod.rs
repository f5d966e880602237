//! Services for snapshots, backups and their sites.

pub mod backups;
pub mod policies;
pub mod repositories;
pub mod restores;
pub mod schedules;
pub mod sites;
pub mod snapshots;
pub mod tiering;
pub mod verification;
