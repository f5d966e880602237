//! Services for snapshots, backups and their sites.

mod policies;
mod protect;
mod repositories;
mod restores;
mod schedules;
mod sites;
mod snapshots;
mod tiering;
pub mod verification;
