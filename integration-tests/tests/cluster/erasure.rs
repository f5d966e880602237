//! Erasure-coded files, read through a mount.

use std::fs;
use std::os::unix::fs::FileExt;

use testkit::cluster::{Cluster, eventually};

use crate::mount;
use crate::support::{files_under, write_random};

/// Overwrites every copy of some bytes on the volumes.
pub fn corrupt(cluster: &Cluster, bytes: &[u8]) {
    let volumes = cluster.nodes().iter().map(|node| node.dir().join("volume/segments"));
    let mut found = 0;
    for path in volumes.flat_map(|volume| files_under(&volume)) {
        // Compaction may delete a segment meanwhile.
        let Ok(file) = fs::File::options().read(true).write(true).open(&path) else { continue };
        let stored = fs::read(&path).unwrap_or_default();
        for (at, _) in stored.windows(bytes.len()).enumerate().filter(|(_, window)| *window == bytes) {
            file.write_all_at(&vec![0; bytes.len()], at as u64).unwrap();
            found += 1;
        }
    }
    assert!(found > 0);
}

#[test]
fn mount_reads_past_a_corrupt_shard_and_a_lost_node() {
    const LENGTH: usize = 4 << 20;
    /// A short last block stays replicated.
    const UNCODED_MAX: usize = 128 << 10;
    if !mount::can_mount() {
        return;
    }
    let cluster = Cluster::formed(3).unwrap();
    let cli = cluster.cli(1);
    cli.ok("pool set default --erasure 2+1 --erasure-after 0s --erasure-without-backup");
    for name in ["corrupt", "degraded"] {
        write_random(&cluster.path(name), LENGTH);
        cli.ok(&format!("fs put DIR/{name} /{name}"));
    }
    let is_coded = |path: &str| {
        let coded = cli.json(&["fs", "stat", path])["placement"]["coded_bytes"]["2+1"].as_u64();
        coded.is_some_and(|bytes| bytes as usize + UNCODED_MAX > LENGTH)
    };
    eventually("the files to be coded", || is_coded("/corrupt") && is_coded("/degraded"));
    corrupt(&cluster, &fs::read(cluster.path("corrupt")).unwrap()[1000..1032]);

    let mut fixture = mount::Fixture::of(cluster);
    fixture.mount("mounted", &[]);
    fixture.shell("cmp corrupt mounted/corrupt");
    fixture.cluster.node(3).kill().unwrap();
    fixture.shell("cmp -i 3000000 -n 4000 degraded mounted/degraded; cmp degraded mounted/degraded");
}
