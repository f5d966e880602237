//! Repositories made by the CLI survive damage and clutter, and restore faithfully on an ordinary machine.

mod browse;
mod damage;
mod jobs;
mod retention;
mod transfer;
mod verification;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use testkit::cluster::{Cluster, Output};
use testkit::compare::{CompareOptions, compare};

use crate::backups::files_under;

/// A cluster with policy `p`, which backs up `/tree` to `repository`. Commands run in the cluster's directory.
struct Fixture {
    cluster: Cluster,
    tree: PathBuf,
    repository: PathBuf,
}

impl Fixture {
    fn new() -> Self {
        Self::with_nodes(1)
    }

    fn with_nodes(count: usize) -> Self {
        let cluster = Cluster::formed(count).unwrap();
        let fixture = Self { tree: cluster.path("tree"), repository: cluster.path("repository"), cluster };
        fixture.shell("mkdir tree repository; echo correct horse battery > passphrase");
        fixture.ok(&format!("site add cloud file://{} --passphrase-file passphrase", fixture.repository.display()));
        fixture.ok("repo kit cloud --passphrase-file passphrase --output kit");
        fixture.ok("fs mkdir /tree");
        fixture.ok("policy create p --site cloud /tree");
        fixture
    }

    /// Creates `count` backups that each add one file: `file-1`, `file-2` and so on.
    fn with_backups(count: usize) -> Self {
        let fixture = Self::new();
        for number in 1..=count {
            fixture.shell(&format!("head -c 50000 /dev/urandom > tree/file-{number}"));
            fixture.ok(&format!("fs put tree/file-{number} /tree"));
            if number == count {
                fixture.shell("mkdir empty; touch -r tree empty");
                fixture.ok("fs put -r empty/. /tree");
            }
            assert_eq!(fixture.ok("backup run p").stderr, "");
        }
        fixture
    }

    fn put_and_back_up(&self) {
        self.ok("fs put -r tree /");
        self.ok("backup run p");
    }

    fn shell(&self, script: &str) {
        let status = Command::new("bash").args(["-ec", script]).current_dir(self.cluster.dir()).status().unwrap();
        assert!(status.success(), "{script}");
    }

    /// Builds `holdfast ARGUMENTS`, started through `wrapper`. Both are split at spaces.
    fn command(&self, wrapper: &str, arguments: &str) -> Command {
        let inner = self.cluster.cli(1).command(&arguments.split(' ').collect::<Vec<_>>());
        let mut command = Command::new("env");
        command.args(wrapper.split_whitespace()).arg(inner.get_program()).args(inner.get_args());
        command.envs(inner.get_envs().filter_map(|(name, value)| Some((name, value?))));
        command.current_dir(self.cluster.dir());
        command
    }

    #[track_caller]
    fn run(&self, code: i32, wrapper: &str, arguments: &str) -> Output {
        let output = self.command(wrapper, arguments).output().unwrap();
        let stdout = output.stdout;
        let stderr = text(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{arguments}: {}{stderr}", text(&stdout));
        Output { code: Some(code), stdout, stderr }
    }

    #[track_caller]
    fn ok(&self, arguments: &str) -> Output {
        self.run(0, "", arguments)
    }

    /// Restores into a fresh `out`, compares it with the source, and returns the warnings.
    #[track_caller]
    fn restore(&self, options: &str) -> String {
        self.shell("rm -rf out");
        let warnings = self.ok(&format!("restore {options} out")).stderr;
        self.assert_restored();
        warnings
    }

    #[track_caller]
    fn restore_by_passphrase(&self) -> String {
        self.restore(&format!("--url file://{} --passphrase-file passphrase", self.repository.display()))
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
