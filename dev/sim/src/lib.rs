//! Runs real nodes and clients in one thread on virtual time. One program and one seed always give the same run.
//!
//! A [`World`] has [`Machine`]s on a simulated network, and each runs [`Process`]es. Product code reaches them through
//! `runtime::host`, which exists only with debug assertions. Libraries reach them through replaced C functions. [`Nodes`] forms
//! a cluster, and the [`Trace`] records what happens. A [`random`] run applies [`faults`] to [`workloads`], and ends with the
//! [`checkers`].

#![allow(clippy::disallowed_methods, reason = "this crate implements what `runtime` offers to other crates")]
#![allow(clippy::print_stderr, reason = "a failed run explains itself")]
#![recursion_limit = "256"]

mod access;
pub mod checkers;
pub mod cluster;
pub mod disk;
pub mod faults;
mod interpose;
mod locks;
mod metadata;
mod net;
mod nodes;
mod roles;
mod run;
pub mod scenarios;
pub mod services;
mod trace;
pub mod workloads;
mod world;
mod years;

pub use access::access;
pub use disk::{Drive, Image, Trouble};
pub use interpose::{cpu_time, end_on_closed_pipe};
pub use locks::locks;
pub use metadata::{data_files, metadata};
pub use net::DEFAULT_LATENCY;
pub use nodes::Nodes;
pub use roles::roles;
pub use run::{Bug, FAULT_NAMES, Fault, Length, Run, Workload, backups, disks, images, random, streams};
pub use trace::Trace;
pub use world::{Failure, Machine, Options, Process, World};
pub use years::{Life, years};
