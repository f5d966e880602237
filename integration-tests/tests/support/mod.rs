//! Helpers that tests of several areas use. The cluster fixture and the CLI's helpers are in `testkit::cluster`.

pub mod accounts;
mod clocks;
mod lease_holder;
mod lossy_disk;
mod webhook;

use std::fs;
use std::path::{Path, PathBuf};

use testkit::cluster::Cli;
use testkit::compare::{CompareOptions, compare};

pub use clocks::{WallClock, cluster_with_clocks, nodes_with_clocks};
pub use lease_holder::{Holder, create};
pub use lossy_disk::LossyDisk;
pub use webhook::{Webhook, assert_complete};

/// The configuration of a node that sends alerts without much delay.
pub const PROMPT_ALERTS: &str = "[alerts]\ninterval_seconds = 1\n";

/// Asserts that two trees are equal, with their metadata.
#[track_caller]
pub fn assert_same(left: &Path, right: &Path) {
    assert_eq!(compare(left, right, CompareOptions::default()).unwrap().differences, []);
}

/// Writes a file of random bytes.
pub fn write_random(path: &Path, length: usize) {
    let mut bytes = vec![0; length];
    // Files with different names must differ, since a backup would store the same bytes once.
    testkit::seed().child(&path.file_name().unwrap().to_string_lossy()).fill(&mut bytes);
    fs::write(path, bytes).unwrap();
}

/// Returns the files below a directory, sorted.
pub fn files_under(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut pending = vec![dir.to_owned()];
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() { pending.push(path) } else { found.push(path) }
        }
    }
    found.sort();
    found
}

/// Returns the names of the live snapshots with a prefix, oldest first.
pub fn snapshots(cli: &Cli, prefix: &str) -> Vec<String> {
    let live = cli.rows("snapshot list").into_iter().filter(|snapshot| snapshot["state"] == "live");
    live.map(|snapshot| snapshot["name"].as_str().unwrap().to_owned()).filter(|name| name.starts_with(prefix)).collect()
}
