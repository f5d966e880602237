//! One `holdfastd` process.

use std::ffi::OsString;
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::ops::Deref;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal};

use super::interface::{Node, configuration};
use super::{ClusterError, free_ports, wait_for, wait_until_stopped};

/// Time allowed for the admin socket to accept connections; generous for loaded machines.
const START_DEADLINE: Duration = Duration::from_secs(60);

/// A node under test: its directory and, while running, its process. It also has the methods of [`Node`].
#[derive(Debug)]
pub struct Daemon {
    number: usize,
    program: PathBuf,
    dir: PathBuf,
    port: u16,
    metrics_port: u16,
    /// A program that starts the daemon, and its arguments.
    wrapper: Vec<String>,
    environment: Vec<(String, OsString)>,
    working_dir: PathBuf,
    process: Option<Child>,
}

impl Daemon {
    /// Creates the node's directory in `parent`, and its configuration with two free ports.
    pub(super) fn create(number: usize, program: &Path, parent: &Path) -> Result<Self, ClusterError> {
        let (port, metrics_port) = (free_ports(1)?.remove(0), free_ports(1)?.remove(0));
        let (name, address) = (format!("n{number}"), format!("127.0.0.1:{port}"));
        let metrics = format!("[metrics]\nlisten = \"127.0.0.1:{metrics_port}\"\n");
        let text = configuration(&name, &address, &address) + &metrics;
        let dir = parent.join(name);
        let created = fs::create_dir_all(&dir).and_then(|()| fs::write(dir.join("holdfastd.toml"), text));
        created.map_err(ClusterError::file("create", &dir))?;
        Ok(Self {
            number,
            program: program.to_owned(),
            dir,
            port,
            metrics_port,
            wrapper: Vec::new(),
            environment: Vec::new(),
            working_dir: ".".into(),
            process: None,
        })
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

    /// Assigns a new port for subsequent starts.
    pub fn move_to_another_port(&mut self) -> Result<(), ClusterError> {
        let port = free_ports(1)?.remove(0);
        self.reconfigure(&format!(":{}\"", self.port), &format!(":{port}\""))?;
        self.port = port;
        Ok(())
    }

    /// Returns the address at which peers and clients reach the node.
    pub fn address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.port).into()
    }

    /// Returns the loopback port for peers and clients.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the loopback port of the Prometheus endpoint.
    pub fn metrics_port(&self) -> u16 {
        self.metrics_port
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
        let path = self.dir.join("log");
        let log = OpenOptions::new().create(true).append(true).open(&path);
        let log = log.map_err(ClusterError::file("open", &path))?;
        // `env` executes the rest of its arguments in place, with or without a wrapper.
        crate::cloud::isolate(&mut Command::new("env"))
            .args(&self.wrapper)
            .arg(&self.program)
            .env("HOME", self.dir())
            .current_dir(&self.working_dir)
            .arg("--config")
            .arg(self.dir.join("holdfastd.toml"))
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

    /// Sends a signal. After `SIGSTOP`, it also waits until the node has stopped.
    ///
    /// # Panics
    /// The node is not running.
    pub fn signal(&self, signal: Signal) -> Result<(), ClusterError> {
        let pid = Pid::from_child(self.process.as_ref().expect("the node is running"));
        rustix::process::kill_process(pid, signal).map_err(|errno| self.process_error("signal", errno.into()))?;
        if signal == Signal::STOP { wait_until_stopped(pid) } else { Ok(()) }
    }

    /// Returns the process ID while running.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Child::id)
    }

    fn exited_error(&self, status: ExitStatus, waiting_for: &'static str) -> ClusterError {
        ClusterError::Exited { node: self.number, status, waiting_for, log_tail: self.log_tail() }
    }

    fn process_error(&self, action: &'static str, source: io::Error) -> ClusterError {
        ClusterError::Process { action, program: format!("holdfastd of node {}", self.number), source }
    }
}

impl Node for Daemon {
    fn number(&self) -> usize {
        self.number
    }

    fn dir(&self) -> &Path {
        &self.dir
    }

    fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.dir.join("log")).unwrap_or_default()).into_owned()
    }

    fn send_to_metrics_port(&self, request: &str) -> io::Result<String> {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.metrics_port))?;
        stream.write_all(request.as_bytes())?;
        io::read_to_string(stream)
    }
}

impl Deref for Daemon {
    type Target = dyn Node;

    fn deref(&self) -> &Self::Target {
        self
    }
}

impl Drop for Daemon {
    /// Kills the process, and prints the end of its log if the test is failing.
    #[expect(clippy::print_stderr, reason = "the test runner shows it when the test fails")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("end of the log of node {}:\n{}\n", self.number, self.log_tail());
        }
        if let Some(mut process) = self.process.take() {
            let _already_gone = process.kill();
            let _reaped = process.wait();
        }
    }
}
