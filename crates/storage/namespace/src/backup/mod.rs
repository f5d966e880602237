//! Backup configuration and job state: sites, policies, schedules and jobs.
//!
//! This module only records decisions; the `backup` crate performs the I/O. [`job_state`] is the pure transition
//! function, including the commit protocol, and [`job`] applies it to the store.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is committed")]

pub mod destinations;
pub mod job;
mod job_state;
mod maintenance;
pub mod minimum_retention;
pub mod policy;
pub mod schedule;
pub mod site;
