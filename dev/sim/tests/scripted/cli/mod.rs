//! The command line.

mod every_command;
mod node_names;
mod streams;
mod terminal;
