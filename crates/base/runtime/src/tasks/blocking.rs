//! Runs blocking work off the async executor threads.

use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::FutureExt as _;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tracing::{Instrument as _, Span};

use crate::host::{self, DelayPoint, Host};

/// Runs blocking work (disk I/O, compression, hashing) on the blocking pool, in the caller's tracing span.
///
/// A panic propagates to the caller. Dropping the future does not cancel work that has started.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match spawn_erased(Box::new(move || Box::new(work()))).await {
        Ok(value) => *value.downcast().expect("the work returns this type"),
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The runtime is shutting down and will drop this future.
            Err(_) => std::future::pending().await,
        },
    }
}

/// Like [`blocking`], but runs the work on the calling thread if it `is_brief`: a round trip to the blocking pool takes longer than
/// some tens of microseconds of computation.
pub async fn blocking_unless<T: Send + 'static>(is_brief: bool, work: impl FnOnce() -> T + Send + 'static) -> T {
    if is_brief { work() } else { blocking(work).await }
}

/// Like [`blocking`], for a future that blocks or computes between its waits. The future is created where it runs, so it need not
/// be `Send`.
#[expect(clippy::disallowed_methods, reason = "this is the approved wrapper")]
pub async fn blocking_future<F: Future<Output: Send> + 'static>(
    make: impl FnOnce() -> F + Send + 'static,
) -> F::Output {
    let Some(host) = host::current() else { return blocking(move || futures::executor::block_on(make())).await };
    let (sender, receiver) = oneshot::channel();
    let span = Span::current();
    let delays = Arc::clone(&host);
    host.spawn_local(Box::new(move || {
        let work = AssertUnwindSafe(between_delays(delays, make)).catch_unwind();
        work.map(move |outcome| drop(sender.send(outcome))).instrument(span).boxed_local()
    }));
    match receiver.await {
        Ok(outcome) => outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
        // The process has been killed, which will drop this future.
        Err(_) => std::future::pending().await,
    }
}

/// Not generic, because Tokio's task code would be compiled again for each of several hundred callers.
fn spawn_erased(work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>) -> JoinHandle<Box<dyn Any + Send>> {
    let span = Span::current();
    spawn(move || span.in_scope(work))
}

/// Starts work on the blocking pool or, in a simulation, as a task.
#[expect(clippy::disallowed_methods, reason = "this is the approved wrapper")]
pub(super) fn spawn<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    match host::current() {
        None => tokio::task::spawn_blocking(work),
        Some(host) => tokio::spawn(between_delays(host, move || std::future::ready(work())).boxed()),
    }
}

async fn between_delays<F: Future>(host: Arc<dyn Host>, make: impl FnOnce() -> F) -> F::Output {
    host.delay(DelayPoint::BeforeBlocking).await;
    let output = make().await;
    host::wait_for_disk(None).await;
    host.delay(DelayPoint::AfterBlocking).await;
    output
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn returns_value() {
        assert_eq!(blocking(|| 6 * 7).await, 42);
    }

    #[tokio::test]
    #[should_panic(expected = "lost")]
    async fn propagates_panic() {
        blocking(|| panic!("lost")).await;
    }
}
