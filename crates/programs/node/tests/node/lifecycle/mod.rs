//! Nodes that start, join, stop, crash and lose their state.

mod bootstrap;
mod kills;
mod open_files;
