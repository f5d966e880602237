//! A simulated machine: its addresses, directory, wall clock and power.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use runtime::FileHook;

use crate::Trace;
use crate::disk::Device;
use crate::net::{MachineId, Network};

/// A machine. Clones share it. It is `Send`, so that a file hook or a service can act on it while a process runs.
#[derive(Clone)]
pub struct Machine(Arc<Inner>);

struct Inner {
    id: MachineId,
    name: String,
    dir: PathBuf,
    clock_offset: Arc<AtomicI64>,
    settings: Mutex<Settings>,
    /// Each piece of blocking work holds a clone while it is delayed.
    work: Arc<()>,
    network: Network,
    trace: Trace,
}

#[derive(Default)]
struct Settings {
    file_hook: Option<Arc<dyn FileHook>>,
    disk_delay: Duration,
    /// What the monotonic clock has skipped.
    skipped: Duration,
    /// By the absolute path of their directories.
    devices: BTreeMap<PathBuf, Device>,
    is_off: bool,
    power_losses: u64,
}

impl Machine {
    pub(super) fn new(name: &str, dir: PathBuf, network: Network, trace: Trace) -> Self {
        let id = network.with(|state| state.routes.add_machine(name));
        let name = name.to_owned();
        Self(Arc::new(Inner {
            id,
            name,
            dir,
            clock_offset: Arc::default(),
            settings: Mutex::default(),
            work: Arc::default(),
            network,
            trace,
        }))
    }

    /// Returns the machine's name, which also resolves to its address.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Returns the machine's own address, which is in 10.0.0.0/16.
    pub fn ip(&self) -> IpAddr {
        self.0.id.ip()
    }

    /// Returns the directory for the machine's files.
    pub fn dir(&self) -> &Path {
        &self.0.dir
    }

    /// Passes the file operations of the machine's processes through `hook`, also those of running ones.
    pub fn set_file_hook(&self, hook: Arc<dyn FileHook>) {
        self.0.settings.lock().file_hook = Some(hook);
    }

    /// Delays each piece of blocking work and each batch of a writer by up to `delay`. Zero restores the usual speed.
    pub fn set_disk_delay(&self, delay: Duration) {
        self.record(format_args!("has a disk delay of {delay:?}"));
        self.0.settings.lock().disk_delay = delay;
    }

    /// Returns the disk of a directory, which is absolute or relative to the machine's. At first it takes no time.
    pub fn device(&self, dir: impl AsRef<Path>) -> Device {
        self.0.settings.lock().devices.entry(self.dir().join(dir)).or_default().clone()
    }

    /// Returns the disk of the innermost directory that contains `path` and has one.
    pub(super) fn device_of(&self, path: &Path) -> Option<Device> {
        self.0.settings.lock().devices.iter().rfind(|(dir, _)| path.starts_with(dir)).map(|(_, device)| device.clone())
    }

    /// Steps the wall clock forward or back. The offset survives a power loss.
    pub fn jump_clock(&self, nanoseconds: i64) {
        self.record(format_args!("steps its clock by {nanoseconds} ns"));
        self.0.clock_offset.fetch_add(nanoseconds, Ordering::Relaxed);
    }

    /// Marks the machine as busy until the result is dropped.
    pub(super) fn begin_work(&self) -> Arc<()> {
        Arc::clone(&self.0.work)
    }

    /// Returns whether any blocking work, or a batch of a writer, is under way.
    pub fn is_busy(&self) -> bool {
        Arc::strong_count(&self.0.work) > 1
    }

    /// Moves the monotonic clock forward, but not the wall clock. All timers that end within `time` fire at once.
    pub fn skip_monotonic_time(&self, time: Duration) {
        self.record(format_args!("skips {time:?} on its monotonic clock"));
        self.0.settings.lock().skipped += time;
    }

    /// Cuts or restores the power.
    ///
    /// A cut takes effect at once, even within a step. The machine loses its sockets and added addresses, and its file
    /// operations fail. Its processes never run again, but keep their files open until they are killed.
    pub fn set_powered(&self, is_powered: bool) {
        if is_powered == self.is_powered() {
            return;
        }
        self.record(format_args!("{} power", if is_powered { "regains" } else { "loses" }));
        self.0.settings.lock().is_off = !is_powered;
        if is_powered {
            self.0.network.with(|state| state.routes.set_powered(self.id(), true));
        } else {
            self.0.settings.lock().power_losses += 1;
            self.0.network.with(|state| state.cut_power(self.id()));
        }
    }

    /// Returns whether the machine has power.
    pub fn is_powered(&self) -> bool {
        !self.0.settings.lock().is_off
    }

    /// Adds an address, or announces it again. Its traffic then comes here, even if another machine has it too.
    pub fn add_address(&self, ip: IpAddr) {
        if self.is_powered() {
            self.record(format_args!("announces {ip}"));
            self.0.network.with(|state| state.routes.add_address(self.id(), ip));
        }
    }

    /// Removes an added address, if it is present. Its connections go silent.
    pub fn remove_address(&self, ip: IpAddr) {
        self.record(format_args!("removes {ip}"));
        self.0.network.with(|state| state.routes.remove_address(self.id(), ip));
    }

    /// Returns the machine's own address, followed by the added ones.
    pub fn addresses(&self) -> Vec<IpAddr> {
        self.0.network.with(|state| state.routes.addresses(self.id()))
    }

    /// Resets the TCP connections that this machine has on the local address `ip`.
    pub fn reset_connections(&self, ip: IpAddr) {
        self.0.network.with(|state| state.reset_connections(self.id(), ip));
    }

    /// Sends a tickle ACK, which makes a client notice that its connection to an address has not moved here with the address.
    pub fn tickle(&self, server: SocketAddr, client: SocketAddr) {
        self.0.network.with(|state| state.tickle(self.id(), server, client));
    }

    pub(super) fn id(&self) -> MachineId {
        self.0.id
    }

    pub(super) fn clock_offset(&self) -> Arc<AtomicI64> {
        Arc::clone(&self.0.clock_offset)
    }

    pub(super) fn skipped(&self) -> Duration {
        self.0.settings.lock().skipped
    }

    pub(super) fn file_hook(&self) -> Option<Arc<dyn FileHook>> {
        self.0.settings.lock().file_hook.clone()
    }

    pub(super) fn disk_delay(&self) -> Duration {
        self.0.settings.lock().disk_delay
    }

    /// Returns a number that changes with each power loss.
    pub(super) fn boot(&self) -> u64 {
        self.0.settings.lock().power_losses
    }

    /// Returns whether the machine has power, and has not lost it since `boot`.
    pub(super) fn is_up_since(&self, boot: u64) -> bool {
        let settings = self.0.settings.lock();
        !settings.is_off && settings.power_losses == boot
    }

    fn record(&self, event: fmt::Arguments<'_>) {
        self.0.trace.record(format_args!("{} {event}", self.name()));
    }
}

impl fmt::Debug for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
