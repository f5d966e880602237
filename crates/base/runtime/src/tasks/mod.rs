//! Named, supervised tasks.
//!
//! Tasks belong to a tree of groups. Each task declares whether its error is fatal. A panic always triggers a graceful
//! shutdown of the process, because it may have left shared state inconsistent. Closing a group cancels its tasks and
//! those of its children, waits for them, and names any that did not exit.

mod blocking;
mod dormant;
mod output;
mod parallel;
mod producer;
mod report;
mod shutdown;
mod worker;

use std::any::Any;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Waker};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use thiserror::Error;
use tokio::sync::{Notify, mpsc};
use tracing::{Instrument, Span, error, error_span, warn};

pub use self::blocking::{blocking, blocking_future, blocking_unless};
use self::dormant::Dormant;
pub use self::output::TaskOutput;
pub use self::parallel::map_in_parallel;
pub use self::producer::{producer_channel, send_blocking};
use self::report::Reports;
pub use self::report::{StepError, TaskReport, TaskReporter};
pub use self::shutdown::Shutdown;
pub use self::worker::Worker;
use crate::{Clock, host};

/// What to do when a task returns an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnError {
    /// Shut the process down gracefully by cancelling the root group.
    Exit,
    /// Log the error and continue.
    Log,
}

/// The task failure that caused the process to shut down.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("task {task} failed: {reason}")]
pub struct TaskFailure {
    /// The task's path, including its groups.
    pub task: String,
    /// The error chain or panic message.
    pub reason: String,
}

/// Tasks were still running when the deadline of [`Tasks::close`] expired.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("still running after {deadline:?}: {}", names.join(", "))]
pub struct CloseTimeout {
    /// The deadline that expired.
    pub deadline: Duration,
    /// The paths of the running tasks.
    pub names: Vec<String>,
}

/// A group of tasks. Clones share the group.
#[derive(Clone, derive_more::Debug)]
#[debug("Tasks {{ path: {:?}, running: {:?} }}", group.path, self.running())]
pub struct Tasks {
    group: Arc<Group>,
}

struct Group {
    path: String,
    shutdown: Shutdown,
    parent: Option<Arc<Group>>,
    process: Arc<Process>,
    running: Mutex<BTreeMap<u64, Arc<str>>>,
    idle: Notify,
}

/// State shared by all groups of a tree.
#[derive(Default)]
struct Process {
    shutdown: Shutdown,
    failure: OnceLock<TaskFailure>,
    started: AtomicU64,
    reports: Reports,
}

/// Registers a task in its group and all ancestors until dropped.
struct Registration {
    group: Arc<Group>,
    number: u64,
    name: Arc<str>,
    on_error: OnError,
}

impl Tasks {
    /// Creates a root group.
    pub fn new(name: &str) -> Self {
        let process = Arc::<Process>::default();
        Self { group: Arc::new(Group::new(name.to_owned(), process.shutdown.clone(), None, process)) }
    }

    /// Creates a child group that can be closed on its own.
    pub fn child(&self, name: &str) -> Self {
        let path = format!("{}/{name}", self.group.path);
        let parent = Some(Arc::clone(&self.group));
        let group = Group::new(path, self.group.shutdown.child(), parent, Arc::clone(&self.group.process));
        Self { group: Arc::new(group) }
    }

    /// Returns this group's shutdown signal.
    pub fn shutdown(&self) -> Shutdown {
        self.group.shutdown.clone()
    }

    /// Returns the first fatal task failure, if any.
    pub fn failure(&self) -> Option<TaskFailure> {
        self.group.process.failure.get().cloned()
    }

    /// Returns the paths of the running tasks in this group and its descendants.
    pub fn running(&self) -> Vec<String> {
        self.group.running.lock().values().map(ToString::to_string).collect()
    }

    /// Adds a report to [`Self::reports`], which stays until the reporter is dropped.
    pub fn reporter(&self, name: &str, clock: Clock) -> TaskReporter {
        let process = &self.group.process;
        TaskReporter::new(Arc::clone(&process.reports), process.started.fetch_add(1, Ordering::Relaxed), name, clock)
    }

    /// Returns the reports of all groups of the tree, ordered by name.
    pub fn reports(&self) -> Vec<TaskReport> {
        let mut reports: Vec<_> = self.group.process.reports.lock().values().cloned().collect();
        reports.sort_by(|left, right| left.name.cmp(&right.name));
        reports
    }

    /// Spawns a task. Tasks are never aborted, so it must watch [`Tasks::shutdown`] itself.
    pub fn spawn(&self, name: &str, on_error: OnError, future: impl Future<Output: TaskOutput> + Send + 'static) {
        self.spawn_boxed(name, on_error, Box::pin(future));
    }

    /// Takes a trait object so that this and Tokio's task code are not compiled again for every caller.
    #[expect(clippy::disallowed_methods, reason = "this is the approved wrapper")]
    fn spawn_boxed<T: TaskOutput + 'static>(&self, name: &str, on_error: OnError, future: BoxFuture<'static, T>) {
        let registration = Registration::new(&self.group, name, on_error);
        let span = registration.span();
        let task = async move { registration.finish(AssertUnwindSafe(future).catch_unwind().await) };
        tokio::spawn(task.boxed().instrument(span));
    }

    /// Runs a future on the calling thread until it first waits, and the rest of it as a task. Must be called within a Tokio
    /// runtime's context.
    pub fn start(&self, name: &str, mut future: BoxFuture<'static, ()>) {
        let dormant = Dormant::new();
        let waker = Waker::from(Arc::clone(&dormant));
        if future.poll_unpin(&mut Context::from_waker(&waker)).is_ready() {
            return;
        }
        let registration = Registration::new(&self.group, name, OnError::Log);
        let span = registration.span();
        let task = async move { registration.finish(AssertUnwindSafe(future).catch_unwind().await) };
        dormant.spawn_when_woken(task.instrument(span).boxed());
    }

    /// Spawns short blocking work on the blocking pool.
    pub fn spawn_blocking<F, T>(&self, name: &str, on_error: OnError, work: F)
    where
        F: FnOnce() -> T + Send + 'static,
        T: TaskOutput,
    {
        let registration = Registration::new(&self.group, name, on_error);
        blocking::spawn(move || registration.run(work));
    }

    /// Runs a worker on a dedicated thread or, in a simulation, as a task.
    pub fn spawn_worker<W: Worker>(
        &self,
        name: &str,
        on_error: OnError,
        worker: W,
        queue: mpsc::Receiver<W::Command>,
    ) -> std::io::Result<()> {
        let Some(host) = host::current() else { return self.spawn_thread(name, on_error, move || worker.run(queue)) };
        self.spawn(name, on_error, worker::simulate(host, worker, queue));
        Ok(())
    }

    /// Spawns long-lived blocking work on a dedicated thread. A simulation cannot control it, so prefer [`Self::spawn_worker`].
    pub fn spawn_thread<F, T>(&self, name: &str, on_error: OnError, work: F) -> std::io::Result<()>
    where
        F: FnOnce() -> T + Send + 'static,
        T: TaskOutput,
    {
        let registration = Registration::new(&self.group, name, on_error);
        std::thread::Builder::new().name(name.to_owned()).spawn(move || registration.run(work)).map(drop)
    }

    /// Cancels this group and its descendants and waits for their tasks to exit. Calling it from one of those tasks
    /// always times out.
    ///
    /// # Errors
    /// [`CloseTimeout`] names the tasks still running at the deadline; they are not aborted.
    pub async fn close(&self, deadline: Duration) -> Result<(), CloseTimeout> {
        self.group.shutdown.cancel();
        let ended = tokio::time::timeout(deadline, self.wait_idle()).await;
        ended.map_err(|_| CloseTimeout { deadline, names: self.running() })
    }

    /// Waits until this group and its descendants have no running tasks, without cancelling them.
    pub async fn wait_idle(&self) {
        loop {
            let idle = self.group.idle.notified();
            if self.group.running.lock().is_empty() {
                return;
            }
            idle.await;
        }
    }
}

impl Group {
    fn new(path: String, shutdown: Shutdown, parent: Option<Arc<Self>>, process: Arc<Process>) -> Self {
        Self { path, shutdown, parent, process, running: Mutex::default(), idle: Notify::new() }
    }

    fn with_ancestors(self: &Arc<Self>) -> impl Iterator<Item = &Arc<Self>> {
        std::iter::successors(Some(self), |group| group.parent.as_ref())
    }
}

impl Registration {
    fn new(group: &Arc<Group>, name: &str, on_error: OnError) -> Self {
        let number = group.process.started.fetch_add(1, Ordering::Relaxed);
        let name: Arc<str> = format!("{}/{name}", group.path).into();
        for group in group.with_ancestors() {
            group.running.lock().insert(number, Arc::clone(&name));
        }
        Self { group: Arc::clone(group), number, name, on_error }
    }

    fn span(&self) -> Span {
        error_span!("task", name = %self.name)
    }

    fn run<T: TaskOutput>(self, work: impl FnOnce() -> T) {
        let outcome = self.span().in_scope(|| catch_unwind(AssertUnwindSafe(work)));
        self.finish(outcome);
    }

    fn finish<T: TaskOutput>(self, outcome: Result<T, Box<dyn Any + Send>>) {
        match (outcome.map(T::failure), self.on_error) {
            (Ok(None), _) => {}
            (Ok(Some(reason)), OnError::Log) => warn!(%reason, "task failed"),
            (Ok(Some(reason)), OnError::Exit) => self.fail_process(reason),
            (Err(panic), _) => self.fail_process(format!("panic: {}", panic_message(panic.as_ref()))),
        }
    }

    fn fail_process(&self, reason: String) {
        error!(task = %self.name, %reason, "shutting down because a task failed");
        let _ = self.group.process.failure.set(TaskFailure { task: self.name.to_string(), reason });
        self.group.process.shutdown.cancel();
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        for group in self.group.with_ancestors() {
            let mut running = group.running.lock();
            running.remove(&self.number);
            if running.is_empty() {
                group.idle.notify_waiters();
            }
        }
    }
}

fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEADLINE: Duration = Duration::from_secs(1);

    async fn wait_for(shutdown: Shutdown) {
        shutdown.cancelled().await;
    }

    async fn broken() {
        panic!("index out of range");
    }

    #[tokio::test(start_paused = true)]
    async fn close_waits_for_child_groups() {
        let root = Tasks::new("node");
        let child = root.child("blocks");
        child.spawn("writer", OnError::Exit, wait_for(child.shutdown()));
        assert_eq!(root.running(), ["node/blocks/writer"]);
        assert_eq!(root.close(DEADLINE).await, Ok(()));
        assert!(root.running().is_empty() && child.running().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn close_names_stuck_tasks() {
        let root = Tasks::new("node");
        root.child("raft").spawn("ticker", OnError::Log, std::future::pending::<()>());
        root.spawn("server", OnError::Log, wait_for(root.shutdown()));
        let names = vec!["node/raft/ticker".to_owned()];
        assert_eq!(root.close(DEADLINE).await, Err(CloseTimeout { deadline: DEADLINE, names }));
    }

    #[tokio::test]
    async fn fatal_error_cancels_all_groups() {
        let root = Tasks::new("node");
        let raft = root.child("raft");
        let blocks = root.child("blocks");
        raft.spawn("core", OnError::Exit, async { Err::<(), _>(std::io::Error::other("disk gone")) });
        blocks.shutdown().cancelled().await;
        let failure = TaskFailure { task: "node/raft/core".to_owned(), reason: "disk gone".to_owned() };
        assert_eq!(blocks.failure(), Some(failure));
    }

    #[tokio::test]
    async fn logged_error_cancels_nothing() {
        let root = Tasks::new("node");
        root.spawn("connection", OnError::Log, async { Err::<(), _>("reset") });
        root.wait_idle().await;
        assert!(!root.shutdown().is_cancelled());
        assert_eq!(root.failure(), None);
    }

    #[tokio::test]
    async fn started_future_becomes_a_task_when_it_is_woken() {
        let root = Tasks::new("mount");
        let alive = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
        root.start("ready", async {}.boxed());
        root.start("waiting", wait_for(root.shutdown()).boxed());
        assert_eq!(root.running(), ["mount/waiting"]);
        assert_eq!(alive(), 0);
        root.shutdown().cancel();
        assert_eq!(alive(), 1);
        root.wait_idle().await;
    }

    #[tokio::test]
    async fn started_future_may_be_woken_during_its_first_poll() {
        let root = Tasks::new("mount");
        root.start("yielding", tokio::task::yield_now().boxed());
        assert_eq!(root.close(DEADLINE).await, Ok(()));
    }

    #[tokio::test]
    async fn panic_is_always_fatal() {
        let root = Tasks::new("node");
        root.spawn("connection", OnError::Log, broken());
        root.shutdown().cancelled().await;
        assert_eq!(root.failure().map(|failure| failure.reason), Some("panic: index out of range".to_owned()));
        assert_eq!(root.close(DEADLINE).await, Ok(()));
    }

    #[tokio::test]
    async fn close_does_not_affect_siblings() {
        let root = Tasks::new("node");
        let raft = root.child("raft");
        let blocks = root.child("blocks");
        raft.spawn("core", OnError::Exit, wait_for(raft.shutdown()));
        blocks.spawn("writer", OnError::Exit, wait_for(blocks.shutdown()));
        assert_eq!(raft.close(DEADLINE).await, Ok(()));
        assert_eq!(root.running(), ["node/blocks/writer"]);
    }

    #[tokio::test]
    async fn close_waits_for_threads_and_blocking_work() {
        let root = Tasks::new("node");
        let (release, released) = std::sync::mpsc::sync_channel::<()>(0);
        root.spawn_thread("sync", OnError::Exit, move || released.recv().map_err(|error| error.to_string())).unwrap();
        root.spawn_blocking("scrub", OnError::Log, || ());
        assert!(root.running().contains(&"node/sync".to_owned()));
        release.send(()).unwrap();
        assert_eq!(root.close(DEADLINE).await, Ok(()));
        assert_eq!(root.failure(), None);
    }
}
