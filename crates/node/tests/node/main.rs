//! Real daemons on loopback, asked through the protocol by the crate `client`.

#![expect(
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    reason = "the harness of tests fails by panics as the tests do"
)]
#![expect(clippy::disallowed_methods, reason = "tests look at real files and processes from outside")]

mod appending;
mod audit;
mod backups;
mod broken_disks;
mod comparing;
mod daemons;
mod damaged_state;
mod doors;
mod ending;
mod fetching;
mod files;
mod forming;
mod full_disk;
mod holders;
mod holding;
mod joining;
mod kills;
mod little_room;
mod moving;
mod open_files;
mod orphans;
mod overwriting;
mod placement;
mod quotas;
mod refusals;
mod repairing;
mod requests;
mod secrets;
mod sites;
mod slow_way;
mod snapshots;
mod space;
mod standstill;
mod two_volumes;
mod unidentified;
