//! Cooperative cancellation.

use tokio_util::sync::CancellationToken;

/// A shutdown signal. Clones share it; cancellation propagates to children but not to the parent.
#[derive(Clone, Debug, Default)]
pub struct Shutdown {
    token: CancellationToken,
}

impl Shutdown {
    /// Creates an independent signal.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a child signal that can also be cancelled on its own.
    pub fn child(&self) -> Self {
        Self { token: self.token.child_token() }
    }

    /// Requests shutdown.
    pub fn cancel(&self) {
        self.token.cancel();
    }

    /// Returns whether shutdown was requested.
    pub fn is_cancelled(&self) -> bool {
        self.token.is_cancelled()
    }

    /// Waits until shutdown is requested.
    pub async fn cancelled(&self) {
        self.token.cancelled().await;
    }

    /// Returns a `'static` future that completes when shutdown is requested.
    pub fn cancelled_owned(&self) -> impl Future<Output = ()> + Send + 'static {
        self.token.clone().cancelled_owned()
    }

    /// Runs `future` to completion, or drops it and returns `None` if shutdown is requested first.
    pub async fn unless_cancelled<F: Future>(&self, future: F) -> Option<F::Output> {
        tokio::select! {
            biased;
            () = self.cancelled() => None,
            output = future => Some(output),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn cancellation_propagates_only_to_children() {
        let parent = Shutdown::new();
        let first = parent.child();
        let second = parent.child();
        first.cancel();
        assert!(!parent.is_cancelled() && !second.is_cancelled());
        parent.cancel();
        second.cancelled().await;
    }

    #[tokio::test]
    async fn unless_cancelled_drops_future() {
        let shutdown = Shutdown::new();
        assert_eq!(shutdown.unless_cancelled(async { 1 }).await, Some(1));
        shutdown.cancel();
        assert_eq!(shutdown.unless_cancelled(std::future::pending::<()>()).await, None);
    }
}
