//! Nodes whose wall clocks a test sets.

use std::fs;
use std::path::{Path, PathBuf};

use testkit::cluster::{Cluster, Daemon};

/// A node's wall clock, faked with libfaketime.
pub struct WallClock {
    setting: PathBuf,
}

impl WallClock {
    fn install(node: &mut Daemon, library: &Path) -> Self {
        let clock = Self { setting: node.dir().join("clock") };
        clock.set_offset(0);
        node.set_variable("LD_PRELOAD", library);
        node.set_variable("FAKETIME_TIMESTAMP_FILE", &clock.setting);
        node.set_variable("FAKETIME_NO_CACHE", "1");
        // Setting the wall clock must not affect timeouts.
        node.set_variable("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        node.set_variable("NO_FAKE_STAT", "1");
        clock
    }

    /// Offsets the clock from real time.
    pub fn set_offset(&self, hours: i32) {
        let new = self.setting.with_extension("new");
        fs::write(&new, format!("{hours:+}h\n")).unwrap();
        fs::rename(new, &self.setting).unwrap();
    }
}

/// Forms a cluster with TOML tables appended to its nodes' configurations, and returns it with their clocks. Skips the test
/// without libfaketime.
pub fn nodes_with_clocks(nodes: usize, tables: &str) -> Option<(Cluster, Vec<WallClock>)> {
    let dirs = fs::read_dir("/usr/lib").unwrap().map(|entry| entry.unwrap().path());
    let Some(library) = dirs.map(|dir| dir.join("faketime/libfaketimeMT.so.1")).find(|path| path.exists()) else {
        testkit::skip("libfaketime is not installed");
        return None;
    };
    let mut clocks = Vec::new();
    let prepare = |node: &mut Daemon| {
        node.configure(tables).unwrap();
        clocks.push(WallClock::install(node, &library));
    };
    let mut cluster = Cluster::start_prepared(nodes, prepare).unwrap();
    // libfaketime leaks these files when a process is killed. Running processes keep them open.
    for pid in (1..=nodes).filter_map(|node| cluster.node(node).pid()) {
        let _ = fs::remove_file(format!("/dev/shm/faketime_shm_{pid}"));
        let _ = fs::remove_file(format!("/dev/shm/sem.faketime_sem_{pid}"));
    }
    cluster.form().unwrap();
    Some((cluster, clocks))
}
