//! Tests that drive daemons through the `client` crate, on virtual time.

#![cfg(test)]
#![allow(clippy::disallowed_methods, reason = "tests spawn tasks and inspect real files")]
#![recursion_limit = "256"]

mod api;
mod backup;
mod blocks;
mod files;
mod harness;
mod lifecycle;
mod proxy;
