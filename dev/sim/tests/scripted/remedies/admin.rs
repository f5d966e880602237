//! The administrator of a simulated cluster, and the chores that many tests share.

use std::fs;
use std::io;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use client::{Client, ClientError, Options};
use parking_lot::Mutex;
use runtime::{FileHook, FileOperation, Space, Tasks};
use serde_json::Value;
use sim::Machine;
use sim::cluster::{Cli, Cluster, PASSPHRASE, Runtime};
use wire::{Endpoint, v1};

use crate::backup::bucket::Bucket;
use crate::support::{PROMPT_ALERTS, write_random};

pub const DEADLINE: Duration = Duration::from_mins(3);
/// Every file and directory of these tests has this word in its name, and no viewer may see it.
pub const SECRET: &str = "payroll";
pub const MIB: usize = 1 << 20;
/// A file of this length is one block.
pub const ONE_BLOCK: usize = 100_000;
/// Short ticks end the quarantine of freed replicas after two seconds.
pub const SHORT_TICKS: &str = "[sessions]\nlease_seconds = 12\n";

/// Someone who is logged in on a node, and has the passphrase and the credentials of the sites. It dereferences to their [`Cli`].
#[derive(Clone)]
pub struct Admin {
    cli: Cli,
    machine: Machine,
    socket: PathBuf,
}

impl Deref for Admin {
    type Target = Cli;

    fn deref(&self) -> &Cli {
        &self.cli
    }
}

/// Forms a cluster that has the directory `/payroll`, with TOML tables appended to each node's configuration.
pub fn form(nodes: usize, tables: &str) -> (Cluster, Admin) {
    form_with_spares(nodes, 0, tables)
}

/// Like [`form`], and also starts nodes that have not joined.
pub fn form_with_spares(nodes: usize, spares: usize, tables: &str) -> (Cluster, Admin) {
    let tables = format!("{PROMPT_ALERTS}{tables}");
    let cluster = Cluster::start_prepared(nodes + spares, |node| node.configure(&tables).unwrap()).unwrap();
    let admin = Admin::on(&cluster, 1);
    admin.ok(&format!("cluster init --bootstrap-expect {nodes}"));
    (2..=nodes).for_each(|node| cluster.join(node, 1).unwrap());
    admin.all_ok(&["cluster status --wait", "fs mkdir /payroll"]);
    (cluster, admin)
}

pub fn restart(cluster: &mut Cluster, node: usize) {
    cluster.node(node).terminate(DEADLINE).unwrap();
    cluster.node(node).start().unwrap();
}

pub fn jump_clocks(cluster: &Cluster, hours: i64) {
    cluster.nodes().iter().for_each(|node| node.machine().jump_clock(hours * 3_600_000_000_000));
}

impl Admin {
    /// Logs in on a node, numbered from 1.
    pub fn on(cluster: &Cluster, node: usize) -> Self {
        let variables = [
            ("HOLDFAST_PASSPHRASE", PASSPHRASE),
            ("AWS_ACCESS_KEY_ID", "simulated"),
            ("AWS_SECRET_ACCESS_KEY", "simulated"),
        ];
        let cli = cluster.cli(node).with_variables(&variables.map(|(name, value)| (name, value.to_owned())));
        let daemon = &cluster.nodes()[node - 1];
        Self { cli, machine: daemon.machine().clone(), socket: daemon.socket() }
    }

    /// Moves to the working directory of another administrator, which has the kit.
    pub fn beside(self, other: &Self) -> Self {
        Self { cli: self.cli.in_dir(other.dir()), ..self }
    }

    /// Makes requests through the API, on the node's machine.
    pub fn call<T>(&self, requests: impl AsyncFnOnce(Client) -> Result<T, ClientError>) -> Result<T, String> {
        let called = Runtime::on(&self.machine).block_on(async {
            let options = Options::new(vec![Endpoint::Unix(self.socket.clone())], Tasks::new("test"));
            requests(Client::connect(options).await?).await
        });
        called.map_err(|error| error.to_string())
    }

    pub(super) fn alerts(&self) -> Result<Vec<v1::Alert>, String> {
        self.call(async |client| client.alerts().await)
    }

    /// Returns the absolute form of a path in the working directory.
    pub(super) fn path(&self, name: &str) -> String {
        self.dir().join(name).display().to_string()
    }

    /// Creates a directory in the working directory, and returns its absolute path.
    pub(super) fn new_dir(&self, name: &str) -> String {
        fs::create_dir(self.dir().join(name)).unwrap();
        self.path(name)
    }

    /// Stores random bytes as `/payroll/payroll-NAME`, and keeps them as the local file `NAME`. Returns whether that worked.
    pub(super) fn try_put(&self, name: &str, length: usize) -> bool {
        write_random(&self.dir().join(name), length);
        self.succeeds(&format!("fs put DIR/{name} /payroll/payroll-{name}"))
    }

    #[track_caller]
    pub(super) fn put(&self, name: &str, length: usize) {
        assert!(self.try_put(name, length), "{}", self.run("status"));
    }

    pub(super) fn can_write(&self) -> bool {
        self.try_put("probe", ONE_BLOCK)
    }

    /// Returns whether a file from [`Self::put`] is in the cluster.
    pub(super) fn can_read(&self, name: &str) -> bool {
        self.prints_file(&format!("fs cat /payroll/payroll-{name}"), name)
    }

    /// Returns whether a file from [`Self::put`] is at the site of the file `kit`.
    pub(super) fn can_restore(&self, name: &str) -> bool {
        self.prints_file(&format!("repo cat --kit DIR/kit /payroll/payroll-{name}"), name)
    }

    fn prints_file(&self, line: &str, name: &str) -> bool {
        self.try_ok(line).is_ok_and(|output| output.stdout == fs::read(self.dir().join(name)).unwrap())
    }

    pub(super) fn succeeds(&self, line: &str) -> bool {
        self.try_ok(line).is_ok()
    }

    /// Returns the last row that a command prints as JSON, or null.
    pub(super) fn row(&self, line: &str) -> Value {
        self.run_json(line).rows().pop().unwrap_or_default()
    }

    /// Returns whether the data survives the loss of exactly this many nodes.
    pub(super) fn survives(&self, nodes: u64) -> bool {
        self.row("cluster status")["survival"]["nodes"] == nodes
    }

    /// Confirms the time of the node's clock, which is this far ahead of the world's.
    pub(super) fn accept_time(&self, hours_ahead: i64) {
        let time = jiff::Timestamp::now() + jiff::SignedDuration::from_hours(hours_ahead);
        self.ok(&format!("cluster accept-time {time:.0}"));
    }

    /// Adds the site `cloud` in the directory `vault`, and backs up the file `first` to it with the policy `p`.
    pub(super) fn protect_on_disk(&self, site_options: &str) {
        self.new_dir("vault");
        self.add_site(&format!("file://DIR/vault {site_options}"));
        self.make_first_backup();
    }

    /// Like [`Self::protect_on_disk`], in a bucket.
    pub(super) fn protect_in_bucket(&self) -> Bucket {
        let bucket = Bucket::add(self, "");
        bucket.objects().shorten_latency();
        self.make_first_backup();
        bucket
    }

    fn make_first_backup(&self) {
        self.put("first", ONE_BLOCK);
        self.all_ok(&["policy create p / --site cloud", "backup run p"]);
    }

    /// Makes a directory report that so many percent of its file system are free, until the result is changed.
    pub fn fill_file_system(&self, dir: &str, percent_free: u64) -> Arc<FileSystem> {
        let file_system = Arc::new(FileSystem { dir: self.dir().join(dir), percent_free: Mutex::new(percent_free) });
        self.machine.set_file_hook(Arc::<FileSystem>::clone(&file_system));
        file_system
    }
}

/// A file system of which other programs take a part.
pub struct FileSystem {
    dir: PathBuf,
    percent_free: Mutex<u64>,
}

impl FileSystem {
    pub fn free_up(&self) {
        *self.percent_free.lock() = 90;
    }
}

impl FileHook for FileSystem {
    fn before(&self, _: FileOperation, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn space(&self, path: &Path) -> Option<Space> {
        path.starts_with(&self.dir).then(|| Space { free: *self.percent_free.lock() << 30, total: 100 << 30 })
    }
}
