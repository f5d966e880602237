//! The command line itself.

mod every_command;
mod guides;
mod node_names;
mod terminal;
