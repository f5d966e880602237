//! The command line itself.

mod demo;
mod every_command;
mod guides;
mod terminal;
