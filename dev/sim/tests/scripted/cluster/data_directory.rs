//! A data directory that small files have filled.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use runtime::{FileHook, FileOperation, Space};
use sim::cluster::patient::wait_for;
use sim::cluster::{Cluster, simulate, sleep};

use crate::support::write_random;

const MIB: u64 = 1 << 20;
const RESERVE_MIB: u64 = 16;
/// What the files may take.
const ROOM: u64 = 2 * MIB;
/// Small enough to be stored in the namespace.
const FILE_BYTES: usize = 4000;
const BATCH_FILES: u64 = 128;
/// The interval at which a node reclaims space, and a little more.
const RECLAIM_TIME: Duration = Duration::from_secs(11);

/// A file system that holds nothing but one directory.
struct SmallDisk {
    dir: PathBuf,
    total: u64,
}

impl FileHook for SmallDisk {
    fn before(&self, _: FileOperation, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn space(&self, path: &Path) -> Option<Space> {
        path.starts_with(&self.dir)
            .then(|| Space { free: self.total.saturating_sub(used(&self.dir)), total: self.total })
    }
}

/// Returns the bytes of the files below `dir`, in which hard links share those of their file.
fn used(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let bytes = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => used(&entry.path()),
        Ok(metadata) => metadata.len() / metadata.nlink().max(1),
        Err(_) => 0,
    };
    entries.map(bytes).sum()
}

/// Adds files until they are refused even after the nodes have purged their logs, and returns their bytes.
fn fill(cluster: &Cluster) -> u64 {
    let cli = cluster.cli(1);
    for batch in 0..20 {
        let local = cluster.path(&format!("batch-{batch}"));
        fs::create_dir_all(&local).unwrap();
        (0..BATCH_FILES).for_each(|file| write_random(&local.join(format!("{batch}-{file}")), FILE_BYTES));
        // A node measures its free space four times a second.
        sleep(Duration::from_millis(300));
        if cli.try_ok(&format!("fs put -r DIR/batch-{batch} /files/{batch}")).is_err() {
            sleep(RECLAIM_TIME);
            if cli.try_ok(&format!("fs mkdir /files/probe-{batch}")).is_err() {
                return cli.json("fs df")["used_bytes"].as_u64().unwrap();
            }
        }
    }
    panic!("the data directory is still not full");
}

fn deleting_small_files_frees_their_space(nodes: usize) {
    simulate(|| {
        let cluster = Cluster::formed_with(nodes, &format!("[metadata]\nreserve_mib = {RESERVE_MIB}\n")).unwrap();
        let cli = cluster.cli(1);
        cli.ok("fs mkdir /files");
        for node in cluster.nodes() {
            let dir = node.dir().join("data");
            node.machine().set_file_hook(Arc::new(SmallDisk { total: used(&dir) + RESERVE_MIB * MIB + ROOM, dir }));
        }
        let stored = fill(&cluster);
        cli.fails("fs mkdir /more", "below its reserve");
        let tables = |node: &sim::cluster::Daemon| used(&node.dir().join("data/raft/state"));
        let full: Vec<_> = cluster.nodes().iter().map(tables).collect();

        cli.ok("fs rm -r /files");
        wait_for("space for a directory", Duration::from_mins(1), || cli.try_ok("fs mkdir /more")).unwrap();
        sleep(RECLAIM_TIME);
        for (node, full) in cluster.nodes().iter().zip(full) {
            assert!(tables(node) + stored / 2 < full, "{stored} bytes were deleted; {} of {full} remain", tables(node));
            assert!(!node.log().contains("installed a Raft snapshot"), "the log was purged too far");
        }
    });
}

#[test]
fn lone_node_is_writable_after_its_small_files_are_deleted() {
    deleting_small_files_frees_their_space(1);
}

#[test]
fn three_nodes_are_writable_after_their_small_files_are_deleted() {
    deleting_small_files_frees_their_space(3);
}
