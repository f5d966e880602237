//! What happens at a moment that nobody outside this crate can choose, to the only member of a group.

use std::future::pending;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::poll;
use namespace::StoreError;
use runtime::{Clock, Files, Metrics, Tasks, WallTime};
use tempfile::TempDir;
use tokio::sync::mpsc;
use types::{NodeId, Operation, Request};

use crate::message::{Answer, Message, decode_answer, decode_message, encode_answer, encode_message};
use crate::raft_types::AppendResponse;
use crate::retention::Flush;
use crate::start::{create, start_flushing};
use crate::state::{StateError, Stores};
use crate::{Handle, MessageKind, Options, Retention, Surroundings, Transport, TransportError};

const NODE: NodeId = NodeId(1);
/// How long a test waits for what has to come.
const PATIENCE: Duration = Duration::from_secs(60);

/// A group of one has nobody to talk to.
pub(crate) struct Nobody;

impl Transport for Nobody {
    fn send<'a>(
        &'a self,
        node: NodeId,
        address: &'a str,
        _: MessageKind,
        _: Bytes,
        _: Duration,
    ) -> BoxFuture<'a, Result<Bytes, TransportError>> {
        let (address, reason) = (address.to_owned(), "there is nobody".to_owned());
        Box::pin(async move { Err(TransportError::Unreachable { node, address, reason }) })
    }
}

/// A member that follows, has no entry, and never takes in the state that it is offered.
struct Newcomer {
    offered: mpsc::Sender<()>,
}

impl Transport for Newcomer {
    fn send<'a>(
        &'a self,
        node: NodeId,
        _: &'a str,
        _: MessageKind,
        message: Bytes,
        _: Duration,
    ) -> BoxFuture<'a, Result<Bytes, TransportError>> {
        Box::pin(async move {
            let Message::Append(request) = decode_message(node, &message).expect("a message") else {
                // Once the test is over nobody listens.
                let _over = self.offered.send(()).await;
                return pending().await;
            };
            let fits = request.prev_log_id.is_none();
            let response = if fits { AppendResponse::Success } else { AppendResponse::Conflict };
            Ok(encode_answer(&Answer::Append(response)))
        })
    }
}

/// The only member of a group.
struct Alone {
    handle: Handle,
    tasks: Tasks,
    metrics: Metrics,
    _dir: TempDir,
}

impl Alone {
    async fn found(clock: Clock, retention: Retention, flush: impl FnOnce(Stores) -> Flush) -> Self {
        Self::found_beside(Arc::new(Nobody), clock, retention, flush).await
    }

    async fn found_beside(
        transport: Arc<dyn Transport>,
        clock: Clock,
        retention: Retention,
        flush: impl FnOnce(Stores) -> Flush,
    ) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let (raft, marker) = (dir.path().join("raft"), dir.path().join("raft.marker"));
        let options = Options { retention, ..Options::new(NODE, "nowhere:1".to_owned(), raft, marker) };
        let (tasks, files, metrics) = (Tasks::new("test"), Files::real(), Metrics::new());
        create(&options, &files).expect("an empty log");
        let surroundings = Surroundings { tasks: tasks.clone(), clock, files, metrics: metrics.clone(), transport };
        let handle = start_flushing(options, surroundings, flush).await.expect("a member");
        handle.initialize().await.expect("a group of one");
        Self { handle, tasks, metrics, _dir: dir }
    }

    /// Has so many entries applied.
    async fn write(&self, entries: usize) {
        for _ in 0..entries {
            let operation = Operation::OpenSession { label: "test".to_owned() };
            let request = Request { key: None, author: None, operation };
            let results = self.handle.propose(vec![request]).await.expect("an answer");
            assert!(results.iter().all(Result::is_ok), "{results:?}");
        }
    }

    fn purged(&self) -> Option<u64> {
        self.handle.status().purged
    }

    /// Waits until more of the log is dropped than before, and gives the last entry that is.
    async fn purged_beyond(&self, before: Option<u64>) -> Option<u64> {
        let purged = self.handle.wait_status(|status| status.purged > before);
        Clock::real().timeout(PATIENCE, purged).await.expect("a purge in time").expect("running").purged
    }

    /// Asks how far to read on the lease, as another member does.
    async fn read_leased(&self) {
        let answer = self.handle.serve(encode_message(NODE, &Message::ReadLeased)).await.expect("an answer");
        assert!(matches!(decode_answer(&answer), Ok(Answer::ReadIndex(Ok(_)))));
    }

    fn assert_leased_reads(&self, count: u64) {
        let text = self.metrics.text();
        assert!(text.contains(&format!("holdfast_raft_leased_reads_total {count}\n")), "{text}");
    }
}

/// Somebody else may have led and written by then, and the index was taken before (rule P4).
#[tokio::test]
async fn an_index_that_was_taken_on_the_lease_counts_for_nothing_after_a_suspension() {
    let clock = Clock::simulated(WallTime::default());
    let alone = Alone::found(clock.clone(), Retention::default(), |stores| Arc::new(move || stores.flush())).await;
    alone.read_leased().await;
    alone.assert_leased_reads(1);

    let mut reading = pin!(alone.read_leased());
    // The core is asked, and has no turn to answer before this test waits: they share one thread.
    assert!(poll!(&mut reading).is_pending());
    clock.suspend(Duration::from_secs(3600));
    reading.await;
    alone.assert_leased_reads(1);
}

/// A flush that says when it begins, and then waits until it is told how it ends.
fn controlled(stores: Stores, begins: mpsc::Sender<()>, ends: mpsc::Receiver<Result<(), StateError>>) -> Flush {
    let ends = Mutex::new(ends);
    Arc::new(move || {
        // Once the test is over nobody listens, and nothing more is purged.
        let _over = begins.blocking_send(());
        match ends.lock().expect("no panic").blocking_recv() {
            Some(ended) => ended.and_then(|()| stores.flush()),
            None => Ok(None),
        }
    })
}

/// Waits until a flush begins.
async fn begun(flushes: &mut mpsc::Receiver<()>) {
    Clock::real().timeout(PATIENCE, flushes.recv()).await.expect("a flush in time").expect("running");
}

/// Rule P5.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_leaves_the_log_while_the_flush_of_the_state_hangs_or_once_it_has_failed() {
    let period = Duration::from_millis(10);
    let retention = Retention { keep_entries: 5, purge_entries: 5, period, ..Retention::default() };
    let (begins, mut flushes) = mpsc::channel(1);
    let (end, ends) = mpsc::channel(1);
    let alone = Alone::found(Clock::real(), retention, |stores| controlled(stores, begins, ends)).await;
    alone.write(30).await;
    begun(&mut flushes).await;
    alone.write(30).await;
    assert_eq!(alone.purged(), None, "it hangs");
    end.send(Ok(())).await.expect("the flush waits");
    let purged = alone.purged_beyond(None).await;

    alone.write(30).await;
    begun(&mut flushes).await;
    end.send(Err(StoreError::Stopped.into())).await.expect("the flush waits");
    let told = Clock::real().timeout(PATIENCE, alone.tasks.shutdown().cancelled()).await;
    told.expect("the process is told to end");
    assert!(alone.tasks.failure().is_some());
    assert_eq!(alone.purged(), purged);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_follows_an_offered_state_stays_in_the_log_that_was_about_to_be_purged() {
    let period = Duration::from_millis(10);
    let retention = Retention { keep_entries: 10, purge_entries: 5, period, ..Retention::default() };
    let (begins, mut flushes) = mpsc::channel(1);
    let (end, ends) = mpsc::channel(1);
    let (offered, mut offers) = mpsc::channel(1);
    let (newcomer, clock) = (Arc::new(Newcomer { offered }), Clock::real());
    let flush = |stores| controlled(stores, begins, ends);
    let alone = Alone::found_beside(newcomer, clock.clone(), retention, flush).await;
    alone.write(15).await;
    let mut purged = None;
    // The copy of the state is made behind the first flush, and is still good for the second purge.
    for _ in 0..2 {
        begun(&mut flushes).await;
        alone.write(30).await;
        end.send(Ok(())).await.expect("the flush waits");
        purged = alone.purged_beyond(purged).await;
    }

    begun(&mut flushes).await;
    alone.handle.add_learner(NodeId(2), "nowhere:2").await.expect("a learner");
    clock.timeout(PATIENCE, offers.recv()).await.expect("an offer in time").expect("running");
    end.send(Ok(())).await.expect("the flush waits");
    alone.write(30).await;
    begun(&mut flushes).await;
    assert_eq!(alone.purged(), purged, "the newcomer needs what follows the copy");
}
