//! Flips one bit in each kind of file that a node keeps.

use std::path::{Path, PathBuf};

use runtime::Files;

use crate::harness::{Daemons, content, get, put, simulate};

/// Logged once for each repair of the log or state.
const REPAIRING: &str = "the metadata is damaged; ";

/// The files that are damaged together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Round {
    /// Files that have a second copy, can be derived, or are not needed.
    Small,
    /// The second copies, and the blocks.
    Copies,
    Tables,
    Manifest,
    Log,
}

/// Returns the round of a file, given relative to the node's disk. A new kind of file must be added here.
fn round_of(path: &str) -> Option<Round> {
    let parts: Vec<_> = path.split('/').collect();
    Some(match parts[..] {
        ["data", "raft", "damaged", ..] | ["data", "scratch", ..] => return None,
        // Each start removes these. Their tables are hard links to those of the store.
        ["data", "raft", "state", dir, _] if dir.starts_with("checkpoint-") => return None,
        [.., name] if name.ends_with(".copy") => Round::Copies,
        ["volume", "segments", _] | ["volume", "metadata", ..] => Round::Copies,
        ["data", "raft", "log", _] => Round::Log,
        ["data", "raft", "state", _, name] if name.ends_with(".sst") => Round::Tables,
        ["data", "raft", "state", _, name] if name.starts_with("MANIFEST") => Round::Manifest,
        ["data", "raft", "state", ..]
        | ["data", "raft", "vote" | "committed" | "marks" | "membership" | "incomplete"]
        | ["data", "identity.toml" | "raft.marker" | "tokens.toml" | "clock.toml" | "notified.json" | "console.pem"]
        | ["data", "member-keys"]
        | ["data", "syslog.position" | "syslog-files.position" | "forced.marker"]
        | ["data", "keystore", _]
        | ["volume", "volume" | "owner" | "revision" | "scrub" | "gone" | "lock"]
        | ["volume", "index", _] => Round::Small,
        _ => panic!("no round damages {path}"),
    })
}

fn files_under(dir: &Path) -> Vec<PathBuf> {
    let entries = Files::real().list(dir).unwrap().into_iter();
    entries.flat_map(|entry| if entry.kind.is_dir() { files_under(&entry.path) } else { vec![entry.path] }).collect()
}

/// A file's path and former content.
struct Flipped {
    path: PathBuf,
    intact: Vec<u8>,
}

/// Flips a bit in each of the round's files on the first node, which is stopped.
fn flip(daemons: &Daemons, round: Round, is_alone: bool) -> Vec<Flipped> {
    let files = Files::real();
    let disk = daemons.home(0).join("disk");
    let mut flipped = Vec::new();
    for path in files_under(&disk) {
        let intact = files.read(&path).unwrap();
        let Some(used) = intact.iter().rposition(|byte| *byte != 0) else { continue };
        let name = path.strip_prefix(&disk).unwrap().to_str().unwrap();
        if round_of(name) != Some(round) {
            continue;
        }
        // Only a backup has another copy of a lone node's blocks, so its segments are damaged in the header.
        let is_at_start = matches!(round, Round::Tables | Round::Manifest) || (is_alone && name.ends_with(".segment"));
        let at = if is_at_start { 10 } else { used / 2 };
        files.open_update(&path).unwrap().write_all_at(at as u64, &[intact[at] ^ 1]).unwrap();
        flipped.push(Flipped { path, intact });
    }
    assert!(!flipped.is_empty(), "{round:?}");
    flipped
}

/// Waits until the first node has started for the last time, after `repairs` repairs in all.
async fn wait_for_start(daemons: &Daemons, repairs: usize) {
    let started = || async {
        let log = daemons.log(0);
        let latest = log.rsplit("rejecting new requests").next().unwrap();
        let is_started = log.matches(REPAIRING).count() == repairs && latest.contains("scrubbed the metadata");
        if is_started { Ok(()) } else { Err(latest.to_owned()) }
    };
    daemons.until("the node has repaired itself", started).await;
}

/// Damages the first node in each round, and checks that it repairs itself and then reads and writes all files.
async fn survives(daemons: &mut Daemons, rounds: &[Round], is_alone: bool) {
    let formed = daemons.ready(0).await;
    let bytes = |number: usize| content(number as u64, 100_000);
    let mut repairs = 0;
    for (number, &round) in rounds.iter().enumerate() {
        put(&daemons.client(0).await.open_session("test").await.unwrap(), &number.to_string(), &bytes(number)).await;
        assert!(daemons.terminate(0).await.success());
        let flipped = flip(daemons, round, is_alone);
        daemons.spawn(0);
        repairs += usize::from(!matches!(round, Round::Small | Round::Copies));
        wait_for_start(daemons, repairs).await;

        let client = daemons.client(0).await;
        for written in 0..=number {
            let name = written.to_string();
            assert!(daemons.until("the file is read", || get(&client, &name)).await == bytes(written), "{round:?}");
        }
        for Flipped { path, intact } in flipped.iter().filter(|file| file.path.parent().unwrap().ends_with("keystore"))
        {
            assert!(Files::real().read(path).unwrap() == *intact, "{}", path.display());
        }
        let status = daemons.ready(0).await;
        assert_eq!((status.answered_by, status.nodes.len()), (formed.answered_by, formed.nodes.len()));
        assert!(status.nodes.iter().all(|node| node.metadata_damage.is_empty()), "{status:?}");
    }
    assert!(daemons.terminate(0).await.success());
    let store = namespace::Store::open(daemons.state_store(0)).expect("the state opens");
    let faults = store.view().expect("open a view").check().expect("run the check");
    assert!(faults.is_empty(), "{faults:?}");
}

/// What a lone node cannot repair by itself is in the test of the runbooks.
#[test]
fn lone_node_repairs_a_flipped_bit_in_each_kind_of_file() {
    simulate(async || {
        let mut daemons = Daemons::start(1);
        daemons.form().await;
        survives(&mut daemons, &[Round::Small, Round::Copies, Round::Tables, Round::Manifest, Round::Log], true).await;
    });
}

/// The repair of the log shortens it, so the state must then come from its copy.
#[test]
fn node_with_peers_repairs_a_flipped_bit_in_each_kind_of_file() {
    simulate(async || {
        let mut daemons = Daemons::start(3);
        daemons.form().await;
        survives(&mut daemons, &[Round::Small, Round::Copies, Round::Manifest, Round::Log, Round::Tables], false).await;
        assert!(daemons.log(0).contains("from its copy on a volume"));
    });
}
