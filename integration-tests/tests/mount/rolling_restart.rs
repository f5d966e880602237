//! The procedure of `docs/upgrades.md`, under load.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use testkit::cluster::{Cluster, wait_for};

use super::Fixture;

const DEADLINE: Duration = Duration::from_secs(120);
/// Between two files, to leave the processor to other tests.
const PAUSE: Duration = Duration::from_millis(500);

/// Returns contents that are too long to be stored inline.
fn contents(number: u64) -> Vec<u8> {
    format!("{number:8}").repeat(1000).into_bytes()
}

/// Writes files through one mount and reads each through the other, until the sender of `stop` is dropped.
fn load(dir: &Path, acknowledged: &AtomicU64, stop: &mpsc::Receiver<()>) {
    while stop.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
        let number = acknowledged.load(Ordering::Relaxed);
        let mut file = File::create_new(dir.join(format!("a/{number}"))).unwrap();
        file.write_all(&contents(number)).and_then(|()| file.sync_all()).unwrap();
        assert!(fs::read(dir.join(format!("b/{number}"))).unwrap() == contents(number), "file {number}");
        acknowledged.fetch_add(1, Ordering::Relaxed);
    }
}

/// Restarts each node during a backup. `more_files` returns once the load has made progress.
fn restart_all(cluster: &mut Cluster, more_files: impl Fn()) {
    let admin = cluster.cli_without_cluster().clone();
    let limit = |rate| admin.ok(&["policy", "update", "all", "--bandwidth-limit", rate]);
    admin.ok("node maintenance n1 --wait");
    for node in 1..=3 {
        // At this rate the backup is still running when the node stops.
        limit("100");
        admin.ok("backup run all --full --detach");
        assert!(admin.json("job show")["finished"].is_null());
        assert!(cluster.node(node).terminate(DEADLINE).unwrap().unwrap().success());
        limit("1GiB");
        more_files();

        // Asked too early, the next node waits for this one.
        let next = node % 3 + 1;
        let mut command = cluster.cli(next).command(&["node", "maintenance", &format!("n{next}"), "--wait"]);
        let mut waiting = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let mut reasons = BufReader::new(waiting.stderr.take().unwrap()).lines().map(Result::unwrap);
        assert!(reasons.any(|reason| reason.contains("no quorum")));

        cluster.node(node).start().unwrap();
        cluster.cli(node).ok("cluster status --wait");
        cluster.cli(node).ok(&["node", "resume", &format!("n{node}")]);
        assert!(waiting.wait().unwrap().success(), "{:?}", reasons.collect::<Vec<_>>());
        assert_eq!(admin.json("job wait")["phase"], "succeeded");
    }
    admin.ok("node resume n1");
}

#[test]
fn no_operation_fails_and_no_write_is_lost() {
    let Some(mut fixture) = Fixture::new(3, &["a", "b"]) else { return };
    fixture.shell(
        "holdfast cluster status
        echo 'correct horse battery' > passphrase && mkdir bucket
        holdfast site add cloud file://$PWD/bucket --passphrase-file passphrase
        holdfast repo kit cloud --passphrase-file passphrase --output kit
        holdfast policy create all --site cloud /
        head -c 1M /dev/urandom | tee large > a/large",
    );
    let dir = fixture.cluster.dir().to_owned();
    let acknowledged = AtomicU64::new(0);
    let count = || acknowledged.load(Ordering::Relaxed);
    std::thread::scope(|scope| {
        let (_running, stop) = mpsc::channel();
        let dir = &dir;
        let acknowledged = &acknowledged;
        let writer = scope.spawn(move || load(dir, acknowledged, &stop));
        restart_all(&mut fixture.cluster, || {
            let wanted = count() + 3;
            let poll = || if count() >= wanted || writer.is_finished() { Ok(()) } else { Err(count()) };
            wait_for("writes without the node", DEADLINE, poll).unwrap();
        });
    });

    fixture.shell(
        "holdfast fs get -r / copy && cmp large copy/large
        holdfast restore --kit kit restored && cmp large restored/large
        holdfast fsck",
    );
    for number in 0..count() {
        assert!(fs::read(dir.join(format!("copy/{number}"))).unwrap() == contents(number), "file {number}");
    }
    let cli = fixture.cluster.cli(1);
    wait_for("full redundancy", DEADLINE, || cli.try_ok("cluster status --check")).unwrap();
    let status = cli.json("cluster status");
    for node in status["nodes"].as_array().unwrap() {
        assert_eq!(node["version"], env!("CARGO_PKG_VERSION"));
        assert_eq!(node["format_level"], types::encoding::FORMAT_LEVEL);
    }
}
