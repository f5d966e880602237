//! The test harness: daemon processes, each with its own directory, and file helpers.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use bytes::Bytes;
use client::{Client, ClientError, Options, Session, SmallFile};
use runtime::{Clock, Files, Tasks};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use types::{Change, Create, FileKind, Lin, Name, NewInode, Removal, SnapshotId};
use wire::{Endpoint, v1};

/// Generous, for loaded machines.
const DEADLINE: Duration = Duration::from_secs(120);

/// The ports of a node.
#[derive(Clone, Copy)]
pub struct Ports {
    /// For peers and clients.
    pub network: u16,
    /// For Prometheus.
    pub metrics: u16,
}

/// A set of daemons, killed on drop.
pub struct Daemons {
    dir: tempfile::TempDir,
    processes: Vec<Option<Child>>,
    ports: Vec<Ports>,
    tasks: Tasks,
    /// A wrapper program for the daemons, and its argument.
    wrapper: Option<(&'static str, String)>,
}

impl Daemons {
    /// Starts unjoined daemons.
    pub fn start(nodes: usize) -> Self {
        Self::start_with(nodes, "")
    }

    /// Starts unjoined daemons with `more` appended to their configuration.
    pub fn start_with(nodes: usize, more: &str) -> Self {
        let mut daemons = Self::prepare(nodes, more);
        (0..nodes).for_each(|number| daemons.spawn(number));
        daemons
    }

    /// Creates directories and configuration files without starting the daemons.
    pub fn prepare(nodes: usize, more: &str) -> Self {
        let dir = tempfile::Builder::new().prefix("holdfast-node-").tempdir().expect("a temporary directory");
        let mut daemons =
            Self { dir, processes: Vec::new(), ports: Vec::new(), tasks: Tasks::new("test"), wrapper: None };
        for number in 0..nodes {
            let ports = Ports { network: free_port(), metrics: free_port() };
            daemons.ports.push(ports);
            daemons.configure(number, ports, more);
            daemons.processes.push(None);
        }
        daemons
    }

    /// Returns a node's directory.
    pub fn home(&self, number: usize) -> PathBuf {
        self.dir.path().join(format!("n{number}"))
    }

    /// Returns the directory of a node's state store.
    pub fn state_store(&self, number: usize) -> PathBuf {
        let dir = self.home(number).join("disk/data/raft/state");
        let current = Files::real().read(&dir.join("CURRENT")).expect("a state store has a pointer");
        dir.join(String::from_utf8(current).expect("the pointer is a name").trim())
    }

    /// Returns a node's ports.
    pub fn ports(&self, number: usize) -> Ports {
        self.ports[number]
    }

    fn configure(&self, number: usize, Ports { network: port, metrics }: Ports, more: &str) {
        let text = format!(
            "data_dir = \"disk/data\"\nvolumes = [\"disk/volume\"]\n[network]\nlisten = \"127.0.0.1:{port}\"\n\
             advertise = \"127.0.0.1:{port}\"\n[admin]\nsocket = \"admin.sock\"\n\
             [metrics]\nlisten = \"127.0.0.1:{metrics}\"\n{more}"
        );
        Files::real().create_dirs(&self.home(number)).expect("the node's directory");
        Files::real().write_atomic(&self.configuration(number), text.as_bytes(), 0o600).expect("the configuration");
    }

    /// Assigns a new port to a stopped node.
    pub fn move_to_another_port(&mut self, number: usize) {
        self.ports[number].network = free_port();
        self.configure(number, self.ports[number], "");
    }

    /// Adds a volume to a node that has never run.
    pub fn add_volume(&self, number: usize, dir: &str) {
        self.reconfigure(number, "volumes = [", &format!("volumes = [\"{dir}\", "));
    }

    /// Edits a node's configuration, effective at its next start.
    pub fn reconfigure(&self, number: usize, from: &str, to: &str) {
        let files = Files::real();
        let path = self.configuration(number);
        let text = String::from_utf8(files.read(&path).expect("the configuration")).expect("UTF-8");
        assert!(text.contains(from), "{text}");
        files.write_atomic(&path, text.replace(from, to).as_bytes(), 0o600).expect("the configuration");
    }

    fn configuration(&self, number: usize) -> PathBuf {
        self.home(number).join("holdfastd.toml")
    }

    /// Runs the daemons in the mount namespace of a process.
    pub fn run_in_namespace_of(&mut self, process: u32) {
        self.wrapper = Some(("nsenter", format!("--mount=/proc/{process}/ns/mnt")));
    }

    /// Runs the daemons with these open file limits.
    pub fn limit_open_files(&mut self, soft: u64, hard: u64) {
        self.wrapper = Some(("prlimit", format!("--nofile={soft}:{hard}")));
    }

    fn program(&self) -> Command {
        let daemon = env!("CARGO_BIN_EXE_holdfastd");
        let Some((wrapper, argument)) = &self.wrapper else { return Command::new(daemon) };
        let mut command = Command::new(wrapper);
        command.arg(argument).arg(daemon);
        command
    }

    /// Waits for a node to exit by itself.
    pub async fn wait_for_exit(&mut self, number: usize) -> ExitStatus {
        let mut child = self.processes[number].take().expect("the node is running");
        tokio::task::spawn_blocking(move || child.wait()).await.expect("join").expect("wait")
    }

    /// Starts a node.
    pub fn spawn(&mut self, number: usize) {
        let log = std::fs::OpenOptions::new().create(true).append(true).open(self.home(number).join("log"));
        let child = self
            .program()
            .arg("--config")
            .arg(self.configuration(number))
            .stdin(Stdio::null())
            .stderr(log.expect("the log"))
            .spawn()
            .expect("the daemon starts");
        self.processes[number] = Some(child);
    }

    /// Runs a second process with a node's configuration and returns its exit status and standard error.
    pub fn run_another(&self, number: usize) -> (ExitStatus, String) {
        let output = Command::new(env!("CARGO_BIN_EXE_holdfastd"))
            .arg("--config")
            .arg(self.configuration(number))
            .output()
            .expect("the daemon starts");
        (output.status, String::from_utf8_lossy(&output.stderr).into_owned())
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, number: usize) {
        let mut child = self.processes[number].take().expect("the node is running");
        child.kill().expect("kill");
        child.wait().expect("wait");
    }

    /// Sends SIGTERM to a node and waits for it to exit.
    pub fn terminate(&mut self, number: usize) -> ExitStatus {
        self.signal(number, Signal::TERM);
        let mut child = self.processes[number].take().expect("the node is running");
        child.wait().expect("wait")
    }

    /// Sends SIGTERM to a node and returns a handle to its exit status.
    pub fn start_shutdown(&mut self, number: usize) -> tokio::task::JoinHandle<ExitStatus> {
        self.signal(number, Signal::TERM);
        let mut child = self.processes[number].take().expect("the node is running");
        tokio::task::spawn_blocking(move || child.wait().expect("wait"))
    }

    /// Pauses a node with SIGSTOP.
    pub fn pause(&self, number: usize) {
        self.signal(number, Signal::STOP);
    }

    /// Resumes a paused node.
    pub fn resume(&self, number: usize) {
        self.signal(number, Signal::CONT);
    }

    fn signal(&self, number: usize, signal: Signal) {
        let child = self.processes[number].as_ref().expect("the node is running");
        kill_process(Pid::from_child(child), signal).expect("send signal");
    }

    /// Connects to a node's admin socket, waiting until it is up.
    pub async fn client(&self, number: usize) -> Client {
        self.client_of([number]).await
    }

    /// Connects a client that fails over between all nodes.
    pub async fn client_of_all(&self) -> Client {
        self.client_of(0..self.processes.len()).await
    }

    async fn client_of(&self, nodes: impl IntoIterator<Item = usize>) -> Client {
        let socket = |number| Endpoint::Unix(self.home(number).join("admin.sock"));
        self.connect(nodes.into_iter().map(socket).collect()).await
    }

    /// Connects a client that fails over between `endpoints`, waiting until one is up.
    pub async fn connect(&self, endpoints: Vec<Endpoint>) -> Client {
        let options = Options { retry_timeout: DEADLINE, ..Options::new(endpoints, self.tasks.clone()) };
        let connect = || async { Client::connect(options.clone()).await.map_err(|error| error.to_string()) };
        self.until("the client connects", connect).await
    }

    /// Retries `attempt` until it succeeds, or panics at the deadline.
    pub async fn until<T, F: Future<Output = Result<T, String>>>(&self, what: &str, attempt: impl Fn() -> F) -> T {
        let clock = Clock::real();
        let end = clock.now() + DEADLINE;
        loop {
            match attempt().await {
                Ok(value) => return value,
                Err(_) if clock.now() < end => clock.sleep(Duration::from_millis(100)).await,
                Err(last) => panic!("{what}: {last}\n{}", self.logs()),
            }
        }
    }

    /// Forms a cluster of all nodes and waits until it is ready.
    pub async fn form(&self) -> v1::InitializeResponse {
        self.form_of(self.processes.len()).await
    }

    /// Forms a cluster of the first `nodes` nodes and waits until it is ready.
    pub async fn form_of(&self, nodes: usize) -> v1::InitializeResponse {
        let bootstrap_expect = u32::try_from(nodes).expect("few nodes");
        let request = v1::InitializeRequest { bootstrap_expect, admin: "test".to_owned(), labels: None };
        let made = self.client(0).await.initialize(request).await.expect("bootstrap");
        assert_eq!(made.tokens.len(), nodes - 1);
        for (number, token) in (1..).zip(&made.tokens) {
            self.join(number, token).await;
        }
        self.ready(0).await;
        made
    }

    /// Joins a node to the cluster.
    pub async fn join(&self, number: usize, token: &str) {
        let joined = self.client(number).await.join(token.to_owned(), None).await;
        joined.unwrap_or_else(|error| panic!("{error}\n{}", self.logs()));
    }

    /// Waits until a node reports that the cluster is ready.
    pub async fn ready(&self, number: usize) -> v1::ClusterStatus {
        let client = self.client(number).await;
        let poll = || async {
            let status = client.status().await.map_err(|error| error.to_string())?;
            // Not `status.ready`, which also requires a write quorum of volumes.
            if !status.pools.is_empty() && status.leader.is_some() { Ok(status) } else { Err(format!("{status:?}")) }
        };
        self.until("the cluster is ready", poll).await
    }

    /// Returns the index of the leader.
    pub async fn leader(&self) -> usize {
        let poll = || async {
            for number in 0..self.processes.len() {
                let status = self.ready(number).await;
                if status.leader == Some(status.answered_by) {
                    return Ok(number);
                }
            }
            Err("the leader changed meanwhile".to_owned())
        };
        self.until("a node is the leader", poll).await
    }

    /// Scrapes a node's metrics.
    pub async fn metrics(&self, number: usize) -> Result<String, String> {
        let address = format!("127.0.0.1:{}", self.ports(number).metrics);
        let mut stream = runtime::net::connect(&address).await.map_err(|error| error.to_string())?;
        stream.write_all(b"GET /metrics HTTP/1.1\r\n\r\n").await.map_err(|error| error.to_string())?;
        let mut text = String::new();
        stream.read_to_string(&mut text).await.map_err(|error| error.to_string())?;
        Ok(text)
    }

    /// Returns the value of an unlabelled metric.
    pub async fn metric(&self, number: usize, name: &str) -> Result<u64, String> {
        let text = self.metrics(number).await?;
        let value = text.lines().find_map(|line| line.strip_prefix(&format!("holdfast_{name} ")));
        value.and_then(|value| value.parse().ok()).ok_or(text)
    }

    /// Waits for a node to log a line that contains `wanted`, and returns it.
    pub async fn line(&self, number: usize, wanted: &str) -> String {
        let poll = || async {
            let log = self.log(number);
            log.lines().find(|line| line.contains(wanted)).map(str::to_owned).ok_or_else(String::new)
        };
        self.until(wanted, poll).await
    }

    /// Returns a node's log.
    pub fn log(&self, number: usize) -> String {
        let log = Files::real().read(&self.home(number).join("log")).unwrap_or_default();
        String::from_utf8_lossy(&log).into_owned()
    }

    /// Returns the tail of every log, for failure messages.
    pub fn logs(&self) -> String {
        let end = |number| {
            let text = self.log(number);
            let lines: Vec<&str> = text.lines().collect();
            format!("--- node {number}\n{}\n", lines[lines.len().saturating_sub(40)..].join("\n"))
        };
        (0..self.processes.len()).map(end).collect()
    }
}

impl Drop for Daemons {
    fn drop(&mut self) {
        for child in self.processes.iter_mut().flatten() {
            let _already_gone = child.kill();
            let _reaped = child.wait();
        }
    }
}

fn free_port() -> u16 {
    testkit::cluster::free_ports(1).expect("a free port")[0]
}

/// Returns the inode of an empty regular file.
pub fn new_file() -> NewInode {
    NewInode::new(FileKind::File, 0o644)
}

/// Returns incompressible bytes determined by `seed`.
pub fn content(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    runtime::Seed::fixed(seed).fill(&mut bytes);
    bytes
}

/// Writes a file in the root directory.
pub async fn put(session: &Session, name: &str, bytes: &[u8]) {
    let name = Name::new(name.to_owned()).expect("a name");
    let target = Create::new(Lin::ROOT, name, new_file());
    let mut writer = session.write_file(target);
    for (index, part) in bytes.chunks(1 << 20).enumerate() {
        writer.write((index as u64) << 20, part).await.expect("blocks are put");
    }
    writer.finish().await.expect("the file is published");
}

/// Removes a file from the root directory.
pub async fn remove(session: &Session, name: &str) -> Result<(), ClientError> {
    let name = Name::new(name.to_owned()).expect("a name");
    let change = Change::Remove { parent: Lin::ROOT, name, expect: Removal::NotDirectory };
    session.execute_one("remove a file", change).await.map(drop)
}

/// Reads a file in the root directory.
pub async fn get(client: &Client, name: &str) -> Result<Vec<u8>, String> {
    let name = Name::new(name.to_owned()).map_err(|error| error.to_string())?;
    let steps = client.lookup(Lin::ROOT, &[name], None).await.map_err(|error| error.to_string())?;
    get_lin(client, steps.last().ok_or("no such file")?.lin).await
}

/// Looks up a file in the root directory.
pub async fn find(client: &Client, name: &str) -> Lin {
    let steps = client.lookup(Lin::ROOT, &[Name::new(name.to_owned()).expect("a name")], None).await;
    steps.expect("the file exists").last().expect("a step for each name").lin
}

/// Reads a file by LIN.
pub async fn get_lin(client: &Client, lin: Lin) -> Result<Vec<u8>, String> {
    get_at(client, lin, None).await
}

/// Reads a file, at a snapshot or at the head.
pub async fn get_at(client: &Client, lin: Lin, snapshot: Option<SnapshotId>) -> Result<Vec<u8>, String> {
    let mut reader = client.read_file(lin, snapshot).await.map_err(|error| error.to_string())?;
    let mut bytes = Vec::new();
    while let Some(piece) = reader.next().await.map_err(|error| error.to_string())? {
        assert_eq!(piece.offset, bytes.len() as u64, "the file has no holes");
        bytes.extend_from_slice(&piece.bytes);
    }
    Ok(bytes)
}

/// Describes a small file in the root directory.
pub fn small(name: &str, bytes: &'static [u8]) -> SmallFile {
    let pieces = vec![client::Piece { offset: 0, bytes: Bytes::from_static(bytes) }];
    let name = Name::new(name.to_owned()).expect("a name");
    let inode = NewInode { size: bytes.len() as u64, ..new_file() };
    SmallFile { parent: Lin::ROOT, name, inode, pieces, replace: false }
}

/// Returns whether any file below `dir` contains `text`.
pub fn contains_text(dir: &Path, text: &str) -> bool {
    let entries = Files::real().list(dir).expect("the directory can be read");
    entries.iter().any(|entry| match entry.kind {
        runtime::EntryKind::Directory => contains_text(&entry.path, text),
        _ => {
            Files::real().read(&entry.path).is_ok_and(|bytes| bytes.windows(text.len()).any(|at| at == text.as_bytes()))
        }
    })
}
