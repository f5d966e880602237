//! The append stream to one follower, which coalesces commit notifications.
//!
//! openraft announces each commit in an empty append request unless it has entries to send. Any later request carries
//! the same information, so the notification is held for up to [`COMMIT_WAIT`]. For a single writer this halves the
//! number of messages. It is sent immediately when a follower requests a read index, because that follower is about to
//! wait for the commit.
//!
//! Requests with entries likewise announce a new commit index only once in that time. A follower then applies the entries of
//! a single writer in batches, which takes half the CPU time.
//!
//! A follower that acknowledges entries after they were committed was not needed for the quorum. It gets the next entries
//! together, once per [`COMMIT_WAIT`], as in thrifty Paxos, which saves it and the leader most messages and syncs. If a
//! follower of the quorum slows down or fails, this one acknowledges first after that time, and takes its place.
//!
//! Entries do not wait for the response to an empty request: reordering is harmless, since a follower never moves its
//! log or commit index back for one. Requests with entries are sent one at a time, to keep them in order. At most
//! [`COMMITS_MAX`] requests are in flight.
//!
//! A successful response is passed to openraft only if no newer request has been accepted, so that it cannot be
//! mistaken for a response to the newer one.

use std::time::Duration;

use futures::future::{BoxFuture, pending};
use futures::stream::{self, FuturesOrdered};
use futures::{FutureExt, Stream, StreamExt};
use openraft::entry::RaftEntry;
use runtime::Clock;
use tokio::sync::watch;

use crate::log::CommitWatch;
use crate::raft::{AppendRequest, AppendResponse, LogId, RpcError, StreamAppendResult};

/// Maximum requests in flight, so that they do not pile up for an unresponsive follower.
const COMMITS_MAX: usize = 4;
/// The time in which a single SMB client copies several files, but much less than a heartbeat.
const COMMIT_WAIT: Duration = Duration::from_millis(20);

/// The outcome of one request.
struct Completion {
    /// The value of `accepted` when the request was sent.
    number: u64,
    /// The index of the request's last entry, if it had any.
    last_entry: Option<u64>,
    result: Result<StreamAppendResult, RpcError>,
    /// Whether later requests are still valid.
    can_continue: bool,
}

struct Pipeline<'s, S, F> {
    input: S,
    send: F,
    calls: FuturesOrdered<BoxFuture<'s, Completion>>,
    /// The number of requests read from the input.
    accepted: u64,
    /// A delayed commit notification.
    held: Option<AppendRequest>,
    delay: CommitDelay,
    /// The commit index of the latest request.
    announced: Option<LogId>,
    entries_in_flight: bool,
    /// Whether further entries wait for the delay, because the follower is outside the quorum.
    is_batching: bool,
    ended: bool,
}

/// Decides when a delayed request must be sent.
pub(crate) struct CommitDelay {
    clock: Clock,
    /// Signalled when a follower requests a read index.
    read_requested: watch::Receiver<()>,
    /// The leader's commit position.
    committed: CommitWatch,
    /// Not reset until it fires, to avoid registering a timer for every entry.
    timer: Option<BoxFuture<'static, ()>>,
}

impl CommitDelay {
    pub fn new(clock: Clock, read_requested: watch::Receiver<()>, committed: CommitWatch) -> Self {
        Self { clock, read_requested, committed, timer: None }
    }

    fn is_committed(&self, index: u64) -> bool {
        self.committed.borrow().is_some_and(|committed| index <= committed.index)
    }

    /// Waits for the timer or a read index request.
    async fn elapsed(&mut self) {
        let timer = self.timer.get_or_insert_with(|| {
            let clock = self.clock.clone();
            async move { clock.sleep(COMMIT_WAIT).await }.boxed()
        });
        let read_requested = async {
            // The sender is dropped at shutdown.
            if self.read_requested.changed().await.is_err() {
                pending().await
            }
        };
        tokio::select! {
            () = timer => self.timer = None,
            () = read_requested => {}
        }
    }
}

/// Sends the requests and yields the responses in order, ending after the first failure.
pub(crate) fn responses<'s, S, F>(
    input: S,
    delay: CommitDelay,
    send: F,
) -> impl Stream<Item = Result<StreamAppendResult, RpcError>> + Send + 's
where
    S: Stream<Item = AppendRequest> + Send + Unpin + 's,
    F: Fn(AppendRequest) -> BoxFuture<'s, Result<AppendResponse, RpcError>> + Send + 's,
{
    let pipeline = Pipeline {
        input,
        send,
        calls: FuturesOrdered::new(),
        accepted: 0,
        held: None,
        delay,
        announced: None,
        entries_in_flight: false,
        is_batching: false,
        ended: false,
    };
    stream::unfold(pipeline, |mut pipeline| async move { Some((pipeline.next().await?, pipeline)) })
}

impl<'s, S, F> Pipeline<'s, S, F>
where
    S: Stream<Item = AppendRequest> + Send + Unpin,
    F: Fn(AppendRequest) -> BoxFuture<'s, Result<AppendResponse, RpcError>> + Send + 's,
{
    async fn next(&mut self) -> Option<Result<StreamAppendResult, RpcError>> {
        loop {
            let can_send =
                !self.ended && !self.entries_in_flight && !self.is_batching && self.calls.len() < COMMITS_MAX;
            tokio::select! {
                biased;
                Some(completion) = self.calls.next(), if !self.calls.is_empty() => {
                    if let Some(result) = self.complete(completion) {
                        return Some(result);
                    }
                }
                request = self.input.next(), if can_send => self.accept(request),
                () = self.delay.elapsed(), if self.held.is_some() || self.is_batching => self.end_delay(),
                else => return None,
            }
        }
    }

    /// Sends a request with entries, which supersedes any held notification, or holds an empty one.
    fn accept(&mut self, request: Option<AppendRequest>) {
        self.accepted += u64::from(request.is_some());
        match request {
            Some(request) if request.entries.is_empty() => self.held = Some(request),
            Some(mut request) => {
                self.held = None;
                // The commit of the last entry causes a further request, so a withheld index is never the final one.
                let is_uncommitted = request.entries.last().map(RaftEntry::log_id) > request.leader_commit;
                if is_uncommitted && self.announced.is_some() && self.delay.elapsed().now_or_never().is_none() {
                    request.leader_commit = self.announced;
                }
                self.send(request);
            }
            None => {
                self.ended = true;
                self.send_held();
            }
        }
    }

    fn end_delay(&mut self) {
        if std::mem::take(&mut self.is_batching) {
            // The next request announces the commit index.
            self.announced = None;
        }
        self.send_held();
    }

    fn send_held(&mut self) {
        if let Some(commit) = self.held.take() {
            self.send(commit);
        }
    }

    fn send(&mut self, request: AppendRequest) {
        self.announced = request.leader_commit;
        let number = self.accepted;
        let last_entry = request.entries.last().map(RaftEntry::index);
        self.entries_in_flight |= last_entry.is_some();
        let previous = request.prev_log_id;
        let last = request.entries.last().map(|entry| entry.log_id()).or(previous);
        let sent = (self.send)(request);
        self.calls.push_back(Box::pin(async move {
            match sent.await {
                Ok(response) => {
                    let fully_matched =
                        !matches!(&response, AppendResponse::PartialSuccess(reached) if *reached != last);
                    let result = response.into_stream_result(previous, last);
                    Completion { number, last_entry, can_continue: fully_matched && result.is_ok(), result: Ok(result) }
                }
                Err(error) => Completion { number, last_entry, can_continue: false, result: Err(error) },
            }
        }));
    }

    /// Suppresses a success unless it is for the newest request. openraft timestamps an acknowledgement with the newest
    /// request that ends at the same index, and leases and reads depend on that time
    /// (docs/protocols/storage-cluster.md#linearizable-reads).
    fn complete(&mut self, completion: Completion) -> Option<Result<StreamAppendResult, RpcError>> {
        self.entries_in_flight &= completion.last_entry.is_none();
        if !completion.can_continue {
            self.ended = true;
            self.held = None;
            self.is_batching = false;
            self.calls.clear();
            return Some(completion.result);
        }
        self.is_batching |= completion.last_entry.is_some_and(|index| self.delay.is_committed(index));
        (completion.number == self.accepted).then_some(completion.result)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::SinkExt;
    use futures::channel::mpsc;
    use tokio::sync::Notify;

    use super::*;
    use crate::raft::Position;
    use crate::raft::{Entry, EntryPayload, LeaderId, Unreachable, Vote};

    fn id(index: u64) -> LogId {
        Position { term: 1, leader: 1, index }.into()
    }

    /// Builds a request with `entries` entries after `previous`.
    fn append(previous: u64, entries: u64) -> AppendRequest {
        let entry = |index| Entry::new(id(index), EntryPayload::Blank);
        AppendRequest {
            vote: Vote { leader_id: LeaderId { term: 1, node_id: 1 }, committed: true },
            prev_log_id: Some(id(previous)),
            entries: (previous + 1..=previous + entries).map(entry).collect(),
            leader_commit: Some(id(previous)),
        }
    }

    fn delay() -> (watch::Sender<()>, CommitDelay) {
        let (read_requests, read_requested) = watch::channel(());
        (read_requests, CommitDelay::new(Clock::real(), read_requested, watch::channel(None).1))
    }

    async fn collect(responses: impl Stream<Item = Result<StreamAppendResult, RpcError>>) -> Vec<Option<u64>> {
        let index = |response: Result<StreamAppendResult, RpcError>| response.ok()?.ok()?.map(|reached| reached.index);
        let responses = responses.map(index).collect();
        Clock::real().timeout(Duration::from_secs(60), responses).await.unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn commit_is_coalesced_with_following_entries() {
        let sent = AtomicUsize::new(0);
        let (_read_requests, delay) = delay();
        let requests = stream::iter([append(7, 0), append(7, 0), append(7, 2)]);
        let responses = responses(requests, delay, |_| {
            sent.fetch_add(1, Ordering::SeqCst);
            async { Ok(AppendResponse::Success) }.boxed()
        });
        assert_eq!(collect(responses).await, [Some(9)]);
        assert_eq!(sent.load(Ordering::SeqCst), 1, "one message");
    }

    #[tokio::test(start_paused = true)]
    async fn entries_announce_commits_once_per_delay_or_on_read() {
        let announced = parking_lot::Mutex::new(Vec::new());
        let (read_requests, delay) = delay();
        let committed_already = AppendRequest { leader_commit: Some(id(12)), ..append(11, 1) };
        let requests = stream::iter([append(7, 1), append(8, 1), append(9, 1), append(10, 1), committed_already]);
        let responses = responses(requests, delay, |request| {
            announced.lock().push(request.leader_commit.unwrap().index);
            if request.prev_log_id == Some(id(9)) {
                read_requests.send_replace(());
            }
            async { Ok(AppendResponse::Success) }.boxed()
        });
        collect(responses).await;
        assert_eq!(*announced.lock(), [7, 7, 7, 10, 12]);
    }

    #[tokio::test(start_paused = true)]
    async fn follower_outside_the_quorum_waits_until_it_acknowledges_first() {
        let clock = Clock::real();
        let (_read_requests, read_requested) = watch::channel(());
        let (_commits, committed) = watch::channel(Some(Position::from(id(9))));
        let delay = CommitDelay::new(clock.clone(), read_requested, committed);
        let sent = parking_lot::Mutex::new(Vec::new());
        let requests = stream::iter([append(7, 1), append(8, 1), append(9, 1), append(10, 1), append(11, 1)]);
        let responses = responses(requests, delay, |request| {
            sent.lock().push((clock.now(), request.leader_commit.unwrap().index));
            async { Ok(AppendResponse::Success) }.boxed()
        });
        collect(responses).await;
        let sent = sent.into_inner();
        let waited: Vec<_> = sent.windows(2).map(|pair| pair[1].0 > pair[0].0).collect();
        assert_eq!(waited, [true, true, false, false]);
        assert_eq!(sent.iter().map(|(_, commit)| *commit).collect::<Vec<_>>(), [7, 8, 9, 9, 9]);
    }

    /// Measures the delay of a commit notification that no entries follow.
    async fn commit_delay(trigger: impl FnOnce(&watch::Sender<()>)) -> Duration {
        let (read_requests, delay) = delay();
        let (mut sender, requests) = mpsc::channel(1);
        sender.send(append(7, 0)).await.unwrap();
        let mut responses = Box::pin(responses(requests, delay, |_| async { Ok(AppendResponse::Success) }.boxed()));
        trigger(&read_requests);
        let clock = Clock::real();
        let started = Clock::real().now();
        assert!(responses.next().await.is_some(), "sent while the input is still open");
        clock.now() - started
    }

    #[tokio::test(start_paused = true)]
    async fn commit_is_sent_after_delay_or_on_read() {
        let waited = commit_delay(|_| {}).await;
        assert!((COMMIT_WAIT..2 * COMMIT_WAIT).contains(&waited), "{waited:?}");
        assert_eq!(commit_delay(|read_requests| read_requests.send_replace(())).await, Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn commit_is_sent_immediately_at_end_of_input() {
        let (_read_requests, delay) = delay();
        let started = Clock::real().now();
        let responses =
            responses(stream::iter([append(7, 0)]), delay, |_| async { Ok(AppendResponse::Success) }.boxed());
        assert_eq!(collect(responses).await, [Some(7)]);
        assert_eq!(Clock::real().now() - started, Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn entries_do_not_wait_for_commit_response() {
        let entries_sent = Notify::new();
        let commit_sent = Notify::new();
        let (_read_requests, delay) = delay();
        let (mut sender, requests) = mpsc::channel(1);
        let responses = responses(requests, delay, |request| {
            let entries_sent = &entries_sent;
            let commit_sent = &commit_sent;
            async move {
                if request.entries.is_empty() {
                    commit_sent.notify_one();
                    entries_sent.notified().await;
                } else {
                    entries_sent.notify_one();
                }
                Ok(AppendResponse::Success)
            }
            .boxed()
        });
        let sending = async {
            sender.send(append(7, 0)).await.unwrap();
            commit_sent.notified().await;
            sender.send(append(7, 2)).await.unwrap();
            drop(sender);
        };
        let (completion, ()) = tokio::join!(collect(responses), sending);
        assert_eq!(completion, [Some(9)], "the newest response covers both");
    }

    /// Otherwise a deposed leader could take an old response as confirmation of a notification it has not yet sent.
    #[tokio::test(start_paused = true)]
    async fn response_is_suppressed_while_newer_request_is_held() {
        let (_read_requests, delay) = delay();
        let (mut sender, requests) = mpsc::channel(2);
        let sent = AtomicUsize::new(0);
        let held_back = Notify::new();
        let mut responses = Box::pin(responses(requests, delay, |_| {
            let number = sent.fetch_add(1, Ordering::SeqCst);
            let held_back = &held_back;
            async move {
                if number == 0 {
                    held_back.notified().await;
                }
                Ok(AppendResponse::Success)
            }
            .boxed()
        }));
        sender.send(append(7, 0)).await.unwrap();
        assert!(responses.next().now_or_never().is_none(), "no response yet");
        let clock = Clock::real();
        assert!(clock.timeout(2 * COMMIT_WAIT, responses.next()).await.is_err(), "the first is in flight");
        sender.send(append(7, 0)).await.unwrap();
        assert!(responses.next().now_or_never().is_none(), "the second is held");
        held_back.notify_one();
        assert!(responses.next().now_or_never().is_none(), "the first response is suppressed");
        assert_eq!(sent.load(Ordering::SeqCst), 1);
        assert!(responses.next().await.is_some(), "the second response is delivered");
        assert_eq!(sent.load(Ordering::SeqCst), 2);
    }

    #[tokio::test]
    async fn one_request_with_entries_in_flight() {
        let in_flight = AtomicUsize::new(0);
        let (_read_requests, delay) = delay();
        let requests = stream::iter([append(0, 1), append(1, 1), append(2, 0), append(2, 1)]);
        let responses = responses(requests, delay, |request| {
            let in_flight = &in_flight;
            async move {
                let entries = usize::from(!request.entries.is_empty());
                assert_eq!(in_flight.fetch_add(entries, Ordering::SeqCst) * entries, 0, "two requests with entries");
                tokio::task::yield_now().await;
                in_flight.fetch_sub(entries, Ordering::SeqCst);
                Ok(AppendResponse::Success)
            }
            .boxed()
        });
        assert_eq!(collect(responses).await, [Some(1), Some(2), Some(3)]);
    }

    #[tokio::test]
    async fn stream_ends_after_first_failure() {
        for failure in [
            Ok(AppendResponse::Conflict),
            Ok(AppendResponse::PartialSuccess(Some(id(4)))),
            Err(Unreachable::from_string("partitioned").into()),
        ] {
            let (_read_requests, delay) = delay();
            let requests = stream::iter([append(2, 1), append(3, 2), append(5, 0), append(5, 1)]);
            let reached = failure.as_ref().ok().filter(|failure| !failure.is_conflict()).map(|_| 4);
            let responses = responses(requests, delay, |request: AppendRequest| {
                let failure = failure.clone();
                let second = request.prev_log_id == Some(id(3));
                async move { if second { failure } else { Ok(AppendResponse::Success) } }.boxed()
            });
            assert_eq!(collect(responses).await, [Some(3), reached]);
        }
    }
}
