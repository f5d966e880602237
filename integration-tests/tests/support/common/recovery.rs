//! The cluster whose backups a test recovers, and the content of its bucket.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::{Cli, Cluster, write_random};

/// Returns the content of every file below a directory.
pub fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths
        .flat_map(|path| if path.is_dir() { contents(&path) } else { [(path.clone(), fs::read(path).unwrap())].into() })
        .collect()
}

/// Starts a cluster with a site in `DIR/bucket`, and runs commands on it.
pub fn start_old(lines: &[&str]) -> (Cluster, Cli) {
    let cluster = Cluster::formed(1).unwrap();
    let admin = cluster.cli(1);
    fs::create_dir(cluster.path("bucket")).unwrap();
    admin.add_site("file://DIR/bucket");
    write_random(&admin.dir().join("block"), 300_000);
    admin.all_ok(lines);
    (cluster, admin)
}
