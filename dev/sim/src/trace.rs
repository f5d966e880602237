//! The record of a run: operations, connections, faults and log lines, each with its virtual time and process.
//!
//! Two runs of one seed must give the same trace. It therefore holds events and lengths, never payloads, real times or
//! addresses in memory.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::hash::{DefaultHasher, Hasher as _};
use std::io::{self, Write as _};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tracing::subscriber::DefaultGuard;
use tracing_subscriber::EnvFilter;

/// Older lines remain only in the digest.
const LINES_MAX: usize = 200_000;
/// The source of events outside processes.
const WORLD: &str = "world";

/// The trace and the counts of faults. Clones share them. Unlike a `World`, it is `Send`, for hooks and services.
#[derive(Clone)]
pub struct Trace {
    state: Arc<Mutex<State>>,
    is_printed: bool,
}

#[derive(Default)]
struct State {
    now: Duration,
    process: Option<Arc<str>>,
    lines: VecDeque<Line>,
    digest: DefaultHasher,
    counts: BTreeMap<String, u64>,
}

struct Line {
    process: Option<Arc<str>>,
    text: String,
}

/// A process's share of one step.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Turn {
    pub(crate) now: Duration,
    pub(crate) process: Arc<str>,
}

impl Trace {
    /// If `is_printed`, each line also goes to standard output, with the details.
    pub(crate) fn new(is_printed: bool) -> Self {
        Self { state: Arc::default(), is_printed }
    }

    /// Returns the virtual time since the world began.
    pub fn now(&self) -> Duration {
        self.state.lock().now
    }

    /// Adds an event.
    pub fn record(&self, event: fmt::Arguments<'_>) {
        // Formatting runs foreign code, which may log or panic, so it precedes the lock.
        self.append(&event.to_string(), true);
    }

    /// Counts a fault that has taken effect, for the coverage report.
    pub fn count(&self, fault: &'static str) {
        self.tally(fault.to_owned());
        self.record(format_args!("fault {fault}"));
    }

    /// Counts any other event for the coverage report.
    pub(crate) fn tally(&self, event: String) {
        *self.state.lock().counts.entry(event).or_default() += 1;
    }

    /// Returns how often each fault has taken effect.
    pub fn counts(&self) -> BTreeMap<String, u64> {
        self.state.lock().counts.clone()
    }

    /// Returns a hash of all events, without the details.
    pub fn digest(&self) -> u64 {
        self.state.lock().digest.finish()
    }

    /// Returns the last `count` events, one on each line.
    pub fn tail(&self, count: usize) -> String {
        let state = self.state.lock();
        state.lines.iter().skip(state.lines.len().saturating_sub(count)).map(|line| line.text.as_str()).collect()
    }

    /// Returns the events of all processes that have run on the named machine, including their logs.
    pub fn log_of(&self, machine: &str) -> String {
        let prefix = format!("{machine}/");
        self.log_where(|process| process.starts_with(&prefix))
    }

    /// Returns the events of the processes whose names `is_chosen` accepts, including their logs.
    pub fn log_where(&self, is_chosen: impl Fn(&str) -> bool) -> String {
        let is_wanted = |line: &&Line| line.process.as_deref().is_some_and(&is_chosen);
        self.state.lock().lines.iter().filter(is_wanted).map(|line| line.text.as_str()).collect()
    }

    /// Returns about how many bytes of memory the events occupy.
    pub(crate) fn heap_bytes(&self) -> usize {
        let lines = &self.state.lock().lines;
        lines.capacity() * size_of::<Line>() + lines.iter().map(|line| line.text.capacity()).sum::<usize>()
    }

    /// Prints an event that is too frequent to keep.
    pub(crate) fn detail(&self, event: fmt::Arguments<'_>) {
        if self.is_printed {
            self.append(&event.to_string(), false);
        }
    }

    pub(crate) fn set_now(&self, now: Duration) {
        self.state.lock().now = now;
    }

    /// Sets the process to which the following events belong.
    pub(crate) fn set_process(&self, process: Option<Arc<str>>) {
        self.state.lock().process = process;
    }

    /// Returns the turn in progress.
    pub(crate) fn turn(&self) -> Option<Turn> {
        let state = self.state.lock();
        state.process.clone().map(|process| Turn { now: state.now, process })
    }

    /// Records this thread's log until the guard is dropped. `filter` has the syntax of `RUST_LOG`.
    pub(crate) fn capture_log(&self, filter: &str) -> DefaultGuard {
        let trace = self.clone();
        let lines = tracing_subscriber::fmt()
            .with_env_filter(EnvFilter::new(filter))
            .with_ansi(false)
            .without_time()
            .with_writer(move || LogWriter(trace.clone()));
        tracing::subscriber::set_default(lines.finish())
    }

    fn append(&self, event: &str, is_kept: bool) {
        let mut state = self.state.lock();
        let process = state.process.clone();
        let source = process.as_deref().unwrap_or(WORLD);
        let text = format!("{:>4}.{:03} {source:<10} {event}\n", state.now.as_secs(), state.now.subsec_millis());
        if self.is_printed {
            // A closed pipe must not change the run.
            let _printed = io::stdout().write_all(text.as_bytes());
        }
        if is_kept {
            state.digest.write(text.as_bytes());
            if state.lines.len() == LINES_MAX {
                state.lines.pop_front();
            }
            state.lines.push_back(Line { process, text });
        }
    }
}

/// Receives one whole log line in each write.
struct LogWriter(Trace);

impl io::Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.append(String::from_utf8_lossy(line).trim(), true);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
