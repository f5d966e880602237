//! The operating system as one simulated process sees it, through `runtime::host`.

use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{BoxFuture, LocalBoxFuture};
use parking_lot::Mutex;
use runtime::host::{DelayPoint, Host, Listener, Socket};
use runtime::{FileChange, FileHook, FileOperation, Seed, Space};
use tokio::time::Instant;

use super::Machine;
use crate::Trace;
use crate::net::{MachineId, Network, Owner};

/// What a disk reports unless its hook decides. The real free space depends on other runs.
const SPACE: Space = Space { free: 60 << 30, total: 64 << 30 };
/// Exceeds the interval of most periodic tasks.
const STALL_MS_MAX: u64 = 1000;
/// The fault point that stalls a task after it has renamed a file.
pub(crate) const STALL: &str = "stall-after-rename";

/// Returns a boxed clone of a service's `Arc`.
pub(super) type Provider = Box<dyn Fn() -> Box<dyn Any> + Send + Sync>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ServiceKey {
    /// `None` stands for all machines.
    pub(super) machine: Option<MachineId>,
    pub(super) id: TypeId,
}

/// What all processes of a world share.
pub(super) struct Shared {
    pub(super) network: Network,
    pub(super) trace: Trace,
    pub(super) services: Mutex<BTreeMap<ServiceKey, Provider>>,
    /// Each enabled fault point fires once in this many calls, on average.
    pub(super) fault_points: Mutex<BTreeMap<&'static str, u64>>,
}

/// Decides whether a process's actions still take effect. It is also the process's file hook.
pub(super) struct Life {
    pub(super) machine: Machine,
    boot: u64,
    is_killed: AtomicBool,
    /// Whether a file was renamed since the last delay was drawn.
    has_renamed: AtomicBool,
    /// When the disks complete the file operations for which no task has begun to wait.
    served_at: Mutex<Option<Instant>>,
}

impl Life {
    pub(super) fn new(machine: &Machine) -> Self {
        Self {
            machine: machine.clone(),
            boot: machine.boot(),
            is_killed: AtomicBool::new(false),
            has_renamed: AtomicBool::new(false),
            served_at: Mutex::default(),
        }
    }

    pub(super) fn is_alive(&self) -> bool {
        !self.is_killed.load(Ordering::Relaxed) && self.machine.is_up_since(self.boot)
    }

    pub(super) fn end(&self) {
        self.is_killed.store(true, Ordering::Relaxed);
    }

    fn record_request(&self, completion: Option<Instant>) {
        let mut served_at = self.served_at.lock();
        *served_at = completion.max(*served_at);
    }

    fn require(&self) -> io::Result<()> {
        if self.is_alive() { Ok(()) } else { Err(io::Error::other("the simulated process is dead")) }
    }
}

impl FileHook for Life {
    fn before(&self, operation: FileOperation, path: &Path) -> io::Result<()> {
        self.require()?;
        self.machine.file_hook().map_or(Ok(()), |hook| hook.before(operation, path))?;
        // The machine's hook may have cut the power.
        self.require()
    }

    fn read(&self, path: &Path, offset: u64, length: usize) {
        self.record_request(self.machine.device_of(path).and_then(|device| device.read(path, offset, length as u64)));
    }

    fn after(&self, change: FileChange<'_>) {
        self.record_request(self.machine.device_of(change.path()).and_then(|device| device.change(change)));
        if matches!(change, FileChange::Renamed { .. }) {
            self.has_renamed.store(true, Ordering::Relaxed);
        }
        if let Some(hook) = self.machine.file_hook() {
            hook.after(change);
        }
    }

    fn space(&self, path: &Path) -> Option<Space> {
        self.machine.file_hook().and_then(|hook| hook.space(path)).or(Some(SPACE))
    }
}

pub(super) struct ProcessHost {
    pub(super) owner: Owner,
    pub(super) life: Arc<Life>,
    pub(super) seed: Seed,
    pub(super) shared: Arc<Shared>,
    /// The services of this process alone.
    pub(super) services: Mutex<BTreeMap<TypeId, Provider>>,
}

impl ProcessHost {
    /// Mostly returns zero, because a timer takes at least a millisecond, which is long for blocking work.
    fn draw_delay(&self, point: DelayPoint) -> Duration {
        let usual = if self.seed.below(10) == 0 { 1 + self.seed.below(5) } else { 0 };
        let slow = if point == DelayPoint::AfterBlocking { Duration::ZERO } else { self.life.machine.disk_delay() };
        let added = self.seed.below(u64::try_from(slow.as_millis()).unwrap_or(u64::MAX).saturating_add(1));
        Duration::from_millis(usual.saturating_add(added)) + self.draw_stall(point)
    }

    /// Lets other tasks see a replaced file for a while, before its writer takes the next step. Renames are rare, so stalling
    /// many of them slows a run less than stalling a few of all operations.
    fn draw_stall(&self, point: DelayPoint) -> Duration {
        let has_renamed = self.life.has_renamed.swap(false, Ordering::Relaxed);
        let stalls = has_renamed && point == DelayPoint::AfterBlocking && self.fault_point(STALL);
        Duration::from_millis(if stalls { self.seed.below(STALL_MS_MAX) } else { 0 })
    }
}

impl Host for ProcessHost {
    fn delay(&self, point: DelayPoint) -> BoxFuture<'static, ()> {
        let delay = self.draw_delay(point);
        if !delay.is_zero() {
            let (work, sleep) = (self.life.machine.begin_work(), tokio::time::sleep(delay));
            return Box::pin(async move {
                sleep.await;
                drop(work);
            });
        }
        let yields = self.seed.below(4);
        Box::pin(async move {
            for _ in 0..yields {
                tokio::task::yield_now().await;
            }
        })
    }

    fn disk_time(&self, dir: Option<&Path>) -> Duration {
        let completion = match dir {
            Some(dir) => self.life.machine.device_of(dir).and_then(|device| device.written_at()),
            None => self.life.served_at.lock().take(),
        };
        // A timer would round up to a millisecond. The rest still delays the disk's next request.
        Duration::from_millis(completion.map_or(0, |time| (time - Instant::now()).as_millis() as u64))
    }

    fn spawn_local(&self, make: Box<dyn FnOnce() -> LocalBoxFuture<'static, ()> + Send>) {
        tokio::task::spawn_local(make());
    }

    fn suspended(&self) -> Duration {
        Duration::ZERO
    }

    fn file_hook(&self) -> Option<Arc<dyn FileHook>> {
        Some(Arc::<Life>::clone(&self.life))
    }

    fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn Listener>> {
        self.life.require()?;
        self.shared.network.listen(self.owner, address)
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
        let life = Arc::clone(&self.life);
        let connecting = self.shared.network.clone().connect(self.owner, address.to_owned());
        // A dead process waits rather than fails, so that it cannot spin for the rest of its turn.
        Box::pin(async move { if life.is_alive() { connecting.await } else { std::future::pending().await } })
    }

    fn listen_unix(&self, path: &Path) -> io::Result<Box<dyn Listener>> {
        self.life.require()?;
        self.shared.network.listen_unix(self.owner, path)
    }

    fn connect_unix(&self, path: &Path) -> io::Result<Box<dyn Socket>> {
        self.life.require()?;
        self.shared.network.connect_unix(self.owner, path)
    }

    fn fault_point(&self, name: &'static str) -> bool {
        let one_in = self.shared.fault_points.lock().get(name).copied().unwrap_or(0);
        let fires = one_in > 0 && self.seed.below(one_in) == 0;
        if fires {
            self.shared.trace.count(name);
        }
        fires
    }

    fn service(&self, id: TypeId) -> Option<Box<dyn Any>> {
        if let Some(provide) = self.services.lock().get(&id) {
            return Some(provide());
        }
        let services = self.shared.services.lock();
        let find = |machine| services.get(&ServiceKey { machine, id });
        find(Some(self.owner.machine)).or_else(|| find(None)).map(|provide| provide())
    }
}
