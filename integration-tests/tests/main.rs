//! End-to-end tests with real processes, in a single binary to save link time.

#![allow(clippy::disallowed_methods, reason = "tests use real files and processes")]

#[cfg(test)]
mod access;
#[cfg(test)]
mod apply;
#[cfg(test)]
mod backup_sets;
#[cfg(test)]
mod backups;
#[cfg(test)]
mod billing;
#[cfg(test)]
mod clocks;
#[cfg(test)]
mod command_line;
#[cfg(test)]
mod console;
#[cfg(test)]
mod continuous;
#[cfg(test)]
mod copies;
#[cfg(test)]
mod every_command;
#[cfg(test)]
mod failing_disk;
#[cfg(test)]
mod failover;
#[cfg(test)]
mod failures;
#[cfg(test)]
mod files;
#[cfg(test)]
mod files_api;
#[cfg(test)]
mod fsck;
#[cfg(test)]
mod guides;
#[cfg(test)]
mod leases;
#[cfg(test)]
mod lossy_disk;
#[cfg(test)]
mod membership;
#[cfg(test)]
mod monitoring;
#[cfg(test)]
mod mount;
#[cfg(test)]
mod nfs;
#[cfg(test)]
mod node_names;
#[cfg(test)]
mod paths;
#[cfg(test)]
mod placement;
#[cfg(test)]
mod power;
#[cfg(test)]
mod rebalancing;
#[cfg(test)]
mod recovery;
#[cfg(test)]
mod repository;
#[cfg(test)]
mod schedules;
#[cfg(test)]
mod sessions;
#[cfg(test)]
mod sharing;
#[cfg(test)]
mod sites;
#[cfg(test)]
mod tiering;
#[cfg(test)]
mod upgrades;
