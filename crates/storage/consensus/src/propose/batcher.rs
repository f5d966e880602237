//! Request batching for proposals and forwarding.
//!
//! One task drains a bounded queue into batches. Up to [`crate::Batching::entries_in_flight`] batches are in flight
//! while the next one accumulates. Each caller receives the results of its own requests; callers that were cancelled
//! while queued are skipped.
//!
//! The state machine may apply only a prefix of a batch that exceeds its apply budget. The rest is deferred to later
//! batches, oldest first. Slow requests per batch are capped at about what a batch recently completed, so the backlog
//! is not re-sent every time. Quick requests bypass deferred ones; otherwise a few clients could block all others.

use std::collections::VecDeque;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use runtime::{ByteBudget, BytePermit, Clock, OnError, Shutdown, Tasks};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::Batching;
use crate::raft::{EncodedRequests, Rejection, Reply, RequestResult};

/// A handle to the batching task.
#[derive(Clone)]
pub(crate) struct Batcher {
    queue: mpsc::Sender<Submission>,
    budget: ByteBudget,
    batching: Batching,
    clock: Clock,
}

/// The requests of one caller.
pub(crate) struct Submission {
    /// The requests not yet applied.
    pub requests: EncodedRequests,
    /// The results of those already applied.
    done: Vec<RequestResult>,
    /// The client's request id, for tracing.
    pub name: Option<String>,
    /// When the submission was queued.
    pub queued: Instant,
    reply: oneshot::Sender<Reply>,
    _permit: BytePermit,
}

impl Submission {
    /// Replies to the caller, if it is still waiting.
    pub fn finish(self, reply: Reply) {
        // Some requests were applied, so a rejection must not claim that none were.
        let reply = if self.done.is_empty() { reply } else { reply.map_err(|_| Rejection::OutcomeUnknown) };
        let _ = self.reply.send(reply);
    }

    /// Consumes this submission's share of `results`. Replies if it is complete; otherwise returns the remainder.
    pub fn advance(mut self, results: &mut impl Iterator<Item = RequestResult>) -> Option<Self> {
        let before = self.done.len();
        self.done.extend(results.take(self.requests.count));
        let Some(rest) = self.requests.skip(self.done.len() - before) else {
            self.finish(Err(Rejection::OutcomeUnknown));
            return None;
        };
        if rest.count > 0 {
            return Some(Self { requests: rest, ..self });
        }
        let all = std::mem::take(&mut self.done);
        self.finish(Ok(all));
        None
    }
}

/// The state of the batching task.
struct BatchTask<S> {
    batching: Batching,
    queue: mpsc::Receiver<Submission>,
    /// Submissions that did not fit into a batch or were left unapplied, oldest first.
    deferred: VecDeque<Submission>,
    /// The limit on slow requests per batch, adapted to what recent batches completed.
    slow_max: usize,
    send: S,
    /// Each yields the batch's number of slow requests and its unapplied submissions.
    in_flight: FuturesUnordered<BoxFuture<'static, (usize, Vec<Submission>)>>,
}

impl Batcher {
    /// Starts the batching task. `send` delivers a batch, replies to completed submissions and returns the others.
    pub fn start<S>(tasks: &Tasks, name: &str, clock: Clock, batching: Batching, send: S) -> Self
    where
        S: FnMut(Vec<Submission>) -> BoxFuture<'static, Vec<Submission>> + Send + 'static,
    {
        let (sender, queue) = mpsc::channel(batching.queue_requests);
        let slow_max = batching.entry_requests;
        let in_flight = FuturesUnordered::new();
        let task = BatchTask { batching, queue, deferred: VecDeque::new(), slow_max, send, in_flight };
        tasks.spawn(name, OnError::Exit, task.run(tasks.shutdown()));
        Self { queue: sender, budget: ByteBudget::new(batching.queue_bytes), batching, clock }
    }

    /// Queues requests for the next batch and returns their results. `name` is the client's request id.
    pub async fn submit(&self, requests: EncodedRequests, name: Option<String>, deadline: Instant) -> Reply {
        if requests.bytes.len() > self.batching.entry_bytes || requests.count > self.batching.entry_requests {
            return Err(Rejection::TooLarge { bytes: requests.bytes.len() as u64, requests: requests.count as u64 });
        }
        let (reply, response) = oneshot::channel();
        let queued = self.clock.now();
        let enqueue = async {
            let permit = self.budget.acquire(requests.bytes.len() as u64).await;
            self.queue.send(Submission { requests, done: Vec::new(), name, queued, reply, _permit: permit }).await
        };
        let remaining = || deadline.saturating_duration_since(self.clock.now());
        let sent = self.clock.timeout(remaining(), enqueue).await.map_err(|_| Rejection::Overloaded)?;
        sent.map_err(|_| Rejection::NotLeader { leader: None })?;
        let reply = self.clock.timeout(remaining(), response).await;
        reply.ok().and_then(Result::ok).unwrap_or(Err(Rejection::OutcomeUnknown))
    }
}

impl<S: FnMut(Vec<Submission>) -> BoxFuture<'static, Vec<Submission>> + Send + 'static> BatchTask<S> {
    async fn run(mut self, shutdown: Shutdown) {
        loop {
            let can_send = self.in_flight.len() < self.batching.entries_in_flight;
            tokio::select! {
                biased;
                () = shutdown.cancelled() => return,
                Some((slow, rest)) = self.in_flight.next(), if !self.in_flight.is_empty() => self.defer(slow, rest),
                first = next(&mut self.deferred, &mut self.queue), if can_send => match first {
                    Some(first) => self.send(first),
                    None => return,
                },
            }
        }
    }

    fn send(&mut self, first: Submission) {
        let batch = self.build_batch(first);
        if !batch.is_empty() {
            let slow = slow_requests(&batch);
            let sending = (self.send)(batch);
            self.in_flight.push(async move { (slow, sending.await) }.boxed());
        }
    }

    /// Defers unapplied submissions and adapts `slow_max`.
    fn defer(&mut self, slow: usize, unapplied: Vec<Submission>) {
        if !unapplied.is_empty() {
            self.slow_max = slow.saturating_sub(slow_requests(&unapplied)).max(1);
        } else if slow > 0 {
            self.slow_max = (self.slow_max + self.slow_max / 4 + 1).min(self.batching.entry_requests);
        }
        self.deferred.extend(unapplied);
        self.deferred.make_contiguous().sort_by_key(|submission| submission.queued);
    }

    /// Builds a batch up to the entry limits, skipping cancelled callers. Quick requests go first so that they are
    /// applied even if the slow ones exhaust the apply budget.
    fn build_batch(&mut self, first: Submission) -> Vec<Submission> {
        let mut batch = Vec::new();
        let mut skipped = VecDeque::new();
        let mut requests = 0;
        let mut bytes = 0;
        let mut slow = 0;
        let mut next = Some(first);
        while let Some(submission) = next {
            let count = submission.requests.count;
            let length = submission.requests.bytes.len();
            let is_quick = submission.requests.is_quick;
            let fits = requests + count <= self.batching.entry_requests && bytes + length <= self.batching.entry_bytes;
            if submission.reply.is_closed() {
                drop(submission);
            } else if !is_quick && slow > 0 && slow + count > self.slow_max {
                skipped.push_back(submission);
            } else if !batch.is_empty() && !fits {
                skipped.push_back(submission);
                break;
            } else {
                requests += count;
                bytes += length;
                slow += if is_quick { 0 } else { count };
                batch.push(submission);
            }
            next = if requests < self.batching.entry_requests { self.next_waiting(skipped.len()) } else { None };
        }
        skipped.append(&mut self.deferred);
        self.deferred = skipped;
        batch.sort_by_key(|submission| !submission.requests.is_quick);
        batch
    }

    /// Returns the oldest waiting submission. Stops draining the queue once too many have been skipped.
    fn next_waiting(&mut self, skipped: usize) -> Option<Submission> {
        match self.deferred.pop_front() {
            None if skipped < self.batching.queue_requests => self.queue.try_recv().ok(),
            deferred => deferred,
        }
    }
}

/// Counts the requests that are not known to be quick.
fn slow_requests(submissions: &[Submission]) -> usize {
    let slow = submissions.iter().filter(|submission| !submission.requests.is_quick);
    slow.map(|submission| submission.requests.count).sum()
}

async fn next(deferred: &mut VecDeque<Submission>, queue: &mut mpsc::Receiver<Submission>) -> Option<Submission> {
    match deferred.pop_front() {
        Some(deferred) => Some(deferred),
        None => queue.recv().await,
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::future::join_all;
    use futures::poll;
    use std::time::Duration;
    use tokio::sync::Semaphore;
    use tokio::task::unconstrained;
    use types::{AttributeChanges, Change, Lin, Operation, Outcome, Request};

    use super::*;

    /// Slow requests applied per entry.
    const APPLY_BUDGET: usize = 10;

    /// Simulates the state machine's apply budget.
    fn apply(batch: Vec<Submission>) -> Vec<Submission> {
        let requests =
            batch.iter().flat_map(|submission| vec![submission.requests.is_quick; submission.requests.count]);
        let mut slow = 0;
        let is_done = |is_quick: &bool| {
            slow += usize::from(!is_quick);
            *is_quick || slow <= APPLY_BUDGET
        };
        let done = requests.take_while(is_done).count();
        let mut results = vec![Ok(Outcome::Done); done].into_iter();
        batch.into_iter().filter_map(|submission| submission.advance(&mut results)).collect()
    }

    #[tokio::test]
    async fn quick_requests_bypass_backlog_without_resending_it() {
        let turns = Arc::new(Semaphore::new(0));
        let sent = Arc::new(AtomicUsize::new(0));
        let tasks = Tasks::new("test");
        let (ended, mut entries) = mpsc::channel(1);
        let their_turns = Arc::clone(&turns);
        let all_sent = Arc::clone(&sent);
        let batching = Batching { entry_requests: 100, ..Batching::default() };
        let batcher = Batcher::start(&tasks, "test", Clock::real(), batching, move |batch| {
            all_sent.fetch_add(batch.iter().map(|submission| submission.requests.count).sum(), Ordering::Relaxed);
            let turns = Arc::clone(&their_turns);
            let ended = ended.clone();
            async move {
                turns.acquire().await.unwrap().forget();
                let unapplied = apply(batch);
                ended.send(()).await.unwrap();
                unapplied
            }
            .boxed()
        });
        let deadline = Clock::real().now() + Duration::from_secs(600);
        let submit = |operation| {
            let requests = EncodedRequests::new(&[Request { key: None, author: None, operation }]);
            batcher.submit(requests, None, deadline)
        };

        let slow = (0..500).map(|_| submit(Operation::OpenSession { label: "slow".to_owned() }));
        let mut slow = pin!(unconstrained(join_all(slow)));
        assert!(poll!(&mut slow).is_pending());
        let change = Change::SetAttributes { lin: Lin::ROOT, changes: AttributeChanges::default() };
        let mut quick = pin!(submit(Operation::Change(change)));
        let mut waited = 0;
        while poll!(&mut quick).is_pending() {
            turns.add_permits(1);
            entries.recv().await.unwrap();
            waited += 1;
        }
        // Two entries were already in flight.
        assert!(waited <= 3, "{waited} entries");
        while poll!(&mut slow).is_pending() {
            turns.add_permits(1);
            entries.recv().await.unwrap();
        }
        let sent = sent.load(Ordering::Relaxed);
        assert!(sent < 1000, "{sent} requests were sent for 501");
    }
}
