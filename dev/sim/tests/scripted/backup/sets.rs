//! What a policy backs up and how: paths, excludes, full and partial backups, the bandwidth limit, cancellation.

use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use sim::cluster::{Cli, Cluster, simulate, wait_for};

const TAG: &[u8] = b"Signature: 8a477f597d28d172789f06886806bc55\n";

/// A cluster with the site `cloud`.
struct Fixture {
    cluster: Cluster,
    cli: Cli,
}

impl Fixture {
    fn new(nodes: usize) -> Self {
        let cluster = Cluster::formed(nodes).unwrap();
        let cli = cluster.cli(1);
        fs::create_dir(cluster.path("repository")).unwrap();
        cli.add_site("file://DIR/repository");
        Self { cluster, cli }
    }

    fn write(&self, path: &str, content: &[u8]) {
        fs::create_dir_all(self.cluster.path(path).parent().unwrap()).unwrap();
        fs::write(self.cluster.path(path), content).unwrap();
    }

    fn put(&self, path: &str, content: &[u8]) {
        self.write("input", content);
        self.cli.ok(&format!("fs mkdir -p {}", Path::new(path).parent().unwrap().display()));
        self.cli.ok(&format!("fs put DIR/input {path}"));
    }

    /// Restores into a fresh `DIR/out` and lists its files.
    #[track_caller]
    fn restore(&self, options: &str, code: i32) -> Vec<String> {
        let out = self.cluster.path("out");
        let _ = fs::remove_dir_all(&out);
        self.cli.exits(code, &format!("restore --kit DIR/kit DIR/out {options}"));
        files(&out).iter().map(|path| path.strip_prefix(&out).unwrap().display().to_string()).collect()
    }

    #[track_caller]
    fn back_up_and_restore(&self) -> Vec<String> {
        self.cli.ok("backup run p");
        self.restore("", 0)
    }
}

/// Returns all non-directories under `directory`, sorted.
fn files(directory: &Path) -> Vec<PathBuf> {
    let expand = |entry: fs::DirEntry| {
        if entry.file_type().unwrap().is_dir() { files(&entry.path()) } else { vec![entry.path()] }
    };
    let mut found: Vec<_> = fs::read_dir(directory).into_iter().flatten().flatten().flat_map(expand).collect();
    found.sort();
    found
}

fn random(length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    testkit::seed().fill(&mut bytes);
    bytes
}

#[test]
fn backup_resolves_policy_paths_on_each_run() {
    simulate(|| {
        let f = Fixture::new(1);
        f.put("/srv/a/first", b"1");
        f.cli.ok("policy create p --site cloud /srv/a");
        assert_eq!(f.back_up_and_restore(), ["srv/a/first"]);

        f.cli.ok("fs mv /srv/a /old");
        f.cli.exits(1, "backup run p").assert_stderr("/srv/a does not exist");
        f.put("/srv/a/second", b"2");
        assert_eq!(f.back_up_and_restore(), ["srv/a/second"]);

        f.cli.ok("fs mv /srv /moved");
        f.cli.ok("fs ln -s moved /srv");
        f.cli.exits(1, "backup run p").assert_stderr("/srv is a symbolic link");
        f.cli.ok("fs rm /srv");
        f.put("/srv/a", b"now a file");
        assert_eq!(f.back_up_and_restore(), ["srv/a"]);

        f.cli.ok("fs rm /srv/a");
        f.cli.ok("fs ln -s /old /srv/a");
        f.cli.exits(0, "backup run p").assert_stderr("the link is backed up, not its target");

        f.cli.ok("policy update p /old /moved /moved/a /old");
        assert_eq!(f.back_up_and_restore(), ["moved/a/second", "old/first"]);
        assert_eq!(f.restore("--backup 1", 0), ["srv/a/first"]);
        f.cli.ok("repo check --kit DIR/kit");
    });
}

#[test]
fn directories_above_a_root_are_restored_with_their_metadata() {
    simulate(|| {
        let f = Fixture::new(1);
        f.write("home/u/papers/draft", b"1");
        f.write("home/u/private", b"2");
        fs::set_permissions(f.cluster.path("home/u"), fs::Permissions::from_mode(0o750)).unwrap();
        // Needs root; other users compare their own IDs.
        let _ = std::os::unix::fs::chown(f.cluster.path("home/u"), Some(1234), Some(1234));
        f.cli.ok("fs put -r DIR/home /home");
        f.cli.ok("policy create p --site cloud /home/u/papers");
        let stat = |path: &str| {
            let stat = f.cluster.path(path).metadata().unwrap();
            (stat.mode(), stat.uid(), stat.gid(), stat.modified().unwrap())
        };
        assert_eq!(f.back_up_and_restore(), ["home/u/papers/draft"]);
        assert_eq!(["out/home", "out/home/u"].map(stat), ["home", "home/u"].map(stat));
        assert_eq!(f.restore("--path /home", 0), ["u/papers/draft"]);
        assert_eq!(stat("out/u"), stat("home/u"));

        fs::set_permissions(f.cluster.path("out"), fs::Permissions::from_mode(0o711)).unwrap();
        f.cli.ok("restore --kit DIR/kit --overwrite DIR/out");
        assert_eq!(stat("out").0 & 0o777, 0o711, "the target keeps its own mode");
    });
}

#[test]
fn excludes_follow_changes_of_files_and_of_the_policy() {
    simulate(|| {
        let f = Fixture::new(1);
        for path in
            ["a.tmp", "keep.tmp", "build/o", "src/build/o", "cache/blob", "fake/CACHEDIR.TAG", "fake/x", "src/secret"]
        {
            f.write(&format!("d/{path}"), b"x");
        }
        f.write("d/cache/CACHEDIR.TAG", TAG);
        f.write("d/fits", &[1; 1024]);
        f.write("d/large", &[1; 1025]);
        f.write("patterns", b"# comment\n*.tmp\n!keep.tmp\n\n/d/src/secret\n");
        f.cli.ok("fs put -r DIR/d /d");
        f.cli.exits(2, "policy create p --site cloud /d --exclude [a").assert_stderr("\"[a\"");
        f.cli.ok(
            "policy create p --site cloud /d --exclude /build --exclude-file DIR/patterns --exclude-larger-than 1KiB \
         --exclude-caches",
        );
        f.cli.exits(2, "policy update p --exclude [a").assert_stderr("\"[a\"");
        let expected =
            ["d/cache/CACHEDIR.TAG", "d/fake/CACHEDIR.TAG", "d/fake/x", "d/fits", "d/keep.tmp", "d/src/build/o"];
        assert_eq!(f.back_up_and_restore(), expected);

        f.cli.ok("fs mv /d/build /d/built");
        f.cli.ok("fs mv /d/src /d/src.tmp");
        f.cli.ok("fs mv /d/large /d/fits");
        f.cli.ok("fs mv /d/cache/CACHEDIR.TAG /d/fake/CACHEDIR.TAG");
        assert_eq!(f.back_up_and_restore(), ["d/built/o", "d/cache/blob", "d/fake/CACHEDIR.TAG", "d/keep.tmp"]);

        (0..150).for_each(|number| f.write(&format!("many/{number}"), b"x"));
        f.cli.ok("fs put -r DIR/many /d/many");
        f.cli.ok("backup run p");
        f.cli.ok("fs mv /d/many /d/logs");
        assert_eq!(f.cli.json("backup run p")["inodes_scanned"], 2, "a rename costs the directory and its parent");

        // Deliberately exclude most of the set.
        f.cli.ok("policy update p --exclude */");
        assert_eq!(f.back_up_and_restore(), ["d/a.tmp", "d/keep.tmp"]);
        f.cli.ok("repo check --kit DIR/kit");
    });
}

#[test]
fn full_backup_depends_on_no_older_backup() {
    simulate(|| {
        let f = Fixture::new(1);
        let content = random(300_000);
        f.put("/d/kept", &content);
        f.put("/d/deleted", b"x");
        f.cli.ok("policy create p --site cloud /d");
        f.cli.ok("backup run p");
        f.cli.ok("fs rm /d/deleted");
        f.cli.ok("backup run p --full");
        assert_eq!(f.restore("", 0), ["d/kept"]);
        assert_eq!(f.restore("--backup 1", 0), ["d/deleted", "d/kept"]);

        for lost in [&["objects"][..], &["objects", "tables", "mirror/tables"]] {
            for file in lost.iter().flat_map(|prefix| files(&f.cluster.path("repository").join(prefix))) {
                fs::remove_file(file).unwrap();
            }
            f.cli.exits(1, "backup run p").assert_stderr("backup run p --full");
            f.cli.ok("backup run p --full");
            assert_eq!(f.cli.json("backup run p")["bytes_uploaded"], 0);
            assert_eq!(f.restore("", 0), ["d/kept"]);
            assert!(fs::read(f.cluster.path("out/d/kept")).unwrap() == content);
        }

        // An unreferenced object, such as a failover leaves, neither fails a job nor hides a loss.
        let object = files(&f.cluster.path("repository/objects")).into_iter().next().unwrap();
        let (writer, sequence) = object.to_str().unwrap().rsplit_once('-').unwrap();
        fs::write(format!("{writer}-{}", "7".repeat(sequence.len())), random(900_000)).unwrap();
        f.cli.ok("backup run p");
        fs::remove_file(&object).unwrap();
        f.cli.exits(1, "backup run p").assert_stderr("backup run p --full");
    });
}

#[test]
fn unreadable_file_yields_a_partial_backup() {
    simulate(|| {
        let mut f = Fixture::new(1);
        let content = random(300_000);
        f.put("/d/corrupt", &content);
        f.put("/d/intact", b"x");
        f.cli.ok("policy create p --site cloud /d");
        for path in files(f.cluster.node(1).dir()).into_iter().filter(|path| path.is_file()) {
            let stored = fs::read(&path).unwrap_or_default();
            if let Some(at) = stored.windows(32).position(|window| window == &content[1000..1032]) {
                fs::File::options().write(true).open(path).unwrap().write_all_at(&[0; 32], at as u64).unwrap();
            }
        }
        for _ in 0..2 {
            f.cli.exits(13, "backup run p").assert_stderr("cannot read /d/corrupt");
        }
        f.put("/unprotected/salaries", b"x");
        f.cli.ok("user create vera --role viewer --output DIR/vera");
        f.cli.run("status").assert_stdout("salaries");
        for command in ["status", "job list --kind backup", "job show backup-2"] {
            f.cli.run(&format!("--json {command}")).assert_stdout("/d/corrupt");
            let viewed =
                f.cluster.cli_without_cluster().run(&format!("--config DIR/vera/config.toml --json {command}"));
            let viewed = viewed.assert_stdout("[hidden path]").text();
            assert!(!viewed.contains("/d/corrupt") && !viewed.contains("salaries"), "{command}: {viewed}");
        }
        assert!(f.cli.ok("backup list").contains("partial") && f.cli.ok("job list").contains("partial"));
        assert!(f.cli.ok("repo list --kit DIR/kit").contains("partial (1 unreadable)"));
        f.cli.exits(0, "restore --kit DIR/kit --dry-run DIR/out").assert_stderr("/d/corrupt");
        assert_eq!(f.restore("", 13), ["d/intact"]);
        assert_eq!(f.restore("--path /d/intact", 0), ["intact"]);
        f.cli.exits(13, "restore --kit DIR/kit --path /d --to-cluster /copy").assert_stderr("the backup is partial");

        f.cli.ok("fs rm /d/corrupt");
        f.put("/d/corrupt", &content);
        assert_eq!(f.back_up_and_restore(), ["d/corrupt", "d/intact"]);
        f.cli.ok("repo check --kit DIR/kit --deep");
    });
}

#[test]
fn throttled_backup_can_be_cancelled_or_sped_up() {
    simulate(|| {
        let f = Fixture::new(3);
        let content = random(6 << 20);
        f.put("/d/file", &content);
        // At this rate the first object is due in hours.
        f.cli.ok("policy create p --site cloud /d --bandwidth-limit 100");
        let start = || {
            f.cli.ok("backup run p --detach");
            let planned = || if f.cli.json("job show")["units"] == 0 { Err("no units yet") } else { Ok(()) };
            wait_for("the first progress report", Duration::from_mins(1), planned).unwrap();
        };
        start();
        assert_eq!(f.cli.json("job cancel backup-1")["phase"], "cancelled");
        f.cli.exits(3, "job show backup-2").assert_stderr("does not exist");

        start();
        assert_eq!(files(&f.cluster.path("repository/objects")).len(), 0);
        f.cli.ok("policy update p --bandwidth-limit 8MiB");
        let job = f.cli.json("job wait");
        assert!(job["objects"].as_u64() > Some(1), "a low limit makes small objects: {job}");
        assert_eq!(
            job["objects"],
            files(&f.cluster.path("repository/objects")).len(),
            "the cancelled job uploaded nothing"
        );
        f.restore("", 0);
        assert!(fs::read(f.cluster.path("out/d/file")).unwrap() == content);
    });
}
