//! The life of the process: startup, bootstrapping or joining a cluster, starting the member's tasks, and shutdown.

mod background;
mod bootstrap;
pub mod candidate;
mod certificate;
mod commands;
mod file_access;
mod force;
mod join;
mod member;
mod readiness;
mod removal;
mod shutdown;
mod startup;
mod volumes;

pub use certificate::client_identity;
pub use startup::run;
