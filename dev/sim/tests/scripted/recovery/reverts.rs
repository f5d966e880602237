//! Clusters whose disks are all put back to an image that is older than their repository.

use std::fs;
use std::process::Command;

use serde_json::Value;
use sim::cluster::patient::eventually;
use sim::cluster::{Cluster, simulate};

use super::{contents, start_old};
use crate::backup::bucket::{Bucket, Refusal};
use crate::support::runbooks::{start, stop};
use crate::support::write_random;

/// Stops the nodes, replaces their directories that end in `to` with copies of those that end in `from`, and starts them.
fn copy_disks(cluster: &mut Cluster, nodes: &[usize], from: &str, to: &str) {
    stop(cluster, nodes);
    for disk in nodes.iter().flat_map(|node| [format!("n{node}/data"), format!("n{node}/volume")]) {
        let [from, to] = [from, to].map(|suffix| cluster.path(&format!("{disk}{suffix}")));
        let _ = fs::remove_dir_all(&to);
        assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
    }
    start(cluster, nodes);
}

fn adopts_its_site_and_keeps_the_newer_backups(nodes: &[usize]) {
    let mut cluster = Cluster::formed(nodes.len()).unwrap();
    let cli = cluster.cli(1);
    let bucket = cluster.path("bucket");
    fs::create_dir(&bucket).unwrap();
    cli.add_site("file://DIR/bucket");
    cli.all_ok(&["fs mkdir /d", "policy create p --site cloud /d --keep-last 1", "backup run p"]);
    copy_disks(&mut cluster, nodes, "", ".image");
    cli.all_ok(&["fs put DIR/passphrase /d/lost", "backup run p"]);
    copy_disks(&mut cluster, nodes, ".image", "");

    let before = contents(&bucket);
    cli.ok("fs put DIR/kit /d/new");
    cli.fails("backup run p", "holdfast site adopt cloud");
    cli.fails("repo prune cloud --grace 0", "holdfast site adopt cloud");
    assert!(contents(&bucket) == before, "the reverted cluster changed the repository");
    for _ in 0..2 {
        assert_eq!(cli.json("site adopt cloud --kit DIR/kit")["generation"], 2);
    }
    assert_eq!(cli.json("backup run p")["base"], Value::Null);
    cli.all_ok(&["repo prune cloud --grace 0", "repo check --kit DIR/kit --deep"]);
    for (backup, name) in [("--backup 2", "lost"), ("--policy p", "new")] {
        let restored = cli.download(&format!("restore --kit DIR/kit {backup} --path /d"));
        assert_eq!(Vec::from_iter(contents(&restored).into_keys()), [restored.join(name)]);
    }
    cli.all_ok(&["backup release 2 --site cloud", "backup run p"]);
    assert_eq!(cli.rows("backup list --policy p").len(), 1);
}

#[test]
fn reverted_node_adopts_its_site_and_keeps_the_newer_backups() {
    simulate(|| adopts_its_site_and_keeps_the_newer_backups(&[1]));
}

#[test]
fn nodes_that_are_reverted_together_adopt_their_site_and_keep_the_newer_backups() {
    simulate(|| adopts_its_site_and_keeps_the_newer_backups(&[1, 2, 3]));
}

#[test]
fn recovery_does_not_merge_the_backups_of_both_histories() {
    simulate(|| {
        let (mut cluster, old) =
            start_old(&["fs mkdir /p /q", "policy create p --site cloud /p", "policy create q --site cloud /q"]);
        copy_disks(&mut cluster, &[1], "", ".image");
        old.all_ok(&["fs put DIR/passphrase /q/lost", "backup run q"]);
        copy_disks(&mut cluster, &[1], ".image", "");
        old.all_ok(&["fs put DIR/block /p/new", "site adopt cloud --kit DIR/kit", "backup run p"]);

        let recovered = Cluster::formed(1).unwrap();
        let new = recovered.cli(1).in_dir(old.dir());
        for _ in 0..2 {
            new.finds("cluster recover --kit DIR/kit", "--backup 1 --path PATH --to-cluster PATH");
        }
        new.ok("restore --kit DIR/kit --backup 1 --path /q --to-cluster /q");
        assert!(new.ok("fs cat /q/lost").starts_with("correct horse"));
    });
}

#[test]
fn reverted_node_does_not_fork_its_journal() {
    simulate(|| {
        let (mut cluster, cli) = start_old(&["policy create p --site cloud / --continuous 1s", "backup run p"]);
        let add_to_journal = |name: &str| {
            cli.ok(&format!("fs put DIR/passphrase /{name}"));
            eventually("the interval", || cli.run(&format!("repo cat --kit DIR/kit /{name}")).code == Some(0));
        };
        add_to_journal("early");
        copy_disks(&mut cluster, &[1], "", ".image");
        add_to_journal("lost");
        copy_disks(&mut cluster, &[1], ".image", "");
        cli.ok("fs mkdir /new");
        eventually("the alert", || cli.run_json("status").text().contains("newer journal entries"));
        cli.ok("backup run p");
        add_to_journal("late");
    });
}

#[test]
fn recovery_keeps_a_lost_journal_apart_from_the_files_that_reuse_its_lins() {
    simulate(|| {
        let (mut cluster, old) = start_old(&[
            "fs mkdir /p /q",
            "policy create p --site cloud /p",
            "policy create q --site cloud /q --continuous 1s",
            "backup run q",
        ]);
        let fill = |policy: &str| {
            for number in 0..20 {
                let directory = old.dir().join(format!("{policy}/{number}"));
                fs::create_dir_all(&directory).unwrap();
                fs::write(directory.join(policy), format!("{policy}{number}")).unwrap();
            }
            old.all_ok(&[&format!("fs put -r DIR/{policy} /{policy}/tree"), &format!("fs put DIR/kit /{policy}/end")]);
        };
        copy_disks(&mut cluster, &[1], "", ".image");
        fill("q");
        eventually("the interval", || old.run("repo cat --kit DIR/kit /q/end").code == Some(0));
        copy_disks(&mut cluster, &[1], ".image", "");
        fill("p");
        old.ok("backup run p");

        let recovered = Cluster::formed(1).unwrap();
        let new = recovered.cli(1).in_dir(old.dir());
        new.all_ok(&["cluster recover --kit DIR/kit", "fsck"]);
        for policy in ["p", "q"] {
            let trees = [old.dir().join(policy), new.download(&format!("fs get -r /{policy}/tree"))];
            let [written, found] = trees.map(|tree| Vec::from_iter(contents(&tree).into_values()));
            assert_eq!(written, found, "{policy}");
        }
    });
}

#[test]
fn reverted_node_overwrites_nothing_at_a_store_without_conditional_writes() {
    simulate(|| {
        let mut cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        let bucket = Bucket::add(&cli, "");
        bucket.ignore_conditions();
        cli.all_ok(&["site test cloud", "fs put DIR/kit /file", "policy create p --site cloud /"]);
        copy_disks(&mut cluster, &[1], "", ".image");
        bucket.refuse(|request| request.name.contains("manifests/").then_some(Refusal::Denied));
        cli.fails("backup run p", "403");
        bucket.accept_all();
        copy_disks(&mut cluster, &[1], ".image", "");
        // This job has the same names as the one that the node has forgotten.
        cli.run("backup run p");
        let overwritten = bucket.overwritten();
        assert!(overwritten.iter().all(|name| name.starts_with("probe/")), "{overwritten:?}");
        cli.ok("backup run p");
    });
}

#[test]
fn node_that_is_reverted_to_before_its_adoption_is_told_so() {
    simulate(|| {
        let (mut cluster, cli) = start_old(&["policy create p --site cloud /"]);
        copy_disks(&mut cluster, &[1], "", ".image");
        cli.ok("backup run p");
        for _ in 0..2 {
            copy_disks(&mut cluster, &[1], ".image", "");
            cli.fails("backup run p", "to an earlier image").assert_stderr("holdfast site adopt");
            cli.all_ok(&["site adopt cloud --kit DIR/kit", "backup run p"]);
        }
    });
}

/// Tiers `/d/cold`, and reverts the node to before a prune that has repacked that file.
fn revert_to_before_a_repack() -> (Cluster, Bucket) {
    let mut cluster = Cluster::formed(1).unwrap();
    let cli = cluster.cli(1);
    let bucket = Bucket::add(&cli, "");
    bucket.objects().shorten_latency();
    for name in ["cold", "dead"] {
        write_random(&cluster.path(name), 300 << 10);
    }
    cli.all_ok(&["fs mkdir /d", "fs put DIR/cold /d/cold", "fs put DIR/dead /d/dead"]);
    cli.all_ok(&["policy create p --site cloud /d --keep-last 1", "backup run p", "fs tier /d/cold --kit DIR/kit"]);
    copy_disks(&mut cluster, &[1], "", ".image");
    cli.all_ok(&["fs rm /d/dead", "backup run p --accept-shrunk"]);
    assert_eq!(cli.run_json("repo prune cloud --grace 0s").last_row()["objects_repacked"], 1);
    copy_disks(&mut cluster, &[1], ".image", "");
    (cluster, bucket)
}

#[track_caller]
fn assert_reads_tiered_file(cluster: &Cluster) {
    let cli = cluster.cli(1);
    assert!(cli.bytes("fs cat /d/cold") == fs::read(cluster.path("cold")).unwrap());
    assert_eq!(cli.run_json("status").last_row()["sites"][0]["problems"].to_string(), "[]");
}

#[test]
fn adoption_makes_the_tiered_files_readable_that_the_lost_history_has_repacked() {
    simulate(|| {
        let (cluster, _bucket) = revert_to_before_a_repack();
        cluster.cli(1).all_ok(&["site adopt cloud --kit DIR/kit", "backup run p", "repo verify cloud"]);
        assert_reads_tiered_file(&cluster);
    });
}

#[test]
fn verification_reports_tiered_blocks_that_the_nodes_cannot_decrypt_and_heals_them_with_the_kit() {
    simulate(|| {
        let (cluster, bucket) = revert_to_before_a_repack();
        let cli = cluster.cli(1);
        // The adoption then cannot tell which keys are missing.
        bucket.refuse(|request| request.name.contains("tables/").then_some(Refusal::Denied));
        cli.ok("site adopt cloud --kit DIR/kit");
        bucket.accept_all();
        cli.exits(10, "repo verify cloud");
        cli.exits(1, "status").assert_stdout("holdfast repo verify --kit FILE");
        cli.ok("repo verify --kit DIR/kit");
        assert_reads_tiered_file(&cluster);
    });
}
