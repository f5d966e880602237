//! One `holdfastd` under test.

use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use runtime::Clock;

use super::image::Image;
use crate::{Failure, Machine, Nodes, World};

/// Time allowed for the admin socket to accept connections.
const START_DEADLINE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// A node under test. Its methods take `&mut self` where those of a real process do.
pub struct Daemon {
    pub(super) world: World,
    pub(super) nodes: Nodes,
    pub(super) index: usize,
}

impl Daemon {
    /// Sets an environment variable for subsequent starts.
    pub fn set_variable(&mut self, name: &str, value: impl AsRef<str>) {
        self.nodes.set_variable(self.index, name, value.as_ref());
    }

    /// Replaces text in the configuration for subsequent starts.
    ///
    /// # Panics
    /// The configuration does not contain `from`.
    pub fn reconfigure(&self, from: &str, to: &str) -> Result<(), Failure> {
        let path = self.nodes.configuration(self.index);
        let text = fs::read_to_string(&path).map_err(file_failure)?;
        assert!(text.contains(from), "{from:?} is not in: {text}");
        fs::write(&path, text.replace(from, to)).map_err(file_failure)
    }

    /// Starts the process and waits for its admin socket.
    pub fn start(&mut self) -> Result<(), Failure> {
        self.nodes.start(self.index);
        let (nodes, index, socket) = (self.nodes.clone(), self.index, self.socket());
        let probe = self.world.spawn(self.machine(), &[], async move {
            while nodes.is_running(index) && !runtime::net::is_listening(&socket) {
                Clock::real().sleep(POLL_INTERVAL).await;
            }
        });
        self.world.wait(probe, START_DEADLINE)?;
        self.nodes.failure(index).map_or(Ok(()), Err)
    }

    /// Ends the process as SIGKILL does. RocksDB loses what it has not flushed.
    pub fn kill(&mut self) -> Result<(), Failure> {
        if !self.nodes.is_running(self.index) {
            return Ok(());
        }
        let mut image = None;
        self.nodes.kill(self.index, || image = Some(Image::take(self.dir())));
        image.map_or(Ok(()), |image| image.and_then(Image::restore)).map_err(file_failure)
    }

    /// Shuts the process down as SIGTERM does. Returns `None` if it was not running, and otherwise success.
    ///
    /// # Errors
    /// It has exited with an error, or after `deadline`.
    pub fn terminate(&mut self, deadline: Duration) -> Result<Option<ExitStatus>, Failure> {
        if !self.nodes.is_running(self.index) {
            return Ok(None);
        }
        let start = self.world.now();
        self.nodes.stop(self.index)?;
        let elapsed = self.world.now() - start;
        if elapsed > deadline {
            return Err(Failure::new("timeout", format!("node {} took {elapsed:?} to exit", self.number())));
        }
        Ok(Some(ExitStatus::from_raw(0)))
    }

    /// Stops scheduling the process, as SIGSTOP does.
    pub fn pause(&self) {
        self.nodes.pause(self.index);
    }

    /// Schedules the process again.
    pub fn resume(&self) {
        self.nodes.resume(self.index);
    }

    /// Returns the node's machine.
    pub fn machine(&self) -> &Machine {
        self.nodes.machine(self.index)
    }

    /// Returns the path of the admin socket.
    pub fn socket(&self) -> PathBuf {
        self.nodes.socket(self.index)
    }

    /// Returns the node's directory.
    pub fn dir(&self) -> &Path {
        self.machine().dir()
    }

    /// Returns the log of the node's machine, across all starts.
    pub fn log(&self) -> String {
        self.nodes.log(self.index)
    }

    /// Returns the node's number, starting at 1.
    pub fn number(&self) -> usize {
        self.index + 1
    }
}

fn file_failure(error: std::io::Error) -> Failure {
    Failure::new("file", error)
}
