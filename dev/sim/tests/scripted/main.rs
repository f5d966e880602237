//! End-to-end tests on virtual time, in a single binary to save link time.

#![cfg(test)]
#![allow(clippy::disallowed_methods, reason = "tests use real files")]

mod cli;
mod cluster;
mod files;
mod services;
