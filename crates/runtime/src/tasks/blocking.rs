//! Runs blocking work off the async executor threads.

use tracing::Span;

/// Runs blocking work (disk I/O, compression, hashing) on the blocking pool, in the caller's tracing span.
///
/// A panic propagates to the caller. Dropping the future does not cancel work that has started.
#[expect(clippy::disallowed_methods, reason = "this is the approved wrapper")]
pub async fn blocking<T, F>(work: F) -> T
where
    T: Send + 'static,
    F: FnOnce() -> T + Send + 'static,
{
    let span = Span::current();
    match tokio::task::spawn_blocking(move || span.in_scope(work)).await {
        Ok(value) => value,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The runtime is shutting down and will drop this future.
            Err(_) => std::future::pending().await,
        },
    }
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
