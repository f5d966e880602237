//! Disaster recovery, and restores into a running cluster.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rustix::fs::{XattrFlags, setxattr};
use serde_json::{Value, json};
use testkit::cloud::{Action, FaultProxy, ObjectStore, Request, Response};
use testkit::cluster::{Cli, Cluster, wait_for};
use testkit::compare::{CompareOptions, compare};
use testkit::tree::{TreeOptions, make};

const DEADLINE: Duration = Duration::from_mins(2);

/// Runs command lines, which are split at spaces. `DIR` is a directory that all clusters of a test share.
pub struct Admin {
    pub cli: Cli,
    pub dir: PathBuf,
}

impl Admin {
    pub fn new(cli: Cli, dir: &Path) -> Self {
        Self { cli, dir: dir.to_owned() }
    }

    pub fn words(&self, line: &str) -> Vec<String> {
        line.split_whitespace().map(|word| word.replace("DIR", self.dir.to_str().unwrap())).collect()
    }

    #[track_caller]
    pub fn ok(&self, line: &str) -> String {
        String::from_utf8_lossy(&self.cli.ok(&self.words(line)).unwrap()).into_owned()
    }

    #[track_caller]
    pub fn json(&self, line: &str) -> Value {
        self.cli.json(&self.words(line)).unwrap()
    }

    /// Asserts that a command fails and prints `expected`, and returns its exit code.
    #[track_caller]
    pub fn fails(&self, line: &str, expected: &str) -> Option<i32> {
        let output = self.cli.run(&self.words(line)).unwrap();
        let printed = output.stderr + &String::from_utf8_lossy(&output.stdout);
        assert!(output.code != Some(0) && printed.contains(expected), "{line}: {printed}");
        output.code
    }

    /// Adds the site `cloud` and exports its kit.
    pub fn add_site(&self, site: &str) {
        fs::write(self.dir.join("passphrase"), "correct horse battery staple\n").unwrap();
        self.ok(&format!("site add cloud --passphrase-file DIR/passphrase {site}"));
        self.ok("repo kit cloud --passphrase-file DIR/passphrase --output DIR/kit");
    }

    /// Runs a command that writes a tree to the directory appended to it, and returns that directory.
    #[track_caller]
    pub fn download(&self, line: &str) -> PathBuf {
        let target = tempfile::tempdir_in(&self.dir).unwrap().keep().join("copy");
        self.ok(&format!("{line} {}", target.display()));
        target
    }

    pub fn write_random(&self, name: &str, length: usize) {
        let mut bytes = vec![0; length];
        testkit::seed().fill(&mut bytes);
        // Tests may draw the same bytes twice, which a backup would store once.
        bytes.iter_mut().zip(name.bytes().cycle()).for_each(|(byte, mask)| *byte ^= mask);
        fs::write(self.dir.join(name), bytes).unwrap();
    }
}

#[track_caller]
pub fn assert_same(left: &Path, right: &Path) {
    assert_eq!(compare(left, right, CompareOptions::default()).unwrap().differences, []);
}

/// Returns the content of every file below a directory.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths
        .flat_map(|path| if path.is_dir() { contents(&path) } else { [(path.clone(), fs::read(path).unwrap())].into() })
        .collect()
}

/// Backs up three policies. `home` and `data` share only `/`; `old` overlaps `data`, and has a file that was
/// deleted and one that `data` excludes.
fn populate(old: &Admin) {
    make(&old.dir.join("tree"), TreeOptions { entries: 150, bytes_max: 4 << 20 }, &testkit::seed()).unwrap();
    old.write_random("block", 300_000);
    old.write_random("note", 3000);
    fs::create_dir(old.dir.join("bucket")).unwrap();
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
        "backup run old",
        "backup run home",
        "fs rm /srv/data/deleted",
        "fs put DIR/block /srv/data/log",
    ];
    lines.iter().for_each(|line| drop(old.ok(line)));
    let note = fs::File::open(old.dir.join("note")).unwrap();
    assert!(old.cli.command(&["fs", "append", "/srv/data/log"]).stdin(note).output().unwrap().status.success());
    old.ok("backup run data");
}

/// Returns the paths and all attributes of a tree, including inode numbers and change times.
fn listing(admin: &Admin, path: &str) -> String {
    admin.ok(&format!("--json fs ls -lR {path}"))
}

fn rehearse(old: &Admin) {
    let cluster = Cluster::formed(1).unwrap();
    let before = contents(&old.dir.join("bucket"));
    let rehearsal = Admin::new(cluster.cli(1), &old.dir);
    assert_eq!(rehearsal.json("cluster recover --kit DIR/kit --no-adopt")["generation"], Value::Null);
    assert_eq!(listing(&rehearsal, "/"), listing(old, "/"));
    assert_eq!(rehearsal.json("policy show home")["paused"], true);
    rehearsal.fails("backup run home", "--no-adopt");
    rehearsal.fails("site test cloud", "read-only");
    rehearsal.fails("repo prune cloud --grace 0", "read-only");
    assert!(contents(&old.dir.join("bucket")) == before, "the rehearsal changed the repository");
}

#[test]
fn recovered_cluster_continues_the_repository_and_fences_the_old_one() {
    let old_cluster = Cluster::formed(1).unwrap();
    let new_cluster = Cluster::formed(1).unwrap();
    let dir = old_cluster.dir();
    let old = Admin::new(old_cluster.cli(1), dir);
    let new = Admin::new(new_cluster.cli(1), dir);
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
    let quotas = || Some(new.ok("quota list")).filter(|quotas| *quotas == old.ok("quota list")).ok_or("they differ");
    wait_for("the quotas", DEADLINE, quotas).unwrap();
    new.fails("cluster recover --kit DIR/kit", "not empty");
    new.fails("cluster recover --kit DIR/kit --at-commit 2", "--at-commit");
    assert!(!new.ok("cluster recover --help").contains("--at-commit"));
    assert!(!job["warnings"].to_string().contains("used to be at") && !dir.join("kit.new").exists(), "{job}");

    // The old cluster neither writes nor repairs.
    fs::remove_file(dir.join("bucket/mirror/holdfast.json")).unwrap();
    let before = contents(&dir.join("bucket"));
    old.fails("backup run data", "this cluster is fenced");
    old.fails("status", "this cluster is fenced");
    old.fails("repo prune cloud --grace 0", "this cluster is fenced");
    assert!(contents(&dir.join("bucket")) == before, "the fenced cluster changed the repository");

    let unchanged = new.json("backup run home");
    // Only `/` has changed, since it gained `/srv` from the other policies.
    assert!(unchanged["base"] == 4 && unchanged["inodes_changed"] == 1 && unchanged["bytes_read"] == 0, "{unchanged}");
    for line in ["fs put DIR/note /srv/data/new", "fs mv /srv/data/log /srv/data/moved", "fs rm /srv/data/excluded.iso"]
    {
        new.ok(line);
    }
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
}

/// The other cluster has continued the sets, so they must start again.
fn take_back(old: &Admin, new: &Admin) {
    old.fails("backup run data", "holdfast site adopt");
    assert!(old.ok("site adopt cloud --kit DIR/kit").contains("generation 3"));
    new.fails("backup run data", "this cluster is fenced");
    assert_eq!(old.json("backup run data")["base"], Value::Null);
    let restored = old.download("restore --kit DIR/kit --policy data --path /srv/data");
    assert!(restored.join("log").exists() && !restored.join("moved").exists());
    old.ok("repo check --kit DIR/kit --deep");
}

/// Starts a cluster with a site in `DIR/bucket`, and runs commands on it.
fn start_old(lines: &[&str]) -> (Cluster, Admin) {
    let cluster = Cluster::formed(1).unwrap();
    let admin = Admin::new(cluster.cli(1), cluster.dir());
    fs::create_dir(cluster.path("bucket")).unwrap();
    admin.add_site("file://DIR/bucket");
    admin.write_random("block", 300_000);
    lines.iter().for_each(|line| drop(admin.ok(line)));
    (cluster, admin)
}

#[test]
fn recovery_of_an_earlier_time_from_a_copy_keeps_what_a_moved_directory_left() {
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
    ["fs mv /home/work /home/ransom", "backup run home"].iter().for_each(|line| drop(old.ok(line)));
    let copy = std::process::Command::new("cp").arg("-r").args(old.words("DIR/bucket DIR/copy")).status();
    assert!(copy.unwrap().success());

    let cluster = Cluster::formed(1).unwrap();
    let new = Admin::new(cluster.cli(1), &old.dir);
    new.fails("cluster recover --kit DIR/kit --at 2001-01-01T00:00:00Z", "at or before that time");
    let output =
        new.cli.run(&new.words(&format!("cluster recover --kit DIR/kit --url file://DIR/copy --at {good}"))).unwrap();
    let printed = output.stderr + &String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.code, Some(0), "{printed}");
    for note in
        ["kit.new", "not fenced there", "have since moved", "\"scratch\" cannot be mounted", "configuration is as of"]
    {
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
}

#[test]
fn status_reports_what_an_instant_recovery_cannot_recall() {
    let (_cluster, old) =
        start_old(&["fs mkdir /d", "fs put DIR/block /d/lost", "policy create p --site cloud /d", "backup run p"]);
    let lost = contents(&old.dir.join("bucket/objects"));
    ["fs put DIR/passphrase /d/intact", "backup run p"].iter().for_each(|line| drop(old.ok(line)));
    lost.keys().for_each(|object| fs::remove_file(object).unwrap());

    let cluster = Cluster::formed(1).unwrap();
    let new = Admin::new(cluster.cli(1), &old.dir);
    new.cli.run(&new.words("cluster recover --kit DIR/kit --instant")).unwrap();
    assert_eq!(new.fails("job wait restore-1", "/d/lost"), Some(7));
    new.fails("status", "/d/lost");
    new.fails("fs cat /d/lost", "lost");
    assert!(new.ok("fs cat /d/intact").starts_with("correct horse"));
    new.ok("job dismiss restore-1");
    new.fails("status", "a read of tiered data failed");
    assert!(!String::from_utf8_lossy(&new.cli.run(&["status"]).unwrap().stdout).contains("/d/lost"));
}

#[test]
fn recovery_lists_archived_objects_and_a_cancelled_one_can_be_undone() {
    let Some(store) = ObjectStore::s3() else { return };
    let proxy = FaultProxy::start(&store.endpoint);
    let clusters = [1, 1].map(|nodes| Cluster::formed(nodes).unwrap());
    let admin = |cluster: &Cluster| Admin::new(cluster.cli(1).with_variables(&store.variables), clusters[0].dir());
    let old = admin(&clusters[0]);
    let new = admin(&clusters[1]);
    old.add_site(&format!("{} --endpoint {} --allow-http", store.url("archived"), proxy.endpoint()));
    ["fs mkdir /d", "policy create p --site cloud /d"].iter().for_each(|line| drop(old.ok(line)));
    let mut objects = Vec::new();
    for name in ["cold", "colder", "warm"] {
        old.write_random(name, 100_000);
        old.ok(&format!("fs put DIR/{name} /d"));
        old.ok("backup run p");
        let is_upload = |request: &Request| request.method == "PUT" && request.target.contains("/archived/objects/");
        objects.extend(
            proxy.take_requests().into_iter().filter(is_upload).map(|put| put.target).filter(|_| name != "warm"),
        );
    }

    proxy.set(|request| {
        if request.method == "PUT" { Action::Reply(Response::error(403, "AccessDenied")) } else { Action::Forward }
    });
    new.fails("cluster recover --kit DIR/kit", "--no-adopt");
    proxy.set(move |request| {
        let is_archived = request.method == "GET" && objects.contains(&request.target);
        if is_archived { Action::Reply(Response::error(403, "InvalidObjectState")) } else { Action::Forward }
    });
    let wait_for_thaw = |admin: &Admin| {
        let listed = wait_for("the archived objects", DEADLINE, || {
            let newest: Value =
                serde_json::from_str(admin.ok("--json job list --kind restore").lines().next().unwrap_or("0")).unwrap();
            if newest["archived_objects"].as_array().is_some_and(|names| names.len() == 2) {
                Ok(())
            } else {
                Err(newest)
            }
        });
        listed.unwrap();
    };
    new.ok("cluster recover --kit DIR/kit --no-wait");
    wait_for_thaw(&new);
    new.ok("fs cat /d/warm");
    let cancelled = new.cli.run(&["job", "cancel", "restore-2"]).unwrap();
    assert!(cancelled.stderr.contains("remains fenced"), "{}", cancelled.stderr);
    new.fails("status", "the recovery is incomplete");
    old.ok("site adopt cloud --kit DIR/kit");
    assert_eq!(old.json("backup run p")["base"], 3);

    let mut restore = old.cli.command(&old.words("restore --kit DIR/kit --path /d --to-cluster /copy"));
    let restore = restore.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    wait_for_thaw(&old);
    proxy.set(|_| Action::Forward);
    assert!(restore.wait_with_output().unwrap().status.success());
    assert_same(&old.download("fs get -r /d"), &old.download("fs get -r /copy"));
}

/// The rows of a deleted backup stay in the tables until a prune, so the set must not be continued.
#[test]
fn recovery_after_deleting_the_newest_backup_starts_a_new_set() {
    let (_cluster, old) = start_old(&["fs mkdir -p /data/kept", "policy create p --site cloud /data", "backup run p"]);
    let cluster = Cluster::formed(1).unwrap();
    let new = Admin::new(cluster.cli(1), &old.dir);
    let bad = ["fs mv /data/kept /data/ransom", "backup run p", "policy delete p", "backup delete 2"];
    bad.iter().for_each(|line| drop(old.ok(line)));

    new.ok("cluster recover --kit DIR/kit");
    assert_eq!(new.json("backup run p")["base"], Value::Null);
    let restored = new.download("restore --kit DIR/kit --path /data");
    assert!(restored.join("kept").exists() && !restored.join("ransom").exists());
}

/// Creates a private home directory, and one with links to it.
fn make_homes(homes: &Path) {
    for dir in ["ada/papers", "mal"] {
        fs::create_dir_all(homes.join(dir)).unwrap();
    }
    fs::write(homes.join("ada/papers/t.txt"), "thesis").unwrap();
    symlink("../ada", homes.join("mal/relative")).unwrap();
    symlink("/homes/ada", homes.join("mal/absolute")).unwrap();
    for (dir, mode) in [("ada", 0o750), ("ada/papers", 0o700)] {
        let dir = homes.join(dir);
        // More than fit in one operation of a restore job.
        (0..20).for_each(|number| setxattr(&dir, format!("user.{number}"), b"x", XattrFlags::empty()).unwrap());
        fs::set_permissions(&dir, fs::Permissions::from_mode(mode)).unwrap();
        if rustix::process::geteuid().is_root() {
            chown(&dir, Some(1000), Some(1001)).unwrap();
        }
    }
}

#[test]
fn restores_into_the_cluster_recreate_parents_and_follow_no_links() {
    let (_cluster, admin) = start_old(&[]);
    make_homes(&admin.dir.join("homes"));
    for line in
        ["fs put -r DIR/homes /homes", "snapshot create wed", "policy create p --site cloud /homes", "backup run p"]
    {
        admin.ok(line);
    }
    let access = || {
        let stats = ["/homes/ada", "/homes/ada/papers"].map(|dir| admin.json(&format!("fs stat {dir}")));
        stats.map(|stat| ["mode", "uid", "gid", "xattrs"].map(|field| stat.get(field).unwrap().clone()))
    };
    let before = access();
    let file = "/homes/ada/papers/t.txt";
    assert!(before[0][0] == "0750" && before[0][3].to_string().contains("user.19"), "{before:?}");

    for restore in
        [format!("snapshot restore wed {file} --to"), format!("restore --kit DIR/kit --path {file} --to-cluster")]
    {
        admin.ok("fs rm -r /homes/ada");
        admin.ok(&format!("{restore} {file}"));
        assert_eq!(access(), before, "{restore}");
        for link in ["/homes/mal/relative", "/homes/mal/absolute"] {
            admin.fails(&format!("{restore} {link}/.ssh/keys"), &format!("{link} is a symbolic link"));
        }
        admin.fails(&format!("{restore} {file}/below"), file);
        admin.fails(&format!("{restore} /homes/ada/.snapshot/x"), "is reserved");
        assert_eq!(admin.ok("fs ls /homes/ada").trim(), "papers");
    }
    admin.fails(
        "snapshot restore wed /homes/mal/relative/papers --to /stolen",
        "/homes/mal/relative is a symbolic link",
    );
    admin.ok("snapshot restore wed /homes/mal/relative --to /link");
}

fn restore_paths(admin: &Admin) {
    let home = "restore --kit DIR/kit --backup 2 --path /home --to-cluster /restored/home";
    admin.ok(home);
    assert_same(&admin.dir.join("tree"), &admin.download("fs get -r /restored/home"));
    admin.fails(home, "/restored/home already exists");
    admin.fails("restore --kit DIR/kit --backup 2 --path /absent --to-cluster /a", "/absent is not in backup 2");

    let file = "restore --kit DIR/kit --backup 1 --path /srv/data/deleted --to-cluster";
    admin.ok(&format!("{file} /undeleted"));
    assert!(admin.cli.ok(&["fs", "cat", "/undeleted"]).unwrap() == fs::read(admin.dir.join("block")).unwrap());
    admin.ok("fs mkdir /small");
    admin.ok("quota set /small --bytes 1KiB");
    admin.fails(&format!("{file} /small/file"), "quota");

    contents(&admin.dir.join("bucket/objects")).keys().for_each(|object| fs::write(object, "lost").unwrap());
    let code = admin.fails("restore --kit DIR/kit --backup 1 --path /srv --to-cluster /damaged", "/damaged/only-old");
    assert_eq!(code, Some(7));
    admin.fails("fs cat /damaged/only-old", "only-old");
}

/// Returns the length of a request for file data, or 0.
fn data_length(request: &Request) -> u64 {
    let range = request.header("range").trim_start_matches("bytes=").split_once('-');
    let range = range.filter(|_| request.target.contains("/recovery/objects/"));
    range.map_or(0, |(first, last)| last.parse::<u64>().unwrap() + 1 - first.parse::<u64>().unwrap())
}

/// Backs up a large sparse file and enough small ones for several work units, and returns the length of their data.
fn back_up_large_file(old: &Admin, site: &str) -> u64 {
    const LARGE: usize = 72 << 20;
    old.write_random("random", LARGE);
    fs::create_dir(old.dir.join("tree")).unwrap();
    let large = fs::File::create(old.dir.join("tree/large")).unwrap();
    large.write_all_at(&fs::read(old.dir.join("random")).unwrap(), 1 << 20).unwrap();
    large.set_len(1 << 30).unwrap();
    (0..2100).for_each(|number| fs::write(old.dir.join(format!("tree/{number}")), format!("file {number}")).unwrap());
    old.add_site(site);
    for line in ["fs put -r DIR/tree /tree", "policy create daily --site cloud /tree", "backup run daily"] {
        old.ok(line);
    }
    LARGE as u64
}

#[test]
fn recovery_resumes_after_losing_the_cli_and_every_node() {
    let Some(store) = ObjectStore::s3() else { return };
    let proxy = FaultProxy::start(&store.endpoint);
    let mut lost = Cluster::formed(1).unwrap();
    let admin =
        |cluster: &Cluster, node, dir: &Path| Admin::new(cluster.cli(node).with_variables(&store.variables), dir);
    let site = format!("{} --endpoint {} --allow-http", store.url("recovery"), proxy.endpoint());
    let length = back_up_large_file(&admin(&lost, 1, lost.dir()), &site);
    lost.destroy().unwrap();

    // The site fails in the middle of the large file.
    let mut served = 0;
    proxy.set(move |request| {
        let is_large = data_length(request) > 200_000;
        served += if is_large { data_length(request) } else { 0 };
        if is_large && served > length * 3 / 4 {
            Action::Reply(Response::error(403, "AccessDenied"))
        } else {
            Action::Forward
        }
    });
    let mut cluster = Cluster::formed(3).unwrap();
    let first = admin(&cluster, 1, lost.dir());
    let second = admin(&cluster, 2, lost.dir());
    let mut cli =
        first.cli.command(&first.words("cluster recover --kit DIR/kit")).stderr(Stdio::null()).spawn().unwrap();
    let stalled = wait_for("the job to stall", DEADLINE, || {
        let job = second.cli.json(&["job", "list"]).unwrap_or_default();
        if job["problem"].to_string().contains("AccessDenied") && job["files"] == 2100 { Ok(job) } else { Err(job) }
    });
    assert!(stalled.unwrap()["bytes"].as_u64().unwrap() >= 16 << 20);
    cli.kill().unwrap();
    cli.wait().unwrap();
    second.fails("fs cat /tree/large", "large");
    assert_eq!(second.ok("fs cat /tree/7"), "file 7");
    second.fails("fs rm /tree/7", "read-only until");
    assert_eq!(second.ok("--json policy list"), "");
    second.fails("status", "job restore-1");

    let grant = |node: usize| PathBuf::from(format!("n{node}/data/keystore/grant-1"));
    (1..=3).for_each(|node| cluster.node(node).kill().unwrap());
    fs::remove_file(cluster.dir().join(grant(3))).unwrap();
    proxy.set(|_| Action::Forward);
    proxy.take_requests();
    (2..=3).for_each(|node| cluster.node(node).start().unwrap());
    let job = second.json("cluster recover --kit DIR/kit");
    assert_eq!(
        (&job["job"], &job["files"], &job["phase"]),
        (&json!("restore-1"), &json!(2101), &json!("succeeded")),
        "{job}"
    );
    let downloaded: u64 = proxy.take_requests().iter().map(data_length).sum();
    assert!(downloaded < length - (8 << 20), "{downloaded} bytes were downloaded after the restart");

    cluster.node(1).start().unwrap();
    let granted = || (1..=3).find(|node| cluster.dir().join(grant(*node)).exists()).map_or(Ok(()), Err);
    wait_for("the grants to be deleted", DEADLINE, granted).unwrap();
    assert_same(&lost.path("tree"), &second.download("fs get -r /tree"));
    assert_eq!(second.json("backup run daily")["bytes_uploaded"], 0);
    second.ok("fsck");
}

/// Overwrites pages of `/image` and of its local copy: first many, which share packed blocks, then one, as a patch.
fn overwrite_pages(socket: PathBuf, local: &Path) {
    let seed = testkit::seed();
    let local = fs::File::options().write(true).open(local).unwrap();
    let page = |number: u64| {
        let mut bytes = vec![0; 4096];
        seed.fill(&mut bytes);
        local.write_all_at(&bytes, number * 4096).unwrap();
        client::Piece { offset: number * 4096, bytes: bytes.into() }
    };
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let endpoints = vec![wire::Endpoint::Unix(socket)];
        let client =
            client::Client::connect(client::Options::new(endpoints, runtime::Tasks::new("test"))).await.unwrap();
        let session = client.open_session("test").await.unwrap();
        let path = client::FilePath::new("/image").unwrap();
        let lin = client.resolve(&path, client::LastLink::Keep, None).await.unwrap().lin;
        for ranges in [(0..300).map(|index| page(index * 5)).collect(), vec![page(7)]] {
            let mtime = types::Timestamp::default();
            let update = client::FileUpdate { lin, created_in: None, ranges, mtime, attributes: None };
            session.publish_update(session.stage(vec![update]).await.unwrap().remove(0)).await.unwrap();
        }
    });
}

#[test]
fn packed_blocks_and_patches_are_restored_and_recovered() {
    let mut old_cluster = Cluster::formed(1).unwrap();
    let old = Admin::new(old_cluster.cli(1), old_cluster.dir());
    old.write_random("image", 6 << 20);
    fs::create_dir(old.dir.join("bucket")).unwrap();
    old.add_site("file://DIR/bucket");
    for line in ["fs put DIR/image /image", "policy create all --site cloud /", "backup run all"] {
        old.ok(line);
    }
    overwrite_pages(old_cluster.node(1).socket(), &old.dir.join("image"));
    old.ok("backup run all");
    old.ok("fsck");
    let expected = fs::read(old.dir.join("image")).unwrap();
    assert!(fs::read(old.download("restore --kit DIR/kit").join("image")).unwrap() == expected);
    for option in ["--no-adopt", "--instant"] {
        let cluster = Cluster::formed(1).unwrap();
        let new = Admin::new(cluster.cli(1), &old.dir);
        new.ok(&format!("cluster recover --kit DIR/kit {option}"));
        assert!(fs::read(new.download("fs get /image")).unwrap() == expected, "{option}");
        new.ok("fsck");
    }
}
