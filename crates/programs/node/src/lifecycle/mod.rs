//! The life of the process: startup, bootstrapping or joining a cluster, starting the member's tasks, and shutdown.

mod background;
mod bootstrap;
mod certificate;
mod commands;
mod conversion;
mod file_access;
mod first_start;
mod force;
mod import_disks;
mod jobs;
mod join;
mod member;
mod member_keys;
mod polling;
mod previous;
mod removal;
pub mod repair;
mod sealed_keystore;
mod shutdown;
mod startup;
mod volumes;

pub use startup::{run, run_embedded};
