//! Files, through the CLI, the API and share links.

mod api;
mod commands;
mod leases;
mod paths;
mod sessions;
mod sharing;
mod trees;
