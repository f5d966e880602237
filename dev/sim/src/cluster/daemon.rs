//! One `holdfastd` under test.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Deref;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;

use runtime::Clock;
use testkit::cluster::interface::Node;

use super::image::Image;
use super::tcp::{TcpStream, free_port};
use crate::{Failure, Machine, Nodes, World};

/// Time allowed for the admin socket to accept connections.
const START_DEADLINE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// A node under test. It also has the methods of [`Node`]. Its console is off until `configure` adds `[console]`.
pub struct Daemon {
    world: World,
    nodes: Nodes,
    index: usize,
    address: SocketAddr,
    metrics_port: u16,
}

impl Daemon {
    /// Gives the node ports that are unique in the world, by which [`TcpStream::connect`] finds its machine.
    pub(super) fn new(world: &World, nodes: &Nodes, index: usize) -> Result<Self, Failure> {
        let address = SocketAddr::new(nodes.machine(index).ip(), Nodes::PORT);
        let metrics_port = free_port();
        let mut daemon = Self { world: world.clone(), nodes: nodes.clone(), index, address, metrics_port };
        daemon.move_to_another_port()?;
        daemon.configure(&format!("[metrics]\nlisten = \"127.0.0.1:{metrics_port}\"\n"))?;
        Ok(daemon)
    }

    /// Assigns a new port for subsequent starts.
    pub fn move_to_another_port(&mut self) -> Result<(), Failure> {
        self.move_to(SocketAddr::new(self.address.ip(), free_port()))
    }

    /// Assigns an address for subsequent starts, such as that of a lost node. Its traffic comes to this machine from now on.
    pub fn move_to(&mut self, address: SocketAddr) -> Result<(), Failure> {
        if address.ip() != self.machine().ip() {
            self.machine().add_address(address.ip());
        }
        self.reconfigure(&format!("\"0.0.0.0:{}\"", self.port()), &format!("\"0.0.0.0:{}\"", address.port()))?;
        self.reconfigure(&format!("advertise = \"{}\"", self.address), &format!("advertise = \"{address}\""))?;
        self.address = address;
        Ok(())
    }

    /// Returns the address at which peers and clients reach the node from any machine.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the port for peers and clients.
    pub fn port(&self) -> u16 {
        self.address.port()
    }

    /// Returns the loopback port of the Prometheus endpoint.
    pub fn metrics_port(&self) -> u16 {
        self.metrics_port
    }

    /// Sets an environment variable for subsequent starts.
    pub fn set_variable(&mut self, name: &str, value: impl Into<OsString>) {
        self.nodes.set_variable(self.index, name, &value.into().to_string_lossy());
    }

    /// Starts the process and waits for its admin socket.
    pub fn start(&mut self) -> Result<(), Failure> {
        self.start_with(&[])
    }

    /// Starts the process without waiting for it.
    pub fn launch(&mut self) -> Result<(), Failure> {
        self.nodes.start(self.index);
        Ok(())
    }

    /// Returns whether the process has neither exited nor been killed.
    pub fn is_running(&self) -> bool {
        self.nodes.is_running(self.index)
    }

    /// Returns the code and message with which the process has failed since its last start. They are not in its log.
    pub fn failure(&self) -> Option<Failure> {
        self.nodes.failure(self.index)
    }

    /// Like [`Daemon::start`], with further arguments for `holdfastd`.
    pub fn start_with(&mut self, arguments: &[&str]) -> Result<(), Failure> {
        self.nodes.start_with(self.index, arguments);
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
        image.map_or(Ok(()), |image| image.and_then(Image::restore)).map_err(|error| Failure::new("file", error))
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

    /// Returns the number of the process's tasks.
    pub(crate) fn task_count(&self) -> usize {
        self.nodes.task_count(self.index)
    }

    /// Returns the node's machine.
    pub fn machine(&self) -> &Machine {
        self.nodes.machine(self.index)
    }
}

impl Node for Daemon {
    fn number(&self) -> usize {
        self.index + 1
    }

    fn dir(&self) -> &Path {
        self.machine().dir()
    }

    fn log(&self) -> String {
        self.nodes.log(self.index)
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
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.nodes.kill(self.index, || ());
        }
    }
}
