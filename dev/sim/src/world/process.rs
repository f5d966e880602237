//! A simulated process: a paused Tokio runtime that runs for one step at a time.
//!
//! The runtime has no I/O driver, so the use of a real socket panics.

use std::any::{Any, TypeId};
use std::cell::{Cell, RefCell};
use std::ffi::CString;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};
use tokio::task::{JoinHandle, LocalSet};

use super::host::{Life, ProcessHost};
use super::{Machine, World};
use crate::interpose::{self, Identity};
use crate::net::Owner;

/// The handle of a process whose main function returns `T`. Dropping it leaves the process running.
pub struct Process<T> {
    world: World,
    control: Rc<Control>,
    result: Rc<Cell<Option<T>>>,
}

/// A process as the scheduler sees it.
pub(super) struct Control {
    /// `MACHINE/PID`.
    name: Arc<str>,
    identity: Identity,
    host: Arc<ProcessHost>,
    is_paused: Cell<bool>,
    /// The time that the runtime's clock has reached.
    clock: Cell<Duration>,
    /// `None` once the process has ended.
    executor: RefCell<Option<Executor>>,
    on_exit: Cell<Option<Box<dyn FnOnce()>>>,
}

struct Executor {
    main: JoinHandle<()>,
    local: LocalSet,
    runtime: Runtime,
}

impl<T: 'static> Process<T> {
    pub(super) fn spawn(
        world: &World,
        machine: &Machine,
        variables: &[(&str, String)],
        main: impl Future<Output = T> + 'static,
    ) -> Self {
        let result = Rc::new(Cell::new(None));
        let slot = Rc::clone(&result);
        let main = Box::pin(async move { slot.set(Some(main.await)) });
        let control = Rc::new(Control::new(world, machine, variables, main));
        world.0.processes.borrow_mut().push(Rc::clone(&control));
        Self { world: world.clone(), control, result }
    }
}

impl<T> Process<T> {
    /// Returns `MACHINE/PID`, as in the trace.
    pub fn name(&self) -> &str {
        &self.control.name
    }

    /// Like [`World::provide`], for this process alone.
    pub fn provide<S: ?Sized + Send + Sync + 'static>(&self, service: Arc<S>) {
        let provider = move || -> Box<dyn Any> { Box::new(Arc::clone(&service)) };
        self.control.host.services.lock().insert(TypeId::of::<Arc<S>>(), Box::new(provider));
    }

    /// Stops scheduling the process, as SIGSTOP does. Its sockets still receive.
    pub fn pause(&self) {
        self.world.record(format_args!("{} is paused", self.name()));
        self.control.is_paused.set(true);
    }

    /// Schedules the process again. Its timers that have expired meanwhile fire at once.
    pub fn resume(&self) {
        self.world.record(format_args!("{} is resumed", self.name()));
        self.control.is_paused.set(false);
    }

    /// Ends the process, as SIGKILL does.
    ///
    /// `between` runs when its sockets are closed and its file operations fail, but before its tasks are dropped. That is the
    /// moment to copy its files, because closing RocksDB flushes it. `between` also runs if the process has already ended.
    ///
    /// # Panics
    /// The caller is a simulated process.
    pub fn kill(&self, between: impl FnOnce()) {
        assert!(!interpose::is_in_process(), "a simulated process cannot kill a process");
        if self.is_running() {
            self.world.record(format_args!("{} is killed", self.name()));
        }
        self.control.cut_off();
        between();
        self.control.end();
    }

    /// Returns whether the process has neither returned nor been killed.
    pub fn is_running(&self) -> bool {
        self.control.is_running()
    }

    /// Returns the number of tasks that have not ended, without those from `spawn_local`.
    pub(crate) fn task_count(&self) -> usize {
        self.control.executor.borrow().as_ref().map_or(0, |executor| executor.runtime.metrics().num_alive_tasks())
    }

    /// Takes the result of the main function, if it has returned.
    pub fn try_result(&self) -> Option<T> {
        self.result.take()
    }

    /// Runs `work` as this process, within its Tokio runtime, between steps.
    pub(crate) fn enter<R>(&self, work: impl FnOnce() -> R) -> R {
        let executor = self.control.executor.borrow();
        let executor = executor.as_ref().expect("the process is running");
        let _runtime = executor.runtime.enter();
        let _local = executor.local.enter();
        self.control.enter(work)
    }

    /// Sets what runs, outside any process, after this one has ended by itself.
    pub(crate) fn on_exit(&self, action: impl FnOnce() + 'static) {
        self.control.on_exit.set(Some(Box::new(action)));
    }
}

impl Control {
    fn new(world: &World, machine: &Machine, variables: &[(&str, String)], main: LocalBoxFuture<'static, ()>) -> Self {
        let pid = world.new_pid();
        let name: Arc<str> = format!("{}/{pid}", machine.name()).into();
        world.record(format_args!("{name} starts"));
        let host = ProcessHost {
            owner: Owner { machine: machine.id(), pid },
            life: Arc::new(Life::new(machine)),
            seed: world.seed(&name),
            shared: Arc::clone(&world.0.shared),
            services: Mutex::default(),
        };
        let variables = environment(world, machine, variables);
        Self {
            name,
            identity: Identity {
                pid,
                variables,
                clock_offset: machine.clock_offset(),
                skipped: Cell::new(machine.skipped()),
            },
            host: Arc::new(host),
            is_paused: Cell::new(false),
            clock: Cell::new(world.now()),
            executor: RefCell::new(Some(Executor::new(main))),
            on_exit: Cell::new(None),
        }
    }

    pub(super) fn is_running(&self) -> bool {
        // It is borrowed only during its own turn.
        !self.executor.try_borrow().is_ok_and(|executor| executor.is_none())
    }

    /// Runs the process from the time `now` for `length`, or until it exits.
    pub(super) fn take_turn(&self, now: Duration, length: Duration) {
        if self.is_paused.get() || !self.host.life.is_alive() {
            return;
        }
        let skipped = self.host.life.machine.skipped();
        let missed = (now - self.clock.replace(now + length)) + (skipped - self.identity.skipped.replace(skipped));
        let run = || self.executor.borrow_mut().as_mut().is_some_and(|executor| executor.run(missed, length));
        // A process that has lost power may run on to the end of its turn, but it cannot exit.
        if self.enter(run) && self.host.life.is_alive() {
            self.host.shared.trace.record(format_args!("{} exits", self.name));
            let on_exit = self.on_exit.take();
            self.end();
            if let Some(action) = on_exit {
                action();
            }
        }
    }

    /// Makes the process's further actions ineffective.
    pub(super) fn cut_off(&self) {
        self.host.life.end();
        self.host.shared.network.with(|state| state.close_process(self.host.owner));
    }

    /// Drops all tasks. Their destructors run as this process.
    pub(super) fn end(&self) {
        drop(self.on_exit.take());
        if let Some(executor) = self.executor.take() {
            self.enter(|| executor.shut_down());
            self.cut_off();
        }
    }

    fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        let trace = &self.host.shared.trace;
        trace.set_process(Some(Arc::clone(&self.name)));
        let _entered = runtime::host::enter(Arc::<ProcessHost>::clone(&self.host));
        let result = self.identity.assume(work);
        let drawn = interpose::take_random_bytes();
        if drawn > 0 {
            trace.detail(format_args!("draws {drawn} random bytes"));
        }
        trace.set_process(None);
        result
    }
}

impl Executor {
    fn new(main: LocalBoxFuture<'static, ()>) -> Self {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        let local = LocalSet::new();
        Self {
            main: local.spawn_local(main),
            local,
            runtime: runtime.expect("a runtime without I/O needs no resources"),
        }
    }

    /// Returns whether the main function has ended. Tokio runs every ready task before it advances its clock.
    fn run(&mut self, missed: Duration, length: Duration) -> bool {
        let Self { main, local, runtime } = self;
        // This lets ordinary tasks call `spawn_local` too.
        let _local = local.enter();
        runtime.block_on(async {
            if !missed.is_zero() {
                // A sleep would instead fire each missed timer at its proper time.
                tokio::time::advance(missed).await;
            }
            local.run_until(tokio::time::timeout(length, main)).await.is_ok()
        })
    }

    fn shut_down(self) {
        let Self { main, local, runtime } = self;
        let entered = runtime.enter();
        drop(main);
        drop(local);
        drop(entered);
        drop(runtime);
    }
}

fn environment(world: &World, machine: &Machine, variables: &[(&str, String)]) -> Vec<(CString, CString)> {
    let defaults = [
        ("HOME", machine.dir().display().to_string()),
        ("TMPDIR", world.0.dir.temporary().display().to_string()),
        ("TZ", "UTC".to_owned()),
        ("HOLDFAST_TEST_WEAK_PASSPHRASES", "1".to_owned()),
    ];
    let convert = |text: &str| CString::new(text).expect("a variable contains no NUL");
    defaults.iter().chain(variables).map(|(name, value)| (convert(name), convert(value))).collect()
}
