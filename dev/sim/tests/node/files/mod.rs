//! Files, and the state that belongs to sessions.

mod appending;
mod attribution;
mod caching;
mod conflicts;
mod defragmenting;
mod headroom;
mod kinds;
mod leases;
mod lost_locks;
mod moves;
mod overwriting;
mod permissions;
mod quotas;
mod recycle_bins;
mod replay;
mod rescue;
mod server;
mod sessions;
mod snapshots;
mod streams;
mod updates;
mod virtual_disks;
