//! Deduplication, verification, and healing in both directions.

use std::fs;

use serde_json::Value;
use sim::cluster::{Cluster, eventually, simulate};

use super::{Fixture, assert_contains};
use crate::support::files_under;

const MIB: u64 = 1 << 20;

impl Fixture {
    /// Runs a backup and returns by how many bytes the repository grew.
    #[track_caller]
    fn growth(&self, arguments: &str) -> u64 {
        let size = || files_under(&self.repository).iter().map(|path| path.metadata().unwrap().len()).sum::<u64>();
        let before = size();
        self.cli.ok(&format!("backup run {arguments}"));
        size() - before
    }
}

#[test]
fn status_says_how_long_reading_all_data_takes_if_that_is_over_30_days() {
    simulate(|| {
        let fixture = Fixture::new();
        fixture.shell("head -c 100K /dev/urandom > tree/file");
        fixture.cli.all_ok(&["fs put -r tree /", "backup run p", "repo verify cloud"]);
        assert!(!fixture.cli.ok("status").contains("Reading all data"));
        fixture.cli.ok("repo verify cloud --every 7d --read-data 11%");
        assert_contains(&fixture.cli.ok("status"), "Reading all data at cloud takes 70 days");
        fixture.cli.ok("repo verify cloud --every 1d --read-data 4%");
        assert!(!fixture.cli.ok("status").contains("Reading all data"));
    });
}

#[test]
fn data_that_a_site_already_has_is_neither_read_nor_uploaded() {
    simulate(|| {
        let mut fixture = Fixture::new();
        // Large files, bundled files and inline files.
        fixture.shell(
            "mkdir tree/a; cd tree/a; head -c 3M /dev/urandom > large
            head -c 2560K /dev/urandom | split -b 64K - small-; head -c 1536K /dev/urandom | split -b 4K - inline-",
        );
        fixture.cli.ok("fs put -r tree /");
        assert!(fixture.growth("p") > 7 * MIB);
        let read = fixture.cluster.node(1).metric("holdfast_backup_read_bytes_total").unwrap();

        fixture.cli.ok("fs put -r tree/a /tree/b");
        assert!(fixture.growth("p") < MIB / 4);
        fixture.cli.ok("policy create q --site cloud /tree/b");
        assert!(fixture.growth("q") < MIB / 4);
        assert_eq!(fixture.cluster.node(1).metric("holdfast_backup_read_bytes_total"), Some(read));
        fixture.cli.ok("restore --kit kit --policy q out");
        fixture.shell("diff -r tree/a out/tree/b");
        fixture.cli.ok("repo check --kit kit");

        // Nobody has noticed this loss, and the policy does not depend on the objects yet.
        fixture.shell("rm repository/objects/*; rm -r out");
        fixture.cli.ok("policy create r --site cloud /tree/a/large");
        assert!(fixture.growth("r") > 3 * MIB);
        assert!(fixture.growth("r --full") > 3 * MIB);
        fixture.cli.ok("restore --kit kit --policy r --backup 4 out");
        fixture.shell("cmp tree/a/large out/tree/a/large");
    });
}

#[test]
fn compression_level_shrinks_backups_which_stay_small_and_usable() {
    simulate(|| {
        let mut fixture = Fixture::new();
        // Content that repeats only across files, or beyond the frames of a block.
        fixture.shell(
            "head -c 100K /dev/urandom > unit; cd tree; for n in {1..30}; do echo $n; cat ../unit; done > large
            for n in {1..40}; do (echo $n; head -c 50K ../unit) > small-$n; done; echo inline > inline; cp large copy
            head -c 50000 /dev/urandom > distinct",
        );
        fixture.cli.ok("fs put -r tree /");
        fixture.cli.run("policy update p --compression-level 20").assert_stderr("from 1 to 19");
        fixture.cli.ok("policy update p --compression-level 3");
        let compressed = fixture.growth("p");
        assert!(compressed < 2 * MIB, "{compressed} bytes of 5 MiB");
        fixture.restore("--kit kit");

        // Healing repacks from the local replicas, which are not compressed in this way.
        fixture.shell("rm repository/objects/*");
        assert_contains(&fixture.cli.ok("repo verify cloud"), "all healed");
        let healed: u64 =
            files_under(&fixture.repository.join("objects")).iter().map(|path| path.metadata().unwrap().len()).sum();
        assert!(healed < 2 * MIB, "{healed} bytes of 5 MiB");
        fixture.cli.ok("repo check --kit kit --deep");

        fixture.cli.ok("policy create q --site cloud /tree");
        assert!(fixture.growth("q") < MIB / 4, "blocks are deduplicated whatever their compression");
        fixture.corrupt_replica("tree/distinct");
        fixture.cli.exits(7, "fs cat /tree/distinct");
        fixture.cli.ok("repo heal --kit kit");
        let cli = fixture.cli.with_variables(&[("HOLDFAST_PASSPHRASE", "correct horse battery".to_owned())]);
        assert!(cli.json("fs tier /tree")["tiered_bytes"].as_u64().unwrap() > 5 * MIB);
        fixture.cli.ok("fs get -r /tree tiered");
        fixture.shell("diff -r tree tiered");

        let recovered = Cluster::formed(1).unwrap();
        let [kit, out] = ["kit", "recovered"].map(|name| fixture.cluster.path(name).display().to_string());
        recovered.cli(1).all_ok(&[&format!("cluster recover --kit {kit}"), &format!("fs get -r /tree {out}")]);
        fixture.shell("diff -r tree recovered");
        assert_contains(&recovered.cli(1).ok("policy show p"), "compression_level");
    });
}

#[test]
fn verification_heals_every_backup_that_live_data_can_heal() {
    simulate(|| {
        let mut fixture = Fixture::with_backups(3);
        let objects = fixture.objects("objects/");
        fixture.flip_byte(&objects[2]);
        assert_eq!(fixture.cli.run_json("repo verify cloud").assert_code(0).last_row()["objects_read"], 0);
        for errors in [0, 0, 1] {
            let report = fixture.cli.run_json("repo verify cloud --read-data 5%").assert_code(0).last_row();
            assert_eq!((&report["objects_read"], &report["errors"]), (&1.into(), &errors.into()), "{report}");
        }
        fixture.restore("--kit kit");

        let copies = ["mirror/commits/", "manifests/", "keys/"].map(|prefix| fixture.objects(prefix).pop().unwrap());
        copies.iter().for_each(|name| fixture.flip_byte(name));
        fixture.shell("rm repository/objects/*; rm -r repository/tables");
        fixture.cli.exits(1, "backup run p").assert_stderr("holdfast repo verify cloud");
        fixture.cli.exits(1, "status").assert_stdout("have not been uploaded again");
        fixture.assert_state("/tree", 1, "suspect");
        let report = fixture.cli.ok("repo verify cloud");
        assert_contains(&report, "all healed");
        fixture.cli.ok("repo check --kit kit --deep");
        assert_eq!(fixture.cli.exits(0, "backup run p").stderr, "");
        fixture.restore("--kit kit");
        fixture.cli.ok("restore --kit kit --backup 1 first");
        fixture.shell("cmp tree/file-1 first/tree/file-1");

        // The cluster no longer has the data of a deleted file.
        fixture.cli.ok("fs rm /tree/file-1");
        fixture.cli.ok("backup run p");
        fixture.shell("rm repository/objects/*");
        fixture.cli.ok("repo verify cloud --every 1s");
        let metric = "holdfast_repository_damaged_files{site=\"cloud\"}";
        eventually("a scheduled verification", || fixture.cluster.node(1).metric(metric) == Some(1));
        fixture.cli.ok("repo verify cloud --every never");
        fixture.cli.exits(1, "status").assert_stdout("/tree/file-1 is lost from backups 1 to");
        assert_eq!(fixture.cli.run_json("repo verify cloud").assert_code(10).last_row()["damaged_files"], 1);
        fixture.assert_state("/tree", 0, "current");

        // A file with the lost data must not reference the lost object.
        fixture.cli.ok("fs put -r tree /");
        fixture.cli.ok("backup run p");
        fixture.restore("--kit kit");

        // Tables without an intact copy are named, and do not keep newer backups from being verified.
        fixture.shell("rm -r repository/{,mirror/}tables");
        fixture.cli.ok("backup run p --full");
        let report = fixture.cli.exits(10, "repo verify cloud --read-data").text();
        assert_contains(&report, "tables/objects/");
        assert_contains(&report, "verified 1 object");
        fixture.assert_state("/tree", 1, "suspect");
    });
}

#[test]
fn losing_both_copies_of_the_head_raises_an_alert_and_stops_nothing() {
    simulate(|| {
        let fixture = Fixture::with_backups(2);
        let head = || fixture.objects("commits/").remove(0);
        let manifest = || fixture.objects("manifests/").pop().unwrap();
        let delete = |name: String| fixture.shell(&format!("rm repository/{{,mirror/}}{name}"));
        let corrupt = |name: String| [format!("mirror/{name}"), name].iter().for_each(|copy| fixture.flip_byte(copy));
        let expect_alert = || _ = fixture.cli.exits(1, "status").assert_stdout("the cluster used its own");
        let expect_intact = || fixture.cli.all_ok(&["repo verify cloud", "status", "repo check --kit kit --deep"]);

        // A backup uploads what is missing.
        delete(manifest());
        delete(head());
        fixture.cli.ok("backup run p");
        expect_alert();
        expect_intact();

        // A verification replaces what is corrupt.
        corrupt(manifest());
        corrupt(head());
        fixture.cli.exits(7, "restore --kit kit out");
        assert_contains(&fixture.cli.run("repo verify cloud").text(), "no intact copy of it");
        expect_alert();
        // A second loss of the same commit keeps the alert.
        delete(head());
        fixture.cli.run("repo verify cloud");
        expect_alert();
        expect_intact();

        // Backups never delete, so they supersede what is corrupt. So does a prune, which then deletes it.
        for name in [&head as &dyn Fn() -> String, &manifest] {
            corrupt(name());
            fixture.shell("head -c 50000 /dev/urandom >> tree/file-2");
            fixture.put_and_back_up();
            expect_alert();
            fixture.restore("--kit kit");
        }
        corrupt(head());
        fixture.cli.ok("repo prune cloud --grace 0");
        expect_intact();
        for backup in 1..=5 {
            fixture.cli.ok(&format!("restore --kit kit --backup {backup} out-{backup}"));
            fixture.shell(&format!("cmp tree/file-1 out-{backup}/tree/file-1"));
        }

        // A recovered cluster has a copy of the commit by which it adopted the repository.
        let recovered = Cluster::formed(1).unwrap();
        let cli = recovered.cli(1);
        cli.ok(&format!("cluster recover --kit {}", fixture.cluster.path("kit").display()));
        delete(head());
        fixture.cli.run("backup run p").assert_stderr("fenced");
        cli.ok("backup run p");
        fixture.restore("--kit kit");
    });
}

#[test]
fn block_that_only_a_snapshot_has_is_named_and_healed() {
    simulate(|| {
        let mut fixture = Fixture::with_backups(1);
        fixture.cli.all_ok(&["snapshot create kept", "fs rm /tree/file-1", "backup run p"]);
        fixture.corrupt_replica("tree/file-1");
        fixture.cli.exits(10, "pool scrub default");
        let damaged = fixture.cli.exits(10, "fs damaged");
        damaged.assert_stdout("snapshot kept").assert_stdout("an older backup or a journal at site cloud has the data");
        fixture.cli.exits(0, "repo heal --kit kit").assert_stdout("/tree/file-1: healed");
        assert!(fixture.cli.bytes("fs cat /tree/file-1 --at kept") == fs::read(fixture.tree.join("file-1")).unwrap());

        fixture.corrupt_replica("tree/file-1");
        fixture.cli.exits(10, "pool scrub default");
        fixture.cli.exits(0, "fs damaged --accept-loss").assert_stdout("1 block given up");
        fixture.cli.exits(0, "repo heal --kit kit").assert_stdout("/tree/file-1: healed");
        assert!(fixture.cli.bytes("fs cat /tree/file-1 --at kept") == fs::read(fixture.tree.join("file-1")).unwrap());
        fixture.cli.exits(0, "fs damaged").assert_stdout("no file is known to have lost blocks");
        fixture.cli.ok("fsck");
    });
}

#[test]
fn rule_that_refuses_writes_is_reported_and_keeps_no_other_file_from_healing() {
    simulate(|| {
        let mut fixture = Fixture::new();
        fixture.shell("mkdir tree/a; for name in a/ruled free moved; do head -c 50000 /dev/urandom > tree/$name; done");
        fixture.cli.all_ok(&["node update n1 --rank A", "fs mkdir -p /tree/a", "placement set /tree/a --rank A"]);
        fixture.put_and_back_up();
        fixture.corrupt_replica("tree/a/ruled");
        fixture.corrupt_replica("tree/free");
        fixture.cli.ok("node update n1 --rank B");
        assert_eq!(fixture.cli.run_json("cluster status").last_row()["health"], "unavailable");
        fixture.cli.run("status").assert_stdout("its placement rule excludes too many of its replicas");
        let pool = fixture.cli.json("placement list")["pool"].as_str().unwrap().to_owned();
        assert_eq!(fixture.cli.json(&format!("pool show {pool}"))["available_bytes"], 0);

        let report = fixture.cli.exits(10, "repo heal --kit kit").text();
        assert_contains(&report, "/tree/a/ruled: not healed: the placement rule (rank A)");
        assert_contains(&report, "/tree/free: healed");
        fixture.cli.all_ok(&["fs cat /tree/free", "node update n1 --rank A", "repo heal --kit kit"]);

        // The error of an attempt does not outlive its cause once the rule is set again.
        fixture.cli.all_ok(&["node update n1 --rank B", "fs mv /tree/moved /tree/a"]);
        eventually("a failed move", || fixture.cluster.node(1).log().contains("cannot move blocks"));
        fixture.cli.all_ok(&["placement list", "node update n1 --rank A", "placement set /tree/a --rank A --wait"]);

        // Snapshots keep the rule of a removed directory in force.
        fixture.cli.all_ok(&["fs rm -r --yes /tree/a", "node update n1 --rank B"]);
        fixture.cli.run("status").assert_stdout("The placement rule of /tree/a (removed) is not met");
        fixture.cli.all_ok(&["fs mkdir /tree/a", "placement delete /tree/a/"]);
        assert_eq!(fixture.cli.rows("placement list"), Vec::<Value>::new());
    });
}

#[test]
fn status_of_a_path_follows_changes_backups_and_verification() {
    simulate(|| {
        let fixture = Fixture::new();
        fixture.shell("mkdir tree/d tree/e; echo 1 > tree/d/file; echo 2 > tree/e/file; echo 3 > tree/e/x.tmp");
        fixture.cli.ok("policy update p --exclude *.tmp");
        fixture.cli.ok("fs put -r tree /");
        fixture.cli.ok("fs mkdir /other");
        fixture.assert_state("/tree/d/file", 1, "pending");
        fixture.cli.ok("backup run p");
        let policy = || fixture.cli.run_json("status /tree/d/file").assert_code(0).last_row()["policies"][0].clone();
        assert_eq!((&policy()["site"], &policy()["verified"]), (&"cloud".into(), &Value::Null));
        fixture.cli.ok("repo verify cloud --read-data 100%");
        for event in ["backed_up", "verified", "data_read"] {
            assert_eq!(policy()[event]["backup"], 1, "{event}");
        }
        let input = fs::read(fixture.tree.join("d/file")).unwrap();
        fixture.cli.with_input(&input).ok("fs append /tree/e/x.tmp");
        fixture.assert_state("/tree", 0, "current");
        fixture.cli.ok("fs put tree/e/file /tree/d/file");
        for (path, code, state) in [
            ("/tree/d/file", 0, "changed"),
            ("/tree", 0, "changed"),
            ("/tree/e/", 0, "current"),
            ("/tree/e/x.tmp", 1, "unprotected"),
            ("/other", 1, "unprotected"),
        ] {
            fixture.assert_state(path, code, state);
        }
        fixture.cli.ok("fs rm /tree/e/file");
        fixture.assert_state("/tree/e/file", 0, "deleted");
        fixture.cli.exits(3, "status /nothing");
    });
}
