//! Restores without a cluster, and reporting of repository damage.

use std::fs;
use std::path::{Path, PathBuf};

use sim::cluster::{Cluster, simulate};
use testkit::compare::{CompareOptions, compare};
use testkit::tree::{TreeOptions, make};

use crate::support::files_under;

const SMALL_TREE: TreeOptions = TreeOptions { entries: 20, bytes_max: 256 << 10 };

/// A cluster with a tree at `/tree`, a site and a policy, plus the recovery kit and passphrase.
struct Fixture {
    cluster: Cluster,
    tree: PathBuf,
    repository: PathBuf,
    kit: PathBuf,
    passphrase: PathBuf,
}

impl Fixture {
    fn new() -> Self {
        Self::with(1, SMALL_TREE)
    }

    fn with(nodes: usize, options: TreeOptions) -> Self {
        let cluster = Cluster::formed(nodes).unwrap();
        let [tree, repository, kit, passphrase] =
            ["tree", "repository", "kit", "passphrase"].map(|name| cluster.path(name));
        make(&tree, options, &testkit::seed()).unwrap();
        fs::create_dir(&repository).unwrap();
        fs::write(&passphrase, "correct horse battery staple\n").unwrap();
        let url = format!("file://{}", repository.display());
        let cli = cluster.cli(1);
        cli.ok(&["fs", "put", "-r", &arg(&tree), "/tree"]);
        cli.ok(&["site", "add", "cloud", &url, "--passphrase-file", &arg(&passphrase)]);
        cli.ok(&["repo", "kit", "cloud", "--passphrase-file", &arg(&passphrase), "--output", &arg(&kit)]);
        cli.ok("policy create daily --site cloud /tree");
        Self { cluster, tree, repository, kit, passphrase }
    }

    fn damage_both_copies(&self, object: &Path) {
        fs::write(object, "junk").unwrap();
        fs::write(self.repository.join("mirror").join(object.strip_prefix(&self.repository).unwrap()), "junk").unwrap();
    }

    fn back_up(&self) {
        self.cluster.cli(self.cluster.nodes().len()).ok("backup run daily");
    }
}

fn arg(path: &Path) -> String {
    path.display().to_string()
}

#[test]
fn backup_of_an_unchanged_tree_is_small_and_restores_after_the_cluster_is_destroyed() {
    simulate(|| {
        let mut fixture = Fixture::with(3, TreeOptions { entries: 200, bytes_max: 16 << 20 });
        fixture.back_up();
        let first = bytes_under(&fixture.repository);
        fixture.back_up();
        let added = bytes_under(&fixture.repository) - first;
        assert!(added < 64 << 10, "{added} bytes added to {first}");
        fixture.cluster.destroy().unwrap();

        let target = fixture.cluster.path("restored");
        let command = ["restore", "--kit", &arg(&fixture.kit), &arg(&target)];
        fixture.cluster.cli_without_cluster().ok(&command);

        let comparison = compare(&fixture.tree, &target.join("tree"), CompareOptions::default()).unwrap();
        assert_eq!(comparison.differences, []);
    });
}

/// Appends `bytes` with a separate `fs append` process.
fn append(cluster: &Cluster, path: &str, bytes: &[u8]) {
    cluster.cli(1).with_input(bytes).ok(&["fs", "append", path]);
}

/// A backup captures a file exactly as in its snapshot, whether appended bytes are still in the tail or have
/// been flushed to blocks (docs/protocols/storage-data.md#block-integrity).
#[test]
fn appended_file_matches_each_snapshot_and_backup() {
    simulate(|| {
        let mut fixture = Fixture::with(3, SMALL_TREE);
        let seed = testkit::seed();
        let mut log = Vec::new();
        let mut versions = Vec::new();
        for (round, appends) in [12, 3, 25].into_iter().enumerate() {
            for _ in 0..appends {
                let mut bytes = vec![0; usize::try_from(1 + seed.below(9000)).unwrap()];
                seed.fill(&mut bytes);
                append(&fixture.cluster, "/tree/grown.log", &bytes);
                log.extend_from_slice(&bytes);
            }
            fixture.cluster.cli(1).ok(&["snapshot", "create", &format!("round-{round}")]);
            fixture.back_up();
            versions.push(log.clone());
        }
        let cat =
            |arguments: &[&str]| fixture.cluster.cli(3).bytes(&[&["fs", "cat", "/tree/grown.log"], arguments].concat());
        for (round, expected) in versions.iter().enumerate() {
            assert!(cat(&["--at", &format!("round-{round}")]) == *expected, "round {round}");
        }
        assert!(cat(&[]) == log);
        fixture.cluster.destroy().unwrap();

        let cli = fixture.cluster.cli_without_cluster();
        cli.ok(&["repo", "check", "--kit", &arg(&fixture.kit), "--deep"]);
        for (backup, expected) in (1..).zip(&versions) {
            let target = fixture.cluster.path(&format!("restored-{backup}"));
            let wanted = ["--backup", &format!("{backup}"), "--path", "/tree/grown.log"];
            cli.ok(&[&["restore", "--kit", &arg(&fixture.kit), &arg(&target)], &wanted[..]].concat());
            assert!(fs::read(target.join("grown.log")).unwrap() == *expected, "backup {backup}");
        }
    });
}

/// A lost commit affects only its own backup, and an older backup is never substituted silently.
#[test]
fn damaged_newest_commit_is_reported_and_older_backup_restores() {
    simulate(|| {
        let fixture = Fixture::new();
        fixture.back_up();
        fixture.back_up();
        let commit = first_file_under(&fixture.repository.join("commits"));
        fixture.damage_both_copies(&commit);
        let target = fixture.cluster.path("restored");
        let cli = fixture.cluster.cli_without_cluster();

        let rejected = cli.run(&["restore", "--kit", &arg(&fixture.kit), &arg(&target)]);
        assert_eq!(rejected.code, Some(7), "{}", rejected.stderr);
        let name = commit.file_name().unwrap().to_string_lossy();
        assert!(rejected.stderr.contains(&*name) && rejected.stderr.contains("--backup 1"), "{}", rejected.stderr);
        assert!(!target.exists());

        cli.ok(&["restore", "--kit", &arg(&fixture.kit), "--backup", "1", &arg(&target)]);
        let comparison = compare(&fixture.tree, &target.join("tree"), CompareOptions::default()).unwrap();
        assert_eq!(comparison.differences, []);
    });
}

#[test]
fn damaged_table_error_suggests_rebuild_tables() {
    simulate(|| {
        let fixture = Fixture::new();
        fixture.back_up();
        let table = first_file_under(&fixture.repository.join("tables/inodes"));
        fixture.damage_both_copies(&table);
        let target = fixture.cluster.path("restored");
        let kit = arg(&fixture.kit);
        let cli = fixture.cluster.cli_without_cluster();

        let rejected = cli.run(&["restore", "--kit", &kit, &arg(&target)]);
        assert_eq!(rejected.code, Some(7), "{}", rejected.stderr);
        let name = table.file_name().unwrap().to_string_lossy();
        assert!(
            rejected.stderr.contains(&*name) && rejected.stderr.contains("--rebuild-tables"),
            "{}",
            rejected.stderr
        );
        assert!(!target.join("tree").exists());

        let restored = cli.run(&["restore", "--kit", &kit, "--overwrite", "--rebuild-tables", &arg(&target)]);
        assert_eq!(restored.code, Some(0), "{}", restored.stderr);
        assert!(restored.stderr.contains("rebuilt from"), "{}", restored.stderr);
        let comparison = compare(&fixture.tree, &target.join("tree"), CompareOptions::default()).unwrap();
        assert_eq!(comparison.differences, []);
    });
}

#[test]
fn wrong_passphrase_is_rejected_before_writing() {
    simulate(|| {
        let fixture = Fixture::new();
        fixture.back_up();
        fs::write(&fixture.passphrase, "wrong\n").unwrap();
        let target = fixture.cluster.path("restored");

        let url = format!("file://{}", fixture.repository.display());
        let command = ["restore", "--url", &url, "--passphrase-file", &arg(&fixture.passphrase), &arg(&target)];
        let output = fixture.cluster.cli_without_cluster().run(&command);

        assert_eq!(output.code, Some(9), "{}", output.stderr);
        assert!(output.stderr.contains("passphrase"), "{}", output.stderr);
        assert!(!target.exists());
    });
}

/// Returns the first file under `path`, or `path` itself if it is a file.
fn first_file_under(path: &Path) -> PathBuf {
    if path.is_file() {
        return path.to_owned();
    }
    files_under(path).into_iter().next().expect("a backup has objects of every kind")
}

fn bytes_under(dir: &Path) -> u64 {
    files_under(dir).iter().map(|path| fs::metadata(path).unwrap().len()).sum()
}
