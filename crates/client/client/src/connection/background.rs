//! Background tasks that return a result.

use std::future::Future;

use runtime::{OnError, Tasks};
use tokio::sync::oneshot;
use wire::Requester;

use crate::ClientError;

/// A handle to the result of a background task.
pub struct Pending<T>(oneshot::Receiver<T>);

impl<T: Send + 'static> Pending<T> {
    /// Spawns the task, which works for the current [`Requester`].
    pub fn start(tasks: &Tasks, name: &str, work: impl Future<Output = T> + Send + 'static) -> Self {
        let (sender, receiver) = oneshot::channel();
        let work = Requester::propagate(work);
        tasks.spawn(name, OnError::Log, async move {
            // The receiver is gone if the caller no longer needs the result.
            let _ = sender.send(work.await);
        });
        Self(receiver)
    }

    /// Waits for the result.
    ///
    /// # Errors
    /// [`ClientError::Interrupted`] if the task was cancelled.
    pub async fn finish(self) -> Result<T, ClientError> {
        self.0.await.map_err(|_| ClientError::Interrupted)
    }
}
