//! Tiering to an S3 server, behind a proxy that counts requests. `mount` and `nfs` read tiered files too.

use std::fs;
use std::time::Duration;

use runtime::Seed;
use serde_json::Value;
use testkit::cloud::{Action, FaultProxy, ObjectStore, Response};
use testkit::cluster::{Cli, Cluster, wait_for};

const DEADLINE: Duration = Duration::from_mins(2);
const MIB: usize = 1 << 20;

/// A cluster whose policy `p` backs up `/data` to the site `cloud`. `DIR` in a command is the cluster's directory.
struct Fixture {
    cluster: Cluster,
    proxy: FaultProxy,
    store: ObjectStore,
    seed: Seed,
}

impl Fixture {
    fn new(nodes: usize, configuration: &str) -> Option<Self> {
        let store = ObjectStore::s3()?;
        let cluster = Cluster::start_prepared(nodes, |node| node.configure(configuration).unwrap()).unwrap();
        cluster.form().unwrap();
        let fixture = Self { cluster, proxy: FaultProxy::start(&store.endpoint), store, seed: testkit::seed() };
        let url = fixture.store.url("nas");
        let endpoint = fixture.proxy.endpoint();
        fixture.ok(&format!("site add cloud {url} --endpoint {endpoint} --allow-http"));
        fixture.ok("repo kit cloud --output DIR/kit");
        fixture.ok("fs mkdir /data");
        fixture.ok("policy create p --site cloud /data");
        Some(fixture)
    }

    fn cli(&self, node: usize) -> Cli {
        let mut variables = self.store.variables.clone();
        variables.push(("HOLDFAST_PASSPHRASE", "correct horse battery staple".to_owned()));
        self.cluster.cli(node).with_variables(&variables)
    }

    fn words(&self, line: &str) -> Vec<String> {
        line.split_whitespace().map(|word| word.replace("DIR", self.cluster.dir().to_str().unwrap())).collect()
    }

    #[track_caller]
    fn ok(&self, line: &str) -> Vec<u8> {
        self.cli(1).ok(&self.words(line)).unwrap()
    }

    /// Returns the last object that a command prints, whatever its exit code.
    #[track_caller]
    fn json(&self, line: &str) -> Value {
        let output = self.cli(1).run(&self.words(&format!("--json {line}"))).unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        serde_json::from_str(text.lines().last().unwrap_or_else(|| panic!("{line}: {}", output.stderr))).unwrap()
    }

    /// Runs a command that must fail with this message, and returns its standard output.
    #[track_caller]
    fn fails(&self, line: &str, expected: &str) -> Vec<u8> {
        let output = self.cli(1).run(&self.words(line)).unwrap();
        assert!(output.code != Some(0) && output.stderr.contains(expected), "{line}: {}", output.stderr);
        output.stdout
    }

    /// Writes a file of random bytes, and returns them.
    #[track_caller]
    fn put(&self, path: &str, length: usize) -> Vec<u8> {
        let mut data = vec![0; length];
        self.seed.fill(&mut data);
        fs::write(self.cluster.path("source"), &data).unwrap();
        self.ok(&format!("fs put DIR/source {path}"));
        data
    }

    #[track_caller]
    fn assert_reads(&self, node: usize, arguments: &str, expected: &[u8]) {
        assert!(self.cli(node).ok(&self.words(&format!("fs cat {arguments}"))).unwrap() == expected, "{arguments}");
    }

    fn tiered(&self, path: &str) -> usize {
        self.json(&format!("fs stat {path}"))["tiered_bytes"].as_u64().unwrap() as usize
    }

    /// Returns the requests for ranges of upload objects since the last call, and the bytes that they asked for.
    fn downloads(&self) -> (usize, usize) {
        let requests = self.proxy.take_requests();
        let downloads = requests
            .iter()
            .filter(|request| request.target.contains("/objects/") && !request.header("range").is_empty());
        let length = |range: &str| {
            let (first, last) = range.strip_prefix("bytes=").unwrap().split_once('-').unwrap();
            last.parse::<usize>().unwrap() + 1 - first.parse::<usize>().unwrap()
        };
        downloads.fold((0, 0), |(count, bytes), request| (count + 1, bytes + length(request.header("range"))))
    }

    /// Waits until no node stores more than `bytes` of blocks.
    fn wait_until_stored(&self, bytes: usize) {
        let check = || {
            let nodes = self.json("cluster status")["nodes"].clone();
            let stored = nodes.as_array().unwrap().iter().map(|node| node["block_bytes"].as_u64().unwrap()).max();
            if stored.unwrap() <= bytes as u64 { Ok(()) } else { Err(format!("{stored:?} bytes")) }
        };
        wait_for("replicas to be deleted", DEADLINE, check).unwrap();
    }

    fn wait_until_tiered(&self, path: &str, bytes: usize) {
        let check = || Some(self.tiered(path)).filter(|tiered| *tiered != bytes).map_or(Ok(()), Err);
        wait_for(&format!("{path} to be tiered"), DEADLINE, check).unwrap();
    }

    fn wait_for_read_keys(&self, count: usize) {
        let check = || {
            let keystores =
                (1..=3).map(|node| fs::read_dir(self.cluster.path(&format!("n{node}/data/keystore"))).unwrap());
            let keys = keystores
                .flatten()
                .filter(|file| file.as_ref().unwrap().file_name().as_encoded_bytes().starts_with(b"read-key"));
            Some(keys.count()).filter(|found| *found != count).map_or(Ok(()), Err)
        };
        wait_for("the number of read keys", DEADLINE, check).unwrap();
    }
}

#[test]
fn tiered_files_stay_readable_and_keep_their_only_copy() {
    let Some(fixture) = Fixture::new(3, "[sessions]\nlease_seconds = 30\n") else { return };
    let big = fixture.put("/data/big", 12 * MIB);
    let small = fixture.put("/data/small", 50_000);
    fixture.put("/data/doomed", 6 * MIB);
    fixture.fails("fs tier /data", "not in a backup yet");
    fixture.ok("backup run p");
    fixture.ok("snapshot create before");
    assert_eq!(fixture.json("fs tier /data")["tiered_bytes"], 18 * MIB + small.len());
    fixture.wait_for_read_keys(3);
    fixture.wait_until_stored(0);
    assert_eq!(fixture.tiered("/data/big"), big.len());

    cold_reads_cost_few_requests(&fixture, &big);
    backups_do_not_recall(&fixture);
    outage_is_an_error(&fixture);
    pins_keep_data_local(&fixture, &small);
    prune_keeps_the_only_copy(&fixture, &big);

    fixture.ok("policy delete p");
    fixture.fails("site remove cloud", "fs recall /");
    assert_eq!(fixture.json("fs recall /")["recalled_bytes"], big.len(), "only the snapshot has these blocks");
    fixture.wait_for_read_keys(0);
    fixture.ok("site remove cloud");
    fixture.downloads();
    fixture.assert_reads(2, "--at kept /data/big", &big);
    assert_eq!(fixture.downloads(), (0, 0));
    fixture.ok("fsck");
    fixture.ok("snapshot delete kept");
    fixture.ok("fs rm -r /data");
    fixture.wait_until_stored(MIB);
}

fn cold_reads_cost_few_requests(fixture: &Fixture, big: &[u8]) {
    fixture.proxy.take_requests();
    fixture.assert_reads(2, "--offset 5000000 --length 4096 /data/big", &big[5_000_000..][..4096]);
    let requests = fixture.proxy.take_requests();
    assert!((1..=2).contains(&requests.len()), "{requests:?}");
    fixture.assert_reads(2, "/data/big", big);
    let check = || fixture.json("fs stat /data/big").get("last_read").map(drop).ok_or("no access");
    wait_for("a read to be recorded although no policy tiers", DEADLINE, check).unwrap();
    let (_, bytes) = fixture.downloads();
    assert!((big.len() / 4..big.len()).contains(&bytes), "read-ahead fetches no block twice: {bytes}");
    fixture.assert_reads(2, "--at before /data/big", big);
    assert_eq!(fixture.downloads(), (0, 0), "the blocks are cached");
}

fn backups_do_not_recall(fixture: &Fixture) {
    fixture.ok("fs clone /data/big /data/clone");
    fixture.ok("policy create q --site cloud /data");
    for backup in ["backup run p", "backup run p --full", "backup run q"] {
        fixture.ok(backup);
        let requests = fixture.proxy.take_requests();
        let uploaded: u64 = requests.iter().map(|request| request.length()).sum();
        assert!(uploaded < MIB as u64, "{backup} uploaded {uploaded} bytes");
    }
    assert_eq!(fixture.tiered("/data/clone"), 12 * MIB);
    fixture.ok("restore --kit DIR/kit --policy p DIR/restored");
    let restored = |name: &str| fs::read(fixture.cluster.path("restored/data").join(name)).unwrap();
    fixture.assert_reads(2, "/data/big", &restored("clone"));
    fixture.ok("policy delete q");
    fixture.ok("backup delete 4");
    fixture.ok("fs rm /data/clone");
}

fn outage_is_an_error(fixture: &Fixture) {
    for status in [503, 403, 404] {
        fixture.proxy.set(move |_| Action::Reply(Response::error(status, "Injected")));
        assert_eq!(fixture.fails("fs cat --length 4096 /data/doomed", "tiered data"), b"");
    }
    fixture.proxy.set(|_| Action::Forward);
    let problems = || fixture.json("status")["sites"][0]["problems"].to_string();
    assert!(problems().contains("a read of tiered data failed"), "{}", problems());
    fixture.ok("repo verify cloud");
    assert_eq!(problems(), "[]");
}

fn pins_keep_data_local(fixture: &Fixture, small: &[u8]) {
    assert_eq!(fixture.json("fs pin /data/small")["recalled_bytes"], small.len());
    fixture.ok("fs clone /data/small /data/twin");
    assert_eq!(fixture.json("fs tier /data/twin")["pinned_bytes"], small.len(), "a clone shares the block");
    let stat = fixture.json("fs stat /data/small");
    assert_eq!((&stat["pinned"], &stat["tiered_bytes"]), (&true.into(), &0.into()));
    fixture.downloads();
    fixture.assert_reads(3, "/data/small", small);
    assert_eq!(fixture.downloads(), (0, 0));
    assert_eq!(fixture.json("fs unpin /data/small")["pinned"], false);
}

/// Leaves the blocks of `big` to the snapshot `kept` alone, in objects that have been repacked.
fn prune_keeps_the_only_copy(fixture: &Fixture, big: &[u8]) {
    fixture.ok("fs rm /data/doomed");
    fixture.ok("snapshot delete before");
    fixture.ok("snapshot create kept");
    fixture.ok("fs rm /data/big");
    fixture.ok("policy update p --keep-last 1");
    fixture.ok("backup run p");
    let check = || {
        let tiered = fixture.json("status")["tiering"]["sites"][0]["tiered_bytes"].clone();
        if tiered == big.len() { Ok(()) } else { Err(tiered) }
    };
    wait_for("the blocks of the deleted file to be freed", DEADLINE, check).unwrap();
    let pruned = fixture.json("repo prune cloud --grace 0s");
    assert!(pruned["bytes_freed"].as_u64().unwrap() > 4 * MIB as u64, "{pruned}");
    fixture.ok("repo sweep --kit DIR/kit --grace 0s");
    fixture.ok("repo check --kit DIR/kit --deep");
    fixture.proxy.take_requests();
    fixture.assert_reads(3, "--at kept --offset 9000000 --length 4096 /data/big", &big[9_000_000..][..4096]);
    assert!((1..=2).contains(&fixture.proxy.take_requests().len()), "the new addresses are recorded");
    fixture.assert_reads(3, "--at kept /data/big", big);
}

#[test]
fn policies_tier_by_age_and_hold_three_times_the_capacity() {
    const CAPACITY: usize = 12 * MIB;
    let configuration = "[blocks]\nreserve_mib = 1\ncapacity_mib = 12\nsegment_mib = 4\n[tiering]\ncache_mib = 12\n";
    let Some(mut fixture) = Fixture::new(1, configuration) else { return };
    let without_passphrase =
        fixture.cluster.cli(1).run(&fixture.words("policy update p --tier-after 90d --kit DIR/none"));
    assert!(without_passphrase.unwrap().stderr.contains("passphrase or the --kit"));
    fixture.ok("policy update p --tier-after 90d --tier-watermark 45");
    let mut files = Vec::new();
    while files.len() * 6 * MIB < 3 * CAPACITY {
        files.push(fixture.put(&format!("/data/{}", files.len()), 6 * MIB));
        fixture.ok("backup run p");
        fixture.wait_until_stored(CAPACITY * 45 / 100);
    }
    let newest = format!("/data/{}", files.len() - 1);
    assert!(fixture.tiered(&newest) < 6 * MIB, "the most recently used data stays");
    fixture.ok("policy update p --tier-after 1s --clear tier-watermark");
    fixture.wait_until_tiered(&newest, 6 * MIB);

    fixture.cluster.node(1).kill().unwrap();
    fixture.cluster.node(1).start().unwrap();
    fixture.cluster.wait_until_ready().unwrap();
    files.iter().enumerate().for_each(|(name, data)| fixture.assert_reads(1, &format!("/data/{name}"), data));
    fixture.downloads();
    fixture.assert_reads(1, "/data/0 /data/1 /data/2", &files[..3].concat());
    assert!(fixture.downloads().1 >= 6 * MIB, "the cache is bounded");
    let check = || fixture.json("fs stat /data/0").get("last_read").map(drop).ok_or("no access");
    wait_for("the access to be recorded", DEADLINE, check).unwrap();
    fixture.ok("policy update p --clear tier-after");
    fixture.fails("fs recall /data", "full");
    fixture.ok("fsck");
}
