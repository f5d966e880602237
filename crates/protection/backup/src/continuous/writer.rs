//! Writes the journal of one policy at one site.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use control::StateError;
use namespace::{Failure, View};
use parking_lot::Mutex;
use repo::names::Name;
use repo::{Interval, JournalEntry, JournalId, RepoError};
use site::Retry;
use thiserror::Error;
use types::problem::{Problem, Remedy};
use types::{
    Change, ErrorKind, Operation, OperationError, Outcome, PolicyTarget, RecordKind, Snapshot, SnapshotId, TargetId,
    Timestamp,
};

use super::pack::{Packing, SharedPacker, Uploaded};
use super::record::{Journal, Point, Position, Prepared, Unfinished};
use super::{delete_snapshots, snapshot_prefix};
use crate::run::worker::WorkerError;
use crate::sites::promotion::{self, Owner};
use crate::sites::{OpenError, OpenRepository, Repositories, SiteSpace};
use crate::{BackupContext, Options};

/// Retries of a request. Few, so that `holdfast status` soon shows the failure.
const RETRIES: u32 = 2;
/// After an error that needs an administrator, the pause is this many times longer.
const PERMANENT_PAUSE_FACTOR: u32 = 10;
/// Change index rows read per page.
const PAGE: usize = 64;

/// An error that ends one attempt to write an interval.
#[derive(Debug, Error)]
pub(super) enum JournalError {
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Repository(#[from] RepoError),
    #[error(transparent)]
    Pack(#[from] WorkerError),
    #[error("too many blocks cannot be read")]
    Unreadable,
    #[error("the interval cannot continue where it was interrupted, and starts again")]
    Diverged,
    #[error("an interrupted interval is too large to resume: the journal continues after the next backup of {policy}")]
    TooLarge { policy: String },
    #[error("another node has taken over the journal")]
    Superseded,
    #[error(
        "the site has newer journal entries than this cluster knows, as after a revert to an earlier image: restore what you \
         need from them, then start a new journal with a backup of {policy}"
    )]
    Ahead { policy: String },
}

impl JournalError {
    const fn refusal(&self) -> Option<&site::SiteError> {
        match self {
            Self::Repository(error) => error.refusal(),
            Self::Pack(error) => error.refusal(),
            _ => None,
        }
    }

    /// Returns what `holdfast status` should report, unless the attempt has only been overtaken by events. For example, a
    /// backup that commits deletes the previous base, which an attempt may be about to read.
    pub fn failure(&self) -> Option<Problem> {
        match self {
            Self::Superseded
            | Self::State(StateError::Unavailable { .. })
            | Self::Pack(WorkerError::Tree(Failure::Rejected(OperationError::NoRecord {
                what: RecordKind::Snapshot,
                ..
            }))) => None,
            Self::Open(error) => Some(error.explain()),
            Self::Repository(error) => Some(error.explain()),
            Self::Pack(error) => Some(error.explain()),
            Self::Unreadable => Some(Problem::opaque(self.to_string()).remedy(Remedy::show_nodes())),
            Self::TooLarge { policy } | Self::Ahead { policy } => {
                Some(Problem::opaque(self.to_string()).remedy(Remedy::run_backup(policy)))
            }
            Self::State(_) | Self::Diverged => Some(self.to_string().into()),
        }
    }

    fn is_transient(&self) -> bool {
        let kind = match self {
            Self::State(error) => error.kind(),
            Self::Open(error) => error.kind(),
            Self::Repository(error) => error.kind(),
            Self::Pack(WorkerError::Site(error)) => error.kind(),
            Self::Pack(_) | Self::Superseded | Self::Diverged => return true,
            Self::Unreadable | Self::TooLarge { .. } | Self::Ahead { .. } => return false,
        };
        kind == ErrorKind::Unavailable
    }
}

/// The writer of one journal.
pub(super) struct Writer {
    context: BackupContext,
    options: Options,
    sequence: Arc<AtomicU64>,
    target: TargetId,
    /// The site, until a request fails.
    connection: Option<OpenRepository>,
    /// The packer, until an attempt fails. It knows the blocks that the journal already has.
    packer: Option<(JournalId, SharedPacker)>,
    /// When this writer last saw that nothing had changed.
    unchanged_at: Timestamp,
}

/// The position after an interval, and the name and bytes of its entry unless the set is unchanged.
type Packed = (Position, Option<(String, Bytes)>);

/// The replicated state at the start of an attempt.
struct Observed {
    policy: PolicyTarget,
    site: types::Site,
    record: Journal,
    /// See [`Journal::ahead_of_base`].
    ahead: Option<Position>,
    /// See [`Journal::resumable`].
    position: Option<Position>,
    /// What the next interval is compared with; `None` before the first backup.
    from: Option<Point>,
    /// The interval that an earlier attempt has begun at `from`, with its snapshot.
    unfinished: Option<(Unfinished, Snapshot)>,
    has_changes: bool,
    time: Timestamp,
}

impl Writer {
    pub fn new(context: BackupContext, options: Options, sequence: Arc<AtomicU64>, target: TargetId) -> Self {
        Self { context, options, sequence, target, connection: None, packer: None, unchanged_at: Timestamp::default() }
    }

    /// Writes intervals until it is dropped.
    pub async fn run(mut self) {
        let mut has_leftovers = true;
        loop {
            let started = self.context.clock.now();
            let result = Box::pin(self.step()).await;
            if has_leftovers || !matches!(result, Ok(None)) {
                has_leftovers = self.clean_up().await.is_err();
            }
            match result {
                Ok(period) => self.wait(started, period.unwrap_or_default()).await,
                Err(error) => self.fail(&error).await,
            }
        }
    }

    /// Waits until the next interval may begin, or the policy's period is changed.
    async fn wait(&self, started: tokio::time::Instant, period: Duration) {
        loop {
            let remaining = period.saturating_sub(self.context.clock.now() - started);
            let pause = if period.is_zero() { self.options.poll } else { remaining.min(self.options.poll * 5) };
            self.context.clock.sleep(pause).await;
            let state = Arc::clone(&self.context.state);
            let id = self.target;
            let current = move || state.view().ok()?.policy_target(id).ok()?.spec.continuous;
            if pause >= remaining || runtime::blocking(current).await != Some(period) {
                return;
            }
        }
    }

    async fn fail(&mut self, error: &JournalError) {
        tracing::warn!(target = %self.target, %error, "cannot write the journal");
        (self.connection, self.packer) = (None, None);
        SiteSpace::note_refusal(&self.context, self.target.site, error.refusal()).await;
        if let Some(failure) = error.failure() {
            let record = |journal: &mut Journal| journal.failure = Some(failure.clone());
            // If this fails too, the growing exposure still shows.
            let _ = Journal::update(&self.context, self.target, record).await;
        }
        let is_undecided = matches!(error, JournalError::Repository(RepoError::Fenced { .. }))
            && !matches!(promotion::check_owner(&self.context, &self.options, self.target.site).await, Owner::Other(_));
        let factor = if error.is_transient() || is_undecided { 1 } else { PERMANENT_PAUSE_FACTOR };
        self.context.clock.sleep(self.options.restart_pause * factor).await;
    }

    /// Deletes the snapshots that the record does not need.
    async fn clean_up(&self) -> Result<(), StateError> {
        let id = self.target;
        let record = self.context.state.read(move |view| Journal::of(&view, id)).await?;
        if record.prepared.is_some() {
            return Ok(());
        }
        let ends = [record.position.map(|position| position.point.snapshot), record.unfinished.map(|next| next.to)];
        delete_snapshots(&self.context, id, &Vec::from_iter(ends.into_iter().flatten())).await
    }

    /// Writes an interval, if there is one. Returns how long after its start the next may begin, or `None` if idle.
    async fn step(&mut self) -> Result<Option<Duration>, JournalError> {
        let id = self.target;
        let seen = self.context.state.read_local(move |view| observe(&view, id)).await?;
        if let Some(prepared) = &seen.record.prepared
            && Some(prepared.position.anchor) == seen.policy.target.last_snapshot()
            && prepared.position.journal.generation >= seen.site.state.arrival
        {
            return Box::pin(self.complete(&seen, prepared)).await.map(|()| Some(Duration::ZERO));
        }
        let is_due = seen.has_changes && !seen.site.is_read_only();
        let (Some(from), Some(period), true) = (&seen.from, seen.policy.spec.continuous, is_due) else {
            self.unchanged_at = seen.time;
            let settled = seen.record.at(seen.ahead.clone());
            if settled == seen.record {
                return Ok(None);
            }
            // A backup has caught up.
            self.replace(&seen.record, settled).await?;
            return Ok(Some(Duration::ZERO));
        };
        let unprotected_since = seen.record.unprotected_since.or(Some(self.unchanged_at));
        let unfinished = seen.unfinished.clone().map(|(unfinished, _)| unfinished);
        let record = Journal { prepared: None, unfinished, unprotected_since, ..seen.record.clone() };
        self.replace(&seen.record, record.clone()).await?;
        match Box::pin(self.pack(&seen, from, period)).await? {
            (position, None) => self.replace(&record, record.at(Some(position))).await?,
            (position, Some((name, bytes))) => {
                let prepared = Prepared { name, bytes, position };
                self.replace(&record, Journal { prepared: Some(prepared.clone()), unfinished: None, ..record.clone() })
                    .await?;
                Box::pin(self.complete(&seen, &prepared)).await?;
            }
        }
        Ok(Some(period))
    }

    /// Takes a snapshot and uploads its difference.
    async fn pack(&mut self, seen: &Observed, from: &Point, period: Duration) -> Result<Packed, JournalError> {
        let connection = Box::pin(self.connect(&seen.site)).await?;
        let snapshot = match &seen.unfinished {
            Some((_, snapshot)) => snapshot.clone(),
            None => self.take_snapshot().await?,
        };
        let generation = seen.site.generation;
        let anchor = seen.policy.target.base.unwrap_or_default();
        let new = JournalId { generation, anchor, revision: snapshot.revision.0 };
        let (journal, last) = seen.position.as_ref().map_or((new, None), |position| (position.journal, position.last));
        let length = last.map_or(0, |(last, _)| last.number);
        let progress = &Mutex::new(match &seen.unfinished {
            Some((unfinished, _)) if unfinished.journal == journal => unfinished.clone(),
            _ => Unfinished::new(journal, from.snapshot, snapshot.id),
        });
        let Self { context, options, .. } = self;
        let packing = Packing { context, options, connection: &connection, policy: &seen.policy, journal, progress };
        let packer = match self.packer.take() {
            Some((id, packer)) if id == journal => packer,
            _ => {
                Box::pin(packing.check_not_reverted(length)).await?;
                packing.new_packer(Arc::clone(&self.sequence))
            }
        };
        let Uploaded { point, roots, objects } = Box::pin(packing.run(&packer, from)).await?;
        let anchor = seen.policy.target.last_snapshot().unwrap_or_default();
        self.packer = Some((journal, packer));
        let checksum = seen.position.as_ref().map_or(Some(0), |position| position.checksum);
        if objects.is_empty() {
            return Ok((Position { journal, anchor, last, point, checksum }, None));
        }
        let entry = JournalEntry {
            parent: last.map(|(_, hash)| hash),
            objects,
            revision: snapshot.revision,
            period,
            definition: point.definition.clone(),
            roots,
            lins: point.lins,
            unreadable: point.unreadable.clone(),
        };
        let interval = Interval { journal, number: length + 1, time: snapshot.created };
        let bytes = entry.seal(interval, seen.site.repository, &connection.keys, &self.context.seed)?;
        let last = Some((interval, *blake3::hash(&bytes).as_bytes()));
        let checksum = checksum.map(|earlier| earlier ^ entry.checksum());
        Ok((Position { journal, anchor, last, point, checksum }, Some((Name::Journal(interval).to_string(), bytes))))
    }

    /// Uploads a prepared entry and confirms it.
    async fn complete(&mut self, seen: &Observed, prepared: &Prepared) -> Result<(), JournalError> {
        let connection = Box::pin(self.connect(&seen.site)).await?;
        Box::pin(self.check(&connection)).await?;
        repo::mirror::put(&connection.site, &prepared.name, prepared.bytes.clone()).await.map_err(RepoError::from)?;
        let is_prepared = |record: &Journal| record.prepared.as_ref() == Some(prepared);
        self.replace_if(is_prepared, seen.record.at(Some(prepared.position.clone()))).await?;
        self.context.metrics.journal_intervals.inc();
        Ok(())
    }

    /// Replaces the record, provided that its position and its prepared entry are still those of `seen`.
    async fn replace(&self, seen: &Journal, new: Journal) -> Result<(), JournalError> {
        self.replace_if(|record| (&record.position, &record.prepared) == (&seen.position, &seen.prepared), new).await
    }

    async fn replace_if(&self, check: impl Fn(&Journal) -> bool + Sync, new: Journal) -> Result<(), JournalError> {
        let replace = |record: &mut Journal| check(record).then(|| record.clone_from(&new));
        Journal::update(&self.context, self.target, replace).await?.ok_or(JournalError::Superseded)
    }

    async fn take_snapshot(&self) -> Result<Snapshot, JournalError> {
        let name = format!("{}{:016x}", snapshot_prefix(self.target), self.context.seed.u64());
        match self.context.state.propose(Operation::Change(Change::cluster_snapshot(name))).await? {
            Outcome::Snapshot(snapshot) => Ok(snapshot),
            _ => Err(JournalError::Superseded),
        }
    }

    async fn connect(&mut self, record: &types::Site) -> Result<OpenRepository, JournalError> {
        let is_same = |open: &OpenRepository| {
            (open.record.generation, &open.record.settings) == (record.generation, &record.settings)
        };
        if let Some(open) = self.connection.clone().filter(is_same) {
            return Ok(open);
        }
        let requests =
            (self.options.request_deadline, Retry::new(&self.context.clock, RETRIES, self.options.retry_first));
        let repositories = Repositories { requests, ..self.context.repositories(&self.options.without_retries()) };
        let open = repositories.open(record).await?;
        repo::check_owner(&open.site, record.repository, record.generation).await?;
        Ok(self.connection.insert(open).clone())
    }

    /// Verifies that the site still holds the repository, and that no other cluster has adopted it
    /// (docs/protocols/protection-repository.md#repository-owner).
    async fn check(&self, OpenRepository { record, site, .. }: &OpenRepository) -> Result<(), JournalError> {
        let repositories = self.context.repositories(&self.options);
        let (identity, owner) = futures::join!(
            Box::pin(repositories.check(record, site)),
            Box::pin(repo::check_owner(site, record.repository, record.generation))
        );
        identity?;
        Ok(owner?)
    }
}

/// Reads the state of a policy's journal. Blocks.
fn observe(view: &View, id: TargetId) -> Result<Observed, Failure> {
    let policy = view.policy_target(id)?;
    let record = Journal::of(view, id)?;
    let ahead = record.ahead_of_base(view, &policy).cloned();
    let position = record.resumable(view, &policy).cloned();
    let from = position.as_ref().map(|position| position.point.clone()).or_else(|| Point::of_base(&policy));
    let start = from.as_ref().map(|from| from.snapshot);
    let unfinished = record.unfinished.clone().filter(|next| start == Some(next.from) && view.at(next.to).is_ok());
    let unfinished = unfinished.map(|next| view.snapshot(next.to).map(|snapshot| (next, snapshot))).transpose()?;
    let differs = |from: &Point| Ok(from.definition != policy.spec.definition || has_changed(view, from.snapshot)?);
    let has_changes = from.as_ref().map_or(Ok::<_, Failure>(false), differs)?;
    let site = view.site(policy.target.site)?;
    let time = view.state_time();
    Ok(Observed { policy, site, record, ahead, position, from, unfinished, has_changes, time })
}

/// Returns whether any inode has changed since a snapshot.
fn has_changed(view: &View, since: SnapshotId) -> Result<bool, Failure> {
    let mut after = None;
    loop {
        let page = view.changed_after(since, after, PAGE)?;
        after = page.next;
        if !page.changes.is_empty() || after.is_none() {
            return Ok(!page.changes.is_empty());
        }
    }
}
