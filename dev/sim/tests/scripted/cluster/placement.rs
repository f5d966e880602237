//! Labels, placement rules, nearest reads and diagnosis, checked against the nodes' disks and links.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use client::{Client, FilePath, LastLink, Options};
use nfs3_types::nfs3::{nfsstat3, stable_how};
use serde_json::{Value, json};
use sim::cluster::patient::wait_for;
use sim::cluster::{Cli, Cluster, Daemon, PASSPHRASE, Runtime, simulate, world};

use crate::nfs;

const DEADLINE: Duration = Duration::from_mins(3);

/// Incompressible, so that the bytes can be recognized on a disk.
fn random(seed: &runtime::Seed, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    seed.fill(&mut bytes);
    bytes
}

fn put(cluster: &Cluster, path: &str, bytes: &[u8]) {
    fs::write(cluster.path("source"), bytes).unwrap();
    cluster.cli(1).ok(&format!("fs put {} {path}", cluster.path("source").display()));
}

fn contains(path: &Path, needle: &[u8]) -> bool {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| contains(&entry.path(), needle)),
        Err(_) => fs::read(path).is_ok_and(|bytes| memchr::memmem::find(&bytes, needle).is_some()),
    }
}

/// Returns the nodes whose directories contain the start of a file.
fn disks_with(cluster: &Cluster, content: &[u8]) -> BTreeSet<u64> {
    (1..=5).filter(|node| contains(&cluster.path(&format!("n{node}/volume")), &content[100..132])).collect()
}

/// Waits until `fs stat` says that a file complies with the rule of `/finance`, and three allowed nodes have it on disk.
#[track_caller]
fn wait_until_placed(cluster: &Cluster, file: &str, content: &[u8], allowed: &[u64]) -> BTreeSet<u64> {
    let placed = wait_for(file, DEADLINE, || {
        let found = cluster.cli(1).try_json(&format!("fs stat {file}")).map_err(|error| error.to_string())?;
        let found = &found["placement"];
        let nodes = found["nodes"].as_array().unwrap().iter().map(|node| node["node"].as_u64().unwrap());
        let nodes: BTreeSet<u64> = nodes.collect();
        let is_placed =
            found["complies"] == true && nodes.len() == 3 && nodes.iter().all(|node| allowed.contains(node));
        if is_placed && nodes.is_subset(&disks_with(cluster, content)) {
            return Ok(nodes);
        }
        Err(found.to_string())
    });
    placed.unwrap_or_else(|error| {
        let status = cluster.cli(1).run("cluster status");
        panic!("{error}\non the disks of {:?}\n{status}", disks_with(cluster, content))
    })
}

/// Node 1 has rank C. Nodes 2 to 5 have rank A, and join after the cluster has stored its first files.
fn add_ranked_nodes(cluster: &Cluster) {
    for (node, location) in [(2, "tokyo"), (3, "tokyo"), (4, "osaka"), (5, "osaka")] {
        let token = cluster.cli(1).json("cluster token")["tokens"][0].as_str().unwrap().to_owned();
        cluster.cli(node).ok(&format!("cluster join {token} --location {location} --rank A"));
    }
    cluster.cli(1).ok("pool set default --replicas 3 --down-timeout 5s");
}

#[test]
fn rule_decides_placement_of_old_and_new_data_and_after_failures() {
    simulate(|| {
        let seed = testkit::seed();
        let [old, deleted, renamed, new, overwritten] = [(); 5].map(|()| random(&seed, 20_000));
        let configuration = "[labels]\norganization = \"acme\"\nlocation = \"nagoya\"\n";
        let mut cluster = Cluster::start_prepared(5, |node| node.configure(configuration).unwrap()).unwrap();
        let cli = cluster.cli(1);
        cli.ok("cluster init --bootstrap-expect 1");
        cli.ok("cluster status --wait");
        cli.ok("fs mkdir -p /finance/2025/gone /inbox/batch");
        put(&cluster, "/finance/2025/old", &old);
        put(&cluster, "/finance/2025/gone/deleted", &deleted);
        put(&cluster, "/inbox/batch/renamed", &renamed);
        cli.ok("snapshot create before");
        cli.ok("fs rm -r /finance/2025/gone");
        cli.ok("snapshot create unmoved");

        let refused = cli.run("placement set /finance --rank A");
        assert!(refused.code != Some(0) && refused.stderr.contains("cannot be met"), "{refused:?}");
        add_ranked_nodes(&cluster);

        // This client has written before, so it believes in the default pool.
        let runtime = Runtime::new().unwrap();
        let endpoints = vec![wire::Endpoint::Unix(cluster.node(1).socket())];
        let options = runtime.block_on(async { Options::new(endpoints, runtime::Tasks::new("test")) });
        let client = runtime.block_on(Client::connect(options)).unwrap();
        let session = runtime.block_on(client.open_session("test")).unwrap();
        let write = |path: &'static str, bytes: &[u8]| {
            let found = runtime.block_on(client.resolve(&FilePath::new(path).unwrap(), LastLink::Keep, None));
            runtime.block_on(session.write_at(found.unwrap().lin, 0, bytes.to_vec().into(), None)).unwrap();
        };
        put(&cluster, "/inbox/scratch", b"");
        write("/inbox/scratch", &random(&seed, 20_000));

        let rule = cli.json("placement set /finance --rank A --locations tokyo,osaka --organizations acme --wait");
        assert_eq!((&rule["state"], &rule["locations"]), (&json!("met"), &json!(["osaka", "tokyo"])));
        for file in ["/finance/2025/old", "--at before /finance/2025/gone/deleted"] {
            assert_eq!(cli.json(&format!("fs stat {file}"))["placement"]["complies"], true, "{file}");
        }
        put(&cluster, "/finance/2025/new", &new);
        put(&cluster, "/finance/overwritten", b"");
        write("/finance/overwritten", &overwritten);
        let found = &cli.json("fs stat /finance/overwritten")["placement"];
        assert_eq!((&found["complies"], &found["rule"]["path"]), (&json!(true), &json!("/finance")));
        cli.ok("fs mv /inbox/batch /finance");
        cli.ok("snapshot create moved");
        assert!(!cli.ok("snapshot diff unmoved moved").contains("old"), "moving a block is not a change");

        let files = [
            ("/finance/2025/old", &old),
            ("--at before /finance/2025/gone/deleted", &deleted),
            ("/finance/batch/renamed", &renamed),
            ("/finance/overwritten", &overwritten),
            ("/finance/2025/new", &new),
        ];
        let holders = files.map(|(file, content)| wait_until_placed(&cluster, file, content, &[2, 3, 4, 5]));
        let victim = *holders[4].first().unwrap();
        cluster.node(usize::try_from(victim).unwrap()).kill().unwrap();
        let survivors: Vec<u64> = (2..=5).filter(|node| *node != victim).collect();
        for (file, content) in files {
            wait_until_placed(&cluster, file, content, &survivors);
            assert_eq!(&cli.bytes(&format!("fs cat {file}")), content);
        }
        assert!(!disks_with(&cluster, &new).contains(&1), "the node of rank C never stored it");
        report_and_remove_unmet_rule(&cli, survivors[0]);
    });
}

fn report_and_remove_unmet_rule(cli: &Cli, demoted: u64) {
    cli.ok(&format!("node update n{demoted} --rank B"));
    let rule = cli.json("placement list");
    assert!(rule["state"] == "not met" && rule["problem"].as_str().unwrap().contains("but has 2"), "{rule}");
    assert!(cli.ok("cluster status").contains("placement rule of /finance"));
    let explained = cli.ok("fs stat /finance/2025/new");
    assert!(explained.contains("(not allowed)") && explained.contains("against the rule"), "{explained}");

    cli.ok("placement delete /finance");
    wait_for("the rule's pool to be emptied and deleted", DEADLINE, || {
        let pools = cli.ok("pool list");
        if pools.contains("rule-") { Err(pools) } else { Ok(()) }
    })
    .unwrap();
    cli.ok("fsck");
}

/// Waits until the only rule is in a state.
#[track_caller]
fn wait_for_rule(cli: &Cli, state: &str) {
    wait_for(state, DEADLINE, || {
        let rule = cli.try_json("placement list").map_err(|error| error.to_string())?;
        if rule["state"] == state {
            return Ok(());
        }
        Err(rule.to_string())
    })
    .unwrap();
}

/// Changes the ranks of nodes, and returns once node 1 has applied that.
fn set_rank(cli: &Cli, nodes: &[u64], rank: &str) {
    nodes.iter().for_each(|node| drop(cli.ok(&format!("node update n{node} --rank {rank}"))));
    cli.ok("placement list");
}

#[test]
fn writes_avoid_excluded_nodes_or_fail_unless_the_rule_is_best_effort() {
    simulate(|| {
        const REFUSAL: &str = "the placement rule (rank A)";
        let seed = testkit::seed();
        let [tiered, degraded, refused] = [(); 3].map(|()| random(&seed, 20_000));
        let fixture = nfs::Fixture::new(3);
        let finance = fixture.export("finance");
        let cluster = &fixture.cluster;
        let cli = cluster.cli(1).with_variables(&[("HOLDFAST_PASSPHRASE", PASSPHRASE.to_owned())]);
        set_rank(&cli, &[1, 2, 3], "A");
        cli.ok("placement set /finance --rank A");
        fs::create_dir(cluster.path("repository")).unwrap();
        cli.add_site(&format!("file://{}", cluster.path("repository").display()));
        put(cluster, "/finance/tiered", &tiered);
        cli.all_ok(&[
            "policy create p --site cloud /finance",
            "backup run p",
            "fs tier /finance",
            "snapshot create old",
        ]);
        cli.ok("fs rm /finance/tiered");

        set_rank(&cli, &[3], "B");
        put(cluster, "/finance/degraded", &degraded);

        set_rank(&cli, &[2], "B");
        fs::write(cluster.path("refused"), &refused).unwrap();
        cli.fails("fs put DIR/refused /finance/refused", REFUSAL);
        cli.finds("fs recall /", REFUSAL);
        cli.ok("restore --kit DIR/kit --path /finance/tiered --to-cluster /finance/restored --detach");
        let is_refused = || cli.run("job show restore-1").text().contains(REFUSAL).then_some(()).ok_or("no refusal");
        wait_for("the restore to report the rule", DEADLINE, is_refused).unwrap();
        cli.run("job cancel restore-1").assert_stdout("cancelled");
        let nfs = fixture.client(1, 0);
        let file = nfs.create(&finance, "nfs", 0o644).unwrap();
        assert_eq!(nfs.write(&file, 0, &refused.repeat(10), stable_how::FILE_SYNC), Err(nfsstat3::NFS3ERR_JUKEBOX));
        assert_eq!(disks_with(cluster, &refused), [].into());
        assert_eq!(disks_with(cluster, &degraded), [1, 2].into(), "neither the write nor its repair reached node 3");

        // The NFS server still has the rule's pool cached.
        fs::write(cluster.path("rule.toml"), "[placement.\"/finance\"]\nrank = \"A\"\nbest_effort = true\n").unwrap();
        cli.exits(0, "apply -f DIR/rule.toml").assert_stdout("+ best_effort = true");
        cli.exits(0, "apply -f DIR/rule.toml").assert_stdout("No changes");
        let file = nfs.create(&finance, "nfs again", 0o644).unwrap();
        nfs.write(&file, 0, &refused.repeat(10), stable_how::FILE_SYNC).unwrap();
        cli.all_ok(&["fs put DIR/refused /finance/refused", "fs recall /"]);
        cli.exits(0, "placement list").assert_stdout("rank A; best effort").assert_stdout("goes to the default pool");
        set_rank(&cli, &[2, 3], "A");
        wait_for_rule(&cli, "met");
        assert_eq!(cli.json("pool show default")["blocks"], 0);
        assert_eq!(cli.bytes("fs cat /finance/refused"), refused);
        wait_until_placed(cluster, "/finance/degraded", &degraded, &[1, 2, 3]);

        let mut cluster = fixture.cluster;
        best_effort_rule_yields_while_its_node_is_down(&mut cluster, &random(&seed, 20_000));
    });
}

/// Leaves node 3 as the only one that the rule allows.
fn best_effort_rule_yields_while_its_node_is_down(cluster: &mut Cluster, content: &[u8]) {
    let cli = cluster.cli(1);
    let pool = cli.json("placement list")["pool"].as_str().unwrap().to_owned();
    cli.ok(&format!("pool set {pool} --replicas 1"));
    set_rank(&cli, &[1, 2], "B");
    wait_for_rule(&cli, "met");
    cluster.node(3).kill().unwrap();
    fs::write(cluster.path("source"), content).unwrap();
    wait_for("a write", DEADLINE, || cli.try_ok("fs put DIR/source /finance/late")).unwrap();
    let placement = || -> Value { cli.json("fs stat /finance/late")["placement"].clone() };
    assert_eq!(placement()["complies"], false);
    cluster.node(3).start().unwrap();
    wait_for_rule(&cli, "met");
    assert_eq!(placement()["complies"], true);
}

/// The least delay of everything that the distant node sends.
const DELAY: Duration = Duration::from_millis(160);

/// Returns the bytes that a node has read from its only volume, for clients and peers.
fn bytes_served(node: &Daemon) -> u64 {
    let metrics = node.metrics().unwrap();
    let line = metrics.lines().find(|line| line.starts_with("holdfast_volume_get_bytes_total")).unwrap();
    line.rsplit_once(' ').unwrap().1.parse().unwrap()
}

#[test]
fn distant_node_is_diagnosed_and_avoided() {
    simulate(|| {
        let cluster = Cluster::start(3).unwrap();
        let distant = &cluster.nodes()[1];
        for near in [0, 2] {
            world().set_latency(distant.machine(), cluster.nodes()[near].machine(), DELAY);
        }
        let cli = cluster.cli(1);
        let candidate = cluster.cli(2);
        cli.ok("cluster init --bootstrap-expect 1 --location office");
        let tokens = cli.json("cluster token --count 2")["tokens"].clone();
        let [token, other] = [0, 1].map(|index| tokens[index].as_str().unwrap());

        let report = candidate.json(&format!("node diagnose --token {token} --building A --power B"));
        let criteria = &report["criteria"];
        let ranks = ["round_trip", "building", "power", "mtbf"].map(|name| criteria[name]["rank"].as_str());
        assert_eq!(ranks, [Some("C"), Some("A"), Some("B"), None], "{report}");
        assert_eq!((&report["rank"], &report["probers"]), (&json!("C"), &json!(["n1"])));
        assert_eq!(cli.json("cluster status")["nodes"].as_array().unwrap().len(), 1, "a diagnosis joins nothing");
        candidate.ok(&format!("cluster join {token} --location orbit"));
        let reused = cluster.cli(3).run(&["node", "diagnose", "--token", token]);
        assert!(reused.code != Some(0) && reused.stderr.contains("token"), "{reused:?}");
        cluster.cli(3).ok(&format!("cluster join {other} --location annex"));

        cli.ok("pool set default --replicas 2");
        cli.ok("fs mkdir /far /near");
        // Node 2 may seem near until the nodes have published their measurements.
        let refuse = || {
            let output = cli.run("placement set /near --locations orbit,annex --max-distance 150ms");
            if output.code == Some(0) {
                cli.ok("placement delete /near");
            }
            if output.stderr.contains("cannot be met") { Ok(()) } else { Err(output.stderr) }
        };
        wait_for("a refusal", DEADLINE, refuse).unwrap();
        cli.ok("placement set /far --locations orbit,annex");
        wait_for("the near nodes", DEADLINE, || cli.try_ok("placement set /near --max-distance 150ms")).unwrap();

        // Each file may be in another placement group, whose replicas may be in another order.
        let seed = testkit::seed();
        let contents: Vec<_> = (0..6).map(|_| random(&seed, 100_000)).collect();
        for (index, content) in contents.iter().enumerate() {
            cli.ok(&format!("fs mkdir /far/{index} /near/{index}"));
            put(&cluster, &format!("/far/{index}/file"), content);
            let near = random(&seed, 20_000);
            put(&cluster, &format!("/near/{index}/file"), &near);
            assert_eq!(disks_with(&cluster, &near), [1, 3].into());
        }
        let before = bytes_served(distant);
        for (index, content) in contents.iter().enumerate() {
            assert_eq!(&cli.bytes(&format!("fs cat /far/{index}/file")), content);
        }
        assert!(bytes_served(distant) - before < 100_000, "no file was read from the distant replica");
    });
}
