//! Files, through the CLI, the API and share links.

mod api;
mod commands;
mod names;
mod sessions;
mod sharing;
mod trees;
