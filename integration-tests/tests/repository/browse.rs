//! Finding, comparing and reading files from the kit alone.

use std::fs::{self, File, OpenOptions};
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use rustix::mount::{UnmountFlags, unmount};
use serde_json::{Value, json};
use testkit::compare::{CompareOptions, compare};

use super::{Fixture, assert_contains, edit, text};

/// Backup 1 has `docs/report`, 2 changes it, and 3 renames `docs` to `papers`. Backup 4 is of policy `q`.
fn history() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.shell(
        r"mkdir -p tree/docs/old tree/build tree/many; cd tree
        echo one > docs/report; echo note > docs/old/note.txt; echo object > build/a.o; echo text > build/a.txt
        echo red > $'docs/\e[31m.txt'; ln -s docs link; touch many/{1..300}; chmod 751 build
        head -c 6000000 /dev/urandom > large; truncate -s 9000000 large; echo end >> large",
    );
    fixture.put_and_back_up();
    fixture.shell("echo two > tree/docs/report; touch -r tree/large tree/docs/report; rm tree/build/a.o");
    fixture.cli.all_ok(&["fs put tree/docs/report /tree/docs", "fs rm /tree/build/a.o", "backup run p"]);
    fixture.cli.all_ok(&[
        "fs mv /tree/docs /tree/papers",
        "backup run p",
        "policy create q --site cloud /tree/build",
        "backup run q",
    ]);
    fixture.cluster.destroy().unwrap();
    fixture
}

impl Fixture {
    /// Returns the paths in `out`, sorted and separated by spaces.
    fn restored(&self) -> String {
        let mut find = Command::new("find");
        let paths = text(
            &find
                .args(["out", "-mindepth", "1", "-printf", "%P\n"])
                .current_dir(self.cluster.dir())
                .output()
                .unwrap()
                .stdout,
        );
        let mut paths: Vec<_> = paths.lines().collect();
        paths.sort_unstable();
        paths.join(" ")
    }
}

#[test]
fn history_is_browsed_without_a_cluster() {
    let fixture = history();
    find(&fixture);
    diff_cat_and_stats(&fixture);
    select(&fixture);
    query(&fixture);
    mount_and_damage(&fixture);
}

fn find(fixture: &Fixture) {
    let find = |arguments: &str| {
        let rows = fixture.cli.rows(&format!("repo find --kit kit {arguments}"));
        rows.iter().map(|row| json!([row["path"], row["backups"]])).collect::<Value>()
    };
    let report = json!([["/tree/docs/report", [1]], ["/tree/docs/report", [2]], ["/tree/papers/report", [3]]]);
    assert_eq!((find("report"), find("-i REP*")), (report.clone(), report));
    assert_eq!(find("old/*.txt"), json!([["/tree/docs/old/note.txt", [1, 2]], ["/tree/papers/old/note.txt", [3]]]));
    assert_eq!(find("/tree/build/a.txt"), json!([["/tree/build/a.txt", [1, 2, 3]], ["/tree/build/a.txt", [4]]]));
    assert_eq!(find("--policy p a.o"), json!([["/tree/build/a.o", [1]]]));
    assert_eq!(find("--backup 2 report"), json!([["/tree/docs/report", [2]]]));
    fixture.cli.exits(3, "repo find --kit kit /report");
    fixture.cli.exits(2, "repo find --kit kit [");

    for line in ["find *31m*", "diff 2 3", "ls --backup 1 /tree/docs"] {
        let words: Vec<_> = ["repo"].into_iter().chain(line.split(' ')).chain(["--kit", "kit"]).collect();
        let mut terminal = fixture.cluster.cli_without_cluster().on_terminal(200, &words);
        let shown = text(&terminal.current_dir(fixture.cluster.dir()).output().unwrap().stdout);
        assert!(shown.contains(r"\x1b[31m.txt") && !shown.contains('\x1b'), "{shown:?}");
    }
}

fn diff_cat_and_stats(fixture: &Fixture) {
    assert_eq!(fixture.cli.ok("repo diff --kit kit 1 2"), "- /tree/build/a.o\nM /tree/docs/report\n");
    assert_contains(&fixture.cli.ok("repo diff --kit kit 1 2 --metadata"), "U /tree/build/\n");
    assert_eq!(
        fixture.cli.ok("repo diff --kit kit 2 3 --path /tree/papers/old"),
        "+ /tree/papers/old/\n+ /tree/papers/old/note.txt\n"
    );
    assert_eq!(fixture.cli.ok("repo diff --kit kit 3 4 --path /tree/build --metadata"), "");
    fixture.cli.exits(3, "repo diff --kit kit 1 9");

    assert_eq!(fixture.cli.ok("repo cat --kit kit --backup 1 /tree/docs/report /tree/build/a.o"), "one\nobject\n");
    let large = fs::read(fixture.tree.join("large")).unwrap();
    assert!(fixture.cli.exits(0, "repo cat --kit kit --policy p /tree/large").stdout == large);
    let part = fixture.cli.exits(0, "repo cat --kit kit --policy p /tree/large --offset 5999000 --length 2MiB").stdout;
    assert!(part == large[5_999_000..][..2 << 20]);
    fixture.cli.exits(2, "repo cat --kit kit --policy p /tree/link").assert_stderr("symbolic link to docs");
    fixture.cli.exits(2, "repo cat --kit kit /tree/large").assert_stderr("--policy");

    let stats = &fixture.cli.rows("repo show --kit kit")[0];
    let sizes = fixture.objects("").into_iter().map(|name| fixture.repository.join(name).metadata().unwrap().len());
    assert_eq!([&stats["backups"], &stats["bytes_stored"]], [4, sizes.sum::<u64>()].map(Value::from).each_ref());
    assert_eq!([&stats["newest"][0]["files"], &stats["newest"][1]["files"]], [305, 1].map(Value::from).each_ref());
}

fn select(fixture: &Fixture) {
    // The dry run must predict the real one.
    let restore = |options: &str| {
        let [plan, report] =
            ["--dry-run ", ""].map(|dry| fixture.cli.rows(&format!("restore --kit kit {dry}{options} out")).remove(0));
        for field in
            ["files", "directories", "bytes", "requests", "bytes_fetched", "total_requests", "total_bytes_fetched"]
        {
            assert_eq!(plan[field], report[field], "{options}: {field}");
        }
        report
    };
    for (options, expected) in [
        ("--include a.* --exclude *.o", "tree tree/build tree/build/a.txt"),
        ("--include /tree/docs/old", "tree tree/docs tree/docs/old tree/docs/old/note.txt"),
        (
            "--path /tree --exclude /many --exclude docs/ --exclude l* --exclude !link",
            "build build/a.o build/a.txt link",
        ),
    ] {
        restore(&format!("--backup 1 {options}"));
        assert_eq!(fixture.restored(), expected, "{options}");
        if let Ok(ancestor) = fixture.cluster.path("out/tree/build").metadata() {
            assert_eq!(ancestor.mode() & 0o777, 0o751);
        }
        fixture.shell("rm -r out");
    }
    fixture.cli.exits(3, "restore --kit kit --backup 1 --include nothing empty").assert_stderr("matches --include");
    let time =
        fixture.cli.rows("repo list --kit kit").into_iter().find(|row| row["backup"] == 2).unwrap()["time"].clone();
    let all = restore(&format!("--at {}", time.as_str().unwrap()));
    assert_eq!(fs::read(fixture.cluster.path("out/tree/docs/report")).unwrap(), b"two\n");
    fixture.cli.exits(3, "restore --kit kit --at 2001-01-01 none").assert_stderr("at or before");

    edit(&fixture.cluster.path("out/tree/large"), |bytes| bytes[0] ^= 1);
    let repaired = restore("--backup 2 --overwrite")["bytes"].as_u64().unwrap();
    assert!(0 < repaired && repaired < all["bytes"].as_u64().unwrap());
}

fn query(fixture: &Fixture) {
    let Ok(python) = std::env::var("HOLDFAST_PYTHON") else {
        return testkit::skip("set HOLDFAST_PYTHON to a Python with duckdb (scripts/test does)");
    };
    let script = r#"
import duckdb, sys
db = duckdb.connect()
db.execute(sys.argv[1])
print(db.execute("SELECT backup, policy, path, size FROM files WHERE path SIMILAR TO '.*/(report|a.o)' ORDER BY ALL").fetchall())
print(db.execute("SELECT backup, count(*) FROM files WHERE kind = 'file' AND year(mtime) > 2000 GROUP BY ALL ORDER BY ALL").fetchall())
"#;
    let output =
        Command::new(python).args(["-c", script, &fixture.cli.ok("repo show --duckdb --kit kit")]).output().unwrap();
    let expected = "[(1, 'p', '/tree/build/a.o', 7), (1, 'p', '/tree/docs/report', 4), (2, 'p', '/tree/docs/report', 4), \
                    (3, 'p', '/tree/papers/report', 4)]\n[(1, 306), (2, 305), (3, 305), (4, 1)]\n";
    assert_eq!(text(&output.stdout), expected, "{}", text(&output.stderr));
}

/// A running `repo mount`.
struct Mounted {
    path: PathBuf,
    process: Child,
}

impl Mounted {
    fn new(fixture: &Fixture) -> Self {
        let path = fixture.cluster.path("mnt");
        fs::create_dir_all(&path).unwrap();
        let process = fixture.cli.command("repo mount --kit kit mnt").stdout(Stdio::piped()).spawn().unwrap();
        let mut mounted = Self { path, process };
        let mut line = String::new();
        BufReader::new(mounted.process.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        assert_eq!(line, "mounted mnt\n");
        mounted
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = unmount(&self.path, UnmountFlags::DETACH);
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn can_mount() -> bool {
    let can = rustix::process::geteuid().is_root() && OpenOptions::new().write(true).open("/dev/fuse").is_ok();
    if !can {
        testkit::skip("mounting needs root and /dev/fuse");
    }
    can
}

fn mount_and_damage(fixture: &Fixture) {
    if !can_mount() {
        return;
    }
    let mut mounted = Mounted::new(fixture);
    fixture.shell(
        r#"test "$(echo mnt/*/*)" = "mnt/p/1 mnt/p/2 mnt/p/3 mnt/p/latest mnt/q/4 mnt/q/latest"
        test "$(cat mnt/p/1/tree/link/report mnt/p/latest/tree/papers/report | xargs)" = "one two"
        diff -r --no-dereference mnt/p/2 out
        touch mnt/p/1/tree/new 2>&1 | grep -q Read-only"#,
    );
    let [restored, browsed] = ["out/tree/docs", "mnt/p/2/tree/docs"].map(|path| fixture.cluster.path(path));
    assert_eq!(compare(&restored, &browsed, CompareOptions::default()).unwrap().differences, []);
    fixture.shell(&format!("kill {}", mounted.process.id()));
    assert!(mounted.process.wait().unwrap().success() && !mounted.path.join("p").exists());
    drop(mounted);

    let objects = fixture.objects("objects/").into_iter().map(|name| fixture.repository.join(name));
    edit(&objects.max_by_key(|path| path.metadata().unwrap().len()).unwrap(), |bytes| bytes[3_000_000] ^= 1);
    let large = fs::read(fixture.tree.join("large")).unwrap();
    let cat = fixture.cli.exits(7, "repo cat --kit kit --backup 1 /tree/large");
    assert!(large.starts_with(&cat.stdout) && cat.stderr.contains("/tree/large"), "{}", cat.stderr);
    let mounted = Mounted::new(fixture);
    let file = File::open(mounted.path.join("p/1/tree/large")).unwrap();
    let mut failed = 0;
    for offset in (0..large.len() - 4).step_by(500_000) {
        let mut bytes = [0; 4];
        match file.read_exact_at(&mut bytes, offset as u64) {
            Ok(()) => assert_eq!(bytes, large[offset..][..4], "at {offset}"),
            Err(error) => {
                assert_eq!(error.raw_os_error(), Some(rustix::io::Errno::IO.raw_os_error()));
                failed += 1;
            }
        }
    }
    assert!((1..=9).contains(&failed), "{failed} reads failed");
}

#[test]
fn copies_of_thin_images_from_a_mount_are_thin() {
    if !can_mount() {
        return;
    }
    let fixture = Fixture::new();
    fixture.shell(
        "mkdir -p tree; cd tree; truncate -s 20M image empty
        for at in 1 9; do head -c 300000 /dev/urandom | dd of=image bs=1M seek=$at conv=notrunc; done
        cp image full-end; echo end >> full-end",
    );
    fixture.put_and_back_up();
    let _mounted = Mounted::new(&fixture);
    fixture.shell(
        "tar --sparse -C mnt/p/1/tree -cf archive image; test $(stat -c %s archive) -lt 1000000
        tar -xOf archive | cmp - tree/image
        cp -r mnt/p/1/tree copied; diff -r copied tree; test $(du -sk copied | cut -f1) -lt 2000",
    );
}

#[test]
fn mount_follows_a_prune() {
    if !can_mount() {
        return;
    }
    let fixture = Fixture::with_backups(3);
    let mounted = Mounted::new(&fixture);
    let mut open = File::open(mounted.path.join("p/3/tree/file-3")).unwrap();
    let tables = fixture.objects("tables/");
    fixture.cli.ok("policy update p --keep-last 2");
    for _ in 0..2 {
        fixture.cli.ok("repo prune cloud --grace 0s");
    }
    assert!(tables.iter().all(|name| !fixture.repository.join(name).exists()));
    let mut bytes = Vec::new();
    std::io::Read::read_to_end(&mut open, &mut bytes).unwrap();
    assert!(bytes == fs::read(fixture.tree.join("file-3")).unwrap());
    fixture.shell("diff -r mnt/p/latest/tree tree; cmp mnt/p/2/tree/file-2 tree/file-2");
}
