//! Runs the commands of docs/runbooks.md, and checks the rule on a forced cluster
//! (docs/protocols/storage-cluster.md#forced-new-cluster).

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::process::Command;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use sim::cluster::patient::{eventually, wait_for};
use sim::cluster::{Cli, Cluster, simulate, sleep};

use crate::support::runbooks::{DEADLINE, assert_stored, blocks, prepare_to_fill, start, stop, until_healthy};
use crate::support::{PROMPT_ALERTS, Webhook, files_under, nodes_with_clocks, snapshots, write_random};

/// Runs lines that must succeed, and returns the output of `holdfast`. Other programs run outside the world, in a real shell.
#[track_caller]
pub fn shell(cli: &Cli, lines: &[&str]) -> String {
    let mut output = String::new();
    for line in lines.iter().flat_map(|lines| lines.lines()) {
        if let Some(arguments) = line.strip_prefix("holdfast ") {
            output += &cli.ok(arguments);
        } else {
            let mut bash = Command::new("bash");
            bash.args(["-ec", line]).current_dir(cli.dir()).env("XDG_CONFIG_HOME", cli.dir().join("home/config"));
            assert!(bash.status().unwrap().success(), "{line}");
        }
    }
    output
}

/// Stores a local file of random bytes under the same name in the cluster.
pub fn put(cli: &Cli, name: &str) {
    write_random(&cli.dir().join(name), 100_000);
    cli.ok(&format!("fs put {name} /{name}"));
}

/// Returns a file's LIN, which is the revision that created or reserved it.
pub fn lin(cli: &Cli, path: &str) -> u64 {
    cli.json(&format!("fs stat {path}"))["lin"].as_u64().unwrap()
}

/// Forms a cluster of the first three nodes.
pub fn form(cluster: &Cluster) {
    cluster.cli(1).ok("cluster init --bootstrap-expect 3");
    [2, 3].into_iter().for_each(|node| cluster.join(node, 1).unwrap());
    cluster.wait_until_ready().unwrap();
}

pub fn until_error(cli: &Cli, message: &str) {
    let poll = || {
        let stderr = cli.run("fs ls /").stderr;
        if stderr.contains(message) { Ok(()) } else { Err(stderr) }
    };
    wait_for(message, DEADLINE, poll).unwrap();
}

/// Destroys a node's replica of a file.
pub fn corrupt_replica(cluster: &Cluster, node: usize, name: &str) {
    let content = fs::read(cluster.path(name)).unwrap();
    for path in files_under(&cluster.path(&format!("n{node}/volume/segments"))) {
        if let Some(at) = memchr::memmem::find(&fs::read(&path).unwrap(), &content[1000..1032]) {
            fs::File::options().write(true).open(path).unwrap().write_all_at(&[0; 32], at as u64).unwrap();
        }
    }
}

#[track_caller]
pub fn assert_refused(cluster: &mut Cluster, node: usize, option: &str, reason: &str) {
    let node = cluster.node(node);
    // The admin socket may open before the refusal.
    let _started = node.start_with(&[option]);
    eventually("the node to exit", || !node.is_running());
    let failure = node.failure().unwrap().to_string();
    assert!(["code 64:", "nothing has changed", reason].iter().all(|part| failure.contains(part)), "{failure}");
}

#[test]
fn survivor_continues_alone_and_fences_the_former_members() {
    simulate(|| {
        let [force, heal, join, check] = blocks("Lost quorum");
        let option = force[0].strip_prefix("holdfastd --config node.toml ").unwrap();
        let mut cluster = Cluster::start(5).unwrap();
        form(&cluster);
        let survivor = cluster.cli(1);
        let context = cluster.cli_without_cluster().clone();
        fs::create_dir(cluster.path("bucket")).unwrap();
        survivor.add_site("file://DIR/bucket");
        ["intact", "damaged"].into_iter().for_each(|name| put(&survivor, name));
        survivor.all_ok(&["policy create daily --site cloud /", "backup run daily", "pool set default --replicas 3"]);
        until_healthy(&context, &["n1", "n2", "n3"]);

        stop(&mut cluster, &[1]);
        assert_refused(&mut cluster, 1, option, "other nodes are running (n2, n3)");
        // The survivor misses a file and a backup, and loses a block.
        put(&cluster.cli(2), "late");
        cluster.cli(2).ok("backup run daily");
        cluster.cli(2).ok(&format!("fs mkdir -p {}", "/lost".repeat(100)));
        let last_lost = lin(&cluster.cli(2), &"/lost".repeat(100));
        [2, 3].into_iter().for_each(|node| cluster.node(node).kill().unwrap());
        corrupt_replica(&cluster, 1, "damaged");

        context.exits(6, "fs ls /").assert_stderr("`endpoints`").assert_stderr("--socket");
        start(&mut cluster, &[1]);
        survivor.fails("fs ls /", "--force-new-cluster");
        context.fails("fs ls /", "--force-new-cluster");
        stop(&mut cluster, &[1]);

        let waiting = context.start("cluster status --wait");
        eventually("a notice", || waiting.stderr().contains('\n'));
        assert!(waiting.stderr().lines().next().unwrap().contains("waiting for a node"));
        cluster.node(1).start_with(&[option]).unwrap();
        waiting.wait(DEADLINE).unwrap().assert_code(0);
        eventually("the adoption of the repository", || {
            let status = survivor.run("status").text();
            assert!(!status.contains("site_not_owned"), "the survivor takes itself for a rival: {status}");
            survivor.ok("audit").contains("site.adopt")
        });
        assert_stored(&survivor, "intact");
        survivor.exits(7, "fs cat /damaged");
        put(&survivor, "alone");
        assert!(lin(&survivor, "/alone") > last_lost, "revisions, and so the IDs of blocks, are used again");
        let report = shell(&context, &heal);
        assert!(report.contains("/damaged: healed"), "{report}");
        until_healthy(&context, &["n1"]);
        assert!(survivor.ok("pool list").contains("returns to 3 replicas"));
        assert_eq!(context.json("context list")["endpoints"].as_array().unwrap().len(), 1);

        // The old majority returns while it cannot reach the survivor.
        stop(&mut cluster, &[1]);
        start(&mut cluster, &[2, 3]);
        cluster.cli(2).fails("backup run daily", "this cluster is fenced");
        let fenced =
            || Some(cluster.cli(2).run("status").text()).filter(|it| it.contains("site_not_owned")).ok_or("no alert");
        let status = wait_for("the alert about the site", Duration::from_mins(3), fenced).unwrap();
        assert!(status.contains("adopted with newer metadata") && !status.contains("Another cluster"), "{status}");
        cluster.node(1).start_with(&[option]).unwrap();
        [2, 3].into_iter().for_each(|node| until_error(&cluster.cli(node), "`holdfast cluster join TOKEN`"));

        for node in [4, 5] {
            let token = shell(&context, &join[..1]);
            cluster.cli(node).ok(&join[1].replace("holdfast ", "").replace("TOKEN", token.trim()));
        }
        let has_everything = |node: &serde_json::Value| node["block_bytes"].as_u64() >= Some(300_000);
        eventually("three replicas", || survivor.rows("node list").iter().all(has_everything));
        until_healthy(&context, &["n1", "n4", "n5"]);
        let pool = survivor.json("pool list");
        assert!(pool["replicas"] == 3 && pool["replicas_fixed"] == true && pool["problem"].is_null(), "{pool}");
        shell(&context, &check);
        let late = survivor.download("restore --kit DIR/kit --backup 2");
        assert!(fs::read(late.join("late")).unwrap() == fs::read(cluster.path("late")).unwrap());
        assert!(!survivor.download("restore --kit DIR/kit").join("late").exists());

        // After a power failure, the node that still has the option starts first.
        [1, 4, 5].into_iter().for_each(|node| cluster.node(node).kill().unwrap());
        cluster.node(1).start_with(&[option]).unwrap();
        eventually("the option to be ignored", || cluster.node(1).log().matches("ignoring --force").count() == 2);
        start(&mut cluster, &[4, 5]);
        until_healthy(&context, &["n1", "n4", "n5"]);
        cluster.node(1).kill().unwrap();
        ["intact", "damaged", "alone"].into_iter().for_each(|name| assert_stored(&context, name));
    });
}

#[test]
fn forcing_is_refused_without_a_cluster_and_on_the_only_voter() {
    simulate(|| {
        let mut cluster = Cluster::start(2).unwrap();
        cluster.cli(1).ok("cluster init --bootstrap-expect 1");
        stop(&mut cluster, &[1, 2]);
        for (node, reason) in [(1, "only voter"), (2, "not a member")] {
            assert_refused(&mut cluster, node, "--force-new-cluster", reason);
        }
    });
}

#[test]
fn wrong_clock_expires_nothing_and_cluster_time_is_set_back() {
    simulate(|| {
        const AHEAD_HOURS: i32 = 400 * 24;
        let [accept, rewind, renew] = blocks("A wrong clock");
        let (mut cluster, clocks) = nodes_with_clocks(3, PROMPT_ALERTS);
        let cli = cluster.cli(1);
        let set_clocks = |hours| clocks.iter().for_each(|clock| clock.set_offset(hours));
        let time =
            |hours: i32| (Timestamp::now() + SignedDuration::from_hours(hours.into())).strftime("%FT%TZ").to_string();
        // These use the admin socket, because a node's certificate is not valid elsewhere until it has been renewed with a correct clock.
        let run =
            |lines: &[&str], hours| shell(&cli, &[&lines.join("\n").replace("\"$(date -u +%FT%TZ)\"", &time(hours))]);
        let back_up = |name: &str| {
            put(&cli, name);
            cli.ok("backup run daily");
        };
        let files = |options: &str| files_under(&cli.download(&format!("restore --kit DIR/kit {options}"))).len();
        let webhook = Webhook::subscribe(&cli, "hook");
        clocks[2].set_offset(-1);
        fs::create_dir(cluster.path("bucket")).unwrap();
        cli.add_site("file://DIR/bucket");
        cli.ok("policy create daily --site cloud / --keep-daily 14");
        back_up("1");
        cli.ok("repo prune cloud");
        cli.ok(&["snapshot", "schedule", "create", "s", "--schedule", "@every 1s", "--keep-last", "1"]);
        eventually("a snapshot", || !snapshots(&cli, "s-").is_empty());
        cli.ok(&["snapshot", "schedule", "update", "s", "--schedule", "@every 366d"]);
        let good_snapshot = snapshots(&cli, "s-").pop().unwrap();
        webhook.wait_for("firing", "clock_skewed n3");

        // One boot with wrong clocks, in which the nodes also renew their certificates.
        stop(&mut cluster, &[1, 2, 3]);
        set_clocks(AHEAD_HOURS);
        for node in 1..=3 {
            cluster.node(node).reconfigure("[network]", "[network]\ncertificate_seconds = 8640000").unwrap();
        }
        start(&mut cluster, &[1, 2, 3]);
        webhook.wait_for("firing", "clock_jumped");
        back_up("2");
        cli.exits(1, "status").assert_stderr("clock_jumped");
        let wrong_snapshots = snapshots(&cli, "s-");
        set_clocks(0);
        eventually("the schedule to run again", || {
            snapshots(&cli, "s-").iter().any(|name| !wrong_snapshots.contains(name))
        });
        assert!(snapshots(&cli, "s-").contains(&good_snapshot));
        back_up("3");
        // `time` rounds down to a second.
        sleep(Duration::from_secs(1));
        assert_eq!(files(&format!("--at {}", time(0))), 3);

        // An administrator accepts the wrong time.
        set_clocks(AHEAD_HOURS);
        cli.fails(&format!("cluster accept-time {}", time(0)), "far from the given time");
        run(&accept, AHEAD_HOURS);
        cli.fails(&format!("cluster accept-time --rewind {}", time(0)), "s from the given time");
        assert_eq!(cli.json("repo prune cloud")["bytes_deleted"], 0, "the jump is no part of the grace period");
        back_up("4");
        cli.ok("user create laptop --role viewer --output unusable");
        for day in 1..=4 {
            set_clocks(day * 24);
            back_up(&format!("day-{day}"));
        }
        assert_eq!(files(&format!("--at {}", time(2 * 24))), 6);
        set_clocks(0);
        webhook.wait_for("firing", "cluster_time_ahead");
        cli.exits(1, "status").assert_stderr("cluster_time_ahead");

        cli.fails(&format!("cluster accept-time {}", time(0)), "--rewind");

        put(&cli, "last");
        run(&rewind, 0);
        assert!(cli.json("cluster status")["state_time"].as_str().unwrap() < time(1).as_str());
        cli.fails(&format!("cluster accept-time --rewind {}", time(0)), "not ahead of the clocks");
        assert!(cli.ok("audit").contains("time.rewind"));
        assert_eq!(cli.rows("backup list").len(), 9);
        sleep(Duration::from_secs(1));
        assert_eq!([files(""), files(&format!("--at {}", time(0)))], [9, 9]);
        run(&renew, 0);
        let remote = cluster.cli_without_cluster();
        eventually("valid certificates", || remote.try_ok("--config laptop/config.toml status").is_ok());
    });
}

#[test]
fn cluster_forms_again_after_all_addresses_changed() {
    simulate(|| {
        let [peers, commands] = blocks("All addresses changed");
        let mut cluster = Cluster::formed(3).unwrap();
        let context = cluster.cli_without_cluster().clone();
        put(&context, "before");
        stop(&mut cluster, &[1, 2, 3]);
        let mut peers = peers.join("\n");
        let mut commands = commands.join("\n");
        for node in 1..=3 {
            cluster.node(node).move_to_another_port().unwrap();
            let example = format!("192.0.2.{node}:7400");
            let address = cluster.node(node).address().to_string();
            peers = peers.replace(&example, &address);
            commands = commands.replace(&example, &address);
        }
        (1..=3).for_each(|node| cluster.node(node).configure(&peers).unwrap());
        start(&mut cluster, &[1, 2, 3]);
        cluster.wait_until_ready().unwrap();
        shell(&context, &[&commands]);
        assert_stored(&context, "before");

        let addresses: Vec<_> = cluster.nodes().iter().map(|node| node.address().to_string()).collect();
        for node in 1..=3 {
            let registered = || cluster.cli(node).ok("cluster status");
            eventually("the addresses to be registered", || {
                addresses.iter().all(|address| registered().contains(address))
            });
        }
        stop(&mut cluster, &[1, 2, 3]);
        (1..=3).for_each(|node| cluster.node(node).reconfigure(&peers, "").unwrap());
        start(&mut cluster, &[1, 2, 3]);
        put(&context, "after");
    });
}

/// Stores 2 MiB of random bytes, and returns whether there was space.
#[track_caller]
fn fits(cli: &Cli, directory: &str, name: &str) -> bool {
    write_random(&cli.dir().join(name), 2 << 20);
    let put = cli.run(&format!("fs put DIR/{name} {directory}/{name}"));
    assert!(put.code == Some(0) || put.stderr.contains("`holdfast fs df`"), "{}", put.stderr);
    put.code == Some(0)
}

/// Stores files until one is refused.
fn fill(cli: &Cli, directory: &str) {
    assert!((0..17).any(|number| !fits(cli, directory, &format!("file-{number}"))));
}

#[test]
fn full_volume_recovers_by_deletions_or_a_new_disk() {
    simulate(|| {
        let [find, delete, add_disk, check] = blocks("A full cluster");
        let configuration = format!("{PROMPT_ALERTS}[blocks]\nreserve_mib = 1\ncapacity_mib = 32\n");
        let mut cluster = Cluster::formed_with(1, &configuration).unwrap();
        let cli = cluster.cli(1);
        let webhook = prepare_to_fill(&cli);
        let alerts = ["volume_nearly_full n1", "volume_full n1"];
        let wait_for_alerts = |state, count| {
            for key in alerts {
                eventually(&format!("{key} to be {state}"), || webhook.reports(state, key).len() == count);
            }
        };
        fill(&cli, "/scratch");
        cli.all_ok(&["backup run daily", "snapshot create monday", "fs rm /scratch/file-0"]);
        cli.exits(1, "status").assert_stderr("volume_full n1:").assert_stdout("degraded");
        wait_for_alerts("firing", 1);
        assert!(cluster.node(1).metrics().unwrap().contains(r#"holdfast_alert{code="volume_full",severity="error""#));
        let report = shell(&cli, &find);
        assert!(report.contains("/scratch") && report.contains("monday") && report.contains("2.00 MiB"), "{report}");
        assert_eq!(snapshots(&cli, "").len(), 2, "the base holds nothing alone");

        shell(&cli, &delete);
        wait_for_alerts("resolved", 1);
        assert!(!cluster.node(1).metrics().unwrap().contains(r#"code="volume_full""#));
        assert!(fits(&cli, "/home", "after-deleting"));
        shell(&cli, &check);

        fill(&cli, "/home");
        wait_for_alerts("firing", 2);
        fs::create_dir(cluster.path("disk2")).unwrap();
        cli.ok(&add_disk[0].replace("holdfast ", "").replace("/srv/disk2", "DIR/disk2"));
        wait_for_alerts("resolved", 2);
        assert!(fits(&cli, "/home", "after-adding"));
        shell(&cli, &check);
    });
}

#[test]
fn replicas_without_space_are_reported_until_data_is_deleted() {
    simulate(|| {
        let mut cluster = Cluster::prepare(2).unwrap();
        cluster.node(1).configure(PROMPT_ALERTS).unwrap();
        cluster.node(2).configure("[blocks]\nreserve_mib = 1\ncapacity_mib = 8\n").unwrap();
        start(&mut cluster, &[1, 2]);
        let cli = cluster.cli(1);
        cli.all_ok(&["cluster init --bootstrap-expect 1", "cluster status --wait"]);
        let webhook = prepare_to_fill(&cli);
        assert!((0..8).all(|number| fits(&cli, "/scratch", &format!("file-{number}"))));
        cluster.join(2, 1).unwrap();
        webhook.wait_for("firing", "no_space_for_replicas");
        cli.ok("fs rm -r /scratch");
        webhook.wait_for("resolved", "no_space_for_replicas");
    });
}

#[test]
fn context_learns_of_new_nodes_from_any_command() {
    simulate(|| {
        let mut cluster = Cluster::formed(3).unwrap();
        let context = cluster.cli_without_cluster().clone();
        assert_eq!(context.json("context list")["endpoints"].as_array().unwrap().len(), 1);
        context.ok("fs mkdir /made");
        cluster.node(1).kill().unwrap();
        assert!(context.ok("fs ls /").contains("made"));
    });
}

#[test]
fn survivor_of_two_nodes_admits_a_new_one() {
    simulate(|| {
        let mut cluster = Cluster::start(3).unwrap();
        cluster.cli(1).ok("cluster init --bootstrap-expect 1");
        cluster.join(2, 1).unwrap();
        cluster.wait_until_ready().unwrap();
        let survivor = cluster.cli(2);
        // The survivor needs the current key, not the one from the time of its join.
        cluster.cli(1).ok("cluster rotate-ca");
        eventually("the second node to have the CA key", || survivor.try_ok("cluster token").is_ok());
        cluster.node(1).kill().unwrap();
        stop(&mut cluster, &[2]);
        cluster.node(2).start_with(&["--force-new-cluster"]).unwrap();
        eventually("the forced cluster", || survivor.try_ok("fs ls /").is_ok());
        cluster.join(3, 2).unwrap();
        until_healthy(&survivor, &["n2", "n3"]);
    });
}
