//! Erasure coding of cold blocks.

use std::fs;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use serde_json::{Value, json};
use sim::cluster::patient::wait_for;
use sim::cluster::{Cli, Cluster, PASSPHRASE, free_ports, simulate, sleep};

use crate::nfs::client::Client as NfsClient;
use crate::support::{PROMPT_ALERTS, Webhook, files_under, write_random};

const DEADLINE: Duration = Duration::from_mins(3);
const MIB: u64 = 1 << 20;
/// Shorter than any chunk, so such a file is one block.
const ONE_BLOCK: u64 = 200_000;
/// Short ticks end the quarantine of freed replicas after two seconds.
pub const SHORT_TICKS: &str = "[sessions]\nlease_seconds = 12\n";
const RARE_SCRUB: &str = "scrub_days = 365\n";

/// Waits until the JSON output of a command satisfies a condition, and returns it.
#[track_caller]
fn wait_until(cli: &Cli, command: &str, what: &str, is_reached: impl Fn(&Value) -> bool) -> Value {
    let probe = || {
        let found = cli.try_json(command).map_err(|error| error.to_string());
        if found.as_ref().is_ok_and(&is_reached) { found } else { Err(format!("{found:?}")) }
    };
    wait_for(what, DEADLINE, probe).unwrap()
}

/// Waits until the cluster is healthy and idle, with this many bytes of blocks on its online nodes.
#[track_caller]
pub fn settle(cli: &Cli, raw_bytes: Range<u64>) {
    wait_until(cli, "cluster status", &format!("{raw_bytes:?} raw bytes"), |status| {
        let raw = status["nodes"].as_array().unwrap().iter().map(|node| node["block_bytes"].as_u64().unwrap()).sum();
        status["health"] == "healthy" && status["recovery"]["moving_groups"] == 0 && raw_bytes.contains(&raw)
    });
}

/// The raw bytes of `length` bytes of data in shards with half as much parity, or with a short last block replicated.
pub fn coded(length: u64) -> Range<u64> {
    length * 3 / 2..length * 16 / 10
}

fn coded_bytes(stat: &Value, scheme: &str) -> u64 {
    stat["placement"]["coded_bytes"][scheme].as_u64().unwrap_or_default()
}

/// Waits until all of a file is coded, except perhaps a short last block.
#[track_caller]
fn wait_until_coded(cli: &Cli, path: &str, scheme: &str) -> Value {
    let is_coded = |stat: &Value| coded_bytes(stat, scheme) + (128 << 10) > stat["size"].as_u64().unwrap();
    wait_until(cli, &format!("fs stat {path}"), &format!("{path} to be coded"), is_coded)
}

fn put(cluster: &Cluster, name: &str, length: u64) -> Vec<u8> {
    let path = cluster.path(&format!("tree/{name}"));
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    write_random(&path, length as usize);
    cluster.cli(1).all_ok(&["fs mkdir -p /tree", &format!("fs put DIR/tree/{name} /tree/{name}")]);
    fs::read(path).unwrap()
}

/// Reads a file whole, and in small ranges that fall into different shards.
#[track_caller]
fn assert_reads(cli: &Cli, path: &str, content: &[u8]) {
    let read = |options: &str| {
        // The leader may just have been killed.
        wait_for("a read", DEADLINE, || cli.try_ok(&format!("fs cat {path}{options}"))).unwrap().stdout
    };
    assert!(read("") == content, "{path} differs");
    for offset in [0, content.len() / 2 - 2000, content.len() * 4 / 5] {
        assert!(
            read(&format!(" --offset {offset} --length 4000")) == content[offset..offset + 4000],
            "{path} at {offset}"
        );
    }
}

/// Overwrites every copy of some bytes on the volumes.
pub fn corrupt(cluster: &Cluster, bytes: &[u8]) {
    let volumes = cluster.nodes().iter().map(|node| node.dir().join("volume/segments"));
    let mut found = 0;
    for path in volumes.flat_map(|volume| files_under(&volume)) {
        // Compaction may delete a segment meanwhile.
        let Ok(file) = fs::File::options().read(true).write(true).open(&path) else { continue };
        let stored = fs::read(&path).unwrap_or_default();
        for at in memchr::memmem::find_iter(&stored, bytes) {
            file.write_all_at(&vec![0; bytes.len()], at as u64).unwrap();
            found += 1;
        }
    }
    assert!(found > 0);
}

/// Restarts all nodes with a part of their configuration replaced.
fn restart_with(cluster: &mut Cluster, from: &str, to: &str) {
    for node in 1..=cluster.nodes().len() {
        cluster.node(node).kill().unwrap();
        cluster.node(node).reconfigure(from, to).unwrap();
        cluster.node(node).start().unwrap();
    }
}

fn add_policy(cluster: &Cluster) -> Cli {
    let cli = cluster.cli(1).with_variables(&[("HOLDFAST_PASSPHRASE", PASSPHRASE.to_owned())]);
    fs::create_dir(cluster.path("repository")).unwrap();
    cli.add_site(&format!("file://{}", cluster.path("repository").display()));
    cli.ok("policy create p --site cloud /tree");
    cli
}

#[test]
fn single_parity_waits_for_a_verified_backup_and_heals_from_it() {
    simulate(|| {
        let mut cluster =
            Cluster::formed_with(3, &format!("{PROMPT_ALERTS}{SHORT_TICKS}[blocks]\n{RARE_SCRUB}")).unwrap();
        let saved = put(&cluster, "saved", ONE_BLOCK);
        put(&cluster, "small", 20_000);
        put(&cluster, "moved", ONE_BLOCK);
        let cli = add_policy(&cluster);
        cli.all_ok(&["fs mkdir /inbox", "fs mv /tree/moved /inbox"]);
        cli.fails("pool set default --erasure 4+2", "needs 6 nodes, one for each shard, but pool default has 3");
        cli.fails("pool set default --erasure 1+1", "invalid erasure scheme");
        cli.fails("pool set default --erasure-after 1h", "add a scheme");
        cli.ok("backup run p");
        put(&cluster, "unsaved", ONE_BLOCK);
        cli.exits(0, "pool set default --erasure 2+1 --erasure-after 0s")
            .assert_stdout("unchanged for 0s")
            .assert_stdout("only files in a verified backup");
        cli.fails("pool set default:2+1 --replicas 1", "holds the shards of pool default");
        cli.ok("repo verify cloud --read-data");
        assert_eq!(wait_until_coded(&cli, "/tree/saved", "2+1")["placement"]["survivable_losses"], 1);
        let replicated = 3 * (2 * ONE_BLOCK + 20_000);
        settle(&cli, replicated + coded(ONE_BLOCK).start..replicated + coded(ONE_BLOCK).end);
        cli.exits(0, "status").assert_stdout("coded as 2+1").assert_stdout("survives the loss of 1 node;");
        cli.exits(0, "fs df").assert_stdout("coded as 2+1");
        requested_scrub_repairs_a_shard_that_nobody_reads(&cluster, &saved);

        // A corrupt shard is rebuilt, and is then needed to read past damage to the other one.
        let repaired = |cluster: &Cluster| -> u64 {
            cluster.nodes().iter().map(|node| node.metric("holdfast_node_repaired_replicas_total").unwrap()).sum()
        };
        for offset in [1000, 150_000] {
            let before = repaired(&cluster);
            corrupt(&cluster, &saved[offset..offset + 32]);
            assert_reads(&cli, "/tree/saved", &saved);
            wait_for("the repair", DEADLINE, || if repaired(&cluster) > before { Ok(()) } else { Err(before) })
                .unwrap();
            settle(&cli, 0..u64::MAX);
        }
        cli.ok("backup run p --full");
        assert!(fs::read(cli.download("restore --kit DIR/kit").join("tree/saved")).unwrap() == saved);
        cli.ok("repo verify cloud --read-data");
        wait_until_coded(&cli, "/tree/unsaved", "2+1");

        cli.ok("pool set default --erasure-after 1h");
        [2000, 160_000].into_iter().for_each(|offset| corrupt(&cluster, &saved[offset..offset + 32]));
        assert_ne!(cli.run("fs cat /tree/saved").code, Some(0));
        cli.exits(0, "repo heal --kit DIR/kit").assert_stdout("/tree/saved: healed").assert_stdout("may take a minute");
        assert_reads(&cli, "/tree/saved", &saved);
        cli.ok("fsck");

        moved_directory_waits_for_its_own_verification(&cli);
        scrub_finds_a_corrupt_shard_that_makes_the_others_essential(&mut cluster, &saved);
        assert_reads(&cli, "/tree/saved", &saved);

        cli.all_ok(&["pool set default --erasure-after 1h", "placement set /tree/inbox --rank A --best-effort"]);
        cli.ok("backup run p");
        single_parity_loses_its_backup(&cli);
        cluster.destroy().unwrap();
        let recovered = Cluster::formed(3).unwrap();
        let new =
            recovered.cli(1).in_dir(cluster.dir()).with_variables(&[("HOLDFAST_PASSPHRASE", PASSPHRASE.to_owned())]);
        new.ok("cluster recover --kit DIR/kit");
        let pool = new.json("pool show default");
        assert_eq!([&pool["erasure"], &pool["erasure_after_seconds"]], [&json!("2+1"), &json!(3600)]);
        assert_eq!(new.json("placement list")["best_effort"], true);
    });
}

fn requested_scrub_repairs_a_shard_that_nobody_reads(cluster: &Cluster, saved: &[u8]) {
    let cli = cluster.cli(1);
    corrupt(cluster, &saved[500..532]);
    let report = cli.json("pool scrub default");
    assert!(report["errors"] == 1 && report["repaired"] == 1 && report["complete"] == true, "{report}");
    assert_eq!(cli.json("pool scrub default:2+1")["errors"], 0);
}

fn single_parity_loses_its_backup(cli: &Cli) {
    let wait_for_backup = |state: &str| {
        wait_until(cli, "cluster status", state, |status| status["survival"]["single_parity_backup"] == state);
    };
    wait_for_backup("verified");
    let webhook = Webhook::subscribe(cli, "hook");
    cli.all_ok(&["policy update p --exclude saved", "backup run p"]);
    let alert = webhook.wait_for("firing", "parity_without_backup");
    assert!(alert["summary"].as_str().unwrap().contains("1, such as /tree/saved"), "{alert}");
    cli.ok("policy delete p");
    wait_until(cli, "cluster status", "the alert", |status| status["alerts"].to_string().contains("no policy has"));
    wait_for_backup("missing");
}

/// Starts with `saved` replicated, and a file in `/inbox` that is older than the verified backup.
fn moved_directory_waits_for_its_own_verification(cli: &Cli) {
    // One verification reads no data and the other only the oldest object, so neither counts.
    cli.all_ok(&["fs mv /inbox /tree", "backup run p", "repo verify cloud", "repo verify cloud --read-data 1KiB"]);
    cli.ok("pool set default --erasure-after 0s");
    // If both files qualified, they would be converted in one batch.
    wait_until_coded(cli, "/tree/saved", "2+1");
    assert_eq!(coded_bytes(&cli.json("fs stat /tree/inbox/moved"), "2+1"), 0);
    cli.ok("repo verify cloud --read-data");
    wait_until_coded(cli, "/tree/inbox/moved", "2+1");
}

fn scrub_finds_a_corrupt_shard_that_makes_the_others_essential(cluster: &mut Cluster, saved: &[u8]) {
    // A shorter period starts a pass at once, and full volumes keep the shard from being rebuilt.
    const SCRUB_WITHOUT_REPAIR: &str = "scrub_days = 1\ncapacity_mib = 1\n";
    corrupt(cluster, &saved[3000..3032]);
    restart_with(cluster, RARE_SCRUB, SCRUB_WITHOUT_REPAIR);
    let lacking = |stat: &Value| {
        let mut nodes = stat["placement"]["nodes"].as_array().unwrap().iter();
        nodes.find(|node| node["missing_bytes"] != 0).and_then(|node| node["node"].as_u64())
    };
    let stat = wait_until(&cluster.cli(1), "fs stat /tree/saved", "the scrub", |stat| lacking(stat).is_some());
    let damaged = lacking(&stat).unwrap() as usize;
    let essential = damaged % 3 + 1;
    let cli = cluster.cli(damaged);
    let refuses = |command: &str, reason: &str| {
        wait_for(command, DEADLINE, || {
            let output = cli.run(&format!("{command} n{essential}"));
            assert_ne!(output.code, Some(0), "{output}");
            if output.stderr.contains(reason) { Ok(()) } else { Err(output.stderr) }
        })
        .unwrap();
    };
    refuses("node maintenance", "unreadable until their data is repaired");
    cluster.node(essential).kill().unwrap();
    refuses("node remove", "an essential shard");
    cluster.node(essential).start().unwrap();
    restart_with(cluster, SCRUB_WITHOUT_REPAIR, RARE_SCRUB);
    wait_until(&cli, "fs stat /tree/saved", "the repair", |stat| stat["placement"]["survivable_losses"] == 1);
    settle(&cli, 0..u64::MAX);
}

#[test]
fn coded_blocks_are_tiered_follow_rules_convert_back_and_are_freed() {
    simulate(|| {
        let cluster = Cluster::start_prepared(4, |node| node.configure(SHORT_TICKS).unwrap()).unwrap();
        cluster.cli(1).json("cluster init --bootstrap-expect 3");
        (2..=3).for_each(|node| cluster.join(node, 1).unwrap());
        cluster.wait_until_ready().unwrap();
        let content = put(&cluster, "file", 3 * MIB);
        let cli = add_policy(&cluster);
        let settings = "[pool.default]\nerasure = \"2+1\"\nerasure_after = \"0s\"\nerasure_without_backup = true\n";
        fs::write(cluster.path("pool.toml"), settings).unwrap();
        cli.exits(0, "apply -f DIR/pool.toml").assert_stdout("1 updated");
        cli.exits(0, "apply -f DIR/pool.toml").assert_stdout("No changes");
        wait_until_coded(&cli, "/tree/file", "2+1");
        cli.fails("node drain n3", "needs 3 nodes");
        invoice_counts_the_size_of_files(&cli, "0.003145728");

        cli.ok("backup run p");
        assert_eq!(cli.json("fs tier /tree")["tiered_bytes"], content.len());
        assert_reads(&cli, "/tree/file", &content);
        cli.ok("fs recall /tree");
        wait_until_coded(&cli, "/tree/file", "2+1");

        cli.all_ok(&["node update n1 --rank B", "node update n2 --rank B", "node update n3 --rank B"]);
        cli.ok("placement set /tree --rank B --wait");
        assert_eq!(coded_bytes(&cli.json("fs stat /tree/file"), "2+1"), 0);
        assert_reads(&cli, "/tree/file", &content);
        cli.ok("placement delete /tree");
        wait_until_coded(&cli, "/tree/file", "2+1");

        cli.all_ok(&["fs put DIR/tree/file /doomed", "fs put DIR/tree/file /held"]);
        ["/doomed", "/held"].into_iter().for_each(|path| drop(wait_until_coded(&cli, path, "2+1")));
        cluster.join(4, 1).unwrap();
        wait_until(&cli, "pool show default:2+1", "shards on the new node", |pool| {
            let mut volumes = pool["volumes"].as_array().unwrap().iter();
            volumes.any(|volume| volume["node"] == "n4" && volume["data_bytes"] != 0)
        });
        settle(&cli, 0..u64::MAX);
        ["/tree/file", "/doomed", "/held"].into_iter().for_each(|path| assert_reads(&cli, path, &content));
        cli.all_ok(&["fs rm /doomed", "snapshot create before", "fs rm /held", "pool set default --erasure off"]);
        wait_until(&cli, "status", "the shard pool to be deleted", |status| status["shard_pools"] == json!([]));
        settle(&cli, 18 * MIB..18 * MIB * 101 / 100);
        assert_reads(&cli, "/tree/file", &content);
        assert_reads(&cli, "/held --at before", &content);
        cli.ok("fsck");
    });
}

/// A recall changes no file, and the leader may serve its request before the node whose turn it is has seen it.
#[test]
fn recalled_blocks_are_coded_again_in_an_idle_cluster() {
    simulate(|| {
        let cluster = Cluster::formed_with(3, SHORT_TICKS).unwrap();
        put(&cluster, "file", ONE_BLOCK);
        let cli = add_policy(&cluster);
        cli.all_ok(&["pool set default --erasure 2+1 --erasure-after 0s --erasure-without-backup", "backup run p"]);
        for round in 0..6 {
            cli.ok("fs tier /tree");
            sleep(Duration::from_millis(2000 + round * 170));
            cli.ok("fs recall /tree");
            wait_until_coded(&cli, "/tree/file", "2+1");
        }
    });
}

#[test]
fn forced_cluster_ends_erasure_coding_during_its_hold() {
    simulate(|| {
        let mut cluster = Cluster::formed_with(3, SHORT_TICKS).unwrap();
        let cli = cluster.cli(1);
        let wait_for_count = |list: &str, count: usize| {
            let probe = || {
                let status = cli.run_json("status").rows().pop().unwrap_or_default();
                if status.pointer(list).and_then(Value::as_array).map(Vec::len) == Some(count) {
                    Ok(())
                } else {
                    Err(status)
                }
            };
            wait_for(&format!("{count} {list}"), DEADLINE, probe).unwrap();
        };
        cli.ok("pool set default --erasure 2+1");
        wait_for_count("/shard_pools", 1);
        [3, 2, 1].into_iter().for_each(|node| cluster.node(node).kill().unwrap());
        cluster.node(1).start_with(&["--force-new-cluster"]).unwrap();

        wait_for("a leader", DEADLINE, || cli.try_ok("pool set default --erasure off")).unwrap();
        wait_for_count("/shard_pools", 0);
        wait_for_count("/cluster/nodes", 1);
        assert_eq!(cli.run_json("cluster holds").rows()[0]["id"], "cluster_forced");
    });
}

fn invoice_counts_the_size_of_files(cli: &Cli, gb: &str) {
    cli.ok("billing update --enable --interval 1s");
    wait_until(cli, "billing invoice", "an invoice", |statement| statement["invoices"][0]["lines"][0]["gb"] == gb);
    cli.ok("billing update --disable");
}

/// Leaves one file in use in an upload object, which a prune then repacks.
#[test]
fn nfs_and_prune_read_shards() {
    simulate(|| {
        let ports = free_ports(3).unwrap();
        let tables = |node: usize| format!("[nfs]\nlisten = \"127.0.0.1:{}\"\n", ports[node - 1]);
        let cluster = Cluster::start_prepared(3, |node| node.configure(&tables(node.number())).unwrap()).unwrap();
        cluster.cli(1).json("cluster init --bootstrap-expect 3");
        (2..=3).for_each(|node| cluster.join(node, 1).unwrap());
        cluster.wait_until_ready().unwrap();
        let content = put(&cluster, "kept", ONE_BLOCK);
        put(&cluster, "doomed", MIB);
        let cli = add_policy(&cluster);
        cli.ok("export create tree /tree --nfs --insecure --clients 127.0.0.0/8 --no-root-squash");
        cli.ok("pool set default --erasure 2+1 --erasure-after 0s --erasure-without-backup");
        wait_until_coded(&cli, "/tree/kept", "2+1");
        cli.ok("backup run p");
        let nfs = NfsClient::connect(ports[1], 0);
        let tree = wait_for("the export", DEADLINE, || nfs.mount("/tree")).unwrap();
        let file = nfs.lookup(&tree, "kept").unwrap();
        assert!(nfs.read(&file).unwrap() == content);

        cli.all_ok(&["fs rm /tree/doomed", "policy update p --keep-last 1", "backup run p"]);
        let pruned = cli.run_json("repo prune cloud --grace 0s").last_row();
        assert!(pruned["objects_repacked"] != 0 && pruned["bytes_downloaded"] == 0, "{pruned}");
        assert!(fs::read(cli.download("restore --kit DIR/kit").join("tree/kept")).unwrap() == content);
    });
}

#[test]
fn double_parity_survives_a_kill_during_conversion_two_losses_and_a_drain() {
    simulate(|| {
        const LENGTH: u64 = 20 * MIB;
        let tables = format!("{SHORT_TICKS}[blocks]\nrepair_mib_per_second = 8\n");
        let mut cluster = Cluster::start_prepared(7, |node| node.configure(&tables).unwrap()).unwrap();
        cluster.cli(1).json("cluster init --bootstrap-expect 5");
        (2..=7).for_each(|node| cluster.join(node, 1).unwrap());
        cluster.wait_until_ready().unwrap();
        let content = put(&cluster, "file", LENGTH);
        let leader = cluster.cli(1).json("cluster status")["leader"].as_u64().unwrap() as usize;
        let others: Vec<usize> = (1..=7).filter(|node| *node != leader).collect();
        let cli = cluster.cli(others[0]);
        // The rate limit holds back each second batch, so the scheme changes, and the leader dies, halfway through.
        cli.ok("pool set default --erasure 3+2 --erasure-after 0s");
        wait_until(&cli, "fs stat /tree/file", "the first scheme", |stat| coded_bytes(stat, "3+2") > 0);
        cli.ok("pool set default --erasure 4+2");
        wait_until(&cli, "fs stat /tree/file", "the first batch", |stat| coded_bytes(stat, "4+2") > 0);
        cluster.node(leader).kill().unwrap();
        assert_reads(&cli, "/tree/file", &content);
        cluster.node(leader).start().unwrap();
        wait_until_coded(&cli, "/tree/file", "4+2");
        settle(&cli, coded(LENGTH));
        assert_eq!(cli.json("pool show default:4+2")["survivable_losses"], 2);

        let drained = others[1];
        cli.ok(&format!("node drain n{drained}"));
        let stat = wait_until(&cli, "fs stat /tree/file", "the drain", |stat| {
            stat["placement"]["nodes"].as_array().unwrap().iter().all(|node| node["node"] != drained)
        });
        assert_eq!(stat["placement"]["survivable_losses"], 2);
        cli.ok(&format!("node resume n{drained}"));

        cluster.node(others[2]).kill().unwrap();
        wait_until(&cli, "pool set default --down-timeout 1s", "a leader", |_| true);
        wait_until(&cli, "fs stat /tree/file", "the rebuild", |stat| {
            let mut nodes = stat["placement"]["nodes"].as_array().unwrap().iter();
            nodes.all(|node| node["node"] != others[2] && node["missing_bytes"] == 0)
        });
        wait_until(&cli, "pool set default --down-timeout 10m", "a leader", |_| true);
        settle(&cli, coded(LENGTH));
        wait_until(&cli, "fsck", "a check", |report| report["errors"] == 0);

        // Six nodes are left, so each has a shard of every block. Any short last block has a replica on the four others.
        wait_until(&cli, "cluster status", "five voters that are up", |status| {
            let nodes = status["nodes"].as_array().unwrap().iter();
            nodes.filter(|node| node["role"] == "voter" && node["reachable"] == true).count() == 5
        });
        [others[3], others[4]].into_iter().for_each(|node| cluster.node(node).kill().unwrap());
        assert_reads(&cli, "/tree/file", &content);
        wait_until(&cli, "pool show default:4+2", "the losses to show", |pool| pool["survivable_losses"] == 0);
    });
}
