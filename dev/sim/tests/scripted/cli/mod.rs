//! The command line.

mod advice;
mod every_command;
mod node_names;
mod problems;
mod streams;
mod terminal;
