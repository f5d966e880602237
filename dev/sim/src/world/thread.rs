//! The thread on which a world runs, its watchdog, and the panics of its processes.

use std::cell::RefCell;
use std::panic::{self, AssertUnwindSafe, PanicHookInfo};
use std::path::Path;
use std::sync::Once;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;

use super::dir::{ROOT, RunDir};
use super::{Failure, World};
use crate::{Trace, interpose};

/// Unoptimized futures are large, and all processes share this stack.
const STACK_BYTES: usize = 64 << 20;
/// Computation takes no virtual time, so a task that spins would stop the world. This real time ends such a run.
const TURN_TIMEOUT: Duration = Duration::from_secs(60);
/// The events that a failed test prints.
const TAIL_LINES: usize = 200;

thread_local! {
    /// The first panic in a process. Tokio and `runtime::Tasks` catch panics, so only the hook sees all of them.
    static PANIC: RefCell<Option<Failure>> = const { RefCell::new(None) };
}

/// How to run a world. Only the seed affects what happens in it.
#[derive(Clone, Debug)]
pub struct Options {
    /// The source of all randomness.
    pub seed: u64,
    /// Whether to print the trace to standard output, with socket writes and random draws.
    pub print_trace: bool,
    /// Which log lines enter the trace, in the syntax of `RUST_LOG`.
    pub log: String,
    /// Whether to leave the machines' files in place.
    pub keep_files: bool,
}

impl Options {
    /// The default of [`Self::log`], as on a real node.
    pub const LOG: &str = "info,openraft=error";

    /// Returns the defaults.
    pub fn new(seed: u64) -> Self {
        Self { seed, print_trace: false, log: Self::LOG.to_owned(), keep_files: false }
    }
}

/// Runs `test` on a new thread, whose thread-local generators are not seeded yet.
pub(super) fn run<T: Send>(options: &Options, test: impl FnOnce(&World) -> T + Send) -> T {
    install_panic_hook();
    let dir = RunDir::create(Path::new(ROOT), options.seed, options.keep_files)
        .expect("/dev/shm/holdfast-sim is writable, and has no files of this seed from another user");
    let trace = Trace::new(options.print_trace);
    let (running, finished) = sync_channel::<()>(0);
    let result = std::thread::scope(|scope| {
        let builder = std::thread::Builder::new().name("world".to_owned()).stack_size(STACK_BYTES);
        let thread = builder.spawn_scoped(scope, || {
            let _running = running;
            simulate(options, dir, &trace, test)
        });
        watch(&trace, &finished);
        thread.expect("a thread can be started").join()
    });
    result.unwrap_or_else(|cause| {
        eprintln!("seed {} failed; its trace ends with:\n{}", options.seed, trace.tail(TAIL_LINES));
        panic::resume_unwind(cause)
    })
}

fn simulate<T>(options: &Options, dir: RunDir, trace: &Trace, test: impl FnOnce(&World) -> T) -> T {
    interpose::activate(runtime::Seed::fixed(options.seed).child("libc").u64());
    let _log = trace.capture_log(&options.log);
    let world = World::new(options.seed, dir, trace.clone());
    let result = panic::catch_unwind(AssertUnwindSafe(|| test(&world)));
    // The destructors of the remaining processes may panic too.
    world.end();
    let unreported = first_panic().filter(|_| !world.0.is_panic_reported.get());
    let value = result.unwrap_or_else(|cause| panic::resume_unwind(cause));
    assert_eq!(unreported, None, "a simulated process has panicked");
    value
}

/// Returns when the world's thread has ended. Aborts if one turn outlasts the timeout.
fn watch(trace: &Trace, finished: &Receiver<()>) {
    let mut previous = None;
    while finished.recv_timeout(TURN_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
        let current = trace.turn();
        if let Some(turn) = current.as_ref().filter(|_| current == previous) {
            eprintln!("{}{} is spinning or blocked at {:?}", trace.tail(TAIL_LINES), turn.process, turn.now);
            std::process::abort();
        }
        previous = current;
    }
}

pub(super) fn first_panic() -> Option<Failure> {
    PANIC.with_borrow(Clone::clone)
}

fn install_panic_hook() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            note_panic(info);
            previous(info);
        }));
    });
}

fn note_panic(info: &PanicHookInfo<'_>) {
    if interpose::is_in_process() && first_panic().is_none() {
        let message = format!("at {:?}, process {} {info}", interpose::now(), std::process::id());
        PANIC.set(Some(Failure::new("panic", message)));
    }
}
