//! Linearizable reads using Raft's read index (docs/protocols/storage-cluster.md#linearizable-reads).
//!
//! In each round the leader confirms its leadership with a majority, or with its lease, and returns the index that a
//! member must apply before reading. A round serves only reads queued before it began; later ones wait for the next. A
//! round that times out fails its reads, so that the next can start.

mod lease;

use std::time::Duration;

use openraft::ReadPolicy;
use openraft::errors::{LinearizableReadError, RaftError};
use runtime::{Clock, OnError, Tasks};
use tokio::sync::{mpsc, oneshot};

pub(crate) use self::lease::{Lease, ReadFloor};
use crate::apply::Raft;
use crate::raft::{Rejection, not_leader};

/// Maximum queued reads.
const QUEUE: usize = 4096;

type Waiter = oneshot::Sender<Result<u64, Rejection>>;

/// Batches reads into rounds; cheap to clone.
#[derive(Clone)]
pub(crate) struct ReadBatcher {
    queue: mpsc::Sender<Waiter>,
}

impl ReadBatcher {
    /// Starts the task. `round` receives the batch size, returns the read index, and is cancelled after `limit`.
    pub fn start<F, R>(tasks: &Tasks, name: &str, clock: Clock, limit: Duration, mut round: F) -> Self
    where
        F: FnMut(u64) -> R + Send + 'static,
        R: Future<Output = Result<u64, Rejection>> + Send,
    {
        let (sender, mut queue) = mpsc::channel::<Waiter>(QUEUE);
        let shutdown = tasks.shutdown();
        tasks.spawn(name, OnError::Exit, async move {
            let mut waiters = Vec::new();
            while let Some(1..) = shutdown.unless_cancelled(queue.recv_many(&mut waiters, QUEUE)).await {
                let index = clock.timeout(limit, round(waiters.len() as u64)).await;
                let index = index.unwrap_or(Err(Rejection::Stalled));
                for waiter in waiters.drain(..) {
                    // The reader may have been cancelled.
                    let _ = waiter.send(index.clone());
                }
            }
        });
        Self { queue: sender }
    }

    /// Joins the next round and returns its read index.
    pub async fn join(&self) -> Result<u64, Rejection> {
        let (waiter, index) = oneshot::channel();
        self.queue.send(waiter).await.map_err(|_| Rejection::NotLeader { leader: None })?;
        index.await.map_err(|_| Rejection::NotLeader { leader: None })?
    }
}

/// Confirms leadership with a majority and returns the read index.
pub(crate) async fn leader_round(raft: &Raft) -> Result<u64, Rejection> {
    match raft.get_read_linearizer(ReadPolicy::ReadIndex).await {
        Ok(linearizer) => Ok(linearizer.read_log_id().index()),
        Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => Err(not_leader(forward.leader_id)),
        Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) | RaftError::Fatal(_)) => {
            Err(not_leader(None))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::join;
    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test]
    async fn round_serves_only_earlier_reads() {
        let (started, mut begins) = mpsc::channel(1);
        let gate = Arc::new(Semaphore::new(0));
        let gating = Arc::clone(&gate);
        let mut number = 0;
        let limit = Duration::from_secs(60);
        let rounds = ReadBatcher::start(&Tasks::new("test"), "reads", Clock::real(), limit, move |_| {
            number += 1;
            let started = started.clone();
            let gate = Arc::clone(&gating);
            async move {
                started.send(number).await.unwrap();
                gate.acquire().await.unwrap().forget();
                Ok(number)
            }
        });
        let (first, late) = join!(rounds.join(), async {
            assert_eq!(begins.recv().await, Some(1));
            let (late, ()) = join!(rounds.join(), async {
                gate.add_permits(1);
                assert_eq!(begins.recv().await, Some(2), "the late reader needs its own round");
                gate.add_permits(1);
            });
            late
        });
        assert_eq!((first, late), (Ok(1), Ok(2)));
    }

    #[tokio::test]
    async fn hung_round_does_not_block_next() {
        let mut number = 0;
        let limit = Duration::from_millis(20);
        let rounds = ReadBatcher::start(&Tasks::new("test"), "reads", Clock::real(), limit, move |_| {
            number += 1;
            async move { if number == 1 { std::future::pending().await } else { Ok(number) } }
        });
        assert_eq!(rounds.join().await, Err(Rejection::Stalled));
        assert_eq!(rounds.join().await, Ok(2));
    }
}
