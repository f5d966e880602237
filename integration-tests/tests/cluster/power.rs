//! Simultaneous power loss on all nodes, which discards unsynced data. Checks that acknowledged writes are durable,
//! and that blocks are durable before the metadata that references them.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use runtime::Seed;
use serde_json::{Value, json};
use testkit::cluster::{Cli, Cluster, wait_for};

use crate::support::LossyDisk;

const NODES: usize = 3;
/// Default number of power losses; `HOLDFAST_ROUNDS` overrides it. The second one follows a purge of the Raft logs.
const ROUNDS: u64 = 1;
const RECOVERY_DEADLINE: Duration = Duration::from_secs(120);
/// Files acknowledged per node before each power loss, so that there is data to lose: two of each length.
const FILES_PER_ROUND: usize = 6;

/// Small segments force frequent block index flushes, and a short Raft log forces purges.
const SETTINGS: &str = "[blocks]\nsegment_mib = 1\n[metadata]\nlog_entries = 1000\n";
/// The exit code after which a request may be retried.
const UNAVAILABLE: i32 = 6;

/// Acknowledged files and their lengths.
type Acknowledged = BTreeMap<String, usize>;

/// Returns incompressible contents unique to `path`.
fn content(path: &str, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    Seed::fixed(0).child(path).fill(&mut bytes);
    bytes
}

/// Writes files through one node until `stop` is set, and returns those that were acknowledged.
fn put_until(stop: &AtomicBool, cli: &Cli, dir: &Path, label: &str, enough: &dyn Fn()) -> Acknowledged {
    let mut acknowledged = Acknowledged::new();
    for number in 0_usize.. {
        if stop.load(Ordering::Acquire) {
            break;
        }
        // Inline, one block, and more than one segment.
        let length = [100, 50_000, 1_200_000][number % 3];
        let path = format!("/{label}-{number}");
        let local = dir.join(format!("local-{label}"));
        fs::write(&local, content(&path, length)).unwrap();
        if cli.try_ok(&["fs", "put", &local.display().to_string(), &path]).is_ok() {
            acknowledged.insert(path, length);
        }
        if acknowledged.len() == FILES_PER_ROUND {
            enough();
        }
    }
    acknowledged
}

/// Cuts the power during writes through every node, and returns the acknowledged files.
fn write_until_power_loss(cluster: &mut Cluster, disks: &mut [LossyDisk], round: u64, seed: &Seed) -> Acknowledged {
    let stop = AtomicBool::new(false);
    let clis: Vec<_> = (1..=NODES).map(|node| cluster.cli(node)).collect();
    let dir = cluster.dir().to_owned();
    std::thread::scope(|scope| {
        let (sender, enough) = std::sync::mpsc::sync_channel(NODES);
        let writers: Vec<_> = (1..=NODES)
            .zip(&clis)
            .map(|(node, cli)| {
                let sender = sender.clone();
                let stop = &stop;
                let dir = &dir;
                let enough = move || sender.try_send(()).unwrap_or_default();
                scope.spawn(move || put_until(stop, cli, dir, &format!("round-{round}-node-{node}"), &enough))
            })
            .collect();
        let waited = (0..NODES).try_for_each(|_| enough.recv_timeout(RECOVERY_DEADLINE));
        for node in 1..=NODES {
            cluster.node(node).kill().unwrap();
        }
        stop.store(true, Ordering::Release);
        waited.expect("writes succeed through every node");
        let acknowledged = writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect();
        for disk in disks {
            disk.lose_power(seed);
        }
        acknowledged
    })
}

/// Writes until every node has purged its first log segment, so that those entries survive only in the state store.
/// The log is purged only up to the flushed state (docs/protocols/storage-cluster.md#write-ahead-log).
fn write_until_the_logs_are_purged(cluster: &mut Cluster) {
    let first_segment = |node| {
        let segments = fs::read_dir(cluster.node(node).dir().join("data/raft/log")).unwrap();
        segments.map(|segment| segment.unwrap().path()).min().unwrap()
    };
    let first_segments: Vec<_> = (1..=NODES).map(first_segment).collect();
    // Inline files fill the first segment, and each directory adds a later entry.
    let tree = cluster.path("inline");
    fs::create_dir(&tree).unwrap();
    (0..600).for_each(|number| fs::write(tree.join(number.to_string()), [7; 4000]).unwrap());
    cluster.cli(1).ok(&["fs", "put", "-r", &tree.display().to_string(), "/inline"]);
    let mut paths = (0..).map(|number| format!("/directory-{number}"));
    let purged = wait_for("a purge on every node", 5 * RECOVERY_DEADLINE, || {
        let arguments: Vec<_> = ["fs", "mkdir"].map(String::from).into_iter().chain(paths.by_ref().take(100)).collect();
        cluster.cli(1).try_ok(&arguments).map_err(|error| error.to_string())?;
        let remaining = first_segments.iter().find(|segment| segment.exists());
        remaining.map_or(Ok(()), |segment| Err(format!("{} still exists", segment.display())))
    });
    purged.unwrap();
}

/// Only the first definite answer counts, because a file that appears later means a stale read
/// (docs/protocols/storage-cluster.md#linearizable-reads).
fn check_files(cluster: &Cluster, acknowledged: &Acknowledged) {
    for (number, (path, length)) in acknowledged.iter().enumerate() {
        let cli = cluster.cli(number % NODES + 1);
        let read = wait_for("an answer", RECOVERY_DEADLINE, || {
            let read = cli.run(&["fs", "cat", path]);
            if read.code == Some(UNAVAILABLE) { Err(read.stderr) } else { Ok(read) }
        });
        let read = read.unwrap();
        assert!(read.stdout == content(path, *length), "{path} is not what was put: {}", read.stderr);
    }
}

/// Checks that all nodes have the same state and no missing replicas.
fn check_nodes(cluster: &mut Cluster) {
    let healthy = wait_for("healthy volumes", RECOVERY_DEADLINE, || {
        let status = cluster.cli(1).try_json("cluster status").map_err(|error| error.to_string())?;
        let is_healthy = |node: &Value| {
            let has_none = |what: &str| node[what] == 0 || node[what] == json!([]);
            node["reachable"] == true
                && ["missing_replicas", "damaged_blocks", "unreconciled_volumes", "failed_volumes"]
                    .into_iter()
                    .all(has_none)
        };
        if status["nodes"].as_array().unwrap().iter().all(is_healthy) { Ok(()) } else { Err(status.to_string()) }
    });
    healthy.unwrap();
    let equal = wait_for("equal states", RECOVERY_DEADLINE, || {
        let digests: Vec<_> = (1..=NODES).map(|node| cluster.node(node).metric("holdfast_raft_state_digest")).collect();
        let are_equal = digests.iter().all(|digest| digest.is_some() && *digest == digests[0]);
        if are_equal { Ok(()) } else { Err(format!("{digests:?}")) }
    });
    equal.unwrap();
}

#[test]
fn power_loss_on_all_nodes_loses_no_acknowledged_write() {
    let seed = testkit::seed();
    // Two disks for each node: its data directory and its volume.
    let mut disks = match (0..2 * NODES).map(|_| LossyDisk::new()).collect::<Result<Vec<_>, _>>() {
        Err(error) if error.is_unavailable() => return testkit::skip(&error.to_string()),
        disks => disks.unwrap(),
    };
    let mut unused = disks.iter();
    let mut cluster = Cluster::start_prepared(NODES, |node| {
        node.configure(SETTINGS).unwrap();
        for name in ["data", "volume"] {
            symlink(unused.next().unwrap().dir(), node.dir().join(name)).unwrap();
        }
    })
    .unwrap();
    cluster.form().unwrap();
    let rounds = testkit::rounds(ROUNDS);
    let mut acknowledged = Acknowledged::new();
    for round in 1..=rounds {
        if round == 2 {
            write_until_the_logs_are_purged(&mut cluster);
        }
        acknowledged.extend(write_until_power_loss(&mut cluster, &mut disks, round, &seed));
        for node in 1..=NODES {
            cluster.node(node).start().unwrap();
        }
        cluster.wait_until_ready().unwrap();
        check_files(&cluster, &acknowledged);
        check_nodes(&mut cluster);
    }
    assert!(acknowledged.len() as u64 >= rounds * (NODES * FILES_PER_ROUND) as u64);
    cluster.destroy().unwrap();
}
