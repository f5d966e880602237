//! Backups come back when the cluster is gone, and damage is named.

use std::fs;
use std::path::{Path, PathBuf};

use testkit::cluster::Cluster;
use testkit::compare::{CompareOptions, compare};
use testkit::tree::{TreeOptions, make};

/// A cluster with a tree at `/tree`, a site and a policy; and what a person keeps: the kit and the passphrase.
struct Protected {
    cluster: Cluster,
    tree: PathBuf,
    repository: PathBuf,
    kit: PathBuf,
    passphrase: PathBuf,
}

impl Protected {
    fn new() -> Self {
        let cluster = Cluster::formed(3).unwrap();
        let [tree, repository, kit, passphrase] =
            ["tree", "repository", "kit", "passphrase"].map(|name| cluster.path(name));
        make(&tree, TreeOptions { entries: 200, bytes_max: 16 << 20 }, &testkit::seed()).unwrap();
        fs::create_dir(&repository).unwrap();
        fs::write(&passphrase, "correct horse battery staple\n").unwrap();
        let url = format!("file://{}", repository.display());
        let cli = cluster.cli(1);
        cli.ok(&["fs", "put", "-r", &shown(&tree), "/tree"]).unwrap();
        cli.ok(&["site", "add", "cloud", &url, "--passphrase-file", &shown(&passphrase)]).unwrap();
        cli.ok(&["repo", "kit", "cloud", "--passphrase-file", &shown(&passphrase), "--output", &shown(&kit)]).unwrap();
        cli.ok(&["policy", "create", "daily", "--site", "cloud", "/tree"]).unwrap();
        Self { cluster, tree, repository, kit, passphrase }
    }

    fn damage_both_copies(&self, object: &Path) {
        fs::write(object, "junk").unwrap();
        fs::write(self.repository.join("mirror").join(object.strip_prefix(&self.repository).unwrap()), "junk").unwrap();
    }

    fn back_up(&self) {
        self.cluster.cli(2).ok(&["backup", "run", "daily"]).unwrap();
    }
}

fn shown(path: &Path) -> String {
    path.display().to_string()
}

#[test]
fn a_backup_comes_back_when_the_cluster_is_gone() {
    let mut protected = Protected::new();
    protected.back_up();
    protected.cluster.destroy().unwrap();

    let target = protected.cluster.path("restored");
    let command = ["restore", "--kit", &shown(&protected.kit), &shown(&target)];
    protected.cluster.cli_without_cluster().ok(&command).unwrap();

    let comparison = compare(&protected.tree, &target.join("tree"), CompareOptions::default()).unwrap();
    assert_eq!(comparison.differences, []);
}

#[test]
fn an_unchanged_tree_gives_a_second_backup_that_adds_little() {
    let protected = Protected::new();
    protected.back_up();
    let first = bytes_below(&protected.repository);
    protected.back_up();
    let added = bytes_below(&protected.repository) - first;
    assert!(added < 64 << 10, "{added} bytes added to {first}");
}

/// Appends what a generator of lines writes, in calls of a command of its own.
fn append(cluster: &Cluster, path: &str, bytes: &[u8]) {
    let input = cluster.path("input");
    fs::write(&input, bytes).unwrap();
    let mut command = cluster.cli(1).command(&["fs", "append", path]);
    let output = command.stdin(fs::File::open(&input).unwrap()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// P16: a file that grows by small appends is backed up as it is at each moment, whatever of it has been cut into blocks.
#[test]
fn a_log_that_grows_comes_back_as_each_snapshot_and_each_backup_had_it() {
    let mut protected = Protected::new();
    let (seed, mut log, mut moments) = (testkit::seed(), Vec::new(), Vec::new());
    for (round, appends) in [12, 3, 25].into_iter().enumerate() {
        for _ in 0..appends {
            let mut bytes = vec![0; usize::try_from(1 + seed.below(9000)).unwrap()];
            seed.fill(&mut bytes);
            append(&protected.cluster, "/tree/grown.log", &bytes);
            log.extend_from_slice(&bytes);
        }
        protected.cluster.cli(1).ok(&["snapshot", "create", &format!("round-{round}")]).unwrap();
        protected.back_up();
        moments.push(log.clone());
    }
    let cat =
        |arguments: &[&str]| protected.cluster.cli(3).ok(&[&["fs", "cat", "/tree/grown.log"], arguments].concat());
    for (round, expected) in moments.iter().enumerate() {
        assert!(cat(&["--at", &format!("round-{round}")]).unwrap() == *expected, "round {round}");
    }
    assert!(cat(&[]).unwrap() == log);
    protected.cluster.destroy().unwrap();

    let cli = protected.cluster.cli_without_cluster();
    cli.ok(&["repo", "check", "--kit", &shown(&protected.kit), "--deep"]).unwrap();
    for (epoch, expected) in (1..).zip(&moments) {
        let target = protected.cluster.path(&format!("restored-{epoch}"));
        let wanted = ["--epoch", &format!("{epoch}"), "--path", "/tree/grown.log"];
        cli.ok(&[&["restore", "--kit", &shown(&protected.kit), &shown(&target)], &wanted[..]].concat()).unwrap();
        assert!(fs::read(target.join("grown.log")).unwrap() == *expected, "backup {epoch}");
    }
}

/// A lost commit takes its own backup and no other; and nobody is given an older backup without having asked for it.
#[test]
fn a_damaged_newest_commit_is_named_and_the_backup_before_it_still_comes_back() {
    let protected = Protected::new();
    protected.back_up();
    protected.back_up();
    let commit = first_file_below(&protected.repository.join("commits"));
    protected.damage_both_copies(&commit);
    let target = protected.cluster.path("restored");
    let cli = protected.cluster.cli_without_cluster();

    let refused = cli.run(&["restore", "--kit", &shown(&protected.kit), &shown(&target)]).unwrap();
    assert_eq!(refused.code, Some(7), "{}", refused.stderr);
    let name = commit.file_name().unwrap().to_string_lossy();
    assert!(refused.stderr.contains(&*name) && refused.stderr.contains("--epoch 1"), "{}", refused.stderr);
    assert!(!target.exists());

    cli.ok(&["restore", "--kit", &shown(&protected.kit), "--epoch", "1", &shown(&target)]).unwrap();
    let comparison = compare(&protected.tree, &target.join("tree"), CompareOptions::default()).unwrap();
    assert_eq!(comparison.differences, []);
}

/// A damaged table stops a restore, and what it says names the option that gets past it.
#[test]
fn a_damaged_table_is_named_with_the_way_past_it() {
    let protected = Protected::new();
    protected.back_up();
    let table = first_file_below(&protected.repository.join("tables/inodes"));
    protected.damage_both_copies(&table);
    let (target, kit) = (protected.cluster.path("restored"), shown(&protected.kit));
    let cli = protected.cluster.cli_without_cluster();

    let refused = cli.run(&["restore", "--kit", &kit, &shown(&target)]).unwrap();
    assert_eq!(refused.code, Some(7), "{}", refused.stderr);
    let name = table.file_name().unwrap().to_string_lossy();
    assert!(refused.stderr.contains(&*name) && refused.stderr.contains("--rebuild-tables"), "{}", refused.stderr);
    assert!(!target.join("tree").exists());

    let restored = cli.run(&["restore", "--kit", &kit, "--overwrite", "--rebuild-tables", &shown(&target)]).unwrap();
    assert_eq!(restored.code, Some(0), "{}", restored.stderr);
    assert!(restored.stderr.contains("made again"), "{}", restored.stderr);
    let comparison = compare(&protected.tree, &target.join("tree"), CompareOptions::default()).unwrap();
    assert_eq!(comparison.differences, []);
}

#[test]
fn a_wrong_passphrase_is_refused_and_nothing_is_written() {
    let protected = Protected::new();
    protected.back_up();
    fs::write(&protected.passphrase, "wrong\n").unwrap();
    let target = protected.cluster.path("restored");

    let url = format!("file://{}", protected.repository.display());
    let command = ["restore", "--url", &url, "--passphrase-file", &shown(&protected.passphrase), &shown(&target)];
    let output = protected.cluster.cli_without_cluster().run(&command).unwrap();

    assert_eq!(output.code, Some(9), "{}", output.stderr);
    assert!(output.stderr.contains("passphrase"), "{}", output.stderr);
    assert!(!target.exists());
}

pub fn files_below(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut pending = vec![dir.to_owned()];
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() { pending.push(path) } else { found.push(path) }
        }
    }
    found.sort();
    found
}

/// The first of the files in a directory, or the file itself.
fn first_file_below(path: &Path) -> PathBuf {
    if path.is_file() {
        return path.to_owned();
    }
    files_below(path).into_iter().next().expect("a backup has objects of every kind")
}

fn bytes_below(dir: &Path) -> u64 {
    files_below(dir).iter().map(|path| fs::metadata(path).unwrap().len()).sum()
}
