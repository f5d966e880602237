//! Deduplication, verification, and healing in both directions.

use std::fs;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use serde_json::Value;
use testkit::cluster::wait_for;

use super::{Fixture, assert_contains, edit, text};
use crate::backups::files_under;

const MIB: u64 = 1 << 20;

impl Fixture {
    /// Runs a command with `--json` and returns the last object that it printed.
    #[track_caller]
    fn last_object(&self, code: i32, arguments: &str) -> Value {
        let printed = text(&self.run(code, "", &format!("--json {arguments}")).stdout);
        serde_json::from_str(printed.lines().last().unwrap()).unwrap()
    }

    /// Runs a backup and returns by how many bytes the repository grew.
    #[track_caller]
    fn growth(&self, arguments: &str) -> u64 {
        let size = || files_under(&self.repository).iter().map(|path| path.metadata().unwrap().len()).sum::<u64>();
        let before = size();
        self.ok(&format!("backup run {arguments}"));
        size() - before
    }

    fn flip_byte(&self, name: &str) {
        edit(&self.repository.join(name), |bytes| bytes[100] ^= 1);
    }

    /// Corrupts the only replica of a file's first block.
    fn corrupt_replica(&mut self, file: &str) {
        let content = fs::read(self.cluster.path(file)).unwrap();
        for path in files_under(self.cluster.node(1).dir()).into_iter().filter(|path| path.is_file()) {
            let stored = fs::read(&path).unwrap_or_default();
            if let Some(at) = stored.windows(32).position(|window| window == &content[1000..1032]) {
                fs::File::options().write(true).open(path).unwrap().write_all_at(&[0; 32], at as u64).unwrap();
            }
        }
    }

    #[track_caller]
    fn assert_state(&self, path: &str, code: i32, state: &str) {
        assert_eq!(self.last_object(code, &format!("status {path}"))["state"], state, "{path}");
    }
}

fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    wait_for(what, Duration::from_mins(1), || if condition() { Ok(()) } else { Err("not yet") }).unwrap();
}

#[test]
fn data_that_a_site_already_has_is_neither_read_nor_uploaded() {
    let mut fixture = Fixture::new();
    // Large files, bundled files and inline files.
    fixture.shell(
        "mkdir tree/a; cd tree/a; head -c 12M /dev/urandom > large
        head -c 2560K /dev/urandom | split -b 64K - small-; head -c 1536K /dev/urandom | split -b 4K - inline-",
    );
    fixture.ok("fs put -r tree /");
    assert!(fixture.growth("p") > 16 * MIB);
    let read = fixture.cluster.node(1).metric("holdfast_backup_read_bytes_total").unwrap();

    fixture.ok("fs put -r tree/a /tree/b");
    assert!(fixture.growth("p") < MIB / 4);
    fixture.ok("policy create q --site cloud /tree/b");
    assert!(fixture.growth("q") < MIB / 4);
    assert_eq!(fixture.cluster.node(1).metric("holdfast_backup_read_bytes_total"), Some(read));
    fixture.ok("restore --kit kit --policy q out");
    fixture.shell("diff -r tree/a out/tree/b");
    fixture.ok("repo check --kit kit");

    // Nobody has noticed this loss, and the policy does not depend on the objects yet.
    fixture.shell("rm repository/objects/*; rm -r out");
    fixture.ok("policy create r --site cloud /tree/a/large");
    assert!(fixture.growth("r") > 12 * MIB);
    assert!(fixture.growth("r --full") > 12 * MIB);
    fixture.ok("restore --kit kit --policy r --backup 4 out");
    fixture.shell("cmp tree/a/large out/tree/a/large");
}

#[test]
fn verification_heals_every_backup_that_live_data_can_heal() {
    let mut fixture = Fixture::with_backups(3);
    let objects = fixture.objects("objects/");
    fixture.flip_byte(&objects[2]);
    assert_eq!(fixture.last_object(0, "repo verify cloud")["objects_read"], 0);
    for errors in [0, 0, 1] {
        let report = fixture.last_object(0, "repo verify cloud --read-data 5%");
        assert_eq!((&report["objects_read"], &report["errors"]), (&1.into(), &errors.into()), "{report}");
    }
    fixture.restore("--kit kit");

    let copies = ["mirror/commits/", "manifests/", "keys/"].map(|prefix| fixture.objects(prefix).pop().unwrap());
    copies.iter().for_each(|name| fixture.flip_byte(name));
    fixture.shell("rm repository/objects/*; rm -r repository/tables");
    assert_contains(&fixture.run(1, "", "backup run p").stderr, "holdfast repo verify cloud");
    assert_contains(&text(&fixture.run(1, "", "status").stdout), "have not been uploaded again");
    fixture.assert_state("/tree", 1, "suspect");
    let report = text(&fixture.ok("repo verify cloud").stdout);
    assert_contains(&report, "all healed");
    fixture.ok("repo check --kit kit --deep");
    assert_eq!(fixture.ok("backup run p").stderr, "");
    fixture.restore("--kit kit");
    fixture.ok("restore --kit kit --backup 1 first");
    fixture.shell("cmp tree/file-1 first/tree/file-1");

    // The cluster no longer has the data of a deleted file.
    fixture.ok("fs rm /tree/file-1");
    fixture.ok("backup run p");
    fixture.shell("rm repository/objects/*");
    fixture.ok("repo verify cloud --every 1s");
    let metric = "holdfast_repository_damaged_files{site=\"cloud\"}";
    wait_until("a scheduled verification", || fixture.cluster.node(1).metric(metric) == Some(1));
    fixture.ok("repo verify cloud --every never");
    assert_contains(&text(&fixture.run(1, "", "status").stdout), "/tree/file-1 is lost from backups 1 to");
    assert_eq!(fixture.last_object(10, "repo verify cloud")["damaged_files"], 1);
    fixture.assert_state("/tree", 0, "current");

    // A file with the lost data must not reference the lost object.
    fixture.ok("fs put -r tree /");
    fixture.ok("backup run p");
    fixture.restore("--kit kit");

    // Tables without an intact copy are named, and do not keep newer backups from being verified.
    fixture.shell("rm -r repository/{,mirror/}tables");
    fixture.ok("backup run p --full");
    let report = text(&fixture.run(10, "", "repo verify cloud --read-data").stdout);
    assert_contains(&report, "tables/objects/");
    assert_contains(&report, "verified 1 object");
    fixture.assert_state("/tree", 1, "suspect");
}

#[test]
fn block_lost_on_all_replicas_comes_back_from_the_repository() {
    let mut fixture = Fixture::with_backups(2);
    fixture.shell("head -c 50000 /dev/urandom > unsaved");
    fixture.ok("fs put unsaved /unsaved");
    assert_eq!(fixture.last_object(0, "repo heal --kit kit")["blocks_healed"], 0);
    fixture.corrupt_replica("tree/file-1");
    fixture.corrupt_replica("unsaved");
    fixture.run(7, "", "fs cat /tree/file-1");

    let report = text(&fixture.run(10, "", "repo heal --kit kit").stdout);
    assert_contains(&report, "/tree/file-1: healed");
    assert_contains(&report, "/unsaved: not healed");
    assert!(fixture.ok("fs cat /tree/file-1").stdout == fs::read(fixture.tree.join("file-1")).unwrap());
    fixture.assert_state("/tree/file-1", 0, "current");

    // Lost on both sides.
    fixture.corrupt_replica("tree/file-2");
    fixture.flip_byte(&fixture.objects("objects/")[1]);
    assert_contains(&text(&fixture.run(10, "", "repo verify cloud --read-data").stdout), "/tree/file-2 is lost");
    fixture.assert_state("/tree/file-2", 1, "damaged");
    fixture.assert_state("/tree/file-1", 0, "current");
    assert_contains(&fixture.ok("backup run p").stderr, "holdfast status");
    fixture.assert_state("/tree", 1, "damaged");
}

#[test]
fn status_of_a_path_follows_changes_backups_and_verification() {
    let fixture = Fixture::new();
    fixture.shell("mkdir tree/d tree/e; echo 1 > tree/d/file; echo 2 > tree/e/file; echo 3 > tree/e/x.tmp");
    fixture.ok("policy update p --exclude *.tmp");
    fixture.ok("fs put -r tree /");
    fixture.ok("fs mkdir /other");
    fixture.assert_state("/tree/d/file", 1, "pending");
    fixture.ok("backup run p");
    let policy = || fixture.last_object(0, "status /tree/d/file")["policies"][0].clone();
    assert_eq!((&policy()["site"], &policy()["verified"]), (&"cloud".into(), &Value::Null));
    fixture.ok("repo verify cloud --read-data 100%");
    for event in ["backed_up", "verified", "data_read"] {
        assert_eq!(policy()[event]["backup"], 1, "{event}");
    }
    let input = fs::File::open(fixture.tree.join("d/file")).unwrap();
    assert!(fixture.command("", "fs append /tree/e/x.tmp").stdin(input).status().unwrap().success());
    fixture.assert_state("/tree", 0, "current");
    fixture.ok("fs put tree/e/file /tree/d/file");
    for (path, code, state) in [
        ("/tree/d/file", 0, "changed"),
        ("/tree", 0, "changed"),
        ("/tree/e/", 0, "current"),
        ("/tree/e/x.tmp", 1, "unprotected"),
        ("/other", 1, "unprotected"),
    ] {
        fixture.assert_state(path, code, state);
    }
    fixture.ok("fs rm /tree/e/file");
    fixture.assert_state("/tree/e/file", 0, "deleted");
    fixture.run(3, "", "status /nothing");
}
