//! `holdfast mount`, exercised through the kernel by ordinary programs.

mod allowances;
mod clients;
mod contention;
mod costs;
mod durability;
mod exports;
mod failures;
mod leases;
mod posix;
mod recovery;
mod rolling_restart;
mod slow_link;
mod standby;
mod tiering;

use std::fs::{self, OpenOptions, Permissions};
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Child, Command, Stdio};

use rustix::mount::{UnmountFlags, unmount};
use testkit::cluster::Cluster;

/// Helpers for the Python snippets.
const PYTHON_PRELUDE: &str = "
import ctypes, errno, fcntl, glob, json, mmap, os, random, signal, sqlite3, struct, subprocess, threading, time, urllib.request
def fails(code, call, *arguments):
    try:
        call(*arguments)
    except OSError as error:
        assert error.errno in (code if isinstance(code, tuple) else [code]), error
    else:
        raise AssertionError(f'{call.__name__} succeeded')
def read(path):
    with open(path, 'rb') as file:
        return file.read()
def write(path, data):
    with open(path, 'wb') as file:
        file.write(data)
def fsync(path):
    file = os.open(path, os.O_RDONLY)
    try:
        os.fsync(file)
    finally:
        os.close(file)
def shell(script):
    return subprocess.run(['bash', '-euo', 'pipefail', '-c', script], check=True, stdout=subprocess.PIPE).stdout
def signal_mount(name, number):
    pid = int(os.environ['PID_' + name])
    os.kill(pid, number)
    # The other threads run on until the main one has been scheduled and has taken the signal.
    while number == signal.SIGSTOP and b'State:\\tT' not in read(f'/proc/{pid}/status'):
        time.sleep(0.005)
def leave_unsent(mounts, first, rest):
    # The first changes occupy each log's only request, which waits at a FIFO, and the rest stay behind them.
    for name in mounts:
        os.mkfifo(name + '.gate')
    first()
    gates = [os.open(name + '.gate', os.O_WRONLY) for name in mounts]
    rest()
    for name, gate in zip(mounts, gates):
        signal_mount(name, signal.SIGSTOP)
        eventually(lambda: b'(stopped)' in read('/proc/' + os.environ['PID_' + name] + '/status'))
        os.unlink(name + '.gate')
        os.close(gate)
def rescued(mount, path):
    eventually(lambda: any(os.path.exists(f'{top}/files/{path}') and os.path.exists(f'{top}/CHANGES.txt') for top in glob.glob(f'{mount}.rescue/*')))
    return glob.glob(f'{mount}.rescue/*/files/{path}')[0]
def eventually(condition):
    deadline = time.monotonic() + 90
    while not condition():
        assert time.monotonic() < deadline, 'timed out'
        time.sleep(0.05)
def metric(prefix):
    client = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    lines = client.open('http://127.0.0.1:' + os.environ['METRICS_PORT'] + '/metrics').read().decode().splitlines()
    return sum(int(line.split()[-1]) for line in lines if line.startswith('holdfast_' + prefix))
def in_parallel(*functions):
    from concurrent.futures import ThreadPoolExecutor
    with ThreadPoolExecutor(len(functions)) as pool:
        return [future.result() for future in [pool.submit(function) for function in functions]]
";

/// Returns whether this user can mount, and reports a skipped test if not.
pub fn can_mount() -> bool {
    let is_possible = rustix::process::geteuid().is_root() && OpenOptions::new().write(true).open("/dev/fuse").is_ok();
    if !is_possible {
        testkit::skip("mounting needs root and /dev/fuse");
    }
    is_possible
}

/// A cluster, and mounts of it inside the cluster's temporary directory.
pub struct Fixture {
    mounts: Vec<(&'static str, Child)>,
    pub cluster: Cluster,
    /// That of the first node.
    metrics_port: u16,
}

impl Fixture {
    /// Starts a cluster with one mount for each name. Skips the test and returns `None` if this user cannot mount.
    pub fn new(nodes: usize, mounts: &[&'static str]) -> Option<Self> {
        Self::configured(nodes, "", mounts)
    }

    pub fn configured(nodes: usize, configuration: &str, mounts: &[&'static str]) -> Option<Self> {
        let mut fixture = Self::unformed(nodes, configuration)?;
        fixture.cluster.form().unwrap();
        mounts.iter().for_each(|name| fixture.mount(name, &[]));
        Some(fixture)
    }

    /// Starts nodes that are not members of a cluster yet.
    fn unformed(nodes: usize, configuration: &str) -> Option<Self> {
        let start = || Cluster::start_prepared(nodes, |node| node.configure(configuration).unwrap()).unwrap();
        can_mount().then(|| Self::of(start()))
    }

    /// Takes over a cluster; see [`can_mount`].
    pub fn of(mut cluster: Cluster) -> Self {
        fs::set_permissions(cluster.dir(), Permissions::from_mode(0o755)).unwrap();
        let metrics_port = cluster.node(1).metrics_port();
        Self { mounts: Vec::new(), cluster, metrics_port }
    }

    pub fn mount(&mut self, name: &'static str, options: &[&str]) {
        self.mount_logging_to(name, options, Stdio::inherit());
    }

    pub fn mount_logging_to(&mut self, name: &'static str, options: &[&str], log: Stdio) {
        fs::create_dir_all(self.cluster.path(name)).unwrap();
        let mut command = self.cluster.cli_without_cluster().command("mount");
        command.arg("--rescue-dir").arg(self.cluster.path(&format!("{name}.rescue")));
        command.env("HOLDFAST_TEST_LOG_GATE", self.cluster.path(&format!("{name}.gate")));
        command.args(options).arg(self.cluster.path(name));
        let mut child = command.stdout(Stdio::piped()).stderr(log).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        self.mounts.push((name, child));
        assert!(line.starts_with("mounted "), "{line:?}");
    }

    /// Returns a command that runs in the cluster's directory, with `holdfast` on its path and the cluster's context.
    fn command(&self, program: &str) -> Command {
        let mut command = self.cluster.cli_without_cluster().other_program(program);
        command.envs(self.mounts.iter().map(|(name, child)| (format!("PID_{name}"), child.id().to_string())));
        command.env("METRICS_PORT", self.metrics_port.to_string());
        command
    }

    #[track_caller]
    pub fn shell(&self, script: &str) {
        let prelude = "fails() { if \"$@\"; then exit 1; fi; }";
        succeeds(self.command("bash").args(["-euxo", "pipefail", "-c", &format!("{prelude}\n{script}")]));
    }

    #[track_caller]
    pub fn python(&self, script: &str) {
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
