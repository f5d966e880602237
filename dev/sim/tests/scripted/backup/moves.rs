//! Sites that move from a disk to a bucket (docs/protocols/protection-repository.md#moves).

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sim::cluster::patient::wait_for;
use sim::cluster::{Cli, Cluster, eventually, simulate, sleep, world};
use sim::services::Sites;
use site::{Memory, Operation};

use super::bucket::{Bucket, Refusal};
use crate::support::{PROMPT_ALERTS, Webhook, assert_same, files_under, write_random};

const MOVE: &str = "site move cloud s3://new/nas --kit DIR/kit";
const NEW_KIT: &str = "repo kit cloud --passphrase-file DIR/passphrase --output DIR/new-kit";

/// A cluster whose policy `p` backs up to a disk.
struct Fixture {
    cluster: Cluster,
    cli: Cli,
    bucket: Arc<Memory>,
}

impl Fixture {
    fn new() -> Self {
        Self::with_config("")
    }

    fn with_config(config: &str) -> Self {
        let cluster = Cluster::formed_with(1, config).unwrap();
        let cli = cluster.cli(1);
        let bucket = Sites::install(&world()).objects("s3://new/nas");
        fs::create_dir(cluster.path("disk")).unwrap();
        cli.add_site("file://DIR/disk");
        cli.all_ok(&["fs mkdir /data", "policy create p --site cloud /"]);
        Self { cluster, cli, bucket }
    }

    fn put(&self, name: &str) {
        write_random(&self.cluster.path(name), 300_000);
        self.cli.ok(&format!("fs put DIR/{name} /data/{name}"));
    }

    fn back_up(&self, name: &str) -> serde_json::Value {
        self.put(name);
        self.cli.json("backup run p")
    }

    fn disk(&self) -> BTreeMap<String, Bytes> {
        let dir = self.cluster.path("disk");
        let object = |path: std::path::PathBuf| {
            (path.strip_prefix(&dir).unwrap().to_str().unwrap().to_owned(), fs::read(&path).unwrap().into())
        };
        files_under(&dir).into_iter().map(object).collect()
    }

    fn copy(&self) {
        self.disk().into_iter().for_each(|(name, bytes)| self.bucket.replace(&name, Some(bytes)));
    }

    fn alerts(&self) -> [bool; 2] {
        let status = self.cli.run_json("status").text();
        assert!(!status.contains("job_failed"), "{status}");
        ["site_moved", "kit_outdated"].map(|code| status.contains(code))
    }

    #[track_caller]
    fn assert_restores(&self, options: &str) {
        assert_same(
            &self.cli.download("fs get -r /data"),
            &self.cli.download(&format!("restore --path /data {options}")),
        );
        let report = self.cli.exits(0, &format!("repo check --deep {options}"));
        assert!(!report.to_string().contains("moved/"), "{report}");
    }

    #[track_caller]
    fn assert_refused(&self, reason: &str) {
        let before = self.cli.json("site show cloud");
        self.cli.fails(MOVE, reason);
        assert_eq!((self.cli.json("site show cloud"), self.alerts()), (before, [false; 2]));
    }
}

#[test]
fn backups_continue_in_a_seeded_bucket_and_the_old_kit_says_where() {
    simulate(|| {
        let f = Fixture::with_config(PROMPT_ALERTS);
        f.back_up("seeded");
        f.copy();
        f.back_up("behind");
        f.cli.ok("fs tier /data --kit DIR/kit");
        fs::write(f.cluster.path("disk/private.txt"), "not for the cloud").unwrap();
        let webhook = Webhook::subscribe(&f.cli, "hook");
        assert_eq!(f.cli.json(MOVE)["left_pointer"], true);
        assert!(!f.bucket.contents().contains_key("private.txt"));
        fs::remove_file(f.cluster.path("disk/private.txt")).unwrap();
        webhook.wait_for("firing", "site_moved cloud");
        webhook.wait_for("firing", "kit_outdated cloud");
        f.cli.ok(NEW_KIT);
        assert_eq!(f.alerts(), [true, false]);
        f.cli.fails("protect / s3://new/nas --kit DIR/kit", "former address");

        let left = f.disk();
        let backup = f.back_up("later");
        assert!(backup["base"].is_u64() && backup["bytes_uploaded"].as_u64().unwrap() < 400_000, "{backup}");
        f.cli.all_ok(&["repo verify cloud --read-data 100%", "repo prune cloud --grace 0s"]);
        for command in
            ["restore DIR/stale", "restore --path /data --to-cluster /stale", "repo list", "repo kit", "repo drill"]
        {
            f.cli.fails(&format!("{command} --kit DIR/kit"), "has moved to s3://new/nas");
        }
        assert_eq!(files_under(&f.cli.download("restore --kit DIR/kit --old-location")).len(), 2);
        assert!(f.disk() == left, "the old place was written");

        // A sync that runs once more brings the pointer along.
        f.copy();
        fs::rename(f.cluster.path("disk"), f.cluster.path("unplugged")).unwrap();
        f.assert_restores("--kit DIR/kit --url s3://new/nas");
        fs::rename(f.cluster.path("unplugged"), f.cluster.path("disk")).unwrap();
        f.cli.ok("site move cloud file://DIR/disk --kit DIR/kit");
        f.back_up("back");
        f.assert_restores("--kit DIR/kit");
        f.cli.fails("repo list --kit DIR/new-kit", "has moved to file://");
    });
}

#[test]
fn moved_site_is_verified_once_at_its_new_place() {
    simulate(|| {
        let f = Fixture::new();
        f.back_up("file");
        f.cli.ok("repo verify cloud --read-data");
        f.copy();
        let (name, bytes) = f.disk().into_iter().find(|(name, _)| name.starts_with("objects/")).unwrap();
        f.bucket.replace(&name, Some(vec![0; bytes.len()].into()));
        f.cli.ok(MOVE);
        sleep(Duration::from_secs(10));
        let report = f.cli.run_json("job wait verify-2").assert_code(0).last_row();
        assert!(report["errors"] == 1 && report["unhealed"] == 0, "{report}");
        assert!(f.cli.try_ok("job show verify-3").is_err());
        f.cli.ok(NEW_KIT);
        f.assert_restores("--kit DIR/new-kit");
    });
}

#[test]
fn copy_that_is_foreign_damaged_incomplete_or_diverged_is_refused() {
    simulate(|| {
        let f = Fixture::new();
        f.back_up("tiered");
        f.cli.ok("fs tier /data --kit DIR/kit");
        f.assert_refused("it has no holdfast.json");
        f.cli.ok("site add other s3://other/nas --passphrase-file DIR/passphrase");
        f.cli.ok("repo kit other --passphrase-file DIR/passphrase --output DIR/other-kit");
        f.cli.fails("site move cloud s3://other/nas --kit DIR/kit", "it has another holdfast.json");
        f.cli.fails("site move cloud s3://new/nas --kit DIR/other-kit", "is not the kit of site cloud");

        f.copy();
        let (name, bytes) = f.disk().into_iter().find(|(name, _)| name.starts_with("objects/")).unwrap();
        let mut flipped = bytes.to_vec();
        flipped[1000] ^= 1;
        for damaged in [bytes.slice(..1000), flipped.into()] {
            f.bucket.replace(&name, Some(damaged));
            f.assert_refused(&name);
        }
        f.copy();
        f.cli.ok("repo key create --replace --kit DIR/kit --new-passphrase-file DIR/passphrase");
        f.assert_refused("a passphrase that has been removed");
        let other = Cluster::formed(1).unwrap();
        other.cli(1).in_dir(f.cli.dir()).ok("cluster recover --kit DIR/kit --url s3://new/nas");
        f.assert_refused("has diverged");

        f.bucket.contents().keys().for_each(|name| f.bucket.replace(name, None));
        f.back_up("later");
        f.copy();
        fs::rename(f.cluster.path("disk"), f.cluster.path("unplugged")).unwrap();
        f.bucket.replace(&name, None);
        f.assert_refused(&name);
        f.bucket.replace(&name, Some(bytes));
        f.cli.exits(0, MOVE).assert_stderr("give the new one to every standby");
        f.back_up("moved");
        f.assert_restores("--kit DIR/kit --url s3://new/nas");
    });
}

#[test]
fn unfinished_backup_moves_with_its_uploads_although_the_node_restarts() {
    simulate(|| {
        let mut f = Fixture::new();
        f.copy();
        (0..12).for_each(|number| f.put(&number.to_string()));
        f.cli.all_ok(&["policy update p --bandwidth-limit 512KiB", "backup run p --detach"]);
        eventually("an object", || f.cli.run_json("job show backup-1").last_row()["objects"] == 1);
        f.cli.all_ok(&["policy update p --bandwidth-limit 1KiB", &format!("{MOVE} --detach")]);
        sleep(Duration::from_secs(2));
        f.cluster.node(1).kill().unwrap();
        f.cluster.node(1).start().unwrap();
        f.cluster.wait_until_ready().unwrap();
        f.cli.all_ok(&["job wait move-1", NEW_KIT]);
        assert!(f.disk().keys().all(|name| name.starts_with("moved/") || f.bucket.contents().contains_key(name)));
        f.cli.all_ok(&["policy update p --bandwidth-limit 1GiB", "job wait backup-1"]);
        let objects = f.bucket.contents().into_iter().filter(|(name, _)| name.starts_with("objects/"));
        let stored: usize = objects.map(|(_, bytes)| bytes.len()).sum();
        assert!(stored < 13 * 300_000, "{stored}");
        f.assert_restores("--kit DIR/new-kit");
    });
}

#[test]
fn journal_moves_and_its_standby_must_be_repointed() {
    simulate(|| {
        let f = Fixture::new();
        f.cli.ok("policy update p --continuous 1s");
        f.back_up("first");
        f.copy();
        let other = Cluster::formed(1).unwrap();
        let standby = other.cli(1).in_dir(f.cli.dir());
        let shows = |command: &str, text: &str| {
            let poll = || Some(standby.run(command).text()).filter(|found| !found.contains(text)).map_or(Ok(()), Err);
            wait_for(text, Duration::from_mins(3), poll).unwrap();
        };
        standby.ok("cluster follow --kit DIR/kit");
        f.put("journaled");
        shows("fs ls /data", "journaled");
        f.cli.all_ok(&[MOVE, NEW_KIT]);
        let left = f.disk();
        f.put("moved");
        shows("status", "has moved to s3://new/nas");
        for command in ["cluster promote", "cluster promote --force"] {
            standby.fails(command, "has moved to");
        }
        standby.fails("cluster recover --kit DIR/kit --old-location", "--no-adopt");
        f.cli.ok("backup run p");
        standby.ok("cluster follow --kit DIR/new-kit");
        standby.run("fs ls /data").assert_stdout("moved");
        assert!(!standby.run("status").text().contains("has moved"));
        f.assert_restores("--kit DIR/new-kit");
        assert!(f.disk() == left, "the old place was written");
    });
}

#[test]
fn repeated_move_and_waiting_prune_succeed() {
    simulate(|| {
        let f = Fixture::new();
        f.back_up("first");
        f.copy();
        f.cli.all_ok(&["site update cloud --bandwidth-limit pause", "repo prune cloud --detach"]);
        fs::write(f.cluster.path("keys"), "[default]\naws_access_key_id = a\naws_secret_access_key = b\n").unwrap();
        let command = format!("{MOVE} --region us-east-1 --credentials-file DIR/keys");
        f.cli.all_ok(&[&format!("{command} --detach"), command.as_str()]);
        assert_eq!(f.cli.ok("job list").matches("paused by").count(), 1);
        f.cli.all_ok(&["site update cloud --bandwidth-limit off", "job wait move-1", "job wait prune-1"]);
    });
}

#[test]
fn backups_continue_in_an_older_copy_that_has_all_tiered_data() {
    simulate(|| {
        let f = Fixture::new();
        let empty_bucket = || f.bucket.contents().keys().for_each(|name| f.bucket.replace(name, None));
        let continues = |command: &str, kit: &str, files_uploaded: u64| {
            f.cli.exits(0, &format!("{command} --accept-older")).assert_stderr("the copy was older");
            let backup = f.cli.json("backup run p");
            assert_eq!(backup["bytes_uploaded"].as_u64().unwrap() / 300_000, files_uploaded, "{backup}");
            f.assert_restores(kit);
        };
        f.back_up("old");
        f.copy();
        f.cli.all_ok(&["fs tier /data --kit DIR/kit", MOVE, NEW_KIT]);
        f.back_up("new");

        // A forgotten sync overwrites the new place.
        empty_bucket();
        f.copy();
        for command in ["backup run p", "repo list --kit DIR/new-kit"] {
            f.cli.fails(command, "--accept-older");
        }
        continues(MOVE, "--kit DIR/new-kit", 1);

        // The new place is lost, with the only copy of a file.
        f.cli.ok("fs tier /data --kit DIR/new-kit");
        let lost = f.bucket.contents();
        empty_bucket();
        let back = "site move cloud file://DIR/disk --kit DIR/kit";
        f.cli.fails(back, "--accept-older");
        f.cli.fails(&format!("{back} --accept-older"), "lacks tiered blocks");
        let revive_bucket = || lost.iter().for_each(|(name, bytes)| f.bucket.replace(name, Some(bytes.clone())));
        revive_bucket();
        f.cli.ok("fs recall /data/new");
        empty_bucket();
        continues(back, "--kit DIR/kit", 1);

        // If it returns, it gets its pointer, and its history stays out of the repository.
        revive_bucket();
        assert_eq!(f.cli.json(back)["objects_copied"], 0);
        f.cli.fails("repo list --kit DIR/new-kit", "has moved to file://");
        f.cli.all_ok(&["repo prune cloud --grace 0s", "repo verify cloud --read-data 100%", "fs recall /data"]);

        // Without the cluster, a copy can be adopted once it has no pointers.
        let pointers = f.bucket.contents().into_keys().filter(|name| name.starts_with("moved/"));
        pointers.for_each(|name| f.bucket.replace(&name, None));
        let other = Cluster::formed(1).unwrap();
        other.cli(1).in_dir(f.cli.dir()).ok("cluster recover --kit DIR/new-kit");
    });
}

#[test]
fn move_reads_within_the_limit_before_it_locks_and_leaves_its_pointer_after_any_interruption() {
    simulate(|| {
        let mut cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        let bucket = Bucket::add(&cli, "");
        write_random(&cluster.path("file"), 300_000);
        cli.all_ok(&["fs put DIR/file /file", "policy create p --site cloud /", "backup run p"]);
        cli.all_ok(&["fs tier / --kit DIR/kit", "site update cloud --bandwidth-limit pause"]);
        for (name, bytes) in bucket.objects().contents() {
            let path = cluster.path("disk").join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, bytes).unwrap();
        }
        bucket.refuse(|request| {
            (request.operation == Operation::Put && request.name.starts_with("moved/")).then_some(Refusal::Unavailable)
        });
        let command = "site move cloud file://DIR/disk --kit DIR/kit";
        cli.ok(&format!("{command} --detach"));
        eventually("the move to wait", || cli.run("job show move-1").text().contains("reading tiered data (paused"));
        cli.all_ok(&["backup hold 1", "site update cloud --bandwidth-limit 1GiB"]);
        eventually("the switch", || cli.ok("site show cloud").contains("file://"));
        assert_eq!(cli.json("site show cloud")["settings"]["bandwidth_limit"], "1GiB");

        cluster.node(1).kill().unwrap();
        fs::rename(cluster.path("disk"), cluster.path("unplugged")).unwrap();
        cluster.node(1).start().unwrap();
        cluster.wait_until_ready().unwrap();
        sleep(Duration::from_secs(3));
        cli.ok("job cancel move-1");
        fs::rename(cluster.path("unplugged"), cluster.path("disk")).unwrap();
        bucket.accept_all();
        cli.run("status").assert_stdout("Repeat the move of the site cloud");
        assert_eq!(cli.json(command)["left_pointer"], true);
        cli.fails("repo list --kit DIR/kit --credentials-file DIR/credentials", "has moved to file://");
        cli.fails(command, "already at");
    });
}

/// Gives `p` the further site `first`, and moves the site `cloud`. With `is_saved`, a later backup records the move. Returns a
/// cluster that has been recovered from `first`.
fn recover_after_move(f: &mut Fixture, leaves_pointer: bool, is_saved: bool) -> (Cluster, Cli) {
    fs::create_dir(f.cluster.path("first")).unwrap();
    f.cli.all_ok(&[
        "site add first file://DIR/first --passphrase-file DIR/passphrase",
        "repo kit first --passphrase-file DIR/passphrase --output DIR/first-kit",
        "policy update p --site first --site cloud --copies 2",
    ]);
    f.put("old");
    f.cli.ok("backup run p");
    f.copy();
    if leaves_pointer {
        f.cli.ok(MOVE);
    } else {
        fs::rename(f.cluster.path("disk"), f.cluster.path("unplugged")).unwrap();
        f.cli.ok(MOVE);
        fs::rename(f.cluster.path("unplugged"), f.cluster.path("disk")).unwrap();
    }
    f.cli.ok(NEW_KIT);
    if is_saved {
        f.cli.ok("backup run p");
    }
    f.cluster.node(1).kill().unwrap();
    let cluster = Cluster::formed(1).unwrap();
    let cli = cluster.cli(1).in_dir(f.cli.dir());
    cli.ok("cluster recover --kit DIR/first-kit");
    (cluster, cli)
}

/// Checks that a backup reaches the bucket, and leaves the disk alone.
#[track_caller]
fn assert_adopted_in_bucket(f: &Fixture, cli: &Cli, adoption: &str, is_kit_outdated: bool) {
    let left = f.disk();
    cli.ok(adoption);
    assert_eq!(cli.json("site show cloud")["url"], "s3://new/nas");
    assert_eq!(cli.run_json("status").text().contains("kit_outdated"), is_kit_outdated);
    cli.all_ok(&["fs put DIR/old /data/new", "backup run p"]);
    assert_same(&cli.download("fs get -r /data"), &cli.download("restore --path /data --kit DIR/new-kit"));
    assert!(f.disk() == left, "the old place was written");
}

#[test]
fn site_that_moved_after_the_last_backup_is_adopted_at_the_address_of_its_kit() {
    simulate(|| {
        let mut f = Fixture::new();
        let (_cluster, cli) = recover_after_move(&mut f, false, false);
        assert_adopted_in_bucket(&f, &cli, "site adopt cloud --kit DIR/new-kit", false);
    });
}

#[test]
fn adoption_with_a_kit_from_before_the_move_names_the_new_address() {
    simulate(|| {
        let mut f = Fixture::new();
        let (_cluster, cli) = recover_after_move(&mut f, true, false);
        let refusal =
            cli.fails("site adopt cloud --kit DIR/kit", "holdfast site adopt cloud --kit FILE --url s3://new/nas");
        assert!(!refusal.stderr.contains("--old-location") && !refusal.stderr.contains("--no-adopt"), "{refusal}");
        assert_adopted_in_bucket(&f, &cli, "site adopt cloud --kit DIR/kit --url s3://new/nas", true);
    });
}

#[test]
fn adoption_with_a_kit_from_before_the_move_does_not_return_to_the_old_copy() {
    simulate(|| {
        let mut f = Fixture::new();
        let (_cluster, cli) = recover_after_move(&mut f, false, true);
        let advice = "holdfast site adopt cloud --kit FILE --trust-address";
        cli.fails("site adopt cloud --kit DIR/kit", advice).assert_stderr("is older than");
        fs::create_dir(f.cluster.path("empty")).unwrap();
        cli.fails("site adopt cloud --kit DIR/kit --url file://DIR/empty", "holds no repository");
        assert_adopted_in_bucket(&f, &cli, "site adopt cloud --kit DIR/kit --trust-address", true);
    });
}
