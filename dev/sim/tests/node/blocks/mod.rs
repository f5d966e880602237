//! The data path: writes to replicas, fetches, repair and garbage collection.

mod failed_volumes;
mod fetching;
mod full_disk;
mod low_space;
mod orphans;
mod placement;
pub mod repair;
mod replica_writes;
mod routing;
mod space;
mod two_volumes;
