//! A recovered cluster takes over the repository: fencing, rehearsals, and which backup sets it may continue.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};
use sim::cluster::{Cli, Cluster, simulate, sleep, wait_for};
use testkit::tree::{TreeOptions, make};

use super::{DEADLINE, contents, start_old};
use crate::support::{assert_same, write_random};

/// Backs up three policies. `home` and `data` share only `/`; `old` overlaps `data`, and has a file that was
/// deleted and one that `data` excludes.
fn populate(old: &Cli) {
    make(&old.dir().join("tree"), TreeOptions { entries: 50, bytes_max: 1 << 20 }, &testkit::seed()).unwrap();
    write_random(&old.dir().join("block"), 300_000);
    write_random(&old.dir().join("note"), 3000);
    fs::create_dir(old.dir().join("bucket")).unwrap();
    old.add_site("file://DIR/bucket");
    let lines = [
        "fs put -r DIR/tree /home",
        "fs mkdir -p /srv/data",
        "fs put DIR/block /srv/only-old",
        "fs put DIR/block /srv/data/deleted",
        "fs put DIR/note /srv/data/excluded.iso",
        "policy create old --site cloud /srv",
        "policy create home --site cloud /home --schedule @yearly",
        "policy create data --site cloud /srv/data --exclude *.iso",
        "snapshot schedule create yearly --schedule @yearly --keep-last 3",
        "quota set /home --bytes 1TiB",
        "export create homes /home --clients 192.0.2.0/24 --read-only",
        "quota set --user 4242 --inodes 7",
        "quota set --group 0 --bytes 1TiB",
        "backup run old",
        "backup run home",
        "fs rm /srv/data/deleted",
        "fs put DIR/block /srv/data/log",
    ];
    old.all_ok(&lines);
    let note = fs::read(old.dir().join("note")).unwrap();
    old.with_input(&note).ok("fs append /srv/data/log");
    old.ok("backup run data");
}

/// Returns the paths and all attributes of a tree, including inode numbers and change times.
fn listing(admin: &Cli, path: &str) -> String {
    admin.ok(&format!("--json fs ls -lR {path}"))
}

fn rehearse(old: &Cli) {
    let cluster = Cluster::formed(1).unwrap();
    let before = contents(&old.dir().join("bucket"));
    let rehearsal = cluster.cli(1).in_dir(old.dir());
    assert_eq!(rehearsal.json("cluster recover --kit DIR/kit --no-adopt")["generation"], Value::Null);
    assert_eq!(listing(&rehearsal, "/"), listing(old, "/"));
    assert_eq!(rehearsal.json("policy show home")["paused"], true);
    rehearsal.fails("backup run home", "recovered without adopting it");
    rehearsal.finds("site test cloud", "read-only");
    rehearsal.fails("repo prune cloud --grace 0", "read-only");
    assert!(contents(&old.dir().join("bucket")) == before, "the rehearsal changed the repository");
}

#[test]
fn recovered_cluster_continues_the_repository_and_fences_the_old_one() {
    simulate(|| {
        let old_cluster = Cluster::formed(1).unwrap();
        let new_cluster = Cluster::formed(1).unwrap();
        let dir = old_cluster.dir();
        let old = old_cluster.cli(1).in_dir(dir);
        let new = new_cluster.cli(1).in_dir(dir);
        populate(&old);
        old.fails("cluster recover --kit DIR/kit", "not empty (it has files, snapshots");
        rehearse(&old);
        old.ok("backup run home");

        let job = new.json("cluster recover --kit DIR/kit");
        assert_eq!((&job["generation"], &job["failed"]), (&json!(2), &json!(0)), "{job}");
        assert_eq!(job["warnings"].to_string().matches("is a full one").count(), 1, "{job}");
        assert_eq!(listing(&new, "/"), listing(&old, "/"));
        assert_same(&dir.join("tree"), &new.download("fs get -r /home"));
        assert_eq!(new.json("policy show home")["schedule"], "@yearly");
        assert_eq!(new.json("snapshot schedule list")["name"], "yearly");
        assert_eq!(new.json("export list"), old.json("export list"));
        let quotas =
            || Some(new.ok("quota list")).filter(|quotas| *quotas == old.ok("quota list")).ok_or("they differ");
        wait_for("the quotas", DEADLINE, quotas).unwrap();
        new.fails("cluster recover --kit DIR/kit", "not empty");
        new.fails("cluster recover --kit DIR/kit --at-commit 2", "--at-commit");
        assert!(!new.ok("cluster recover --help").contains("--at-commit"));
        assert!(!job["warnings"].to_string().contains("used to be at") && !dir.join("kit.new").exists(), "{job}");

        // The old cluster neither writes nor repairs.
        fs::remove_file(dir.join("bucket/mirror/holdfast.json")).unwrap();
        let before = contents(&dir.join("bucket"));
        old.fails("backup run data", "this cluster is fenced");
        old.finds("status", "this cluster is fenced");
        old.fails("repo prune cloud --grace 0", "this cluster is fenced");
        assert!(contents(&dir.join("bucket")) == before, "the fenced cluster changed the repository");

        let unchanged = new.json("backup run home");
        // Only `/` has changed, since it gained `/srv` from the other policies.
        assert!(
            unchanged["base"] == 4 && unchanged["inodes_changed"] == 1 && unchanged["bytes_read"] == 0,
            "{unchanged}"
        );
        new.all_ok(&[
            "fs put DIR/note /srv/data/new",
            "fs mv /srv/data/log /srv/data/moved",
            "fs rm /srv/data/excluded.iso",
        ]);
        let changed = new.json("backup run data");
        assert!(changed["base"] == 3 && changed["bytes_uploaded"].as_u64().unwrap() < 10_000, "{changed}");
        assert_eq!(new.json("backup run old")["base"], Value::Null);
        for (policy, path) in [("home", "/home"), ("data", "/srv/data"), ("old", "/srv")] {
            let restored = new.download(&format!("restore --kit DIR/kit --policy {policy} --path {path}"));
            assert_same(&new.download(&format!("fs get -r {path}")), &restored);
        }
        new.ok("repo check --kit DIR/kit --deep");
        take_back(&old, &new);
        restore_paths(&new);
        new.ok("fsck");
    });
}

/// The other cluster has continued the sets, so they must start again.
fn take_back(old: &Cli, new: &Cli) {
    old.fails("backup run data", "holdfast site adopt");
    assert!(old.ok("site adopt cloud --kit DIR/kit").contains("generation 3"));
    new.fails("backup run data", "this cluster is fenced");
    assert_eq!(old.json("backup run data")["base"], Value::Null);
    let restored = old.download("restore --kit DIR/kit --policy data --path /srv/data");
    assert!(restored.join("log").exists() && !restored.join("moved").exists());
    old.ok("repo check --kit DIR/kit --deep");
}

fn restore_paths(admin: &Cli) {
    let home = "restore --kit DIR/kit --backup 2 --path /home --to-cluster /restored/home";
    admin.ok(home);
    assert_same(&admin.dir().join("tree"), &admin.download("fs get -r /restored/home"));
    admin.fails(home, "/restored/home already exists");
    admin.fails("restore --kit DIR/kit --backup 2 --path /absent --to-cluster /a", "/absent is not in backup 2");

    let file = "restore --kit DIR/kit --backup 1 --path /srv/data/deleted --to-cluster";
    admin.ok(&format!("{file} /undeleted"));
    assert!(admin.bytes("fs cat /undeleted") == fs::read(admin.dir().join("block")).unwrap());
    admin.ok("fs mkdir /small");
    admin.ok("quota set /small --bytes 1KiB");
    let refusal = admin.fails(&format!("{file} /small/file"), "quota exceeded for /small:");
    assert!(refusal.stderr.contains("`holdfast quota set /small --bytes SIZE`"), "{}", refusal.stderr);

    contents(&admin.dir().join("bucket/objects")).keys().for_each(|object| fs::write(object, "lost").unwrap());
    let code =
        admin.finds("restore --kit DIR/kit --backup 1 --path /srv --to-cluster /damaged", "/damaged/only-old").code;
    assert_eq!(code, Some(7));
    admin.fails("fs cat /damaged/only-old", "only-old");
}

#[test]
fn recovery_of_an_earlier_time_from_a_copy_keeps_what_a_moved_directory_left() {
    simulate(|| {
        let (_cluster, old) = start_old(&[
            "fs mkdir -p /proj/work/deep /proj/work/whole /home /scratch",
            "fs put DIR/block /proj/work/deep/report",
            "fs put DIR/block /proj/work/whole/notes",
            "export create scratch /scratch",
            "policy create proj --site cloud /proj",
            "policy create home --site cloud /home",
            "backup run proj",
            "fs mv /proj/work/deep/report /proj/report",
            "fs mv /proj/work /home/work",
            "backup run home",
        ]);
        let good = old.json("restore --kit DIR/kit --policy home DIR/good")["time"].as_str().unwrap().to_owned();
        // Later backups must not fall within the same second.
        sleep(Duration::from_secs(1));
        old.all_ok(&["fs mv /home/work /home/ransom", "backup run home"]);
        let copy = std::process::Command::new("cp").arg("-r").args(["bucket", "copy"]).current_dir(old.dir()).status();
        assert!(copy.unwrap().success());

        let cluster = Cluster::formed(1).unwrap();
        let new = cluster.cli(1).in_dir(old.dir());
        new.fails("cluster recover --kit DIR/kit --at 2001-01-01T00:00:00Z", "at or before that time");
        let output = new.run(&format!("cluster recover --kit DIR/kit --url file://DIR/copy --at {good}"));
        let printed = output.stderr + &String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.code, Some(0), "{printed}");
        for note in [
            "kit.new",
            "not fenced there",
            "have since moved",
            "\"scratch\" cannot be mounted",
            "configuration is as of",
        ] {
            assert!(printed.contains(note), "{note}: {printed}");
        }
        let root = new.download("fs get -r /");
        let expected = ["home/work/whole/notes", "proj/work/deep/report"].map(|path| root.join(path));
        assert_eq!(Vec::from_iter(contents(&root).into_keys()), expected);
        assert!(!root.join("proj/work/whole").exists());

        assert_eq!(new.json("backup run home")["base"], Value::Null);
        let restored = new.download("restore --kit DIR/kit.new --policy home --path /home");
        assert_same(&root.join("home"), &restored);
        old.ok("backup run home");
        new.ok("fsck");
    });
}
