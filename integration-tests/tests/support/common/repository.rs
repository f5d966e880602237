//! A cluster that backs up a local tree to a repository in a directory.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{Cli, Cluster, assert_same, files_under};

/// A cluster with policy `p`, which backs up `/tree` to `repository`.
pub struct Fixture {
    pub cluster: Cluster,
    pub cli: Cli,
    pub tree: PathBuf,
    pub repository: PathBuf,
}

impl Fixture {
    pub fn new() -> Self {
        Self::with_nodes(1)
    }

    pub fn with_nodes(count: usize) -> Self {
        let cluster = Cluster::formed(count).unwrap();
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
    pub fn with_backups(count: usize) -> Self {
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

    pub fn put_and_back_up(&self) {
        self.cli.ok("fs put -r tree /");
        self.cli.ok("backup run p");
    }

    /// Runs a script on the test's own files. A simulated world stands still meanwhile, so the script cannot reach its nodes.
    pub fn shell(&self, script: &str) {
        let status = Command::new("bash").args(["-ec", script]).current_dir(self.cluster.dir()).status().unwrap();
        assert!(status.success(), "{script}");
    }

    #[track_caller]
    pub fn assert_restored(&self) {
        assert_same(&self.tree, &self.cluster.path("out/tree"));
    }

    /// Returns the sorted names of the objects with a prefix.
    pub fn objects(&self, prefix: &str) -> Vec<String> {
        let name = |path: PathBuf| path.strip_prefix(&self.repository).unwrap().display().to_string();
        files_under(&self.repository).into_iter().map(name).filter(|name| name.starts_with(prefix)).collect()
    }

    pub fn flip_byte(&self, name: &str) {
        edit(&self.repository.join(name), |bytes| bytes[100] ^= 1);
    }

    /// Corrupts the only replica of a file's first block.
    pub fn corrupt_replica(&mut self, file: &str) {
        let content = fs::read(self.cluster.path(file)).unwrap();
        for path in files_under(self.cluster.node(1).dir()).into_iter().filter(|path| path.is_file()) {
            let stored = fs::read(&path).unwrap_or_default();
            if let Some(at) = stored.windows(32).position(|window| window == &content[1000..1032]) {
                fs::File::options().write(true).open(path).unwrap().write_all_at(&[0; 32], at as u64).unwrap();
            }
        }
    }

    #[track_caller]
    pub fn assert_state(&self, path: &str, code: i32, state: &str) {
        assert_eq!(self.cli.run_json(&format!("status {path}")).assert_code(code).last_row()["state"], state, "{path}");
    }
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

pub fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

#[track_caller]
pub fn assert_contains(text: &str, expected: &str) {
    assert!(text.contains(expected), "{expected:?} is not in: {text}");
}
