//! Files, through the CLI.

mod commands;
mod paths;
