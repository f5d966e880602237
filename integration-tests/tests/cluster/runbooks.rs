//! Runs the commands of docs/runbooks.md, and checks the rule on a forced cluster
//! (docs/protocols/storage-cluster.md#forced-new-cluster).

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::FileExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::process::Stdio;
use std::time::Duration;

use testkit::SmallDisk;
use testkit::cluster::{Cli, Cluster, Programs, eventually, wait_for};

use crate::support::{Holder, PROMPT_ALERTS, Webhook, cluster_with_clocks, files_under, snapshots, write_random};

const RUNBOOKS: &str = include_str!("../../../docs/runbooks.md");
const DEADLINE: Duration = Duration::from_mins(2);

/// Returns the code blocks of a runbook, without comments.
pub fn blocks<const N: usize>(heading: &str) -> [Vec<&'static str>; N] {
    let section = RUNBOOKS.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
    let code = |line: &'static str| line.split(" # ").next().map(str::trim).filter(|line| !line.is_empty());
    let blocks = section.split("```").skip(1).step_by(2).map(|block| block.lines().skip(1).filter_map(code).collect());
    blocks.collect::<Vec<_>>().try_into().unwrap()
}

/// Runs lines in a shell, and returns their output.
#[track_caller]
pub fn shell(cli: &Cli, lines: &[&str]) -> String {
    let output = cli.other_program("bash").args(["-ec", &lines.join("\n")]).output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{lines:?}: {stdout}{}", String::from_utf8_lossy(&output.stderr));
    stdout
}

/// Appends options to a node's command line, from its next start.
pub fn set_options(cluster: &mut Cluster, node: usize, options: &str) {
    let script = cluster.path(&format!("start-{node}"));
    fs::write(&script, format!("exec \"$@\" {options}\n")).unwrap();
    cluster.node(node).run_through(&format!("sh {}", script.display()));
}

pub fn stop(cluster: &mut Cluster, nodes: &[usize]) {
    for node in nodes {
        cluster.node(*node).terminate(DEADLINE).unwrap();
    }
}

pub fn start(cluster: &mut Cluster, nodes: &[usize]) {
    nodes.iter().for_each(|node| cluster.node(*node).start().unwrap());
}

/// Stores a local file of random bytes under the same name in the cluster.
pub fn put(cli: &Cli, name: &str) {
    shell(cli, &[&format!("head -c 100000 /dev/urandom > {name}")]);
    cli.ok(&format!("fs put {name} /{name}"));
}

#[track_caller]
pub fn assert_stored(cli: &Cli, name: &str) {
    assert!(cli.bytes(&format!("fs cat /{name}")) == fs::read(cli.dir().join(name)).unwrap(), "{name}");
}

/// Returns a file's LIN, which is the revision that created or reserved it.
pub fn lin(cli: &Cli, path: &str) -> u64 {
    cli.json(&format!("fs stat {path}"))["lin"].as_u64().unwrap()
}

/// Forms a cluster of the first three nodes.
fn form(cluster: &Cluster) {
    cluster.cli(1).ok("cluster init --bootstrap-expect 3");
    [2, 3].into_iter().for_each(|node| cluster.join(node, 1).unwrap());
    cluster.wait_until_ready().unwrap();
}

fn until_healthy(cli: &Cli, names: &[&str]) {
    let poll = || {
        let nodes = cli.run_json("node list").rows();
        let status = cli.run_json("cluster status").rows();
        let has_nodes = nodes.iter().map(|node| node["name"].as_str().unwrap()).eq(names.iter().copied());
        let is_healthy = status.iter().any(|status| status["health"] == "healthy");
        if has_nodes && is_healthy { Ok(()) } else { Err(format!("{status:?}")) }
    };
    wait_for("a healthy cluster", DEADLINE, poll).unwrap();
}

pub fn until_error(cli: &Cli, message: &str) {
    let poll = || {
        let stderr = cli.run("fs ls /").stderr;
        if stderr.contains(message) { Ok(()) } else { Err(stderr) }
    };
    wait_for(message, DEADLINE, poll).unwrap();
}

/// Destroys the first node's replica of a file.
pub fn corrupt_replica(cluster: &Cluster, name: &str) {
    let content = fs::read(cluster.path(name)).unwrap();
    for path in files_under(&cluster.path("n1/volume")).into_iter().filter(|path| path.is_file()) {
        if let Some(at) = fs::read(&path).unwrap().windows(32).position(|window| window == &content[1000..1032]) {
            fs::File::options().write(true).open(path).unwrap().write_all_at(&[0; 32], at as u64).unwrap();
        }
    }
}

#[track_caller]
fn assert_refused(cluster: &mut Cluster, node: usize, reason: &str) {
    assert_eq!(cluster.node(node).start_another().unwrap().code(), Some(64));
    let log = cluster.node(node).log_tail();
    assert!(log.contains("nothing has changed") && log.contains(reason), "{log}");
}

#[test]
fn survivor_continues_alone_and_fences_the_former_members() {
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
    set_options(&mut cluster, 1, option);
    assert_refused(&mut cluster, 1, "other nodes are running (n2, n3)");
    // The survivor misses a file and a backup, and loses a block.
    put(&cluster.cli(2), "late");
    cluster.cli(2).ok("backup run daily");
    cluster.cli(2).ok(&format!("fs mkdir -p {}", "/lost".repeat(100)));
    let last_lost = lin(&cluster.cli(2), &"/lost".repeat(100));
    [2, 3].into_iter().for_each(|node| cluster.node(node).kill().unwrap());
    corrupt_replica(&cluster, "damaged");

    context.exits(6, "fs ls /").assert_stderr("`endpoints`").assert_stderr("--socket");
    set_options(&mut cluster, 1, "");
    start(&mut cluster, &[1]);
    survivor.fails("fs ls /", "--force-new-cluster");
    context.fails("fs ls /", "--force-new-cluster");
    stop(&mut cluster, &[1]);

    let mut waiting =
        context.command("cluster status --wait").stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut notices = BufReader::new(waiting.stderr.take().unwrap()).lines();
    assert!(notices.next().unwrap().unwrap().contains("waiting for a node"));
    set_options(&mut cluster, 1, option);
    start(&mut cluster, &[1]);
    assert!(waiting.wait().unwrap().success());
    assert_stored(&survivor, "intact");
    survivor.exits(7, "fs cat /damaged");
    put(&survivor, "alone");
    assert!(lin(&survivor, "/alone") > last_lost, "revisions, and so the IDs of blocks, are used again");
    let report = shell(&context, &heal);
    assert!(report.contains("/damaged: healed"), "{report}");
    until_healthy(&context, &["n1"]);
    assert!(survivor.ok("pool list").contains("returns to 3 replicas"));
    assert_eq!(context.json("context list")["endpoints"].as_array().unwrap().len(), 1);
    eventually("the repository to be fenced", || survivor.ok("audit").contains("site.adopt"));

    // The old majority returns while it cannot reach the survivor.
    stop(&mut cluster, &[1]);
    start(&mut cluster, &[2, 3]);
    cluster.cli(2).fails("backup run daily", "this cluster is fenced");
    start(&mut cluster, &[1]);
    [2, 3].into_iter().for_each(|node| until_error(&cluster.cli(node), "and join again"));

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
    start(&mut cluster, &[1]);
    eventually("the option to be ignored", || cluster.node(1).log().matches("ignoring --force").count() == 2);
    start(&mut cluster, &[4, 5]);
    until_healthy(&context, &["n1", "n4", "n5"]);
    cluster.node(1).kill().unwrap();
    ["intact", "damaged", "alone"].into_iter().for_each(|name| assert_stored(&context, name));
}

#[test]
fn forcing_survives_crashes_and_ends_sessions_and_fences_sites_before_it_serves() {
    if !Command::new("strace").arg("true").output().is_ok_and(|output| output.status.success()) {
        return testkit::skip("strace is not available");
    }
    let mut cluster = Cluster::formed(3).unwrap();
    let survivor = cluster.cli(1);
    fs::create_dir(cluster.path("bucket")).unwrap();
    survivor.add_site("file://DIR/bucket");
    put(&survivor, "file");
    survivor.ok("fs mkdir /leased");
    let mut holder = Holder::new(&mut cluster);
    holder.lock(holder.lin("/file"));
    holder.lease(holder.lin("/leased"));
    let held = || [survivor.rows("fs locks /file").len(), survivor.rows("fs leases").len()];
    assert_eq!(held(), [1, 1]);
    let owners = || fs::read_dir(survivor.dir().join("bucket/owner")).unwrap().count();
    let owners_before = owners();
    (1..=3).for_each(|node| cluster.node(node).kill().unwrap());

    // Each step is one entry of the Raft log, and opening that takes up to two syncs. Only the first start needs the option.
    let is_segment = |path: &PathBuf| path.parent().unwrap().ends_with("raft/log");
    let segments = files_under(cluster.node(1).dir()).into_iter().filter(is_segment);
    let paths: Vec<_> = segments.map(|path| format!("-P {}", path.display())).collect();
    for (syncs, option) in [(3, "--force-new-cluster"), (5, "")] {
        let kill =
            format!("strace -D -f -o /dev/null {} -e inject=fdatasync:signal=KILL:when={syncs}", paths.join(" "));
        let script = cluster.path("crash");
        fs::write(&script, format!("exec {kill} \"$@\" {option}\n")).unwrap();
        cluster.node(1).run_through(&format!("sh {}", script.display()));
        assert_eq!(cluster.node(1).start_another().unwrap().signal(), Some(9));
        assert!(!cluster.node(1).log().contains("forced a new cluster"));
    }
    set_options(&mut cluster, 1, "");
    start(&mut cluster, &[1]);

    assert_stored(&survivor, "file");
    assert_eq!(owners(), owners_before + 1);
    assert_eq!(held(), [0, 0]);
    put(&survivor, "alone");
    until_healthy(&survivor, &["n1"]);
    eventually("the repository to be adopted", || survivor.ok("audit").contains("site.adopt"));
    survivor.all_ok(&["policy create daily --site cloud /", "backup run daily", "fsck"]);
    assert_eq!(owners(), owners_before + 1);
}

#[test]
fn full_site_is_reported_and_pruned_without_any_free_space() {
    const MIB: u64 = 1 << 20;
    let [look, expire, delete, prune, resume] = blocks("A full site");
    let mut cluster = Cluster::prepare(1, &Programs::find().unwrap()).unwrap();
    let Some(disk) = SmallDisk::mount(&cluster.path("bucket"), 48) else {
        return testkit::skip("cannot mount a small disk on this machine");
    };
    let enter = format!("nsenter --mount=/proc/{}/ns/mnt", disk.pid());
    cluster.node(1).run_through(&enter);
    cluster.node(1).configure(PROMPT_ALERTS).unwrap();
    start(&mut cluster, &[1]);
    cluster.form().unwrap();
    let context = cluster.cli_without_cluster().clone();
    let cli = cluster.cli(1).through(&enter);
    let webhook = Webhook::subscribe(&cli, "ops");
    cli.add_site("file://DIR/bucket");
    cli.ok("policy create daily --site cloud /");
    let store = |name: &str| {
        write_random(&cluster.path(name), 6 << 20);
        cli.ok(&format!("fs put DIR/{name} /{name}"));
    };
    for name in ["a", "b", "c", "d"] {
        store(name);
        cli.all_ok(&["backup run daily", &format!("fs rm /{name}")]);
    }
    disk.fill_until_free(4 * MIB);
    assert!(webhook.wait_for("firing", "site_nearly_full cloud")["summary"].as_str().unwrap().contains("91% full"));

    store("e");
    assert!(!cli.fails("backup run daily", "is full").stderr.contains("check the mount"));
    webhook.wait_for("firing", "site_full cloud");
    disk.fill_until_free(0);
    shell(&context, &look);
    shell(&context, &delete);
    assert!(disk.free() > 5 * MIB, "{}", disk.free());

    disk.fill_until_free(0);
    shell(&context, &[&expire.join("\n").replace("--keep-last 7", "--keep-last 1")]);
    shell(&context, &prune);
    assert!(disk.free() > 11 * MIB, "{}", disk.free());
    assert_eq!(cli.rows("backup list").len(), 1);
    let log = cluster.nodes()[0].log();
    assert!(!log.lines().any(|line| line.contains("retrying") && line.contains("is full")), "{log}");

    shell(&context, &resume);
    webhook.wait_for("resolved", "site_full cloud");
    disk.remove_filler();
    eventually("the warning to clear", || !cli.run("--json status").text().contains("site_nearly_full"));
    cli.exits(1, "status").assert_stderr("backups_deleted cloud");
    cli.ok("repo check --kit DIR/kit");
    let restored = cli.download("restore --kit DIR/kit");
    assert!(fs::read(restored.join("e")).unwrap() == fs::read(cluster.path("e")).unwrap());
}

#[test]
fn forcing_is_refused_without_a_cluster_and_on_the_only_voter() {
    let mut cluster = Cluster::start(2).unwrap();
    cluster.cli(1).ok("cluster init --bootstrap-expect 1");
    stop(&mut cluster, &[1, 2]);
    for (node, reason) in [(1, "only voter"), (2, "not a member")] {
        set_options(&mut cluster, node, "--force-new-cluster");
        assert_refused(&mut cluster, node, reason);
    }
}

#[test]
fn wrong_clock_expires_nothing_and_cluster_time_is_set_back() {
    const AHEAD_HOURS: i32 = 400 * 24;
    let [accept, rewind, renew] = blocks("A wrong clock");
    let Some((mut cluster, clocks)) = cluster_with_clocks() else { return };
    let cli = cluster.cli(1);
    let set_clocks = |hours| clocks.iter().for_each(|clock| clock.set_offset(hours));
    let time = |hours: i32| shell(&cli, &[&format!("date -u -d '{hours} hours' +%FT%TZ")]).trim().to_owned();
    // A node's certificate is not valid here until it has been renewed with a correct clock.
    let on_node = format!("holdfast() {{ command holdfast --socket {} \"$@\"; }}", cluster.node(1).socket().display());
    let run = |lines: &[&str]| shell(&cli, &[&[on_node.as_str()], lines].concat());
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
    assert_eq!(files(&format!("--at {}", time(0))), 3);

    // An administrator accepts the wrong time.
    set_clocks(AHEAD_HOURS);
    let wrong_date = format!("date() {{ command date -d '{AHEAD_HOURS} hours' \"$@\"; }}");
    cli.fails(&format!("cluster accept-time {}", time(0)), "far from the given time");
    run(&[&wrong_date, accept[0]]);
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
    run(&rewind);
    assert!(cli.json("cluster status")["state_time"].as_str().unwrap() < time(1).as_str());
    cli.fails(&format!("cluster accept-time --rewind {}", time(0)), "not ahead of the clocks");
    assert!(cli.ok("audit").contains("time.rewind"));
    assert_eq!(cli.rows("backup list").len(), 9);
    assert_eq!([files(""), files(&format!("--at {}", time(0)))], [9, 9]);
    run(&renew);
    let remote = cluster.cli_without_cluster();
    eventually("valid certificates", || remote.try_ok("--config laptop/config.toml status").is_ok());
}

#[test]
fn cluster_forms_again_after_all_addresses_changed() {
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
        let address = format!("127.0.0.1:{}", cluster.node(node).port());
        peers = peers.replace(&example, &address);
        commands = commands.replace(&example, &address);
    }
    (1..=3).for_each(|node| cluster.node(node).configure(&peers).unwrap());
    start(&mut cluster, &[1, 2, 3]);
    cluster.wait_until_ready().unwrap();
    shell(&context, &[&commands]);
    assert_stored(&context, "before");

    let addresses: Vec<_> = cluster.nodes().iter().map(|node| format!("127.0.0.1:{}", node.port())).collect();
    for node in 1..=3 {
        let registered = || cluster.cli(node).ok("cluster status");
        eventually("the addresses to be registered", || addresses.iter().all(|address| registered().contains(address)));
    }
    stop(&mut cluster, &[1, 2, 3]);
    (1..=3).for_each(|node| cluster.node(node).reconfigure(&peers, "").unwrap());
    start(&mut cluster, &[1, 2, 3]);
    put(&context, "after");
}

/// Gives a cluster what the runbook "A full cluster" names, and a webhook.
fn prepare_to_fill(cli: &Cli) -> Webhook {
    fs::create_dir(cli.dir().join("bucket")).unwrap();
    cli.add_site("file://DIR/bucket");
    cli.all_ok(&["fs mkdir /home /scratch", "policy create daily --site cloud /home"]);
    Webhook::subscribe(cli, "hook")
}

/// Stores 2 MiB of random bytes, and returns whether there was space.
#[track_caller]
fn fits(cli: &Cli, directory: &str, name: &str) -> bool {
    write_random(&cli.dir().join(name), 2 << 20);
    let put = cli.run(&format!("fs put DIR/{name} {directory}/{name}"));
    assert!(put.code == Some(0) || put.stderr.contains("volumes are full: see `holdfast fs df`"), "{}", put.stderr);
    put.code == Some(0)
}

/// Stores files until one is refused.
fn fill(cli: &Cli, directory: &str) {
    assert!((0..17).any(|number| !fits(cli, directory, &format!("file-{number}"))));
}

#[test]
fn full_volume_recovers_by_deletions_or_a_new_disk() {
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
}

#[test]
fn full_data_directory_allows_deletions_and_releases_the_base() {
    let [find, delete, _, check] = blocks("A full cluster");
    let mut cluster = Cluster::prepare(1, &Programs::find().unwrap()).unwrap();
    let Some(disk) = SmallDisk::mount(&cluster.path("n1/disk"), 256) else {
        return testkit::skip("cannot mount a small disk on this machine");
    };
    let node = cluster.node(1);
    node.reconfigure(r#"data_dir = "data""#, r#"data_dir = "disk/data""#).unwrap();
    node.configure(&format!("{PROMPT_ALERTS}[metadata]\nreserve_mib = 48\n")).unwrap();
    node.run_through(&format!("nsenter --mount=/proc/{}/ns/mnt", disk.pid()));
    node.start().unwrap();
    cluster.form().unwrap();
    let cli = cluster.cli(1);
    let webhook = prepare_to_fill(&cli);
    cli.all_ok(&["fs put DIR/passphrase /scratch/small", "backup run daily", "snapshot create monday"]);

    disk.fill_until_free(72 << 20);
    eventually("a warning", || cli.exits(0, "status").text().contains("data directory of node n1 has only"));
    cli.ok("fs mkdir /home/fits");
    disk.fill_until_free(32 << 20);
    webhook.wait_for("firing", "data_dir_nearly_full n1");
    webhook.wait_for("firing", "data_dir_full n1");
    cli.fails("fs mkdir /home/more", "below its reserve");
    shell(&cli, &find);
    shell(&cli, &delete);
    eventually("the base to give way", || cli.rows("snapshot list").is_empty());

    disk.remove_filler();
    webhook.wait_for("resolved", "data_dir_full n1");
    webhook.wait_for("resolved", "data_dir_nearly_full n1");
    cli.ok("fs mkdir /home/more");
    shell(&cli, &check);
}

#[test]
fn replicas_without_space_are_reported_until_data_is_deleted() {
    let mut cluster = Cluster::prepare(2, &Programs::find().unwrap()).unwrap();
    cluster.node(1).configure(PROMPT_ALERTS).unwrap();
    cluster.node(2).configure("[blocks]\nreserve_mib = 1\ncapacity_mib = 8\n").unwrap();
    start(&mut cluster, &[1, 2]);
    let cli = cluster.cli(1);
    cli.all_ok(&["cluster init --bootstrap-expect 1", "cluster status --wait"]);
    let webhook = prepare_to_fill(&cli);
    assert!((0..8).all(|number| fits(&cli, "/scratch", &format!("file-{number}"))));
    cluster.join(2, 1).unwrap();
    cli.ok("pool set default --replicas 2");
    webhook.wait_for("firing", "no_space_for_replicas");
    cli.ok("fs rm -r /scratch");
    webhook.wait_for("resolved", "no_space_for_replicas");
}

#[test]
fn context_learns_of_new_nodes_from_any_command() {
    let mut cluster = Cluster::formed(3).unwrap();
    let context = cluster.cli_without_cluster().clone();
    assert_eq!(context.json("context list")["endpoints"].as_array().unwrap().len(), 1);
    context.ok("fs mkdir /made");
    cluster.node(1).kill().unwrap();
    assert!(context.ok("fs ls /").contains("made"));
}
