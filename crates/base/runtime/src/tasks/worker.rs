//! Long-lived blocking work that processes a queue in batches.

use std::ops::ControlFlow;
use std::sync::Arc;

use tokio::sync::mpsc;

use super::TaskOutput;
use crate::host::{DelayPoint, Host, wait_for_disk};

/// The owner of a resource that only one thread modifies. [`crate::Tasks::spawn_worker`] starts it.
pub trait Worker: Send + Sized + 'static {
    /// What its queue holds.
    type Command: Send + 'static;
    /// The result of the task.
    type Output: TaskOutput + Send;

    /// Runs `first`, and any commands that it takes from `queue` without waiting. `Continue(Some(command))` returns one that
    /// did not fit, which starts the next batch. `Break` stops the worker.
    fn batch(
        &mut self,
        first: Self::Command,
        queue: &mut mpsc::Receiver<Self::Command>,
    ) -> ControlFlow<(), Option<Self::Command>>;

    /// Runs after the last batch.
    fn finish(self) -> Self::Output;

    /// Runs batches on the calling thread until one breaks or all senders are dropped, and then finishes.
    #[expect(clippy::disallowed_methods, reason = "this is the approved wrapper")]
    fn run(mut self, mut queue: mpsc::Receiver<Self::Command>) -> Self::Output {
        let mut next = queue.blocking_recv();
        while let Some(first) = next {
            next = match self.batch(first, &mut queue) {
                ControlFlow::Continue(left) => left.or_else(|| queue.blocking_recv()),
                ControlFlow::Break(()) => None,
            };
        }
        self.finish()
    }
}

/// Like [`Worker::run`], but lets other tasks run before each batch.
pub(super) async fn simulate<W: Worker>(
    host: Arc<dyn Host>,
    mut worker: W,
    mut queue: mpsc::Receiver<W::Command>,
) -> W::Output {
    let mut next = queue.recv().await;
    while let Some(first) = next {
        host.delay(DelayPoint::BeforeBatch).await;
        let flow = worker.batch(first, &mut queue);
        wait_for_disk(None).await;
        next = match flow {
            ControlFlow::Continue(None) => queue.recv().await,
            ControlFlow::Continue(left) => left,
            ControlFlow::Break(()) => None,
        };
    }
    worker.finish()
}
