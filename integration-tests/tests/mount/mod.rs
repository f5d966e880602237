//! `holdfast mount`, exercised through the kernel by ordinary programs.

mod clients;
mod exports;
mod failures;
mod posix;
mod recovery;
mod rolling_restart;
mod samba;
mod tiering;

use std::fs::{self, OpenOptions, Permissions};
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Child, Command, Stdio};

use rustix::mount::{UnmountFlags, unmount};
use testkit::cluster::Cluster;

/// Helpers for the Python snippets.
const PYTHON_PRELUDE: &str = "
import errno, fcntl, json, mmap, os, random, signal, sqlite3, subprocess, threading, time
def fails(code, call, *arguments):
    try:
        call(*arguments)
    except OSError as error:
        assert error.errno == code, error
    else:
        raise AssertionError(f'{call.__name__} succeeded')
def read(path):
    with open(path, 'rb') as file:
        return file.read()
";

/// A cluster, and mounts of it inside the cluster's temporary directory.
struct Fixture {
    mounts: Vec<(&'static str, Child)>,
    cluster: Cluster,
}

impl Fixture {
    /// Starts a cluster with one mount for each name. Skips the test and returns `None` if this user cannot mount.
    fn new(nodes: usize, mounts: &[&'static str]) -> Option<Self> {
        Self::configured(nodes, "", mounts)
    }

    fn configured(nodes: usize, configuration: &str, mounts: &[&'static str]) -> Option<Self> {
        let mut fixture = Self::unformed(nodes, configuration)?;
        fixture.cluster.form().unwrap();
        mounts.iter().for_each(|name| fixture.mount(name, &[]));
        Some(fixture)
    }

    /// Starts nodes that are not members of a cluster yet.
    fn unformed(nodes: usize, configuration: &str) -> Option<Self> {
        if !rustix::process::geteuid().is_root() || OpenOptions::new().write(true).open("/dev/fuse").is_err() {
            testkit::skip("mounting needs root and /dev/fuse");
            return None;
        }
        let cluster = Cluster::start_prepared(nodes, |node| node.configure(configuration).unwrap()).unwrap();
        fs::set_permissions(cluster.dir(), Permissions::from_mode(0o755)).unwrap();
        Some(Self { mounts: Vec::new(), cluster })
    }

    fn mount(&mut self, name: &'static str, options: &[&str]) {
        fs::create_dir_all(self.cluster.path(name)).unwrap();
        let mut command = self.cluster.cli_without_cluster().command(&["mount"]);
        let mut child = command.args(options).arg(self.cluster.path(name)).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        self.mounts.push((name, child));
        assert!(line.starts_with("mounted "), "{line:?}");
    }

    /// Returns a command that runs in the cluster's directory, with `holdfast` on its path and the cluster's context.
    fn command(&self, program: &str) -> Command {
        let cli = self.cluster.cli_without_cluster().command::<&str>(&[]);
        let programs = std::path::Path::new(cli.get_program()).parent().unwrap();
        let mut command = Command::new(program);
        command.envs(cli.get_envs().filter_map(|(name, value)| Some((name, value?))));
        command.env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH").unwrap()));
        command.envs(self.mounts.iter().map(|(name, child)| (format!("PID_{name}"), child.id().to_string())));
        command.current_dir(self.cluster.dir());
        command
    }

    #[track_caller]
    fn shell(&self, script: &str) {
        let prelude = "fails() { if \"$@\"; then exit 1; fi; }";
        succeeds(self.command("bash").args(["-euxo", "pipefail", "-c", &format!("{prelude}\n{script}")]));
    }

    #[track_caller]
    fn python(&self, script: &str) {
        let seed = testkit::seed();
        let script = format!("{PYTHON_PRELUDE}random.seed({})\nif True:{script}", seed.u64());
        succeeds(self.command("python3").args(["-c", &script]));
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        for (name, child) in &mut self.mounts {
            let _ = unmount(self.cluster.path(name), UnmountFlags::DETACH);
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

#[track_caller]
fn succeeds(command: &mut Command) {
    let output = command.stdin(Stdio::null()).output().unwrap();
    assert!(
        output.status.success(),
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}
