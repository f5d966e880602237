//! Recovery from a site whose objects are lost.

use std::fs;
use std::path::PathBuf;

use sim::cluster::patient::eventually;
use sim::cluster::{Cli, Cluster, simulate};
use site::Operation;

use super::{contents, start_old};
use crate::backup::bucket::{Bucket, Refusal, Request};
use crate::support::write_random;

#[test]
fn status_reports_what_an_instant_recovery_cannot_recall() {
    simulate(|| {
        let (_cluster, old) =
            start_old(&["fs mkdir /d", "fs put DIR/block /d/lost", "policy create p --site cloud /d", "backup run p"]);
        let lost = contents(&old.dir().join("bucket/objects"));
        old.all_ok(&["fs put DIR/passphrase /d/intact", "backup run p"]);
        lost.keys().for_each(|object| fs::remove_file(object).unwrap());

        let cluster = Cluster::formed(1).unwrap();
        let new = cluster.cli(1).in_dir(old.dir());
        new.run("cluster recover --kit DIR/kit --instant");
        assert_eq!(new.finds("job wait restore-1", "/d/lost").code, Some(7));
        new.finds("status", "/d/lost");
        new.fails("fs cat /d/lost", "lost");
        assert!(new.ok("fs cat /d/intact").starts_with("correct horse"));
        new.ok("job dismiss restore-1");
        new.finds("status", "a read of tiered data failed");
        assert!(!String::from_utf8_lossy(&new.run("status").stdout).contains("/d/lost"));
    });
}

const POLICY: [&str; 2] = ["fs mkdir -p /d/sub", "policy create p --site cloud /d --keep-last 1"];

/// Backs up a new file, and returns the objects that hold it.
fn back_up(cli: &Cli, name: &str) -> Vec<PathBuf> {
    let objects = cli.dir().join("bucket/objects");
    fs::create_dir_all(&objects).unwrap();
    let before = contents(&objects);
    write_random(&cli.dir().join(name), 50_000);
    cli.all_ok(&[&format!("fs put DIR/{name} /d/sub/{name}"), "backup run p"]);
    contents(&objects).into_keys().filter(|object| !before.contains_key(object)).collect()
}

fn hide(objects: &[PathBuf]) {
    objects.iter().for_each(|object| fs::rename(object, object.with_extension("away")).unwrap());
}

fn put_back(objects: &[PathBuf]) {
    objects.iter().for_each(|object| fs::rename(object.with_extension("away"), object).unwrap());
}

/// Backs up and prunes, and returns how many backups remain.
fn retained(cli: &Cli) -> usize {
    cli.all_ok(&["backup run p", "repo prune cloud"]);
    cli.rows("backup list --policy p").len()
}

#[test]
fn repeated_recovery_fetches_what_is_missing_and_undoes_no_change() {
    simulate(|| {
        let (_cluster, old) = start_old(&POLICY);
        old.all_ok(&["fs put DIR/block /other", "policy create all --site cloud /", "backup run all"]);
        let [first, second, _] = ["first", "second", "intact"].map(|name| back_up(&old, name));
        hide(&first);
        hide(&second);
        let cluster = Cluster::formed(1).unwrap();
        let new = cluster.cli(1).in_dir(old.dir());
        new.exits(7, "cluster recover --kit DIR/kit");
        new.finds("status", "`holdfast cluster recover --kit FILE`");
        new.finds("status", "errors. For example: ");
        new.fails("cluster recover --kit DIR/kit --no-adopt", "the same --at");
        assert_eq!(new.json("policy show p")["paused"], false);
        new.all_ok(&["fs rm /d/sub/intact", "fs rm /other", "fs mv /d/sub /d/moved"]);

        put_back(&first);
        new.exits(7, "cluster recover --kit DIR/kit").assert_stderr("/d/moved/second");
        new.ok("fs rm /d/moved/first");
        put_back(&second);
        assert_eq!(retained(&new), 2, "the only backup with the file has expired");
        new.ok("cluster recover --kit DIR/kit");
        assert_eq!(retained(&new), 1);
        for root in [new.download("fs get -r /"), new.download("restore --kit DIR/kit --policy p")] {
            let file = root.join("d/moved/second");
            assert!(fs::read(&file).unwrap() == fs::read(old.dir().join("second")).unwrap());
            assert_eq!(Vec::from_iter(contents(&root).into_keys()), [file]);
        }
        eventually("the deletion of the snapshots", || !new.ok("snapshot list").contains("incomplete-recovery"));
        new.fails("cluster recover --kit DIR/kit", "has already recovered it");
        new.ok("fsck");
    });
}

#[test]
fn repeated_instant_recovery_recalls_what_is_missing() {
    simulate(|| {
        let (_cluster, old) = start_old(&POLICY);
        let objects = back_up(&old, "file");
        hide(&objects);
        let cluster = Cluster::formed(1).unwrap();
        let new = cluster.cli(1).in_dir(old.dir());
        new.run("cluster recover --kit DIR/kit --instant");
        new.exits(7, "job wait restore-1");
        put_back(&objects);
        new.ok("repo verify cloud");
        assert_eq!(retained(&new), 2);
        new.all_ok(&["cluster recover --kit DIR/kit --instant", "job wait restore-2"]);
        assert_eq!(new.json("job show restore-2")["tiered_bytes"], 0);
        assert_eq!(retained(&new), 1);
    });
}

#[test]
fn nothing_expires_until_a_restore_is_complete_and_the_policy_is_resumed() {
    simulate(|| {
        let (_cluster, cli) = start_old(&POLICY);
        let objects = back_up(&cli, "file");
        cli.ok("fs rm -r /d/sub");
        hide(&objects);
        // At its own path, the file would come from the snapshot of the backup.
        let restore = "restore --kit DIR/kit --backup 1 --path /d/sub --to-cluster /d/copy";
        cli.exits(7, restore);
        put_back(&objects);
        assert_eq!(retained(&cli), 2);
        cli.finds("status", "--overwrite");
        cli.all_ok(&[&format!("{restore} --overwrite"), "fs stat /d/copy/file", "policy pause p"]);
        assert_eq!(retained(&cli), 3);
        cli.ok("policy resume p");
        assert_eq!(retained(&cli), 1);
        assert!(!cli.run_json("status").text().contains("backups_deleted"));
    });
}

#[test]
fn backup_of_an_incomplete_tree_says_so_in_every_further_cluster() {
    simulate(|| {
        let (_cluster, old) = start_old(&POLICY);
        let objects = back_up(&old, "file");
        hide(&objects);
        let clusters = [(); 3].map(|()| Cluster::formed(1).unwrap());
        let [first, second, third] = clusters.each_ref().map(|cluster| cluster.cli(1).in_dir(old.dir()));
        first.exits(7, "cluster recover --kit DIR/kit");
        put_back(&objects);
        first.ok("backup run p");

        let advice = "restore --kit KIT --backup 1 --path PATH --to-cluster PATH";
        for (cli, backups) in [(&second, 3), (&third, 4)] {
            cli.fails("cluster recover --kit DIR/kit", advice);
            assert!(!cli.finds("status", advice).text().contains("`holdfast cluster recover --kit FILE`"));
            assert_eq!(retained(cli), backups, "the only backup with the file has expired");
        }
        third.exits(0, "restore --kit DIR/kit DIR/incomplete").assert_stderr("--backup 1");
        third.exits(0, "restore --kit DIR/kit --path /d --to-cluster /copy").assert_stderr("--backup 1");
        let fetch = |path| advice.replace("KIT", "DIR/kit").replace("PATH", path);
        assert!(third.ok(&format!("{} --overwrite --dry-run", fetch("/"))).contains("sub/file"));
        third.all_ok(&[&fetch("/d/sub/file"), "job dismiss restore-1"]);
        assert_eq!(retained(&third), 1);
        assert!(!third.exits(0, "restore --kit DIR/kit DIR/complete").stderr.contains("--backup"));
    });
}

#[test]
fn failed_restore_lets_other_policies_expire() {
    simulate(|| {
        let (_cluster, cli) = start_old(&POLICY);
        let objects = back_up(&cli, "file");
        hide(&objects);
        cli.exits(7, "restore --kit DIR/kit --path /d/sub --to-cluster /copy");
        put_back(&objects);
        cli.all_ok(&["fs mkdir /e", "policy create q --site cloud /e --keep-last 1", "backup run q", "backup run q"]);
        assert_eq!(cli.rows("backup list --policy q").len(), 1);
    });
}

#[test]
fn repeated_recovery_keeps_both_versions_of_a_recreated_file() {
    simulate(|| {
        let (_cluster, old) = start_old(&POLICY);
        let objects = back_up(&old, "file");
        hide(&objects);
        let cluster = Cluster::formed(1).unwrap();
        let new = cluster.cli(1).in_dir(old.dir());
        let incomplete = new.exits(7, "cluster recover --kit DIR/kit");
        put_back(&objects);
        new.all_ok(&["fs put DIR/block /d/sub/file", "backup run p"]);
        new.exits(0, "cluster recover --kit DIR/kit").assert_stderr("/d/sub/file.recovered-");
        let versions = ["block", "file"].map(|name| fs::read(old.dir().join(name)).unwrap());
        assert!(contents(&new.download("fs get -r /d")).into_values().eq(versions));
        incomplete.assert_stderr("`holdfast cluster recover --kit FILE`");
        new.ok("repo prune cloud");
        assert_eq!(new.rows("backup list --policy p").len(), 2, "no later backup has the file yet");
    });
}

#[test]
fn last_copy_of_a_key_object_is_read_again_before_it_counts_as_missing() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        let bucket = Bucket::add(&cli, "");
        let is_key = |request: &Request| request.operation == Operation::Get && request.name.starts_with("keys/");
        bucket.lose(&format!("mirror/{}", bucket.take_requests().into_iter().find(is_key).unwrap().name));
        let mut answer = Some(Refusal::NotFound);
        bucket.refuse(move |request| answer.take_if(|_| is_key(request)));
        cli.ok("repo kit cloud --passphrase-file DIR/passphrase --output DIR/second-kit");
    });
}
