//! The command line itself.

mod demo;
mod guides;
mod terminal;
