//! Continuous protection: journals, restores to a point in time, and exposure.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};
use sim::cluster::{Cli, Cluster, eventually, simulate, wait_for};
use site::Operation;
use testkit::tree::{TreeOptions, make};

use super::bucket::{Bucket, Refusal, Request};
use crate::support::{assert_same, files_under, snapshots, write_random};

const DEADLINE: Duration = Duration::from_mins(2);

/// A recovery point of policy `p`, and a copy of `/data` at that time.
struct Point {
    time: String,
    copy: PathBuf,
}

/// Waits until the exposure of policy `p` satisfies a condition, and returns it.
#[track_caller]
fn exposure(admin: &Cli, condition: impl Fn(&Value) -> bool) -> Value {
    let poll = || {
        let exposure = admin.run_json("status").rows().pop().unwrap_or_default()["exposure"][0].clone();
        if condition(&exposure) { Ok(exposure) } else { Err(exposure) }
    };
    wait_for("the exposure", DEADLINE, poll).unwrap()
}

/// Runs commands, and waits until their changes are protected.
#[track_caller]
fn protect(admin: &Cli, lines: &[&str]) -> Point {
    admin.all_ok(lines);
    let exposure = exposure(admin, |exposure| exposure["changed"] == false && exposure["problem"].is_null());
    Point { time: exposure["recovery_point"].as_str().unwrap().to_owned(), copy: admin.download("fs get -r /data") }
}

#[track_caller]
fn assert_restores(admin: &Cli, options: &str, point: &Point) {
    let target = tempfile::tempdir_in(admin.dir()).unwrap().keep().join("restored");
    let report = admin.json(&format!("restore --kit DIR/kit --path /data {options} {}", target.display()));
    assert_eq!(report["time"], point.time, "{report}");
    assert_same(&point.copy, &target);
}

fn journal_snapshots(admin: &Cli) -> Vec<String> {
    let live = admin.run_json("snapshot list").rows().into_iter().filter(|snapshot| snapshot["state"] != "deleting");
    let names = live.map(|snapshot| snapshot["name"].as_str().unwrap().to_owned());
    names.filter(|name| name.starts_with("backup-journal:")).collect()
}

/// An interval costs the same few requests whatever the size of the set, and changes elsewhere cost none.
fn count_requests(admin: &Cli, bucket: &Bucket) {
    bucket.take_requests();
    protect(admin, &["fs mkdir /data/counted"]);
    let requests = bucket.take_requests();
    let puts = requests.iter().filter(|request| request.operation == Operation::Put).count();
    assert!(puts == 3 && requests.len() <= 7, "{requests:?}");
    for number in 0..2 {
        let before = journal_snapshots(admin);
        admin.ok(&format!("fs put DIR/block /other/{number}"));
        let moved_on = || Some(journal_snapshots(admin)).filter(|now| now.iter().all(|name| !before.contains(name)));
        wait_for("the next snapshot", DEADLINE, || moved_on().ok_or("the same")).unwrap();
    }
    assert_eq!(bucket.take_requests().len(), 0);
}

/// During an outage, writers continue, the exposure grows, and only the last recovery point stays pinned.
fn survive_outage(cluster: &mut Cluster, admin: &Cli, bucket: &Bucket) -> Point {
    bucket.refuse(|_| Some(Refusal::Unavailable));
    admin.all_ok(&["fs put DIR/block /data/counted/one", "fs put DIR/block /data/two"]);
    let behind = exposure(admin, |exposure| {
        exposure["problem"].is_object() && exposure["unprotected_seconds"] != 0 && exposure["unprotected_files"] == 2
    });
    assert_eq!(behind["unprotected_bytes"], 600_000, "{behind}");
    admin.finds("status", "cannot write the journal");
    let path = admin.json("status /data/counted");
    assert_eq!(path["policies"][0]["exposure"]["unprotected_bytes"], 300_000, "{path}");
    let name = r#"holdfast_backup_unprotected_bytes{policy="p",site="cloud"}"#;
    let gauge = || cluster.node(2).metric(name).filter(|bytes| *bytes == 600_000).ok_or("another value");
    wait_for("the metric", DEADLINE, gauge).unwrap();
    assert!(journal_snapshots(admin).len() <= 2);
    bucket.accept_all();
    let point = protect(admin, &[]);
    assert_eq!(admin.json("status /data/two")["state"], "journaled");
    point
}

/// The leader dies after it has uploaded one copy of an entry. Returns another node's administrator.
fn kill_leader(cluster: &mut Cluster, admin: &Cli, bucket: &Bucket) -> Cli {
    let is_mirror =
        |request: &Request| request.operation == Operation::Put && request.name.starts_with("mirror/journal/");
    bucket.take_requests();
    bucket.refuse(move |request| is_mirror(request).then_some(Refusal::Unavailable));
    admin.ok("fs mv /data/two /data/moved");
    wait_for("the entry", DEADLINE, || bucket.take_requests().iter().any(is_mirror).then_some(()).ok_or("none"))
        .unwrap();
    let leader = usize::try_from(admin.json("cluster status")["leader"].as_u64().unwrap()).unwrap();
    cluster.node(leader).kill().unwrap();
    bucket.accept_all();
    cluster.cli(leader % 3 + 1).in_dir(admin.dir())
}

#[test]
fn journal_survives_outage_failover_and_disaster() {
    simulate(|| {
        let mut cluster = Cluster::formed(3).unwrap();
        let admin = cluster.cli(1);
        make(&cluster.path("tree"), TreeOptions { entries: 15, bytes_max: 256 << 10 }, &testkit::seed()).unwrap();
        write_random(&admin.dir().join("block"), 300_000);
        let bucket = Bucket::add(&admin, "");
        admin.all_ok(&[
            "fs mkdir /data /other",
            "policy create p /data --site cloud",
            "policy update p --continuous 200ms",
        ]);
        admin.finds("status", "continuous protection needs a backup");
        let mut points = vec![protect(&admin, &["backup run p"]), protect(&admin, &["fs put -r DIR/tree /data/tree"])];
        count_requests(&admin, &bucket);
        points.push(survive_outage(&mut cluster, &admin, &bucket));
        let admin = kill_leader(&mut cluster, &admin, &bucket);
        points.push(protect(&admin, &[]));
        points.push(protect(&admin, &["fs rm /data/moved", "backup run p", "repo prune cloud --grace 0"]));
        points.push(protect(&admin, &["fs mv /data/tree /data/renamed", "fs put DIR/block /data/last"]));
        // The journal continues without the base snapshot.
        let delete_base = format!("snapshot delete {}", snapshots(&admin, "backup-p-")[0]);
        points.push(protect(&admin, &[&delete_base, "fs mkdir /data/released"]));
        for point in &points {
            assert_restores(&admin, &format!("--at {}", point.time), point);
        }
        assert_restores(&admin, "", points.last().unwrap());
        assert!(admin.json("repo check --kit DIR/kit --deep")["intervals"].as_u64().unwrap() >= 5);
        assert!(!admin.ok("audit").contains("backup-journal"));

        let new_cluster = Cluster::formed(1).unwrap();
        let new = new_cluster.cli(1).in_dir(cluster.dir());
        let job = new.json("cluster recover --kit DIR/kit --credentials-file DIR/credentials");
        assert_eq!(job["sources"][0]["interval"], points.last().unwrap().time, "{job}");
        assert_eq!(new.ok("--json fs ls -lR /data"), admin.ok("--json fs ls -lR /data"));
        bucket.take_requests();
        admin.ok("fs mkdir /data/too-late");
        exposure(&admin, |exposure| {
            exposure["problem"]["message"].as_str().is_some_and(|problem| problem.contains("fenced"))
        });
        assert!(
            !bucket
                .take_requests()
                .iter()
                .any(|request| request.operation == Operation::Put && request.name.contains("journal/"))
        );

        // The journal's end has become a backup, which the next journal and the next backup build on.
        assert_restores(&new, "", &protect(&new, &["fs rm /data/last"]));
        let backup = new.json("backup run p");
        assert!(backup["base"] == 3 && backup["bytes_read"] == 0, "{backup}");
        new.ok("repo prune cloud --grace 0");
        new.ok("repo check --kit DIR/kit --deep");
        assert_restores(&new, "--backup 3", points.last().unwrap());
    });
}

/// Applies `damage` to files of the repository, runs `check`, and puts the files back.
fn with_damage(files: &[PathBuf], damage: impl Fn(&Path), check: impl FnOnce()) {
    let saved: Vec<_> = files.iter().map(|file| fs::read(file).unwrap()).collect();
    files.iter().for_each(|file| damage(file));
    check();
    files.iter().zip(saved).for_each(|(file, bytes)| replace(file, &bytes));
}

fn replace(file: &Path, bytes: &[u8]) {
    let _ = fs::remove_file(file);
    fs::write(file, bytes).unwrap();
}

fn remove(file: &Path) {
    fs::remove_file(file).unwrap();
}

/// `points` end the first three intervals, of which the second is unusable.
fn assert_gap(admin: &Cli, points: &[Point]) {
    let last = format!("--at {}", points[2].time);
    for options in ["", last.as_str(), &format!("--at {}", points[1].time)] {
        let failed =
            admin.fails(&format!("restore --kit DIR/kit {options} DIR/nothing"), "gap at interval 2 after backup 1");
        failed.assert_code(7);
    }
    assert_eq!(admin.finds("repo check --kit DIR/kit", "check found").code, Some(10));
    assert_eq!(admin.finds("repo drill --kit DIR/kit", "gap at interval 2").code, Some(10));
    assert_restores(admin, &format!("--at {}", points[0].time), &points[0]);
}

#[test]
fn gaps_are_reported_and_journals_expire() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let admin = cluster.cli(1);
        let bucket = cluster.path("bucket");
        fs::create_dir(&bucket).unwrap();
        admin.add_site("file://DIR/bucket");
        protect(
            &admin,
            &["fs mkdir /data", "policy create p /data --site cloud --continuous 50ms --keep-last 1", "backup run p"],
        );
        let points = ["a", "b", "c"].map(|name| protect(&admin, &[&format!("fs mkdir /data/{name}")]));
        let listed = |prefix: &str| {
            files_under(&bucket).into_iter().filter(|file| file.starts_with(bucket.join(prefix))).collect::<Vec<_>>()
        };
        let copies = |index: usize| ["journal", "mirror/journal"].map(|prefix| listed(prefix)[index].clone());
        let second = copies(1);
        let third = copies(2);
        let times: Vec<_> =
            admin.run_json("repo list --kit DIR/kit --points").rows().iter().map(|row| row["time"].clone()).collect();
        assert_eq!(times[..3], [&points[2], &points[1], &points[0]].map(|point| json!(point.time)));

        with_damage(&second[..1], remove, || assert_restores(&admin, "", &points[2]));
        with_damage(&second, remove, || {
            assert_gap(&admin, &points);
            assert_eq!(admin.run_json("repo list --kit DIR/kit --points").rows().len(), 2);
            let rehearsal_cluster = Cluster::formed(1).unwrap();
            let rehearsal = rehearsal_cluster.cli(1).in_dir(cluster.dir());
            assert_eq!(rehearsal.finds("cluster recover --kit DIR/kit --no-adopt", "gap at interval 2").code, Some(7));
            assert_same(&points[0].copy, &rehearsal.download("fs get -r /data"));
        });
        let reordered = fs::read(&third[0]).unwrap();
        with_damage(&second, |file| replace(file, &reordered), || assert_gap(&admin, &points));
        with_damage(&listed("objects")[1..2], remove, || assert_gap(&admin, &points));
        admin.ok(&format!("restore --kit DIR/kit --at {} --path /data --to-cluster /copy", points[1].time));
        assert_same(&points[1].copy, &admin.download("fs get -r /copy"));

        write_random(&admin.dir().join("block"), 300_000);
        protect(&admin, &["fs put DIR/block /data/block"]);
        admin.ok("repo drill --kit DIR/kit");
        let largest = listed("objects").into_iter().max_by_key(|file| file.metadata().unwrap().len()).unwrap();
        let mut corrupt = fs::read(&largest).unwrap();
        corrupt[150_000] ^= 1;
        let drill = || drop(admin.finds("repo drill --kit DIR/kit", "/data/block in the journal after backup 1"));
        with_damage(&[largest], |file| replace(file, &corrupt), drill);
        admin.all_ok(&["repo drill --kit DIR/kit", "fs rm /data/block"]);

        // Only the cluster can tell that the end is missing. It starts a new journal.
        protect(&admin, &[]);
        copies(listed("journal").len() - 1).iter().for_each(|file| remove(file));
        assert_eq!(admin.finds("repo verify cloud", "started a new journal").code, Some(10));
        let healed = protect(&admin, &[]);
        assert_restores(&admin, "", &healed);

        // A journal keeps its anchor from expiring, until it expires itself.
        protect(&admin, &["backup run p", "backup run p", "repo prune cloud --grace 0"]);
        assert_restores(&admin, &format!("--at {}", points[1].time), &points[1]);
        let last = protect(&admin, &["policy update p --keep-journal 1ms", "repo prune cloud --grace 0"]);
        // No backup has file data, so no object is in use.
        assert!(["journal", "mirror/journal", "objects"].iter().all(|prefix| listed(prefix).is_empty()));
        assert_restores(&admin, "", &last);
        protect(&admin, &["fs mkdir /data/d"]);
        admin.ok("policy update p --clear continuous");
        let released = || Some(journal_snapshots(&admin)).filter(Vec::is_empty).ok_or("some are left");
        wait_for("the snapshots to be deleted", DEADLINE, released).unwrap();
    });
}

#[test]
fn recovery_chooses_the_site_with_the_newest_intact_journal() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let new_cluster = Cluster::formed(1).unwrap();
        let admin = cluster.cli(1);
        let new = new_cluster.cli(1).in_dir(cluster.dir());
        fs::write(cluster.path("passphrase"), "correct horse battery staple\n").unwrap();
        for site in ["a", "b"] {
            fs::create_dir(cluster.path(site)).unwrap();
            admin.ok(&format!("site add {site} file://DIR/{site} --passphrase-file DIR/passphrase"));
            admin.ok(&format!("repo kit {site} --passphrase-file DIR/passphrase --output DIR/{site}.kit"));
        }
        admin.all_ok(&["fs mkdir /data", "policy create p /data --site a --site b --continuous 50ms", "backup run p"]);
        admin.ok("fs mkdir /data/late");
        for site in ["a", "b"] {
            let list = || admin.try_ok(&format!("repo ls --kit DIR/{site}.kit /data/late"));
            wait_for("the journal", DEADLINE, || list().map_err(|error| format!("{error:?}"))).unwrap();
        }
        admin.ok("policy delete p");
        for prefix in ["a/journal", "a/mirror/journal"] {
            fs::remove_dir_all(cluster.path(prefix)).unwrap();
        }
        new.ok("cluster recover --kit DIR/a.kit --kit DIR/b.kit --no-adopt");
        new.ok("fs stat /data/late");
    });
}

#[test]
fn protection_goes_on_if_the_base_is_released_before_the_first_interval() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let admin = cluster.cli(1);
        fs::create_dir(cluster.path("bucket")).unwrap();
        admin.add_site("file://DIR/bucket");
        admin.all_ok(&["fs mkdir /data", "policy create p --site cloud /data --continuous 1s", "backup run p"]);
        admin.ok(&format!("snapshot delete {}", snapshots(&admin, "backup-p-")[0]));
        protect(&admin, &["fs mkdir /data/first"]);
        let point = protect(&admin, &["fs mkdir /data/second"]);
        assert_restores(&admin, "", &point);
        assert_eq!(admin.rows("backup list --site cloud").len(), 2);
    });
}

#[test]
fn backup_that_overtakes_an_interval_raises_no_alert() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let admin = cluster.cli(1);
        let bucket = Bucket::add(&admin, "");
        bucket.objects().shorten_latency();
        admin.all_ok(&["fs mkdir /data", "policy create p --site cloud /data --continuous 1s", "backup run p"]);
        // The writer lists its journal after it has chosen the base, and before it reads it.
        let is_listing =
            |request: &Request| request.operation == Operation::List && request.name.starts_with("journal/0");
        let mut delay = Some(Refusal::Delayed);
        bucket.take_requests();
        bucket.refuse(move |request| delay.take_if(|_| is_listing(request)));
        admin.ok("fs mkdir /data/first");
        eventually("the listing", || bucket.take_requests().iter().any(is_listing));
        admin.all_ok(&["backup run p", "fs mkdir /data/second"]);
        let last = exposure(&admin, |exposure| exposure["changed"] == false || exposure["problem"].is_object());
        assert!(last["problem"].is_null(), "{last}");
        assert_restores(&admin, "", &protect(&admin, &[]));
    });
}
