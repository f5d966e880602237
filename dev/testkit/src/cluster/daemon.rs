//! One `holdfastd` process.

use std::ffi::OsString;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal};

use super::dir::NodeDir;
use super::{ClusterError, free_ports, wait_for};

/// Time allowed for the admin socket to accept connections; generous for loaded machines.
const START_DEADLINE: Duration = Duration::from_secs(60);

/// Log lines included in errors.
const LOG_LINES_SHOWN: usize = 30;

/// A node under test: its directory and, while running, its process.
#[derive(Debug)]
pub struct Daemon {
    number: usize,
    program: PathBuf,
    dir: NodeDir,
    /// A program that starts the daemon, and its arguments.
    wrapper: Vec<String>,
    environment: Vec<(String, OsString)>,
    working_dir: PathBuf,
    process: Option<Child>,
}

impl Daemon {
    pub(super) fn new(number: usize, program: PathBuf, dir: NodeDir) -> Self {
        Self {
            number,
            program,
            dir,
            wrapper: Vec::new(),
            environment: Vec::new(),
            working_dir: ".".into(),
            process: None,
        }
    }

    /// Sets an environment variable for subsequent starts.
    pub fn set_variable(&mut self, name: &str, value: impl Into<OsString>) {
        self.environment.push((name.to_owned(), value.into()));
    }

    /// Starts the daemon through another program from now on, such as `prlimit --nofile=64`.
    pub fn run_through(&mut self, wrapper: &str) {
        self.wrapper = wrapper.split(' ').map(str::to_owned).collect();
    }

    /// Makes the node's directory its working directory, from the next start.
    pub fn work_in_own_dir(&mut self) {
        self.working_dir = self.dir().to_owned();
    }

    /// Appends TOML tables to the configuration for subsequent starts.
    pub fn configure(&mut self, tables: &str) -> Result<(), ClusterError> {
        let path = self.dir.configuration();
        let written =
            OpenOptions::new().append(true).open(&path).and_then(|mut file| file.write_all(tables.as_bytes()));
        written.map_err(|source| self.dir.error("write", &path, source))
    }

    /// Replaces text in the configuration for subsequent starts.
    ///
    /// # Panics
    /// The configuration does not contain `from`.
    pub fn reconfigure(&self, from: &str, to: &str) -> Result<(), ClusterError> {
        let path = self.dir.configuration();
        let text = std::fs::read_to_string(&path).map_err(|source| self.dir.error("read", &path, source))?;
        assert!(text.contains(from), "{from:?} is not in: {text}");
        std::fs::write(&path, text.replace(from, to)).map_err(|source| self.dir.error("write", &path, source))
    }

    /// Assigns a new port for subsequent starts.
    pub fn move_to_another_port(&mut self) -> Result<(), ClusterError> {
        let port = free_ports(1)?.remove(0);
        self.reconfigure(&format!(":{}\"", self.dir.port), &format!(":{port}\""))?;
        self.dir.port = port;
        Ok(())
    }

    /// Returns the loopback port for peers and clients.
    pub fn port(&self) -> u16 {
        self.dir.port
    }

    /// Returns the loopback port of the Prometheus endpoint.
    pub fn metrics_port(&self) -> u16 {
        self.dir.metrics_port
    }

    /// Scrapes all metrics.
    pub fn metrics(&self) -> std::io::Result<String> {
        self.http_get("/metrics")
    }

    /// Requests a path from the metrics port, and returns the response with its status line and headers.
    pub fn http_get(&self, path: &str) -> std::io::Result<String> {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.dir.metrics_port))?;
        let request = format!("GET {path} HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes())?;
        std::io::read_to_string(stream)
    }

    /// Scrapes one metric, or returns `None` if the node does not export it.
    pub fn metric(&self, name: &str) -> Option<u64> {
        self.metrics().ok()?.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }

    /// Starts the process and waits for its admin socket.
    pub fn start(&mut self) -> Result<(), ClusterError> {
        self.launch()?;
        self.wait_for_socket()
    }

    /// Starts the process without waiting for it.
    pub fn launch(&mut self) -> Result<(), ClusterError> {
        self.process = Some(self.spawn()?);
        Ok(())
    }

    /// Starts a second process on the same directory, which should refuse to run, and returns its exit status.
    pub fn start_another(&self) -> Result<ExitStatus, ClusterError> {
        let mut another = self.spawn()?;
        let exited = wait_for("the second process to exit", START_DEADLINE, || match another.try_wait() {
            Ok(Some(status)) => Ok(status),
            Ok(None) => Err("still running".to_owned()),
            Err(error) => Err(error.to_string()),
        });
        if exited.is_err() {
            another.kill().and_then(|()| another.wait()).map_err(|source| self.process_error("kill", source))?;
        }
        exited
    }

    fn spawn(&self) -> Result<Child, ClusterError> {
        let path = self.dir.log();
        let log = OpenOptions::new().create(true).append(true).open(&path);
        let log = log.map_err(|source| self.dir.error("open", &path, source))?;
        // `env` executes the rest of its arguments in place, with or without a wrapper.
        crate::cloud::isolate(&mut Command::new("env"))
            .args(&self.wrapper)
            .arg(&self.program)
            .env("HOME", self.dir())
            .current_dir(&self.working_dir)
            .arg("--config")
            .arg(self.dir.configuration())
            .envs(self.environment.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .map_err(|source| self.process_error("start", source))
    }

    fn wait_for_socket(&mut self) -> Result<(), ClusterError> {
        let socket = self.socket();
        wait_for("the admin socket", START_DEADLINE, || match self.exit_status() {
            Ok(None) => UnixStream::connect(&socket).map(|_| Ok(())).map_err(|error| error.to_string()),
            Ok(Some(status)) => Ok(Err(self.exited_error(status, "its admin socket"))),
            Err(error) => Ok(Err(error)),
        })?
    }

    /// Returns the exit status, if the process has exited.
    pub fn exit_status(&mut self) -> Result<Option<ExitStatus>, ClusterError> {
        let Some(process) = &mut self.process else { return Ok(None) };
        process.try_wait().map_err(|source| ClusterError::Process {
            action: "wait for",
            program: "holdfastd".to_owned(),
            source,
        })
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self) -> Result<(), ClusterError> {
        let Some(mut process) = self.process.take() else { return Ok(()) };
        process.kill().map_err(|source| self.process_error("kill", source))?;
        process.wait().map(|_| ()).map_err(|source| self.process_error("wait for", source))
    }

    /// Sends SIGTERM and returns the exit status.
    pub fn terminate(&mut self, deadline: Duration) -> Result<Option<ExitStatus>, ClusterError> {
        if self.process.is_none() {
            return Ok(None);
        }
        self.signal(Signal::TERM)?;
        let status = wait_for("the node to exit", deadline, || match self.exit_status() {
            Ok(Some(status)) => Ok(Ok(status)),
            Ok(None) => Err("still running"),
            Err(error) => Ok(Err(error)),
        })??;
        self.process = None;
        Ok(Some(status))
    }

    /// Sends a signal.
    ///
    /// # Panics
    /// The node is not running.
    pub fn signal(&self, signal: Signal) -> Result<(), ClusterError> {
        let pid = Pid::from_child(self.process.as_ref().expect("the node is running"));
        rustix::process::kill_process(pid, signal).map_err(|errno| self.process_error("signal", errno.into()))
    }

    /// Returns the process ID while running.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Child::id)
    }

    /// Returns the path of the admin socket.
    pub fn socket(&self) -> PathBuf {
        self.dir.socket()
    }

    /// Returns the node's directory.
    pub fn dir(&self) -> &Path {
        self.dir.root()
    }

    /// Returns the node's log, across all starts.
    pub fn log(&self) -> String {
        self.dir.logged()
    }

    /// Returns the last lines of the log.
    pub fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines.get(lines.len().saturating_sub(LOG_LINES_SHOWN)..).unwrap_or_default().join("\n")
    }

    /// Returns the node's number, starting at 1.
    pub fn number(&self) -> usize {
        self.number
    }

    fn exited_error(&self, status: ExitStatus, waiting_for: &'static str) -> ClusterError {
        ClusterError::Exited { node: self.number, status, waiting_for, log_tail: self.log_tail() }
    }

    fn process_error(&self, action: &'static str, source: std::io::Error) -> ClusterError {
        ClusterError::Process { action, program: format!("holdfastd of node {}", self.number), source }
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _already_gone = process.kill();
            let _reaped = process.wait();
        }
    }
}
