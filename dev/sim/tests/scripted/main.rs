//! End-to-end tests on virtual time, in a single binary to save link time.

#![cfg(test)]
#![recursion_limit = "256"]
#![allow(clippy::disallowed_methods, reason = "tests use real files")]

mod backup;
mod cli;
mod cluster;
mod files;
mod nfs;
mod recovery;
mod remedies;
mod repository;
mod security;
mod services;
mod support;
