//! End-to-end tests with real processes, in a single binary to save link time.

#![allow(clippy::disallowed_methods, reason = "tests use real files and processes")]

#[cfg(test)]
mod access;
#[cfg(test)]
mod addresses;
#[cfg(test)]
mod backup;
#[cfg(test)]
mod cli;
#[cfg(test)]
mod cluster;
#[cfg(test)]
mod console;
#[cfg(test)]
mod files;
#[cfg(test)]
mod mount;
#[cfg(test)]
mod nfs;
#[cfg(test)]
mod recovery;
#[cfg(test)]
mod repository;
#[cfg(test)]
mod security;
#[cfg(test)]
mod support;
