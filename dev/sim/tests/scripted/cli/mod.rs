//! The command line.

mod node_names;
mod streams;
mod terminal;
