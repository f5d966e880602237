//! One simulated `holdfastd`, which the test's process controls.
//!
//! A process cannot kill another one. The test therefore requests a kill, and [`Daemon::supervise`] does it between two steps.

use std::cell::{Cell, RefCell};
use std::ffi::OsString;
use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use node::Exit;
use runtime::{Clock, Shutdown};
use sim::Process;
use testkit::cluster::interface::{CONSOLE_OFF, configuration};

use super::DEADLINE;
use super::host::Host;
use super::image::Image;

/// A daemon adds its number to these.
const BASE_PORT: u16 = 7400;
const BASE_METRICS_PORT: u16 = 9400;
/// More than the number of daemons.
const PORT_MOVE: u16 = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A node's directory and, while it runs, its process.
pub struct Daemon {
    dir: PathBuf,
    port: Cell<u16>,
    metrics_port: u16,
    running: RefCell<Option<Running>>,
    /// How the latest process has ended.
    status: Cell<Option<ExitStatus>>,
    /// The names of all its processes so far.
    processes: RefCell<Vec<String>>,
}

struct Running {
    process: Process<Exit>,
    stop: Shutdown,
    is_kill_requested: Cell<bool>,
}

impl Daemon {
    pub(super) fn create(parent: &Path, number: u16, more: &str) -> Self {
        let port = BASE_PORT + number;
        let metrics_port = BASE_METRICS_PORT + number;
        let address = format!("127.0.0.1:{port}");
        let base = configuration(&format!("n{number}"), &address, &address);
        let base = base.replace("\"data\"", "\"disk/data\"").replace("\"volume\"", "\"disk/volume\"");
        let text = format!("{base}{CONSOLE_OFF}[metrics]\nlisten = \"127.0.0.1:{metrics_port}\"\n{more}");
        let daemon = Self {
            dir: parent.join(format!("n{number}")),
            port: Cell::new(port),
            metrics_port,
            running: RefCell::default(),
            status: Cell::default(),
            processes: RefCell::default(),
        };
        fs::create_dir_all(&daemon.dir).unwrap();
        fs::write(daemon.configuration(), text).unwrap();
        daemon
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn socket(&self) -> PathBuf {
        self.dir.join("admin.sock")
    }

    /// Returns the loopback port for peers and clients.
    pub fn port(&self) -> u16 {
        self.port.get()
    }

    pub(super) fn metrics_port(&self) -> u16 {
        self.metrics_port
    }

    /// Assigns a new port for subsequent starts.
    pub fn move_to_another_port(&self) {
        let old = self.port.replace(self.port() + PORT_MOVE);
        self.reconfigure(&format!(":{old}\""), &format!(":{}\"", self.port()));
    }

    /// Stops scheduling the process, as SIGSTOP does.
    pub fn pause(&self) {
        self.with_running(|running| running.process.pause());
    }

    pub fn resume(&self) {
        self.with_running(|running| running.process.resume());
    }

    /// Begins a shutdown, as SIGTERM does.
    pub fn request_stop(&self) {
        self.with_running(|running| running.stop.cancel());
    }

    pub(super) fn request_kill(&self) {
        self.with_running(|running| running.is_kill_requested.set(true));
    }

    pub(super) fn reconfigure(&self, from: &str, to: &str) {
        let text = fs::read_to_string(self.configuration()).unwrap();
        assert!(text.contains(from), "{from:?} is not in: {text}");
        fs::write(self.configuration(), text.replace(from, to)).unwrap();
    }

    pub(super) fn log(&self) -> String {
        let processes = self.processes.borrow();
        Host::current().world.trace().log_where(|process| processes.iter().any(|name| name == process))
    }

    pub(super) fn launch(&self, variables: &[(&str, String)], stop: Shutdown) {
        assert!(self.running.borrow().is_none(), "{} is already running", self.dir.display());
        let host = Host::current();
        let arguments = vec![OsString::from("holdfastd"), "--config".into(), self.configuration().into()];
        let process = host.world.spawn(&host.machine, variables, node::serve(arguments, stop.clone()));
        self.processes.borrow_mut().push(process.name().to_owned());
        self.status.set(None);
        self.running.replace(Some(Running { process, stop, is_kill_requested: Cell::new(false) }));
    }

    pub(super) async fn wait_for_exit(&self) -> ExitStatus {
        let clock = Clock::real();
        let start = clock.now();
        loop {
            if let Some(status) = self.status.get() {
                return status;
            }
            assert!(clock.now() - start < DEADLINE, "{} does not exit", self.dir.display());
            clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Carries out a requested kill, notes an exit, and restarts a node that repairs itself. Must run outside any process.
    pub(super) fn supervise(&self) {
        let is_over = |running: &mut Running| running.is_kill_requested.get() || !running.process.is_running();
        let Some(running) = self.running.borrow_mut().take_if(is_over) else { return };
        if running.is_kill_requested.get() {
            return self.kill(&running.process);
        }
        match running.process.try_result().expect("the node has not panicked") {
            Exit::Stopped => self.status.set(Some(ExitStatus::default())),
            Exit::Restart => self.launch(&[(node::RESTART_VARIABLE, "1".to_owned())], running.stop),
            Exit::Outdated => self.launch(&[], running.stop),
            Exit::Failed { code, message } => {
                Host::current().world.record(format_args!("{} has failed: {message}", running.process.name()));
                self.status.set(Some(ExitStatus::from_raw(i32::from(code) << 8)));
            }
        }
    }

    /// RocksDB loses what it has not flushed.
    fn kill(&self, process: &Process<Exit>) {
        let mut image = None;
        process.kill(|| image = Some(Image::take(&self.dir).unwrap()));
        image.expect("the kill has taken it").restore().unwrap();
        self.status.set(Some(ExitStatus::from_raw(libc::SIGKILL)));
    }

    fn configuration(&self) -> PathBuf {
        self.dir.join("holdfastd.toml")
    }

    fn with_running(&self, action: impl FnOnce(&Running)) {
        action(self.running.borrow().as_ref().expect("the node is running"));
    }
}
