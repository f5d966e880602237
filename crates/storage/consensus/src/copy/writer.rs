//! Opens a copy, compares it with the member's log, and keeps it current.
//!
//! Entries are appended and synced in batches, also while a new checkpoint is being written. That is published once it has been
//! verified and the copy's log reaches it, and only then is that log purged. A crash thus leaves a complete copy, or the one before.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, OptionFuture};
use runtime::{Clock, Files, Shutdown, blocking};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::Instant;
use tracing::{info, warn};
use types::{ClusterId, VolumeId};

use super::label::Label;
use super::running::Running;
use crate::log::{CopiedLog, LogStore};
use crate::state::{StateError, StateStore};
use crate::{LogError, Options, Result};

/// The longest that a committed entry waits for its sync to begin. Each sync costs a hard disk a seek.
const SYNC_INTERVAL: Duration = Duration::from_secs(2);
/// A new checkpoint reads all tables of the copy, and so is also its scrub.
const CHECKPOINT_AGE_MAX: Duration = Duration::from_hours(24);
const CHECKPOINT_RETRY_DELAY: Duration = Duration::from_mins(5);
/// The log may grow to the size of the checkpoint divided by this, which bounds the share of the time that checkpoints take.
const LOG_SHARE_DIVISOR: u64 = 4;
/// The entries at the end of a copy that are compared. A reverted member can reuse a position, but not for the same batches.
const COMPARED_ENTRIES: u64 = 8;

/// Where a copy is kept.
#[derive(Clone, Debug)]
pub struct CopyOptions {
    /// The cluster of the member.
    pub cluster: ClusterId,
    /// The volume that has the copy, by which other calls name it.
    pub volume: VolumeId,
    /// The directory of the copy, which need not exist yet.
    pub dir: PathBuf,
    /// The free bytes that the copy leaves on its file system.
    pub margin_bytes: u64,
}

/// How the contents of a directory relate to the member's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyHistory {
    /// It has no copy that could be read.
    Absent,
    /// The log has all that the copy has.
    Continued,
    /// Another node wrote the copy, or the log has been purged beyond it.
    Unknown,
    /// The copy has committed entries that the log lacks.
    Diverged,
}

/// What a copy is written from.
pub(super) struct Source {
    pub options: CopyOptions,
    pub member: Options,
    pub files: Files,
    pub clock: Clock,
    pub log: LogStore,
    pub store: StateStore,
    /// The index after the last applied entry.
    pub applied_end: watch::Receiver<u64>,
    pub stop: Shutdown,
    /// Keeps the directory from being opened again while a thread still works on it.
    pub _permit: OwnedSemaphorePermit,
}

/// A directory that has been examined, and is unchanged apart from the removal of a torn write.
pub struct OpenCopy {
    pub(super) source: Arc<Source>,
    label: Option<Label>,
    /// `None` unless the member's log continues it.
    log: Option<CopiedLog>,
    /// What the directory has.
    pub history: CopyHistory,
}

impl OpenCopy {
    pub(super) async fn open(source: Source) -> Result<Self> {
        let source = Arc::new(source);
        let label = source.blocking(|source| Label::read(&source.files, &source.options.dir)).await;
        let label = unless_damaged(label)?.flatten();
        let mut copy = Self { source, label: label.clone(), log: None, history: CopyHistory::Absent };
        let Some(label) = label else { return Ok(copy) };
        copy.history = CopyHistory::Unknown;
        if label.cluster != copy.source.options.cluster || label.node != copy.source.member.node {
            return Ok(copy);
        }
        let position = label.position;
        let open = move |Source { files, options, member, .. }: &Source| {
            let log = CopiedLog::open(files, &label.log_dir(&options.dir), member)?;
            log.tail(COMPARED_ENTRIES).map(|tail| (log, tail))
        };
        let (log, tail) = unless_damaged(copy.source.blocking(open).await)?.unzip();
        let end = log.as_ref().and_then(CopiedLog::last).map_or(position, |last| last.max(position));
        copy.history = match copy.source.log.has_history(end, tail.as_deref().unwrap_or_default()).await? {
            Some(true) => CopyHistory::Continued,
            Some(false) => CopyHistory::Diverged,
            None => CopyHistory::Unknown,
        };
        copy.log = log.filter(|log| copy.history == CopyHistory::Continued && log.last() == Some(end));
        Ok(copy)
    }

    /// Deletes the directory.
    ///
    /// # Errors
    /// The disk has failed.
    #[runtime::boxed]
    pub async fn delete(self) -> Result<()> {
        let deleted = self.source.blocking(|source| Label::remove_copy(&source.files, &source.options.dir)).await;
        Ok(deleted.map_err(LogError::from)?)
    }

    /// Follows the member's log until that fails. Replaces a copy that the log does not continue.
    pub(super) async fn maintain(self, running: &Running) -> Result<()> {
        let Self { source, mut label, mut log, .. } = self;
        loop {
            let writer = match (label.clone(), log.take()) {
                (Some(label), Some(log)) => Writer::new(&source, running, label, log),
                (previous, _) => Writer::begin(&source, running, previous).await?,
            };
            label = Some(writer.follow().await?);
            info!("the log no longer has the next entries for a copy of the metadata; writing it again");
        }
    }
}

fn unless_damaged<T>(result: Result<T, LogError>) -> Result<Option<T>, LogError> {
    match result {
        Err(error) if error.is_damage() || matches!(&error, LogError::File(cause) if cause.is_not_found()) => {
            warn!(%error, "a copy of the metadata is damaged");
            Ok(None)
        }
        other => other.map(Some),
    }
}

impl Source {
    async fn blocking<T: Send + 'static>(self: &Arc<Self>, work: impl FnOnce(&Self) -> T + Send + 'static) -> T {
        let source = Arc::clone(self);
        blocking(move || work(&source)).await
    }
}

/// Writes a complete copy.
struct Writer<'a> {
    source: &'a Arc<Source>,
    running: &'a Running,
    label: Label,
    log: CopiedLog,
    /// No checkpoint begins before this time, after one has failed.
    retry_at: Option<Instant>,
}

impl<'a> Writer<'a> {
    const fn new(source: &'a Arc<Source>, running: &'a Running, label: Label, log: CopiedLog) -> Self {
        Self { source, running, label, log, retry_at: None }
    }

    /// Publishes a new checkpoint with an empty log.
    async fn begin(source: &'a Arc<Source>, running: &'a Running, previous: Option<Label>) -> Result<Self> {
        running.keep_log_from(*source.applied_end.borrow());
        let write = move |source: &Source| -> Result<_> {
            let label = source.write_checkpoint(previous.as_ref())?;
            let Source { files, options, member, .. } = source;
            let log = CopiedLog::create(files, &label.log_dir(&options.dir), member, label.position)?;
            label.publish(files, &options.dir)?;
            Ok((label, log))
        };
        let (label, log) = source.blocking(write).await?;
        info!(dir = %source.options.dir.display(), bytes = label.bytes(), "wrote a copy of the metadata");
        Ok(Self::new(source, running, label, log))
    }

    /// Returns the current label once the member's log lacks the next entry, as after the installation of a Raft snapshot.
    async fn follow(mut self) -> Result<Label> {
        let mut building: Option<BoxFuture<'static, Result<Label, StateError>>> = None;
        let mut built = None;
        while self.catch_up().await? {
            if let Some(result) = built.take() {
                building = None;
                self.finish_checkpoint(result).await?;
            }
            if building.is_none() && self.is_checkpoint_due() {
                let (source, previous) = (Arc::clone(self.source), self.label.clone());
                building = Some(blocking(move || source.write_checkpoint(Some(&previous))).boxed());
            }
            tokio::select! {
                biased;
                Some(result) = OptionFuture::from(building.as_mut()) => built = Some(result),
                () = self.running.sync_requested() => {}
                () = self.source.clock.sleep(SYNC_INTERVAL) => {}
            }
        }
        // The next checkpoint takes the same directory.
        if let Some(building) = building.filter(|_| built.is_none()) {
            drop(building.await);
        }
        Ok(self.label)
    }

    /// Appends and syncs all entries that the member has applied. Returns false if its log lacks one.
    async fn catch_up(&mut self) -> Result<bool> {
        let (started, until) = (self.source.clock.now(), *self.source.applied_end.borrow());
        while self.log.end() < until {
            let entries = self.source.log.chunk(self.log.end(), until).await?;
            if entries.first().is_none_or(|first| first.log_id.index != self.log.end()) {
                return Ok(false);
            }
            let log = self.log.clone();
            let append = move |source: &Source| -> Result<()> {
                source.require_room(&source.options.dir, 0, source.options.margin_bytes)?;
                Ok(log.append(&entries)?)
            };
            self.source.blocking(append).await?;
        }
        self.running.record_sync(self.log.end(), started);
        Ok(true)
    }

    fn is_checkpoint_due(&self) -> bool {
        let Source { member, clock, .. } = &**self.source;
        let is_long = self.log.bytes() > (2 * member.segment_bytes).max(self.label.bytes() / LOG_SHARE_DIVISOR);
        let is_old = clock.wall().seconds.abs_diff(self.label.verified_seconds) >= CHECKPOINT_AGE_MAX.as_secs();
        (is_long || is_old) && self.retry_at.is_none_or(|retry_at| retry_at <= clock.now())
    }

    /// Publishes a new checkpoint. If it has failed, the previous one stays, which a repair of a damaged store then needs.
    async fn finish_checkpoint(&mut self, built: Result<Label, StateError>) -> Result<()> {
        let label = match built {
            Ok(label) => Label { log: self.label.log, ..label },
            Err(error) => {
                warn!(%error, "cannot write a new checkpoint into a copy of the metadata");
                self.retry_at = Some(self.source.clock.now() + CHECKPOINT_RETRY_DELAY);
                return Ok(());
            }
        };
        let log = self.log.clone();
        let publish = move |source: &Source| {
            label.publish(&source.files, &source.options.dir)?;
            log.purge(label.position).map(|()| label)
        };
        self.label = self.source.blocking(publish).await?;
        Ok(())
    }
}
