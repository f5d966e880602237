//! openraft's log storage traits over the journal.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use openraft::storage::{RaftLogReader, RaftLogStorage};
use openraft::{OptionalSend, RaftTypeConfig};
use parking_lot::RwLock;
use runtime::{Clock, Files, OnError, Tasks, blocking};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use types::NodeId;

use super::LogError;
use super::committed_file::CommittedFile;
use super::entry::{from_record, to_record};
use super::journal::{Journal, SharedTable, numbers_in};
use super::scrub::LogScrubber;
use super::segment::{SEGMENT_HEADER_LENGTH, decode_header, path_of};
use super::table::SegmentTable;
use super::tail::TailCache;
use super::vote_file::{VoteFile, VoteRecord};
use super::writer::{Command, QUEUE, Responder, Writer};
use crate::metrics::LogMetrics;
use crate::raft::{BusyTimer, Entry, IoFlushed, LeaderId, LogId, LogState, Position, TypeConfig, Vote};

/// The maximum size of one read, which bounds a replication message and an apply step.
const CHUNK_BYTES: usize = 8 << 20;
/// Waking the writer for each commit would delay its reply. Followers learn of a commit this late anyway.
const HINT_INTERVAL: Duration = Duration::from_millis(5);

/// The paths of a log's files.
#[derive(Clone, Debug)]
pub(crate) struct LogDir {
    pub segments: PathBuf,
    pub vote: PathBuf,
    pub committed: PathBuf,
}

/// Follows the last known committed position.
pub(crate) type CommitWatch = watch::Receiver<Option<Position>>;

/// The Raft log. Clones share it.
#[derive(Clone)]
pub(crate) struct LogStore {
    shared: Arc<Shared>,
}

/// A reference to the log that does not keep its writer running.
pub(crate) struct WeakLog(Weak<Shared>);

impl WeakLog {
    pub fn upgrade(&self) -> Option<LogStore> {
        self.0.upgrade().map(|shared| LogStore { shared })
    }
}

struct Shared {
    node: NodeId,
    proposed: watch::Sender<Option<Entry>>,
    tail: RwLock<TailCache>,
    table: SharedTable,
    vote: RwLock<Option<Vote>>,
    committed: watch::Sender<Option<Position>>,
    hinted: Arc<AtomicU64>,
    writer: mpsc::Sender<Command>,
    progress: BusyTimer,
    scrubber: LogScrubber,
}

/// The parameters of [`LogStore::open`].
pub(crate) struct LogOptions {
    pub node: NodeId,
    pub segment_bytes: u64,
    pub files: Files,
    pub clock: Clock,
    pub tasks: Tasks,
    pub metrics: LogMetrics,
}

impl LogDir {
    pub fn new(dir: &Path) -> Self {
        Self { segments: dir.join("log"), vote: dir.join("vote"), committed: dir.join("committed") }
    }

    /// Creates an empty log. Blocks.
    pub fn create(&self, files: &Files, node: NodeId, segment_bytes: u64) -> Result<(), LogError> {
        Journal::create(files, &self.segments, node, segment_bytes)?;
        VoteFile::new(files, self.vote.clone(), node).write(None)
    }

    /// Returns the directory in which a repair prepares the segments that replace the damaged ones.
    pub fn replacement(&self) -> PathBuf {
        self.segments.with_extension("new")
    }

    /// Puts the prepared segments in place, if a repair has moved the damaged ones away. Blocks.
    pub fn finish_replacement(&self, files: &Files) -> Result<(), LogError> {
        if !files.exists(&self.segments)? && files.exists(&self.replacement())? {
            files.rename(&self.replacement(), &self.segments)?;
            files.sync_dir(self.segments.parent().unwrap_or(&self.segments))?;
        }
        Ok(())
    }

    /// Returns whether the header of some segment names `node`. Blocks.
    pub fn belongs_to(&self, files: &Files, node: NodeId) -> bool {
        let header = |number: u64| -> Result<Vec<u8>, runtime::FileError> {
            files.open_read(&path_of(&self.segments, number))?.read_exact_at(0, SEGMENT_HEADER_LENGTH)
        };
        let mut numbers = numbers_in(files, &self.segments).unwrap_or_default().into_iter();
        numbers.any(|number| header(number).is_ok_and(|bytes| decode_header(&bytes, node).is_some()))
    }

    /// Returns the first required path that is missing. Blocks.
    pub fn missing(&self, files: &Files) -> Result<Option<&Path>, LogError> {
        if !files.exists(&self.segments)? || numbers_in(files, &self.segments)?.is_empty() {
            return Ok(Some(&self.segments));
        }
        Ok((!files.exists(&self.vote)?).then_some(&self.vote))
    }
}

impl LogStore {
    /// Opens an existing log, verifies its recent records and starts the writer thread. Blocks.
    pub fn open(dir: &LogDir, options: LogOptions) -> Result<Self, LogError> {
        let LogOptions { node, segment_bytes, files, clock, tasks, metrics } = options;
        let journal = Journal::open(&files, &dir.segments, node, segment_bytes)?;
        let vote_file = VoteFile::new(&files, dir.vote.clone(), node);
        let (committed_file, committed) = CommittedFile::open(&files, &dir.committed)?;
        let table = journal.table();
        let first = table.read().first();
        let last = table.read().last();
        let purged = table.read().purged;
        vote_file.heal(last)?;
        let vote = RwLock::new(vote_file.read()?.map(Vote::from));
        let scrubber = LogScrubber::new(Arc::clone(&table), vote_file.clone());
        if let Some(purged) = purged {
            metrics.publish_purged(purged.index);
        }
        let (writer, queue) = mpsc::channel(QUEUE);
        let progress = BusyTimer::default();
        let committed = watch::Sender::new(committed);
        let hints = save_commit_hints(committed.subscribe(), writer.clone(), clock.clone());
        tasks.spawn("commit hint", OnError::Exit, hints);
        let hinted = Arc::default();
        let thread = Writer {
            journal,
            vote: vote_file,
            committed: committed_file,
            hinted: Arc::clone(&hinted),
            metrics,
            clock,
            progress: progress.clone(),
            failed: None,
        };
        tasks.spawn_worker("log-writer", OnError::Exit, thread, queue).map_err(|_| LogError::Closed)?;
        let proposed = watch::Sender::default();
        let tail = RwLock::new(TailCache::new(first, last, purged));
        let shared = Shared { node, proposed, tail, table, vote, committed, hinted, writer, progress, scrubber };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Returns a handle that verifies the log, and does not keep its writer running.
    pub fn scrubber(&self) -> LogScrubber {
        self.shared.scrubber.clone()
    }

    pub fn downgrade(&self) -> WeakLog {
        WeakLog(Arc::downgrade(&self.shared))
    }

    /// Returns the last purged position.
    pub fn purged(&self) -> Option<Position> {
        self.shared.tail.read().purged
    }

    /// Returns the last position, even if it was purged.
    pub fn last(&self) -> Option<Position> {
        let tail = self.shared.tail.read();
        tail.last.max(tail.purged)
    }

    /// Returns the last known committed position. The hint is persisted only after that entry is synced.
    pub fn committed(&self) -> Option<Position> {
        *self.shared.committed.borrow()
    }

    /// Returns a receiver of [`Self::committed`].
    pub fn watch_committed(&self) -> CommitWatch {
        self.shared.committed.subscribe()
    }

    /// Returns a receiver of the first entry of the latest append that this node has made as the leader.
    pub fn watch_proposed(&self) -> watch::Receiver<Option<Entry>> {
        self.shared.proposed.subscribe()
    }

    /// Returns a committed index that is synced, or 0 if none has become so since the log was opened.
    pub fn synced_committed(&self) -> u64 {
        self.shared.hinted.load(Ordering::Relaxed)
    }

    /// Returns the committed position, capped at the end of the log. An installed snapshot can be ahead of the log
    /// until the next purge.
    pub fn applicable(&self) -> Option<Position> {
        self.committed().min(self.shared.tail.read().last)
    }

    /// Returns how long the current disk write has been running.
    pub fn busy_for(&self, now: Instant) -> Duration {
        self.shared.progress.elapsed(now)
    }

    /// Returns the total size of all segments.
    pub fn bytes(&self) -> u64 {
        self.shared.table.read().bytes()
    }

    /// Returns the highest segment-final index that is followed by at least `bytes` of log.
    pub fn index_with_bytes_behind(&self, bytes: u64) -> Option<u64> {
        self.shared.table.read().index_with_bytes_behind(bytes)
    }

    pub fn vote(&self) -> Option<Vote> {
        *self.shared.vote.read()
    }

    /// Reads a prefix of `from..until`: up to about `CHUNK_BYTES`, but at least one entry if the log has any in the
    /// range.
    pub async fn chunk(&self, from: u64, until: u64) -> Result<Vec<Entry>, LogError> {
        loop {
            let (from, until, purged) = {
                let tail = self.shared.tail.read();
                let from = from.max(tail.first);
                let until = until.min(tail.end());
                if from >= until {
                    return Ok(Vec::new());
                }
                if from >= tail.first_cached() {
                    return Ok(tail.range(from, until, CHUNK_BYTES));
                }
                (from, until.min(tail.first_cached()), tail.purged)
            };
            let truncations = self.shared.table.read().truncations;
            let read = self.read_disk(from, until).await;
            // A concurrent truncation or purge explains a read error, so retry.
            let stale = self.shared.table.read().truncations != truncations || self.shared.tail.read().purged != purged;
            match read {
                Err(_) if stale => {}
                other => return other.inspect_err(|error| self.shared.scrubber.observe(error)),
            }
        }
    }

    async fn read_disk(&self, from: u64, until: u64) -> Result<Vec<Entry>, LogError> {
        let mut found = self.shared.table.read().span(from, until, CHUNK_BYTES);
        if found.is_none() {
            let table = Arc::clone(&self.shared.table);
            found = blocking(move || SegmentTable::load_span(&table, from, until, CHUNK_BYTES)).await?;
        }
        let Some((span, _)) = found else { return Err(LogError::Missing { index: from }) };
        let path = span.file.path().to_owned();
        let records = blocking(move || span.read()).await?;
        let entries: Option<Vec<_>> = records.into_iter().map(from_record).collect();
        entries.ok_or(LogError::Foreign { path, what: "membership" })
    }

    async fn write(&self, command: impl FnOnce(Responder) -> Command) -> Result<(), LogError> {
        let (done, written) = oneshot::channel();
        self.shared.writer.send(command(done)).await.map_err(|_| LogError::Closed)?;
        written.await.map_err(|_| LogError::Closed)?
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        // This read is unbounded; `apply::replay` keeps openraft from using it for long ranges.
        let (mut from, until) = bounds(&range);
        let mut entries = Vec::new();
        loop {
            let chunk = self.chunk(from, until).await?;
            let Some(last) = chunk.last() else { return Ok(entries) };
            from = last.log_id.index + 1;
            entries.extend(chunk);
        }
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        Ok(self.chunk(start, end).await?)
    }

    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, until) = bounds(&range);
        let chunks = stream::try_unfold((self.clone(), from), move |(store, from)| async move {
            let chunk = store.chunk(from, until).await.map_err(io::Error::from)?;
            let next = chunk.last().map(|last| last.log_id.index + 1);
            Ok::<_, io::Error>(next.map(|next| (chunk, (store, next))))
        });
        chunks.flat_map(|chunk| match chunk {
            Ok(entries) => stream::iter(entries.into_iter().map(Ok).collect::<Vec<_>>()),
            Err(error) => stream::iter(vec![Err(error)]),
        })
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.vote())
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState, io::Error> {
        let tail = self.shared.tail.read();
        Ok(LogState { last_purged_log_id: tail.purged.map(LogId::from), last_log_id: tail.last.map(LogId::from) })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let record = VoteRecord::from(*vote);
        self.write(|done| Command::Vote { vote: record, done }).await?;
        *self.shared.vote.write() = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        if let Some(committed) = committed {
            self.shared.committed.send_replace(Some(committed.into()));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.applicable().map(LogId::from))
    }

    async fn append<I>(&mut self, entries: I, callback: IoFlushed) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = <TypeConfig as RaftTypeConfig>::Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let records = entries.iter().map(to_record).collect();
        let written = self.shared.table.read().end();
        self.shared.tail.write().append(&entries, written);
        if let Some(first) = entries.first().filter(|first| first.log_id.leader_id.node_id == self.shared.node.get()) {
            self.shared.proposed.send_replace(Some(first.clone()));
        }
        let done = Box::new(move |result: Result<(), LogError>| callback.io_completed(result.map_err(io::Error::from)));
        Ok(self.shared.writer.send(Command::Append { records, done }).await.map_err(|_| LogError::Closed)?)
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let after = last.map(|last| last.index);
        {
            let mut tail = self.shared.tail.write();
            if after.is_some_and(|after| after + 1 >= tail.end()) {
                return Ok(());
            }
            tail.truncate_after(last.map(Position::from));
        }
        Ok(self.write(|done| Command::Truncate { after, done }).await?)
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        let upto = Position::from(upto);
        self.shared.tail.write().purge(upto);
        Ok(self.write(|done| Command::Purge { upto, done }).await?)
    }
}

impl From<Vote> for VoteRecord {
    fn from(vote: Vote) -> Self {
        Self { term: vote.leader_id.term, leader: vote.leader_id.node_id, elected: vote.committed }
    }
}

impl From<VoteRecord> for Vote {
    fn from(vote: VoteRecord) -> Self {
        Self { leader_id: LeaderId { term: vote.term, node_id: vote.leader }, committed: vote.elected }
    }
}

/// Queues the newest commit hint at most once per [`HINT_INTERVAL`], until the log is dropped. It follows the append of its entry.
async fn save_commit_hints(mut committed: CommitWatch, writer: mpsc::Sender<Command>, clock: Clock) {
    while committed.changed().await.is_ok() {
        let Some(position) = *committed.borrow_and_update() else { continue };
        if writer.send(Command::Committed { position }).await.is_err() {
            return;
        }
        clock.sleep(HINT_INTERVAL).await;
    }
}

/// Converts to a half-open range.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(&from) => from,
        Bound::Excluded(&before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let until = match range.end_bound() {
        Bound::Included(&last) => last.saturating_add(1),
        Bound::Excluded(&until) => until,
        Bound::Unbounded => u64::MAX,
    };
    (from, until)
}
