//! Files, through the CLI.

mod commands;
mod defragment;
mod directory_snapshots;
mod homes;
mod leases;
mod paths;
mod sessions;
mod sharing;
mod tree_deletion;
mod trees;
mod undo;
