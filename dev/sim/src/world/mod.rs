//! Machines, processes and virtual time.
//!
//! A step gives each process a turn of the same length, in seeded order, and then delivers the bytes that are due. Steps are
//! 1 ms while the network is busy, and otherwise double up to 16 ms. Tokio's timers are exact. The system clocks and
//! [`World::now`] move only between steps.

mod dir;
mod host;
mod machine;
mod process;
mod thread;

use std::any::{Any, TypeId};
use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use runtime::Seed;
use runtime::host::Socket;

use self::dir::RunDir;
pub(crate) use self::host::STALL;
use self::host::{ServiceKey, Shared};
pub use self::machine::Machine;
use self::process::Control;
pub use self::process::Process;
pub use self::thread::Options;
use crate::net::{Network, Owner};
use crate::{Trace, interpose};

/// The resolution of Tokio's timers.
const STEP_MIN: Duration = Duration::from_millis(1);
const STEP_MAX: Duration = Duration::from_millis(16);
/// Lower process IDs have a meaning of their own.
const FIRST_PID: u32 = 100;
/// Owns the sockets that a test opens outside any process.
const TEST_PID: u32 = 1;

/// Why a run has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The check that failed.
    pub checker: &'static str,
    /// What it found.
    pub message: String,
}

impl Failure {
    /// Creates a failure.
    pub fn new(checker: &'static str, message: impl ToString) -> Self {
        Self { checker, message: message.to_string() }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.checker, self.message)
    }
}

impl std::error::Error for Failure {}

/// A set of machines on one network and one virtual clock. Clones share it.
#[derive(Clone)]
pub struct World(Rc<Inner>);

struct Inner {
    seed: Seed,
    order: Seed,
    shared: Arc<Shared>,
    processes: RefCell<Vec<Rc<Control>>>,
    next_pid: Cell<u32>,
    next_step: Cell<Duration>,
    is_panic_reported: Cell<bool>,
    dir: RunDir,
}

impl World {
    /// Runs `test` in a new world, and then kills all its processes.
    ///
    /// Runs of one seed share a directory, so they wait for each other. Only the first world of a real process is repeatable,
    /// because Tokio's seeds depend on a global counter.
    ///
    /// # Panics
    /// `test` has panicked, or a simulated process has and [`World::check`] has not reported it.
    pub fn run<T: Send>(seed: u64, test: impl FnOnce(&World) -> T + Send) -> T {
        Self::run_with(&Options::new(seed), test)
    }

    /// Like [`World::run`], with options.
    pub fn run_with<T: Send>(options: &Options, test: impl FnOnce(&World) -> T + Send) -> T {
        thread::run(options, test)
    }

    fn new(seed: u64, dir: RunDir, trace: Trace) -> Self {
        let seed = Seed::fixed(seed);
        let network = Network::new(seed.child("network"), trace.clone());
        Self(Rc::new(Inner {
            order: seed.child("order"),
            seed: seed.child("named"),
            shared: Arc::new(Shared { network, trace, services: Mutex::default(), fault_points: Mutex::default() }),
            processes: RefCell::default(),
            next_pid: Cell::new(FIRST_PID),
            next_step: Cell::new(STEP_MIN),
            is_panic_reported: Cell::new(false),
            dir,
        }))
    }

    /// Returns a source of randomness that depends only on the world's seed and `name`. Each call starts it from the beginning.
    pub fn seed(&self, name: &str) -> Seed {
        self.0.seed.child(name)
    }

    /// Returns the virtual time at which the current step began.
    pub fn now(&self) -> Duration {
        interpose::now()
    }

    /// Returns the directory that holds those of the machines.
    pub fn dir(&self) -> &Path {
        self.0.dir.path()
    }

    /// Returns the trace.
    pub fn trace(&self) -> &Trace {
        &self.0.shared.trace
    }

    /// Adds an event to the trace.
    pub fn record(&self, event: fmt::Arguments<'_>) {
        self.trace().record(event);
    }

    /// Counts a fault that has taken effect, for the coverage report.
    pub fn count(&self, fault: &'static str) {
        self.trace().count(fault);
    }

    /// Adds a machine with an empty directory.
    ///
    /// # Panics
    /// Another machine has the name.
    pub fn add_machine(&self, name: &str) -> Machine {
        let dir = self.dir().join(name);
        std::fs::create_dir_all(&dir).expect("the world's directory is writable");
        Machine::new(name, dir, self.0.shared.network.clone(), self.trace().clone())
    }

    /// Starts a process, which ends with all its tasks when `main` returns.
    ///
    /// Its environment is `variables`, with defaults for `HOME`, `TMPDIR`, `TZ` and `HOLDFAST_TEST_WEAK_PASSPHRASES`. Only code
    /// inside `main` runs as the process, so create clients, timers and `Files` there.
    pub fn spawn<T: 'static>(
        &self,
        machine: &Machine,
        variables: &[(&str, String)],
        main: impl Future<Output = T> + 'static,
    ) -> Process<T> {
        self.0.next_step.set(STEP_MIN);
        Process::spawn(self, machine, variables, main)
    }

    /// Advances the world until `process` returns.
    ///
    /// # Errors
    /// Any process has panicked, or this one was killed or has not returned within `limit`. It is then killed.
    pub fn wait<T>(&self, process: Process<T>, limit: Duration) -> Result<T, Failure> {
        let waited = self.advance_until(process.name(), limit, || !process.is_running());
        process.kill(|| ());
        waited?;
        process.try_result().ok_or_else(|| Failure::new("exit", format!("{} has no result", process.name())))
    }

    /// Advances the world until `is_done`, which is asked between steps. `what` names the wait in an error.
    ///
    /// # Errors
    /// A process has panicked, or `limit` has passed.
    pub fn advance_until(&self, what: &str, limit: Duration, mut is_done: impl FnMut() -> bool) -> Result<(), Failure> {
        let deadline = self.now().saturating_add(limit);
        loop {
            thread::first_panic().map_or(Ok(()), Err)?;
            if is_done() {
                return Ok(());
            }
            if self.now() >= deadline {
                return Err(Failure::new("timeout", format!("still waiting for {what} after {limit:?}")));
            }
            self.step(deadline);
        }
    }

    /// Advances the world by `time`, rounded up to a millisecond.
    pub fn advance(&self, time: Duration) {
        let deadline = self.now() + time;
        while self.now() < deadline {
            self.step(deadline);
        }
    }

    /// Checks that no process has panicked.
    ///
    /// # Errors
    /// The first panic.
    pub fn check(&self) -> Result<(), Failure> {
        let panic = thread::first_panic();
        self.0.is_panic_reported.set(panic.is_some());
        panic.map_or(Ok(()), Err)
    }

    /// Makes `runtime::host::service::<T>()` return `service`, on one machine or on all that have none of their own.
    pub fn provide<T: ?Sized + Send + Sync + 'static>(&self, machine: Option<&Machine>, service: Arc<T>) {
        let key = ServiceKey { machine: machine.map(Machine::id), id: TypeId::of::<Arc<T>>() };
        let provider = move || -> Box<dyn Any> { Box::new(Arc::clone(&service)) };
        self.0.shared.services.lock().insert(key, Box::new(provider));
    }

    /// Makes a fault point fire once in `one_in` calls on average, and counts each time. Zero disables it.
    pub fn enable_fault_point(&self, name: &'static str, one_in: u64) {
        self.0.shared.fault_points.lock().insert(name, one_in);
    }

    /// Holds all traffic in one direction, including what is in flight.
    pub fn hold(&self, from: &Machine, to: &Machine) {
        self.record(format_args!("the link from {from:?} to {to:?} is held"));
        self.0.shared.network.with(|state| state.routes.set_held(from.id(), to.id(), true));
    }

    /// Lets the traffic in one direction pass again.
    pub fn release(&self, from: &Machine, to: &Machine) {
        self.record(format_args!("the link from {from:?} to {to:?} is released"));
        self.0.shared.network.with(|state| state.routes.set_held(from.id(), to.id(), false));
    }

    /// Makes traffic in one direction take between one and two times `latency`. See [`crate::DEFAULT_LATENCY`].
    pub fn set_latency(&self, from: &Machine, to: &Machine, latency: Duration) {
        self.record(format_args!("the link from {from:?} to {to:?} has a latency of {latency:?}"));
        self.0.shared.network.with(|state| state.routes.set_latency(from.id(), to.id(), latency));
    }

    /// Limits what each machine can send to others, and separately what it can receive, in bytes per second. `None` lifts the limit.
    pub fn set_link_rate(&self, bytes_per_second: Option<u64>) {
        self.record(format_args!("the links have a rate of {bytes_per_second:?} bytes per second"));
        self.0.shared.network.with(|state| state.links.set_rate(bytes_per_second));
    }

    /// Gives one machine's link another rate than [`Self::set_link_rate`] does, in bytes per second.
    pub fn set_link_rate_of(&self, machine: &Machine, bytes_per_second: u64) {
        self.record(format_args!("the link of {machine:?} has a rate of {bytes_per_second} bytes per second"));
        self.0.shared.network.with(|state| state.links.set_own_rate(machine.id(), bytes_per_second));
    }

    /// Returns how many bytes one machine has written to its connections with another, including those of TLS.
    pub fn sent_bytes(&self, from: &Machine, to: &Machine) -> u64 {
        self.0.shared.network.with(|state| state.links.sent(from.id(), to.id()))
    }

    /// Connects on behalf of the test itself: from a machine, or else from the one that listens on the port.
    pub(crate) fn connect(
        &self,
        from: Option<&Machine>,
        to: SocketAddr,
    ) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
        let network = self.0.shared.network.clone();
        let machine = from.map(Machine::id).or_else(|| network.with(|state| state.machine_with_port(to.port())));
        Box::pin(async move {
            let machine = machine.ok_or(io::ErrorKind::ConnectionRefused)?;
            network.connect(Owner { machine, pid: TEST_PID }, to.to_string()).await
        })
    }

    fn new_pid(&self) -> u32 {
        self.0.next_pid.replace(self.0.next_pid.get() + 1)
    }

    fn step(&self, deadline: Duration) {
        assert!(!interpose::is_in_process(), "a simulated process cannot advance the world");
        let now = self.now();
        let network = &self.0.shared.network;
        let wanted = self.0.next_step.get().min(network.with(|state| state.idle_time())).min(deadline - now);
        let length = Duration::new(0, wanted.subsec_millis() * 1_000_000).max(STEP_MIN);
        self.0.next_step.set(STEP_MAX.min(length * 2));
        for process in self.shuffled_processes() {
            process.take_turn(now, length);
        }
        interpose::set_now(now + length);
        self.trace().set_now(now + length);
        network.with(|state| state.deliver(now + length));
    }

    fn shuffled_processes(&self) -> Vec<Rc<Control>> {
        let mut processes = self.0.processes.borrow_mut();
        processes.retain(|process| process.is_running());
        for count in 2..=processes.len() {
            processes.swap(count - 1, self.0.order.below(count as u64) as usize);
        }
        processes.clone()
    }

    /// Kills all processes, which also drops their references to the world.
    fn end(&self) {
        self.record(format_args!("the world ends"));
        let processes = self.0.processes.take();
        processes.iter().for_each(|process| process.cut_off());
        processes.iter().for_each(|process| process.end());
    }
}
