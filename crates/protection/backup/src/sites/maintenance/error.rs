//! Maintenance errors.

use control::StateError;
use control::job::JobError;
use namespace::{Failure, StoreError};
use repo::RepoError;
use site::SiteError;
use thiserror::Error;
use types::{Epoch, ErrorKind, JobId, NodeId, Timestamp};

use crate::retention::Reason;
use crate::sites::OpenError;
use crate::sites::history::held_space;

/// A result whose error is a [`MaintenanceError`], unless it names another.
pub type Result<T, E = MaintenanceError> = std::result::Result<T, E>;

/// An error that stops a maintenance operation.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "the messages explain the fields that have no comment")]
pub enum MaintenanceError {
    /// The replicated state cannot be read or changed.
    #[error(transparent)]
    State(#[from] StateError),
    /// The repository cannot be read or written.
    #[error(transparent)]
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
        "site {site:?} is full, and job backup-{job} cannot store its commit: cancel any other backups to the site and \
         run `holdfast repo prune {site} --grace 0s`, or enlarge it"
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
         site, or the commit is damaged; run `holdfast repo check`"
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
        reason: String,
    },
    /// The new place of a site is not acceptable.
    #[error("site {site:?} stays where it is: {reason}")]
    CannotMove { site: String, reason: String },
    /// A rebuilt site lacks blocks that have no local replicas either.
    #[error(
        "site {site:?} lacks tiered blocks that no copied backup contains ({blocks}), so their files are unreadable: \
         keep any old contents of the site, and try `holdfast fs recall / --kit FILE` with the kit of another site"
    )]
    TieredBlocksLost {
        site: String,
        /// The number of blocks.
        blocks: usize,
    },
    /// The repository has no such backup.
    #[error(
        "site {site:?} has no backup {epoch}: `holdfast backup list` shows the retained backups, and with --deleted those that are not purged yet"
    )]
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
        Reason::Held => "run `holdfast backup release` first",
        _ => "run another backup first, or delete its policy",
    }
}

impl From<Failure> for MaintenanceError {
    fn from(failure: Failure) -> Self {
        Self::State(failure.into())
    }
}

impl From<StoreError> for MaintenanceError {
    fn from(error: StoreError) -> Self {
        Self::State(error.into())
    }
}

impl From<SiteError> for MaintenanceError {
    fn from(error: SiteError) -> Self {
        Self::Repository(error.into())
    }
}

impl From<MaintenanceError> for wire::Failure {
    fn from(error: MaintenanceError) -> Self {
        Self::new(error.kind(), wire::ErrorCode::MaintenanceFailed, error.to_string())
    }
}

impl From<MaintenanceError> for JobError {
    fn from(error: MaintenanceError) -> Self {
        if error.is_interruption() { Self::Interrupted(error.to_string()) } else { Self::Failed(error.into()) }
    }
}

impl MaintenanceError {
    /// Returns whether the cause is a disturbance of the cluster or a move, so that another attempt may succeed.
    pub(crate) fn is_interruption(&self) -> bool {
        if let Self::Repository(RepoError::Site(error)) | Self::Open(OpenError::Site(error)) = self {
            return matches!(error, SiteError::Request { reason, .. } if reason == crate::sites::secrets::JUST_MOVED);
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
            Self::CannotMove { .. } => ErrorKind::Conflict,
            Self::NoBackup { .. } => ErrorKind::NotFound,
            Self::CannotRebuild { .. } | Self::Busy { .. } | Self::UnexpectedHead { .. } | Self::Protected { .. } => {
                ErrorKind::Conflict
            }
        }
    }
}
