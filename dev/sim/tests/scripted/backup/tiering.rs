//! Tiering to a bucket that counts requests. `mount` and `nfs` read tiered files too.

use std::fs;
use std::time::Duration;

use runtime::Seed;
use sim::cluster::{Cli, Cluster, PASSPHRASE, simulate, wait_for};
use site::Operation;

use super::bucket::{Bucket, Refusal};

const DEADLINE: Duration = Duration::from_mins(2);
const MIB: usize = 1 << 20;

/// A cluster whose policy `p` backs up `/data` to the site `cloud`.
struct Fixture {
    cluster: Cluster,
    cli: Cli,
    bucket: Bucket,
    seed: Seed,
}

impl Fixture {
    fn new(nodes: usize, configuration: &str) -> Self {
        let cluster = Cluster::formed_with(nodes, configuration).unwrap();
        let cli = cluster.cli(1).with_variables(&[("HOLDFAST_PASSPHRASE", PASSPHRASE.to_owned())]);
        let bucket = Bucket::add(&cli, "--endpoint http://127.0.0.1:9000 --allow-http");
        cli.all_ok(&["fs mkdir /data", "policy create p --site cloud /data"]);
        Self { cluster, cli, bucket, seed: testkit::seed() }
    }

    /// Writes a file of random bytes, and returns them.
    #[track_caller]
    fn put(&self, path: &str, length: usize) -> Vec<u8> {
        let mut data = vec![0; length];
        self.seed.fill(&mut data);
        fs::write(self.cluster.path("source"), &data).unwrap();
        self.cli.ok(&format!("fs put DIR/source {path}"));
        data
    }

    #[track_caller]
    fn assert_reads(&self, node: usize, arguments: &str, expected: &[u8]) {
        assert!(self.cluster.cli(node).bytes(&format!("fs cat {arguments}")) == expected, "{arguments}");
    }

    fn tiered(&self, path: &str) -> usize {
        self.cli.json(&format!("fs stat {path}"))["tiered_bytes"].as_u64().unwrap() as usize
    }

    /// Returns the requests for ranges of upload objects since the last call, and the bytes that they asked for.
    fn downloads(&self) -> (usize, usize) {
        let requests = self.bucket.take_requests();
        let downloads = requests
            .iter()
            .filter(|request| request.name.starts_with("objects/") && request.operation == Operation::GetRange);
        downloads.fold((0, 0), |(count, bytes), request| (count + 1, bytes + request.length as usize))
    }

    /// Waits until no node stores more than `bytes` of blocks.
    fn wait_until_stored(&self, bytes: usize) {
        let check = || {
            let nodes = self.cli.json("cluster status")["nodes"].clone();
            let stored = nodes.as_array().unwrap().iter().map(|node| node["block_bytes"].as_u64().unwrap()).max();
            if stored.unwrap() <= bytes as u64 { Ok(()) } else { Err(format!("{stored:?} bytes")) }
        };
        wait_for("replicas to be deleted", DEADLINE, check).unwrap();
    }

    fn wait_until_tiered(&self, path: &str, bytes: usize) {
        let check = || Some(self.tiered(path)).filter(|tiered| *tiered != bytes).map_or(Ok(()), Err);
        wait_for(&format!("{path} to be tiered"), DEADLINE, check).unwrap();
    }

    fn wait_for_tiering_keys(&self, count: usize) {
        let check = || {
            let keystores =
                (1..=3).map(|node| fs::read_dir(self.cluster.path(&format!("n{node}/data/keystore"))).unwrap());
            // Only tiering keys are JSON arrays.
            let keys = keystores
                .flatten()
                .filter(|file| fs::read(file.as_ref().unwrap().path()).is_ok_and(|bytes| bytes.starts_with(b"[")));
            Some(keys.count()).filter(|found| *found != count).map_or(Ok(()), Err)
        };
        wait_for("the number of tiering keys", DEADLINE, check).unwrap();
    }
}

#[test]
fn tiered_files_stay_readable_and_keep_their_only_copy() {
    simulate(|| {
        let fixture = Fixture::new(3, "[sessions]\nlease_seconds = 30\n");
        let big = fixture.put("/data/big", 12 * MIB);
        let small = fixture.put("/data/small", 50_000);
        fixture.put("/data/doomed", 6 * MIB);
        fixture.cli.fails("fs tier /data", "not in a backup yet");
        fixture.cli.ok("backup run p");
        fixture.cli.ok("snapshot create before");
        assert_eq!(fixture.cli.json("fs tier /data")["tiered_bytes"], 18 * MIB + small.len());
        fixture.wait_for_tiering_keys(3);
        fixture.wait_until_stored(0);
        assert_eq!(fixture.tiered("/data/big"), big.len());

        cold_reads_cost_few_requests(&fixture, &big);
        backups_do_not_recall(&fixture);
        pins_keep_data_local(&fixture, &small);
        prune_keeps_the_only_copy(&fixture, &big);

        fixture.cli.ok("policy delete p");
        fixture.cli.fails("site remove cloud", "fs recall /");
        assert_eq!(fixture.cli.json("fs recall /")["recalled_bytes"], big.len(), "only the snapshot has these blocks");
        fixture.wait_for_tiering_keys(0);
        fixture.cli.ok("site remove cloud");
        fixture.downloads();
        fixture.assert_reads(2, "--at kept /data/big", &big);
        assert_eq!(fixture.downloads(), (0, 0));
        fixture.cli.ok("fsck");
        fixture.cli.ok("snapshot delete kept");
        fixture.cli.ok("fs rm -r /data");
        fixture.wait_until_stored(MIB);
    });
}

fn cold_reads_cost_few_requests(fixture: &Fixture, big: &[u8]) {
    fixture.bucket.take_requests();
    fixture.assert_reads(2, "--offset 5000000 --length 4096 /data/big", &big[5_000_000..][..4096]);
    let requests = fixture.bucket.take_requests();
    assert!((1..=2).contains(&requests.len()), "{requests:?}");
    fixture.assert_reads(2, "/data/big", big);
    let check = || fixture.cli.json("fs stat /data/big").get("last_read").map(drop).ok_or("no access");
    wait_for("a read to be recorded although no policy tiers", DEADLINE, check).unwrap();
    let (_, bytes) = fixture.downloads();
    assert!((big.len() / 4..big.len()).contains(&bytes), "read-ahead fetches no block twice: {bytes}");
    fixture.assert_reads(2, "--at before /data/big", big);
    assert_eq!(fixture.downloads(), (0, 0), "the blocks are cached");
}

fn backups_do_not_recall(fixture: &Fixture) {
    fixture.cli.ok("fs clone /data/big /data/clone");
    fixture.cli.ok("policy create q --site cloud /data");
    for backup in ["backup run p", "backup run p --full", "backup run q"] {
        fixture.cli.ok(backup);
        let requests = fixture.bucket.take_requests();
        let uploaded: u64 =
            requests.iter().filter(|request| request.operation == Operation::Put).map(|request| request.length).sum();
        assert!(uploaded < MIB as u64, "{backup} uploaded {uploaded} bytes");
    }
    assert_eq!(fixture.tiered("/data/clone"), 12 * MIB);
    fixture.cli.ok("restore --kit DIR/kit --policy p DIR/restored");
    let restored = |name: &str| fs::read(fixture.cluster.path("restored/data").join(name)).unwrap();
    fixture.assert_reads(2, "/data/big", &restored("clone"));
    fixture.cli.ok("policy delete q");
    fixture.cli.ok("backup delete 4");
    fixture.cli.ok("fs rm /data/clone");
}

fn pins_keep_data_local(fixture: &Fixture, small: &[u8]) {
    assert_eq!(fixture.cli.json("fs pin /data/small")["recalled_bytes"], small.len());
    fixture.cli.ok("fs clone /data/small /data/twin");
    assert_eq!(fixture.cli.json("fs tier /data/twin")["pinned_bytes"], small.len(), "a clone shares the block");
    let stat = fixture.cli.json("fs stat /data/small");
    assert_eq!((&stat["pinned"], &stat["tiered_bytes"]), (&true.into(), &0.into()));
    fixture.downloads();
    fixture.assert_reads(3, "/data/small", small);
    assert_eq!(fixture.downloads(), (0, 0));
    assert_eq!(fixture.cli.json("fs unpin /data/small")["pinned"], false);
}

/// Leaves the blocks of `big` to the snapshot `kept` alone, in objects that have been repacked.
fn prune_keeps_the_only_copy(fixture: &Fixture, big: &[u8]) {
    fixture.cli.ok("fs rm /data/doomed");
    fixture.cli.ok("snapshot delete before");
    fixture.cli.ok("snapshot create kept");
    fixture.cli.ok("fs rm /data/big");
    fixture.cli.ok("policy update p --keep-last 1");
    fixture.cli.ok("backup run p");
    let check = || {
        let tiered = fixture.cli.run_json("status").last_row()["tiering"]["sites"][0]["tiered_bytes"].clone();
        if tiered == big.len() { Ok(()) } else { Err(tiered) }
    };
    wait_for("the blocks of the deleted file to be freed", DEADLINE, check).unwrap();
    let pruned = fixture.cli.run_json("repo prune cloud --grace 0s").last_row();
    assert!(pruned["bytes_freed"].as_u64().unwrap() > 4 * MIB as u64, "{pruned}");
    fixture.cli.ok("repo sweep --kit DIR/kit --grace 0s");
    fixture.cli.ok("repo check --kit DIR/kit --deep");
    fixture.bucket.take_requests();
    fixture.assert_reads(3, "--at kept --offset 9000000 --length 4096 /data/big", &big[9_000_000..][..4096]);
    assert!((1..=2).contains(&fixture.bucket.take_requests().len()), "the new addresses are recorded");
    fixture.assert_reads(3, "--at kept /data/big", big);
}

#[test]
fn outage_is_an_error() {
    simulate(|| {
        let fixture = Fixture::new(1, "");
        fixture.put("/data/file", 300_000);
        fixture.cli.all_ok(&["backup run p", "fs tier /data"]);
        fixture.wait_until_stored(0);
        for refusal in [Refusal::Unavailable, Refusal::Denied, Refusal::NotFound] {
            fixture.bucket.refuse(move |_| Some(refusal));
            assert_eq!(fixture.cli.fails("fs cat --length 4096 /data/file", "tiered data").stdout, b"");
        }
        fixture.bucket.accept_all();
        let problems = || fixture.cli.run_json("status").last_row()["sites"][0]["problems"].to_string();
        assert!(problems().contains("a read of tiered data failed"), "{}", problems());
        fixture.cli.ok("repo verify cloud");
        assert_eq!(problems(), "[]");
    });
}

#[test]
fn policies_tier_by_age_and_hold_three_times_the_capacity() {
    simulate(|| {
        const CAPACITY: usize = 12 * MIB;
        let configuration =
            "[blocks]\nreserve_mib = 1\ncapacity_mib = 12\nsegment_mib = 4\n[tiering]\ncache_mib = 12\n";
        let mut fixture = Fixture::new(1, configuration);
        fixture.cli.ok("policy update p --tier-after 90d --tier-watermark 45");
        let mut files = Vec::new();
        while files.len() * 6 * MIB < 3 * CAPACITY {
            files.push(fixture.put(&format!("/data/{}", files.len()), 6 * MIB));
            fixture.cli.ok("backup run p");
            fixture.wait_until_stored(CAPACITY * 45 / 100);
        }
        let newest = format!("/data/{}", files.len() - 1);
        assert!(fixture.tiered(&newest) < 6 * MIB, "the most recently used data stays");
        fixture.cli.ok("policy update p --tier-after 1s --clear tier-watermark");
        fixture.wait_until_tiered(&newest, 6 * MIB);

        fixture.cluster.node(1).kill().unwrap();
        fixture.cluster.node(1).start().unwrap();
        fixture.cluster.wait_until_ready().unwrap();
        files.iter().enumerate().for_each(|(name, data)| fixture.assert_reads(1, &format!("/data/{name}"), data));
        fixture.downloads();
        fixture.assert_reads(1, "/data/0 /data/1 /data/2", &files[..3].concat());
        assert!(fixture.downloads().1 >= 6 * MIB, "the cache is bounded");
        let check = || fixture.cli.json("fs stat /data/0").get("last_read").map(drop).ok_or("no access");
        wait_for("the access to be recorded", DEADLINE, check).unwrap();
        fixture.cli.ok("policy update p --clear tier-after");
        fixture.cli.fails("fs recall /data", "too full to recall /data: it needs at least");
        fixture.cli.ok("fsck");
    });
}

#[test]
fn data_of_a_locked_snapshot_is_not_tiered_to_a_new_endpoint() {
    simulate(|| {
        let fixture = Fixture::new(1, "");
        let cli = &fixture.cli;
        for path in ["/data/before", "/data/after"] {
            fixture.put(path, 20_000);
        }
        cli.all_ok(&["backup run p", "snapshot create monday", "snapshot lock monday --for 30d"]);
        cli.all_ok(&["site update cloud --organization other", "fs tier /data/before --kit DIR/kit"]);
        assert_eq!(fixture.tiered("/data/before"), 20_000);

        cli.ok("site update cloud --endpoint http://127.0.0.1:9001 --credentials-file DIR/credentials");
        cli.exits(0, "fs tier /data/after --kit DIR/kit").assert_stderr("snapshot lock");
        assert_eq!(fixture.tiered("/data/after"), 0);
    });
}

/// Like shards, the replicas of a recalled block have another ID than the block.
#[test]
fn block_that_has_moved_is_tiered_without_a_quarantine() {
    simulate(|| {
        let fixture = Fixture::new(1, "");
        fixture.put("/data/file", 20_000);
        fixture.cli.all_ok(&["backup run p", "fs tier /data", "fs recall /data", "fs tier /data"]);
        fixture.wait_until_stored(0);
    });
}
