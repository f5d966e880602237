//! Race tests on a single-member group that need access to the crate's internals.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, poll};
use namespace::StoreError;
use parking_lot::Mutex;
use runtime::{Clock, Files, Metrics, Tasks, WallTime};
use tempfile::TempDir;
use tokio::sync::mpsc;
use types::{NodeId, Operation, Request};

use crate::member::purge::Flush;
use crate::member::start::{Stopped, create, start_with_flush};
use crate::net::message::{Message, Response, decode_message, decode_response, encode_message, encode_response};
use crate::raft::AppendResponse;
use crate::state::{StateError, StateStore};
use crate::{Context, Handle, MessageKind, Options, Retention, Transport, TransportError};

/// A transport on which every peer is unreachable.
pub(crate) struct NoPeers;

impl Transport for NoPeers {
    fn send<'a>(
        &'a self,
        node: NodeId,
        address: &'a str,
        _: MessageKind,
        _: Bytes,
        _: Duration,
    ) -> BoxFuture<'a, Result<Bytes, TransportError>> {
        let address = address.to_owned();
        let reason = "no peers".to_owned();
        Box::pin(async move { Err(TransportError::Unreachable { node, address, reason }) })
    }
}

const NODE: NodeId = NodeId(1);
const TIMEOUT: Duration = Duration::from_secs(60);

/// Simulates a follower with an empty log that never responds to a snapshot offer.
struct EmptyFollower {
    offered: mpsc::Sender<()>,
}

impl Transport for EmptyFollower {
    fn send<'a>(
        &'a self,
        node: NodeId,
        _: &'a str,
        _: MessageKind,
        message: Bytes,
        _: Duration,
    ) -> BoxFuture<'a, Result<Bytes, TransportError>> {
        Box::pin(async move {
            let Message::Append(request) = decode_message(node, &message).unwrap() else {
                // The receiver is dropped when the test ends.
                let _closed = self.offered.send(()).await;
                return pending().await;
            };
            let fits = request.prev_log_id.is_none();
            let response = if fits { AppendResponse::Success } else { AppendResponse::Conflict };
            Ok(encode_response(&Response::Append(response)))
        })
    }
}

/// The only member of a group.
struct SingleMember {
    handle: Handle,
    tasks: Tasks,
    metrics: Metrics,
    _dir: TempDir,
}

impl SingleMember {
    async fn bootstrap(clock: Clock, retention: Retention, flush: impl FnOnce(StateStore) -> Flush) -> Self {
        Self::bootstrap_with(Arc::new(NoPeers), clock, retention, flush).await
    }

    async fn bootstrap_with(
        transport: Arc<dyn Transport>,
        clock: Clock,
        retention: Retention,
        flush: impl FnOnce(StateStore) -> Flush,
    ) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let marker = dir.path().join("raft.marker");
        let raft = dir.path().join("raft");
        let options = Options { retention, ..Options::new(NODE, "nowhere:1".to_owned(), raft, marker) };
        let tasks = Tasks::new("test");
        let files = Files::real();
        let metrics = Metrics::new();
        create(&options, &files).unwrap();
        let context = Context { tasks: tasks.clone(), clock, files, metrics: metrics.clone(), transport };
        let handle = start_with_flush(Stopped::open(options, context).await.unwrap(), flush).await.unwrap();
        handle.initialize().await.unwrap();
        Self { handle, tasks, metrics, _dir: dir }
    }

    /// Proposes and applies that many entries.
    async fn write(&self, entries: usize) {
        for _ in 0..entries {
            let operation = Operation::OpenSession { label: "test".to_owned() };
            let request = Request { key: None, author: None, operation };
            let results = self.handle.propose(vec![request]).await.unwrap();
            assert!(results.iter().all(Result::is_ok), "{results:?}");
        }
    }

    fn purged(&self) -> Option<u64> {
        self.handle.status().purged
    }

    /// Waits until the purged index exceeds `before`, and returns it.
    async fn purged_beyond(&self, before: Option<u64>) -> Option<u64> {
        let purged = self.handle.wait_status(|status| status.purged > before);
        Clock::real().timeout(TIMEOUT, purged).await.expect("timed out").unwrap().purged
    }

    /// Requests a lease read index, as a follower would.
    async fn read_leased(&self) {
        let response = self.handle.serve(encode_message(NODE, &Message::ReadLeased)).await.unwrap();
        assert!(matches!(decode_response(&response), Ok(Response::ReadIndex(Ok(_)))));
    }

    fn assert_leased_reads(&self, count: u64) {
        let text = self.metrics.text();
        assert!(text.contains(&format!("holdfast_raft_leased_reads_total {count}\n")), "{text}");
    }
}

/// Another leader may have committed writes during the suspend.
#[tokio::test]
async fn suspend_invalidates_lease_read_in_flight() {
    let clock = Clock::simulated(WallTime::default());
    let single =
        SingleMember::bootstrap(clock.clone(), Retention::default(), |store| Arc::new(move || store.flush())).await;
    single.read_leased().await;
    single.assert_leased_reads(1);

    let mut reading = pin!(single.read_leased());
    // The request is now queued. The core shares this thread, so it cannot respond before the next await.
    assert!(poll!(&mut reading).is_pending());
    clock.suspend(Duration::from_secs(3600));
    reading.await;
    single.assert_leased_reads(1);
}

#[tokio::test]
async fn leader_reads_without_a_round_only_while_its_lease_is_proved() {
    let clock = Clock::simulated(WallTime::default());
    let single =
        SingleMember::bootstrap(clock.clone(), Retention::default(), |store| Arc::new(move || store.flush())).await;
    single.write(1).await;
    // The core shares this thread, so a read that needs it cannot end at its first poll.
    let is_immediate = || single.handle.read_leased().now_or_never().is_some();
    assert!(!is_immediate());
    tokio::time::pause();
    single.handle.read_leased().await.unwrap();
    assert!(is_immediate());
    tokio::time::advance(Duration::from_millis(20)).await;
    assert!(!is_immediate());
    single.handle.read_leased().await.unwrap();
    assert!(is_immediate());
    clock.suspend(Duration::from_secs(3600));
    assert!(!is_immediate());
}

#[tokio::test]
async fn leader_reads_without_waiting_for_entries_that_nobody_has_seen() {
    let single =
        SingleMember::bootstrap(Clock::real(), Retention::default(), |store| Arc::new(move || store.flush())).await;
    single.write(1).await;
    tokio::time::pause();
    let before = single.handle.read_leased().await.unwrap().revision();
    let read_now = || single.handle.read_leased().now_or_never().expect("the read has waited").unwrap().revision();
    let mut writing = pin!(single.write(1));
    while poll!(&mut writing).is_pending() {
        read_now();
        tokio::task::yield_now().await;
    }
    assert!(read_now() > before);
}

/// Simulates a follower that accepts everything, and reads on the leader whenever it learns of a commit.
#[derive(Default)]
struct ReadingFollower {
    leader: Mutex<Option<Handle>>,
    /// The commit index of each message, and what the leader had applied if it served the read at once.
    reads: Mutex<Vec<(u64, Option<u64>)>>,
}

impl Transport for ReadingFollower {
    fn send<'a>(
        &'a self,
        node: NodeId,
        _: &'a str,
        _: MessageKind,
        message: Bytes,
        _: Duration,
    ) -> BoxFuture<'a, Result<Bytes, TransportError>> {
        if let Message::Append(request) = decode_message(node, &message).unwrap()
            && let Some(commit) = request.leader_commit
            && let Some(leader) = &*self.leader.lock()
        {
            let applied = leader.read_leased().now_or_never().map(|view| view.unwrap().applied_index());
            self.reads.lock().push((commit.index, applied));
        }
        Box::pin(async { Ok(encode_response(&Response::Append(AppendResponse::Success))) })
    }
}

#[test]
fn leader_reads_include_what_a_follower_may_have_applied() {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().max_blocking_threads(1).build().unwrap().block_on(async {
        let follower = Arc::new(ReadingFollower::default());
        let transport = Arc::clone(&follower);
        let flush = |store: StateStore| -> Flush { Arc::new(move || store.flush()) };
        let single = SingleMember::bootstrap_with(transport, Clock::real(), Retention::default(), flush).await;
        single.handle.add_learner(NodeId(2), "nowhere:2").await.unwrap();
        single.write(1).await;
        let applied = single.handle.local_view().unwrap().applied_index();
        // Opening a session is applied on the only blocking thread, which now waits.
        let (release, released) = tokio::sync::oneshot::channel::<()>();
        let occupied = runtime::blocking_future(|| released.map(Result::unwrap));
        let observe = async {
            tokio::time::pause();
            single.handle.read_leased().await.unwrap();
            *follower.leader.lock() = Some(single.handle.clone());
            let announce = async {
                while !follower.reads.lock().iter().any(|(commit, _)| *commit > applied) {
                    // A follower's request for a read index makes the leader announce its commits at once.
                    single.handle.serve(encode_message(NODE, &Message::ReadIndex)).await.unwrap();
                    tokio::task::yield_now().await;
                }
                release.send(()).unwrap();
            };
            tokio::join!(single.write(1), announce);
        };
        tokio::join!(biased; occupied, observe);
        follower.leader.lock().take();
        let reads = follower.reads.lock();
        assert!(reads.iter().all(|(commit, applied)| applied.is_none_or(|applied| applied >= *commit)), "{reads:?}");
    });
}

/// Returns a flush that signals when it starts and then waits for the test to supply its result.
#[expect(clippy::disallowed_methods, reason = "this test runs on real threads")]
fn controlled(store: StateStore, begins: mpsc::Sender<()>, ends: mpsc::Receiver<Result<(), StateError>>) -> Flush {
    let ends = Mutex::new(ends);
    Arc::new(move || {
        // The receiver is dropped when the test ends.
        let _closed = begins.blocking_send(());
        match ends.lock().blocking_recv() {
            Some(ended) => ended.and_then(|()| store.flush()),
            None => Ok(None),
        }
    })
}

async fn wait_for_flush(flushes: &mut mpsc::Receiver<()>) {
    Clock::real().timeout(TIMEOUT, flushes.recv()).await.expect("timed out").unwrap();
}

/// The log is purged only up to a successful flush (docs/protocols/storage-cluster.md#write-ahead-log).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hung_or_failed_flush_prevents_purge() {
    let period = Duration::from_millis(10);
    let retention = Retention { keep_entries: 5, purge_entries: 5, period, ..Retention::default() };
    let (begins, mut flushes) = mpsc::channel(1);
    let (end, ends) = mpsc::channel(1);
    let single = SingleMember::bootstrap(Clock::real(), retention, |store| controlled(store, begins, ends)).await;
    single.write(30).await;
    wait_for_flush(&mut flushes).await;
    single.write(30).await;
    assert_eq!(single.purged(), None, "the flush is hung");
    end.send(Ok(())).await.unwrap();
    let purged = single.purged_beyond(None).await;

    single.write(30).await;
    wait_for_flush(&mut flushes).await;
    end.send(Err(StoreError::Stopped.into())).await.unwrap();
    let cancelled = Clock::real().timeout(TIMEOUT, single.tasks.shutdown().cancelled()).await;
    cancelled.unwrap();
    assert!(single.tasks.failure().is_some());
    assert_eq!(single.purged(), purged);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offered_snapshot_cancels_pending_purge() {
    let period = Duration::from_millis(10);
    let retention = Retention { keep_entries: 10, purge_entries: 5, period, ..Retention::default() };
    let (begins, mut flushes) = mpsc::channel(1);
    let (end, ends) = mpsc::channel(1);
    let (offered, mut offers) = mpsc::channel(1);
    let follower = Arc::new(EmptyFollower { offered });
    let clock = Clock::real();
    let flush = |store| controlled(store, begins, ends);
    let single = SingleMember::bootstrap_with(follower, clock.clone(), retention, flush).await;
    single.write(15).await;
    let mut purged = None;
    // The snapshot is created after the first flush and also covers the second purge.
    for _ in 0..2 {
        wait_for_flush(&mut flushes).await;
        single.write(30).await;
        end.send(Ok(())).await.unwrap();
        purged = single.purged_beyond(purged).await;
    }

    wait_for_flush(&mut flushes).await;
    single.handle.add_learner(NodeId(2), "nowhere:2").await.unwrap();
    clock.timeout(TIMEOUT, offers.recv()).await.expect("timed out").unwrap();
    end.send(Ok(())).await.unwrap();
    single.write(30).await;
    wait_for_flush(&mut flushes).await;
    assert_eq!(single.purged(), purged, "the learner needs the entries after the snapshot");
}
