//! Files, through the CLI.

mod commands;
mod leases;
mod paths;
mod sessions;
mod sharing;
mod trees;
mod undo;
