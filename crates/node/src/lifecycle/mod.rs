//! The life of the process: startup, bootstrapping or joining a cluster, starting the member's tasks, and shutdown.

mod background;
mod bootstrap;
pub mod candidate;
mod commands;
mod file_access;
mod join;
mod member;
mod shutdown;
mod startup;

pub use startup::run;
