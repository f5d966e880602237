//! The log writer thread.
//!
//! All log and vote writes pass through one ordered queue. Appends that are queued together share an `fdatasync`, so an
//! idle log syncs immediately and a busy one batches. After an error the disk's contents are unknown, and all writes
//! fail until the log is reopened.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use runtime::{Clock, Worker};
use tokio::sync::{mpsc, oneshot};
use tracing::error;

use super::LogError;
use super::committed_file::CommittedFile;
use super::journal::Journal;
use super::record::Record;
use super::vote_file::{VoteFile, VoteRecord};
use crate::metrics::LogMetrics;
use crate::raft::{BusyTimer, Position};

/// Queue capacity. When it is full, the Raft core and all proposals block.
pub(super) const QUEUE: usize = 1024;
/// Maximum bytes per sync; larger groups would only delay their first entry.
const GROUP_BYTES: usize = 16 << 20;

/// Called once the write is durable, or has failed.
pub(super) type Done = Box<dyn FnOnce(Result<(), LogError>) + Send>;
pub(super) type Responder = oneshot::Sender<Result<(), LogError>>;

pub(super) enum Command {
    Append { records: Vec<Record>, done: Done },
    Truncate { after: Option<u64>, done: Responder },
    Purge { upto: Position, done: Responder },
    Vote { vote: VoteRecord, done: Responder },
    Committed { position: Position },
}

/// The state of the writer thread.
pub(super) struct Writer {
    pub journal: Journal,
    pub vote: VoteFile,
    pub committed: CommittedFile,
    /// The index in the last commit hint.
    pub hinted: Arc<AtomicU64>,
    pub metrics: LogMetrics,
    pub clock: Clock,
    pub progress: BusyTimer,
    pub failed: Option<String>,
}

impl Worker for Writer {
    type Command = Command;
    type Output = ();

    fn batch(&mut self, first: Command, queue: &mut mpsc::Receiver<Command>) -> ControlFlow<(), Option<Command>> {
        self.run_group(first, queue);
        ControlFlow::Continue(None)
    }

    fn finish(self) {}
}

impl Writer {
    /// Processes `first` and the commands queued after it. Consecutive appends share a sync; commit hints do not
    /// interrupt them.
    pub fn run_group(&mut self, first: Command, queue: &mut mpsc::Receiver<Command>) {
        let mut appended = Vec::new();
        let mut committed = None;
        let mut bytes = 0;
        let mut next = Some(first);
        while let Some(command) = next.take() {
            match command {
                Command::Append { records, done } => {
                    bytes += records.iter().map(Record::length).sum::<usize>();
                    self.metrics.entries.inc_by(records.len() as u64);
                    match self.attempt(|writer| writer.journal.append(&records)) {
                        Ok(()) => appended.push(done),
                        Err(error) => done(Err(error)),
                    }
                }
                Command::Committed { position } => committed = Some(position),
                Command::Truncate { after, done } => {
                    self.sync_appended(&mut appended);
                    reply(done, self.attempt(|writer| writer.journal.truncate_after(after)));
                }
                Command::Purge { upto, done } => {
                    self.sync_appended(&mut appended);
                    reply(done, self.purge(upto));
                }
                Command::Vote { vote, done } => {
                    self.sync_appended(&mut appended);
                    reply(done, self.attempt(|writer| writer.vote.write(Some(vote))));
                }
            }
            if bytes < GROUP_BYTES {
                next = queue.try_recv().ok();
            }
        }
        self.metrics.bytes.inc_by(bytes as u64);
        self.sync_appended(&mut appended);
        if let Some(position) = committed {
            self.write_commit_hint(position);
        }
    }

    /// Writes the commit hint, without a sync.
    fn write_commit_hint(&mut self, position: Position) {
        match self.attempt(|writer| writer.committed.write(position)) {
            Ok(()) => self.hinted.store(position.index, Ordering::Relaxed),
            Err(error) => error!(%error, "cannot write the commit hint"),
        }
    }

    /// Syncs the appended entries and runs their callbacks.
    fn sync_appended(&mut self, appended: &mut Vec<Done>) {
        if appended.is_empty() {
            return;
        }
        let started = self.clock.now();
        let synced = self.attempt(|writer| writer.journal.sync());
        self.metrics.syncs.inc();
        self.metrics.sync_seconds.observe(self.clock.now().saturating_duration_since(started).as_secs_f64());
        let reason = synced.err().map(|error| error.to_string());
        for done in appended.drain(..) {
            done(reason.clone().map_or(Ok(()), |reason| Err(LogError::Failed { reason })));
        }
    }

    /// Removes segments as separate writes, so that a long purge does not look like a stall.
    fn purge(&mut self, upto: Position) -> Result<(), LogError> {
        let purged = self.attempt(|writer| writer.journal.detach(upto))?;
        purged.iter().try_for_each(|segment| self.attempt(|writer| writer.journal.remove(segment)))?;
        self.metrics.purges.inc();
        self.metrics.publish_purged(upto.index);
        Ok(())
    }

    /// Performs one write, unless an earlier one failed.
    fn attempt<T>(&mut self, write: impl FnOnce(&mut Self) -> Result<T, LogError>) -> Result<T, LogError> {
        if let Some(reason) = &self.failed {
            return Err(LogError::Failed { reason: reason.clone() });
        }
        // Time each write: under load the queue is never empty, so idleness is no sign of progress.
        self.progress.begin(self.clock.now());
        let written = write(self);
        self.progress.end();
        written.inspect_err(|error| self.failed = Some(error.to_string()))
    }
}

/// Replies, ignoring a dropped receiver.
fn reply(done: Responder, result: Result<(), LogError>) {
    let _ = done.send(result);
}
