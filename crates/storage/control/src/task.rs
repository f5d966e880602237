//! Background loops: a [`Task`] runs until shutdown, and a [`Supervisor`] runs one future for each key that is wanted.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use runtime::{Clock, OnError, Shutdown, TaskReporter, Tasks, error_chain};
use tokio::time::Instant;

const DEFAULT_RETRY_DELAY: Duration = Duration::from_secs(1);
/// A failing task waits at least for the time that it has been failing, divided by this. A short outage thus delays nothing.
const BACKOFF_DIVISOR: u32 = 30;
/// The longest delay that the backoff adds to the recovery from a long outage.
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// A restarted child counts as successful once it has run for this long. A child that hangs times out sooner.
const RECOVERED_AFTER: Duration = Duration::from_secs(90);

/// Background work that proceeds in steps until shutdown.
pub trait Task: Send + 'static {
    /// Why a step fails.
    type Error: Display + Send;

    /// Does some work and returns the delay until the next step. The future is dropped at shutdown.
    fn step(&mut self, clock: &Clock) -> impl Future<Output = Result<Duration, Self::Error>> + Send;

    /// Logs a failed step and returns the delay until the next. The runner extends it while the task keeps failing.
    fn on_error(&self, error: &Self::Error) -> Duration {
        tracing::info!(%error, "background task failed; retrying");
        DEFAULT_RETRY_DELAY
    }
}

/// Starts [`Task`]s and [`Supervisor`]s.
#[derive(Clone)]
pub struct TaskRunner {
    /// The group that owns the tasks and stops them.
    pub tasks: Tasks,
    /// The clock for delays, also passed to each step.
    pub clock: Clock,
}

impl TaskRunner {
    /// Runs `task` until shutdown, and records the outcomes of its steps in [`Tasks::reports`]. A panic stops the process.
    pub fn spawn(&self, name: &str, task: impl Task) {
        self.spawn_boxed(name, Box::new(task));
    }

    fn spawn_boxed(&self, name: &str, mut task: Box<dyn BoxedTask>) {
        let shutdown = self.tasks.shutdown();
        let clock = self.clock.clone();
        let mut reporter = self.tasks.reporter(name, clock.clone());
        self.tasks.spawn(name, OnError::Exit, async move {
            while let Some(delay) = shutdown.unless_cancelled(task.reported_step(&clock, &mut reporter)).await {
                shutdown.unless_cancelled(clock.sleep(delay)).await;
            }
        });
    }

    /// Returns a supervisor without children. It starts the child of a key at most once per `restart_pause`.
    pub fn supervisor<K>(&self, restart_pause: Duration) -> Supervisor<K> {
        Supervisor { runner: self.clone(), restart_pause, children: BTreeMap::new() }
    }
}

/// A [`Task`] as a trait object, so that the loop around it is compiled once.
trait BoxedTask: Send {
    /// Runs one step, reports its outcome, and returns the delay before the next.
    fn reported_step<'a>(&'a mut self, clock: &'a Clock, reporter: &'a mut TaskReporter) -> BoxFuture<'a, Duration>;
}

impl<T: Task> BoxedTask for T {
    fn reported_step<'a>(&'a mut self, clock: &'a Clock, reporter: &'a mut TaskReporter) -> BoxFuture<'a, Duration> {
        Box::pin(async move {
            let result = self.step(clock).await.inspect(|_| reporter.succeeded());
            result.unwrap_or_else(|error| self.on_error(&error).max(backoff(reporter.failed(&error.to_string()))))
        })
    }
}

fn backoff(failing_for: Duration) -> Duration {
    (failing_for / BACKOFF_DIVISOR).min(BACKOFF_MAX)
}

/// Keeps one child running for each wanted key. Its owner, usually a [`Task`], says which keys those are.
pub struct Supervisor<K> {
    runner: TaskRunner,
    restart_pause: Duration,
    children: BTreeMap<K, Child>,
}

/// Dropping it stops the child.
struct Child {
    stop: CancelOnDrop,
    started: Instant,
    /// Shared with the child for as long as it runs.
    reporter: Arc<Mutex<TaskReporter>>,
}

/// Cancels a signal when it is dropped, which stops a thread or task together with the future that waits for it.
#[derive(Default)]
pub struct CancelOnDrop(pub Shutdown);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

impl<K: Ord> Supervisor<K> {
    /// Stops the children whose keys are not `wanted`, and starts those that are missing or have exited. `start` returns
    /// a child's name and its future, whose outcome is logged and recorded in [`Tasks::reports`].
    pub fn reconcile<V, F, E>(&mut self, wanted: BTreeMap<K, V>, mut start: impl FnMut(&K, V) -> (String, F))
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<Box<dyn Error + Send + Sync>> + 'static,
    {
        let TaskRunner { tasks, clock } = &self.runner;
        let now = clock.now();
        let is_due =
            |child: &Child| Arc::strong_count(&child.reporter) == 1 && now - child.started >= self.restart_pause;
        self.children.retain(|key, _| wanted.contains_key(key));
        for (key, value) in wanted {
            if self.children.get(&key).is_some_and(|child| !is_due(child)) {
                continue;
            }
            let (name, future) = start(&key, value);
            let earlier = self.children.remove(&key).map(|child| child.reporter);
            let trial = if earlier.is_some() { RECOVERED_AFTER } else { self.restart_pause };
            let reporter = earlier.unwrap_or_else(|| Arc::new(Mutex::new(tasks.reporter(&name, clock.clone()))));
            let running = run_child(Box::pin(future), Arc::clone(&reporter), clock.clone(), trial);
            let child = Child { stop: CancelOnDrop(tasks.shutdown().child()), started: now, reporter };
            let stop = child.stop.0.clone();
            tasks.spawn(&name, OnError::Log, async move { stop.unless_cancelled(running).await.unwrap_or(Ok(())) });
            self.children.insert(key, child);
        }
    }

    /// Returns the keys that were wanted last.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.children.keys()
    }
}

/// Reports a child's outcome, and also a success once it has run for the time `trial`.
async fn run_child<E: Into<Box<dyn Error + Send + Sync>>>(
    future: impl Future<Output = Result<(), E>>,
    reporter: Arc<Mutex<TaskReporter>>,
    clock: Clock,
    trial: Duration,
) -> Result<(), String> {
    let mut future = Box::pin(async move { future.await.map_err(|error| error_chain(&*error.into())) });
    let result = match clock.timeout(trial, &mut future).await {
        Ok(result) => result,
        Err(_) => {
            reporter.lock().succeeded();
            future.await
        }
    };
    match &result {
        Ok(()) => reporter.lock().succeeded(),
        Err(message) => _ = reporter.lock().failed(message),
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAUSE: Duration = Duration::from_secs(3);

    /// Fails until an instant.
    struct Recovering(Instant);

    impl Task for Recovering {
        type Error = &'static str;

        async fn step(&mut self, clock: &Clock) -> Result<Duration, Self::Error> {
            if clock.now() < self.0 { Err("no disk") } else { Ok(PAUSE) }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn failing_task_is_reported_and_backs_off() {
        let runner = TaskRunner { tasks: Tasks::new("test"), clock: Clock::real() };
        let TaskRunner { tasks, clock } = &runner;
        let outage = Duration::from_hours(1);
        runner.spawn("scrub", Recovering(clock.now() + outage));
        clock.sleep(outage).await;
        let failing = tasks.reports().remove(0);
        assert_eq!(failing.name, "scrub");
        assert_eq!(failing.last_success, None);
        assert_eq!(failing.last_error.as_ref().unwrap().message, "no disk");
        assert!((360..500).contains(&failing.consecutive_errors), "{failing:?}");
        assert!(failing.failing_for >= outage - BACKOFF_MAX);

        clock.sleep(BACKOFF_MAX).await;
        let recovered = tasks.reports().remove(0);
        assert!(recovered.last_success.is_some());
        assert_eq!(recovered.consecutive_errors, 0);
        assert_eq!(recovered.errors, failing.errors);
        assert_eq!(recovered.last_error, failing.last_error);

        tasks.close(PAUSE).await.unwrap();
        assert_eq!(tasks.reports(), []);
    }

    /// Returns the keys whose children were started. The child of "exits" does so at once.
    async fn reconcile(supervisor: &mut Supervisor<&'static str>, wanted: &[&'static str]) -> Vec<&'static str> {
        let mut started = Vec::new();
        supervisor.reconcile(wanted.iter().map(|key| (*key, ())).collect(), |&key, ()| {
            started.push(key);
            let child = async move { if key == "exits" { Err("failed") } else { std::future::pending().await } };
            (key.to_owned(), child)
        });
        supervisor.runner.clock.sleep(PAUSE / 2).await;
        started
    }

    #[tokio::test(start_paused = true)]
    async fn supervisor_restarts_after_a_pause_and_stops_unwanted_children() {
        let runner = TaskRunner { tasks: Tasks::new("test"), clock: Clock::real() };
        let mut supervisor = runner.supervisor(PAUSE);
        assert_eq!(reconcile(&mut supervisor, &["exits", "runs"]).await, ["exits", "runs"]);
        assert!(reconcile(&mut supervisor, &["exits", "runs"]).await.is_empty());
        assert_eq!(reconcile(&mut supervisor, &["exits", "runs"]).await, ["exits"]);
        assert_eq!(runner.tasks.running(), ["test/runs"]);
        assert_eq!(reconcile(&mut supervisor, &["other"]).await, ["other"]);
        assert_eq!(runner.tasks.running(), ["test/other"]);
    }

    #[tokio::test(start_paused = true)]
    async fn failures_of_a_child_are_reported_until_it_keeps_running() {
        let runner = TaskRunner { tasks: Tasks::new("test"), clock: Clock::real() };
        let TaskRunner { tasks, clock } = &runner;
        let mut supervisor = runner.supervisor(PAUSE);
        for _ in 0..2 {
            assert_eq!(reconcile(&mut supervisor, &["exits"]).await, ["exits"]);
            clock.sleep(PAUSE).await;
        }
        let failing = tasks.reports().remove(0);
        assert_eq!((failing.name.as_str(), failing.consecutive_errors), ("exits", 2));
        assert_eq!(failing.last_error.unwrap().message, "failed");
        assert!(failing.failing_for >= PAUSE);

        let runs = |_: &&'static str, (): ()| ("exits".to_owned(), std::future::pending::<Result<(), String>>());
        supervisor.reconcile(BTreeMap::from([("exits", ())]), runs);
        clock.sleep(RECOVERED_AFTER + PAUSE).await;
        let recovered = tasks.reports().remove(0);
        assert_eq!((recovered.errors, recovered.consecutive_errors), (2, 0));
        reconcile(&mut supervisor, &[]).await;
        assert_eq!(tasks.reports(), []);
    }
}
