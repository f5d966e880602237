//! Runs blocking work off the async executor threads.

use std::any::Any;

use tokio::task::JoinHandle;
use tracing::Span;

/// Runs blocking work (disk I/O, compression, hashing) on the blocking pool, in the caller's tracing span.
///
/// A panic propagates to the caller. Dropping the future does not cancel work that has started.
pub async fn blocking<T, F>(work: F) -> T
where
    T: Send + 'static,
    F: FnOnce() -> T + Send + 'static,
{
    match spawn(Box::new(move || Box::new(work()))).await {
        Ok(value) => *value.downcast().expect("the work returns this type"),
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The runtime is shutting down and will drop this future.
            Err(_) => std::future::pending().await,
        },
    }
}

/// Not generic, because Tokio's task code would be compiled again for each of several hundred callers.
#[expect(clippy::disallowed_methods, reason = "this is the approved wrapper")]
fn spawn(work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>) -> JoinHandle<Box<dyn Any + Send>> {
    let span = Span::current();
    tokio::task::spawn_blocking(move || span.in_scope(work))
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
