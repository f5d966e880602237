//! Nodes that start, stop and crash.

mod bootstrap;
mod kills;
mod open_files;
