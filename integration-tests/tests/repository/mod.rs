//! Repositories made by the CLI survive damage and clutter, and restore faithfully on an ordinary machine.

mod browse;
mod retention;
mod transfer;
mod upgrades;
mod verification;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use testkit::cluster::{Cli, Cluster};
use testkit::compare::{CompareOptions, compare};

use crate::support::files_under;

/// A cluster with policy `p`, which backs up `/tree` to `repository`.
struct Fixture {
    cluster: Cluster,
    cli: Cli,
    tree: PathBuf,
    repository: PathBuf,
}

impl Fixture {
    fn new() -> Self {
        let cluster = Cluster::formed(1).unwrap();
        let fixture =
            Self { tree: cluster.path("tree"), repository: cluster.path("repository"), cli: cluster.cli(1), cluster };
        fixture.shell("mkdir tree repository; echo correct horse battery > passphrase");
        fixture.cli.ok(&format!(
            "site add cloud file://{} --passphrase-file passphrase --soft-delete 0s",
            fixture.repository.display()
        ));
        fixture.cli.ok("repo kit cloud --passphrase-file passphrase --output kit");
        fixture.cli.ok("fs mkdir /tree");
        fixture.cli.ok("policy create p --site cloud /tree");
        fixture
    }

    /// Creates `count` backups that each add one file: `file-1`, `file-2` and so on.
    fn with_backups(count: usize) -> Self {
        let fixture = Self::new();
        for number in 1..=count {
            fixture.shell(&format!("head -c 50000 /dev/urandom > tree/file-{number}"));
            fixture.cli.ok(&format!("fs put tree/file-{number} /tree"));
            if number == count {
                fixture.shell("mkdir empty; touch -r tree empty");
                fixture.cli.ok("fs put -r empty/. /tree");
            }
            assert_eq!(fixture.cli.exits(0, "backup run p").stderr, "");
        }
        fixture
    }

    fn put_and_back_up(&self) {
        self.cli.ok("fs put -r tree /");
        self.cli.ok("backup run p");
    }

    fn shell(&self, script: &str) {
        let status = Command::new("bash").args(["-ec", script]).current_dir(self.cluster.dir()).status().unwrap();
        assert!(status.success(), "{script}");
    }

    #[track_caller]
    fn assert_restored(&self) {
        let comparison = compare(&self.tree, &self.cluster.path("out/tree"), CompareOptions::default()).unwrap();
        assert_eq!(comparison.differences, []);
    }

    /// Returns the sorted names of the objects with a prefix.
    fn objects(&self, prefix: &str) -> Vec<String> {
        let name = |path: PathBuf| path.strip_prefix(&self.repository).unwrap().display().to_string();
        files_under(&self.repository).into_iter().map(name).filter(|name| name.starts_with(prefix)).collect()
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

#[track_caller]
fn assert_contains(text: &str, expected: &str) {
    assert!(text.contains(expected), "{expected:?} is not in: {text}");
}
