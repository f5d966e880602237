//! Random kills under write load: acknowledged files survive and the state stays consistent.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use client::{Client, ClientError};
use runtime::{Clock, Seed};
use types::{Create, Lin, Name};

use crate::harness::{Daemons, content, get, new_file};

/// The default suits a normal test run; override with `HOLDFAST_KILLS`.
const KILLS: u64 = 2;
const WRITERS: u64 = 3;
/// A third of the files need more than one write of 1 MiB.
const LENGTH_MAX: u64 = 3 << 19;
const KILL_AFTER_MS_MAX: u64 = 1500;
const DOWN_MS_MAX: u64 = 1000;

/// An acknowledged file and the seed of its content.
struct Written {
    name: String,
    seed: u64,
    length: usize,
}

async fn write(session: &client::Session, file: &Written) -> Result<(), ClientError> {
    let name = Name::new(file.name.clone()).expect("a name");
    let mut writer = session.write_file(Create::new(Lin::ROOT, name, new_file()));
    for (index, part) in content(file.seed, file.length).chunks(1 << 20).enumerate() {
        writer.write((index as u64) << 20, part).await?;
    }
    writer.finish().await.map(drop)
}

/// Writes files until `stop` is set, and returns the acknowledged ones.
async fn write_files(client: Client, writer: u64, seed: Seed, stop: &AtomicBool) -> Vec<Written> {
    let session = client.open_session("kills").await.expect("a session");
    let mut acknowledged = Vec::new();
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let length = usize::try_from(1 + seed.below(LENGTH_MAX)).expect("fits in usize");
        let file = Written { name: format!("{writer}-{number}"), seed: seed.u64(), length };
        // A failed write promises nothing.
        if write(&session, &file).await.is_ok() {
            acknowledged.push(file);
        }
    }
    acknowledged
}

/// Kills and restarts a node `kills` times: in turn the leader and a random follower.
async fn kill_and_restart(daemons: &mut Daemons, kills: u64, seed: &Seed) {
    let clock = Clock::real();
    for kill in 0..kills {
        let after_leader = if kill.is_multiple_of(2) { 0 } else { 1 + seed.below(2) };
        let number = (daemons.leader().await + usize::try_from(after_leader).expect("fits in usize")) % 3;
        clock.sleep(Duration::from_millis(seed.below(KILL_AFTER_MS_MAX))).await;
        daemons.kill(number);
        clock.sleep(Duration::from_millis(seed.below(DOWN_MS_MAX))).await;
        daemons.spawn(number);
        daemons.ready(number).await;
    }
}

/// Runs the namespace check on the state store of a stopped node.
fn assert_consistent(daemons: &Daemons, number: usize) {
    let store = namespace::Store::open(daemons.state_store(number)).expect("the state opens");
    let faults = store.view().expect("open a view").check().expect("run the check");
    assert!(faults.is_empty(), "node {number}: {faults:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn kills_under_load_lose_no_acknowledged_file() {
    let seed = testkit::seed();
    let mut daemons = Daemons::start(3);
    daemons.form().await;
    let mut clients = Vec::new();
    for _ in 0..WRITERS {
        clients.push(daemons.client_of_all().await);
    }

    let stop = AtomicBool::new(false);
    let writing = futures::future::join_all((0..WRITERS).zip(clients).map(|(writer, client)| {
        let seed = seed.child(&format!("writer {writer}"));
        write_files(client, writer, seed, &stop)
    }));
    let killing = async {
        kill_and_restart(&mut daemons, testkit::number("HOLDFAST_KILLS", KILLS), &seed.child("kills")).await;
        stop.store(true, Ordering::Relaxed);
    };
    let (written, ()) = futures::future::join(writing, killing).await;

    let written: Vec<Written> = written.into_iter().flatten().collect();
    println!("{} files were acknowledged", written.len());
    assert!(!written.is_empty());
    for reader in 0..3 {
        let client = daemons.client(reader).await;
        for file in &written {
            let read = daemons.until("the file is read", || get(&client, &file.name)).await;
            assert!(read == content(file.seed, file.length), "{} through node {reader}", file.name);
        }
    }
    for reader in 0..3 {
        // The last nodes have no quorum, so the exit status is ignored.
        daemons.terminate(reader);
        assert_consistent(&daemons, reader);
    }
}
