//! Runs the commands of docs/runbooks.md on full file systems, and crashes a node that forces a new cluster
//! (docs/protocols/storage-cluster.md#forced-new-cluster).

use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::Command;

use testkit::SmallDisk;
use testkit::cluster::{Cli, Cluster, Programs, eventually};

use crate::support::runbooks::{assert_stored, blocks, prepare_to_fill, start, until_healthy};
use crate::support::{Holder, PROMPT_ALERTS, Webhook, files_under, write_random};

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

/// Stores a local file of random bytes under the same name in the cluster.
pub fn put(cli: &Cli, name: &str) {
    shell(cli, &[&format!("head -c 100000 /dev/urandom > {name}")]);
    cli.ok(&format!("fs put {name} /{name}"));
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
