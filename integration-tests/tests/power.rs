//! The power goes on all nodes at once, and with it everything that was not synced (laws 1 and 2).

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use runtime::Seed;
use serde_json::{Value, json};
use testkit::cluster::{Cli, Cluster, wait_for};

use crate::lossy_disk::LossyDisk;

const NODES: usize = 3;
/// As many as fit into a run of all tests; `HOLDFAST_ROUNDS` asks for more.
const CUTS: u64 = 2;
const RECOVERY_DEADLINE: Duration = Duration::from_secs(120);
/// Files that must have been acknowledged before the power goes, so that each cut has something to lose.
const FILES_BEFORE_A_CUT: usize = 12;

/// Segments are closed all the time, with which the index of blocks is flushed; and the log is short.
const SETTINGS: &str = "[blocks]\nsegment_mib = 1\n[metadata]\nlog_entries = 1000\n";
/// The exit code that promises nothing.
const UNAVAILABLE: i32 = 6;

/// Files that the cluster has acknowledged, each with its length.
type Acknowledged = BTreeMap<String, usize>;

/// Bytes that do not compress, and that no other file has.
fn content(path: &str, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    Seed::fixed(0).child(path).fill(&mut bytes);
    bytes
}

/// Puts files through one node until it is told to stop or the node is gone; gives those that were acknowledged.
fn put_until(stop: &AtomicBool, cli: &Cli, dir: &Path, label: &str, enough: &dyn Fn()) -> Acknowledged {
    let mut acknowledged = Acknowledged::new();
    for number in 0_usize.. {
        if stop.load(Ordering::Acquire) {
            break;
        }
        // Inline, one block, more than a segment.
        let length = [100, 50_000, 1_200_000][number % 3];
        let path = format!("/{label}-{number}");
        let local = dir.join(format!("local-{label}"));
        fs::write(&local, content(&path, length)).unwrap();
        if cli.ok(&["fs", "put", &local.display().to_string(), &path]).is_ok() {
            acknowledged.insert(path, length);
        }
        if acknowledged.len() == FILES_BEFORE_A_CUT {
            enough();
        }
    }
    acknowledged
}

/// Cuts the power while every node is being written through; gives what was acknowledged before.
fn write_until_the_power_goes(cluster: &mut Cluster, disks: &mut [LossyDisk], cut: u64, seed: &Seed) -> Acknowledged {
    let stop = AtomicBool::new(false);
    let (clis, dir): (Vec<_>, _) = ((1..=NODES).map(|node| cluster.cli(node)).collect(), cluster.dir().to_owned());
    std::thread::scope(|scope| {
        let (sender, enough) = std::sync::mpsc::sync_channel(NODES);
        let writers: Vec<_> = (1..=NODES)
            .zip(&clis)
            .map(|(node, cli)| {
                let (sender, stop, dir) = (sender.clone(), &stop, &dir);
                let enough = move || sender.try_send(()).unwrap_or_default();
                scope.spawn(move || put_until(stop, cli, dir, &format!("cut-{cut}-node-{node}"), &enough))
            })
            .collect();
        let waited = (0..NODES).try_for_each(|_| enough.recv_timeout(RECOVERY_DEADLINE));
        for node in 1..=NODES {
            cluster.node(node).kill().unwrap();
        }
        stop.store(true, Ordering::Release);
        waited.expect("files are put through every node");
        let acknowledged = writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect();
        for disk in disks {
            disk.lose_power(seed);
        }
        acknowledged
    })
}

/// Writes until every node has removed the first segment of its log: from then on the state store alone has what was there
/// (rule P5).
fn write_until_the_logs_are_purged(cluster: &mut Cluster) {
    let first_segment = |node| {
        let segments = fs::read_dir(cluster.node(node).dir().join("data/raft/log")).unwrap();
        segments.map(|segment| segment.unwrap().path()).min().unwrap()
    };
    let first_segments: Vec<_> = (1..=NODES).map(first_segment).collect();
    // Inline files fill that segment, and each directory is an entry behind it.
    let tree = cluster.path("inline");
    fs::create_dir(&tree).unwrap();
    (0..600).for_each(|number| fs::write(tree.join(number.to_string()), [7; 4000]).unwrap());
    cluster.cli(1).ok(&["fs", "put", "-r", &tree.display().to_string(), "/inline"]).unwrap();
    let mut paths = (0..).map(|number| format!("/directory-{number}"));
    let purged = wait_for("a purge on every node", 5 * RECOVERY_DEADLINE, || {
        let words: Vec<_> = ["fs", "mkdir"].map(String::from).into_iter().chain(paths.by_ref().take(100)).collect();
        cluster.cli(1).ok(&words).map_err(|error| error.to_string())?;
        let left = first_segments.iter().find(|segment| segment.exists());
        left.map_or(Ok(()), |segment| Err(format!("{} is there", segment.display())))
    });
    purged.unwrap();
}

/// The first answer counts: a file that is not there now and is there later was read too old (rule P4).
fn check_files(cluster: &Cluster, acknowledged: &Acknowledged) {
    for (number, (path, length)) in acknowledged.iter().enumerate() {
        let cli = cluster.cli(number % NODES + 1);
        let read = wait_for("an answer", RECOVERY_DEADLINE, || {
            let read = cli.run(&["fs", "cat", path]).unwrap();
            if read.code == Some(UNAVAILABLE) { Err(read.stderr) } else { Ok(read) }
        });
        let read = read.unwrap();
        assert!(read.stdout == content(path, *length), "{path} is not what was put: {}", read.stderr);
    }
}

/// All nodes have written the same, and each has all blocks that it should have.
fn check_nodes(cluster: &mut Cluster) {
    let whole = wait_for("whole volumes", RECOVERY_DEADLINE, || {
        let status = cluster.cli(1).json(&["cluster", "status"]).map_err(|error| error.to_string())?;
        let is_whole = |node: &Value| {
            let has_none = |what: &str| node[what] == 0 || node[what] == json!([]);
            node["reachable"] == true
                && ["missing_copies", "damaged_blocks", "unreconciled_volumes", "failed_volumes"]
                    .into_iter()
                    .all(has_none)
        };
        if status["nodes"].as_array().unwrap().iter().all(is_whole) { Ok(()) } else { Err(status.to_string()) }
    });
    whole.unwrap();
    let equal = wait_for("equal states", RECOVERY_DEADLINE, || {
        let digests: Vec<_> = (1..=NODES).map(|node| cluster.node(node).figure("holdfast_raft_state_digest")).collect();
        let are_equal = digests.iter().all(|digest| digest.is_some() && *digest == digests[0]);
        if are_equal { Ok(()) } else { Err(format!("{digests:?}")) }
    });
    equal.unwrap();
}

#[test]
fn nothing_acknowledged_is_lost_when_the_power_goes_on_all_nodes_at_once() {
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
    let (cuts, mut acknowledged) = (testkit::rounds(CUTS), Acknowledged::new());
    for cut in 1..=cuts {
        if cut == 2 {
            write_until_the_logs_are_purged(&mut cluster);
        }
        acknowledged.extend(write_until_the_power_goes(&mut cluster, &mut disks, cut, &seed));
        for node in 1..=NODES {
            cluster.node(node).start().unwrap();
        }
        cluster.wait_until_ready().unwrap();
        check_files(&cluster, &acknowledged);
        check_nodes(&mut cluster);
    }
    assert!(acknowledged.len() as u64 >= cuts * (NODES * FILES_BEFORE_A_CUT) as u64);
    cluster.destroy().unwrap();
}
