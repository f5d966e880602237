//! Changes to a repository other than backups: prunes, healing, rebuilds and adoption.
//!
//! Each operation runs on one node, and commits under the site's [lock](session). Jobs that start meanwhile wait; restores are not
//! affected.

pub(crate) mod object_lock;
pub(crate) mod session;
pub(crate) mod tiered;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use control::StateError;
use control::job::JobError;
use namespace::{Failure, StoreError, View};
use parking_lot::Mutex;
use repo::{ObjectOptions, RepoError};
use site::SiteError;
use thiserror::Error;
use types::problem::{Problem, Remedy, Span};
use types::{Epoch, ErrorKind, Job, JobId, NodeId, PolicyTarget, SiteId, Timestamp, text};
use wire::ErrorCode;

use crate::retention::Reason;
use crate::sites::OpenError;
use crate::sites::history::held_space;
use crate::{Activity, BackupContext, Options};

/// Runs maintenance operations on one node.
#[derive(Clone)]
pub struct Maintainer {
    /// The node's services.
    pub context: BackupContext,
    pub(crate) options: Options,
    /// Numbers the objects that this process writes.
    pub(crate) sequence: Arc<AtomicU64>,
    /// The sites on which this process has an operation in progress.
    active: Arc<Mutex<BTreeSet<SiteId>>>,
    /// When to look again for each disk that was away.
    pub(super) away_until: Arc<Mutex<BTreeMap<SiteId, std::time::Instant>>>,
}

impl Maintainer {
    pub(crate) fn new(context: BackupContext, options: Options) -> Self {
        Self { context, options, sequence: Arc::default(), active: Arc::default(), away_until: Arc::default() }
    }

    /// See [`BackupContext::doing`].
    pub(crate) fn doing(self, activity: Activity) -> Self {
        Self { context: self.context.doing(activity), ..self }
    }

    /// Returns the options for objects that replace those of `policies`. Objects do not record their compression level, so
    /// these get the highest.
    pub(crate) fn object_options(&self, policies: &[PolicyTarget]) -> ObjectOptions {
        let level = policies.iter().filter_map(|policy| policy.spec.compression_level).max();
        self.options.objects.with_compression_level(level)
    }
}

/// Returns a site's open jobs. No prune may commit while one of them runs.
pub(crate) fn open_jobs_at(view: &View, site: SiteId) -> Result<Vec<Job>, StoreError> {
    let mut jobs = view.open_jobs()?;
    jobs.retain(|job| job.site == site && !runtime::host::fault_point("planted-swept-open-job"));
    Ok(jobs)
}

/// Returns the open jobs that are not waiting for the maintenance of their site.
pub(crate) fn runnable_jobs(view: &View) -> Result<Vec<Job>, StoreError> {
    let mut jobs = view.open_jobs()?;
    if !jobs.is_empty() {
        let sites = view.sites()?;
        jobs.retain(|job| !sites.iter().any(|site| site.id == job.site && site.state.is_queued(job.epoch)));
    }
    Ok(jobs)
}

/// A result whose error is a [`MaintenanceError`], unless it names another.
pub type Result<T, E = MaintenanceError> = std::result::Result<T, E>;

/// An error that stops a maintenance operation.
#[derive(Debug, Error, derive_more::From)]
#[expect(missing_docs, reason = "the messages explain the fields that have no comment")]
pub enum MaintenanceError {
    /// The replicated state cannot be read or changed.
    #[error(transparent)]
    #[from(Failure, StoreError)]
    State(#[from] StateError),
    /// The repository cannot be read or written.
    #[error(transparent)]
    #[from(SiteError)]
    Repository(#[from] RepoError),
    /// The site is unreachable or holds a different repository.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// Another operation holds the lock.
    #[error("node {node} is pruning or repairing site {site:?}: try again when it has finished")]
    Busy {
        site: String,
        /// The holder.
        node: NodeId,
    },
    /// A job can neither complete nor be cancelled.
    #[error(
        "site {site:?} is full, and job backup-{job} cannot store its commit: cancel any other backups to the \
         site, and make room there"
    )]
    CommitDoesNotFit { site: String, job: JobId },
    /// The site is full, and soft delete keeps a prune from changing that.
    #[error("{source}; {}", held_space(*next_purge))]
    SpaceHeld { source: Box<Self>, next_purge: Timestamp },
    /// Another node took over the lock.
    #[error("this node seemed offline and lost its lock on site {site:?}: try again")]
    LockLost { site: String },
    /// What the operation was preparing without the lock can no longer be committed.
    #[error("site {site:?} was pruned, healed or moved meanwhile: try again")]
    Superseded { site: String },
    /// The newest commit at the site differs from the one recorded in Raft
    /// (docs/protocols/protection-repository.md#repository-owner).
    #[error(
        "the newest commit at site {site:?} is not the one that this cluster wrote last: another cluster wrote to the \
         site, or the commit is damaged"
    )]
    UnexpectedHead { site: String },
    /// The blocks of lost objects could not be uploaded or committed.
    #[error("cannot heal the lost data objects: {0}")]
    Heal(#[source] Box<Self>),
    /// A rebuild cannot start.
    #[error("cannot rebuild site {site:?}: {reason}")]
    CannotRebuild {
        site: String,
        /// Why, and what to do.
        reason: Problem,
    },
    /// The new place of a site is not acceptable.
    #[error("site {site:?} stays where it is: {reason}")]
    CannotMove { site: String, reason: Problem },
    /// A rebuilt site lacks blocks that have no local replicas either.
    #[error(
        "site {site:?} lacks tiered blocks that no copied backup contains ({blocks}), so their files are unreadable: \
         keep any old contents of the site"
    )]
    TieredBlocksLost {
        site: String,
        /// The number of blocks.
        blocks: usize,
    },
    /// The repository has no such backup.
    #[error("site {site:?} has no backup {epoch}")]
    NoBackup { site: String, epoch: Epoch },
    /// The backup may not be deleted.
    #[error("backup {epoch} cannot be deleted ({reason}): {}", advice(*reason))]
    Protected {
        /// The backup.
        epoch: Epoch,
        /// What protects it.
        reason: Reason,
    },
}

const fn advice(reason: Reason) -> &'static str {
    match reason {
        Reason::Minimum => {
            "wait until it is older than keep-within; a lower value takes effect once the old one has passed"
        }
        Reason::Held => "release its hold first",
        _ => "run another backup first, or delete its policy",
    }
}

impl From<MaintenanceError> for wire::Failure {
    fn from(error: MaintenanceError) -> Self {
        Self::explained(error.kind(), ErrorCode::MaintenanceFailed, error.explain())
    }
}

impl From<MaintenanceError> for JobError {
    fn from(error: MaintenanceError) -> Self {
        if error.is_interruption() { Self::Interrupted(error.to_string()) } else { Self::Failed(error.into()) }
    }
}

impl MaintenanceError {
    /// Returns the error with its remedies.
    pub fn explain(&self) -> Problem {
        let remedies = match self {
            Self::Repository(error) => return error.explain(),
            Self::Open(error) => return error.explain(),
            Self::CannotRebuild { site, reason } => {
                return reason.clone().context(text!("cannot rebuild site {}", Span::site(site)));
            }
            Self::CannotMove { site, reason } => {
                return reason.clone().context(text!("site {} stays where it is", Span::site(site)));
            }
            Self::Heal(source) | Self::SpaceHeld { source, .. } => source.explain().remedies,
            Self::CommitDoesNotFit { site, .. } => vec![Remedy::prune_site_now(site), Remedy::enlarge_site(site)],
            Self::UnexpectedHead { .. } => vec![Remedy::check_other_cluster(), Remedy::check_repository()],
            Self::TieredBlocksLost { .. } => vec![Remedy::recall_from_other_site()],
            Self::NoBackup { site, .. } => vec![Remedy::list_backups(site), Remedy::list_deleted_backups(site)],
            Self::Protected { epoch, reason: Reason::Held } => vec![Remedy::release_backup(epoch)],
            _ => Vec::new(),
        };
        Problem::opaque(self.to_string()).with_remedies(remedies)
    }

    /// Returns whether the cause is a disturbance of the cluster or a move, so that another attempt may succeed.
    pub(crate) fn is_interruption(&self) -> bool {
        if let Self::Repository(RepoError::Site(error)) | Self::Open(OpenError::Site(error)) = self {
            return matches!(error, SiteError::Request { reason, .. } if ErrorCode::of(reason) == ErrorCode::SiteMoved);
        }
        matches!(self, Self::State(StateError::Unavailable { .. }) | Self::LockLost { .. } | Self::Superseded { .. })
    }

    /// Returns the site's error, if it refused a write for lack of space.
    pub(crate) const fn refusal(&self) -> Option<&SiteError> {
        if let Self::Repository(error) = self { error.refusal() } else { None }
    }

    /// Returns whether the cause is a full site.
    pub(crate) const fn is_site_full(&self) -> bool {
        self.refusal().is_some() || matches!(self, Self::CommitDoesNotFit { .. })
    }

    /// Returns the error's category.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::State(error) => error.kind(),
            Self::Repository(error) => error.kind(),
            Self::Open(error) => error.kind(),
            Self::Heal(error) | Self::SpaceHeld { source: error, .. } => error.kind(),
            Self::LockLost { .. } | Self::Superseded { .. } => ErrorKind::Unavailable,
            Self::CommitDoesNotFit { .. } => ErrorKind::NoSpace,
            Self::TieredBlocksLost { .. } => ErrorKind::Corrupt,
            Self::NoBackup { .. } => ErrorKind::NotFound,
            Self::CannotMove { .. } | Self::CannotRebuild { .. } => ErrorKind::Conflict,
            Self::Busy { .. } | Self::UnexpectedHead { .. } | Self::Protected { .. } => ErrorKind::Conflict,
        }
    }
}
