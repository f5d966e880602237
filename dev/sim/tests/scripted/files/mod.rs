//! Files, through the CLI.

mod commands;
mod defragment;
mod directory_snapshots;
mod leases;
mod paths;
mod sessions;
mod sharing;
mod trees;
mod undo;
