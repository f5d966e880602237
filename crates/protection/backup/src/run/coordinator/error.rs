//! Coordinator errors.

use control::StateError;
use control::hold::Cause;
use namespace::{Failure, StoreError};
use repo::RepoError;
use site::SiteError;
use thiserror::Error;
use types::{Epoch, ErrorKind, RepositoryId, SiteId};

use super::failover::SiteProblem;
use crate::plan::{PlanError, UnitName};
use crate::sites::OpenError;

/// A result whose error is a [`CoordinatorError`], unless it names another.
pub type Result<T, E = CoordinatorError> = std::result::Result<T, E>;

/// An error that stops a job's coordinator.
#[derive(Debug, Error, derive_more::From)]
pub enum CoordinatorError {
    /// Planning failed.
    #[error(transparent)]
    Plan(#[from] PlanError),
    /// The replicated state cannot be read.
    #[error("cannot read the cluster state: {0}")]
    #[from(StoreError)]
    Read(#[from] Failure),
    /// A proposal failed.
    #[error(transparent)]
    State(#[from] StateError),
    /// The repository cannot be read or written.
    #[error(transparent)]
    Repository(#[from] RepoError),
    /// A request to the site failed.
    #[error(transparent)]
    Site(#[from] SiteError),
    /// The site is unreachable or holds a different repository.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// No live node can use the site.
    #[error(
        "no live node can use site {site:?} (repository {repository}): {}; {advice}, and run the backup again",
        problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
    )]
    SiteUnusable { site: String, repository: RepositoryId, problems: Vec<SiteProblem>, advice: &'static str },
    /// The site would not be an independent copy (docs/protocols/protection-backups.md#independent-copies).
    #[error("site {site:?} refuses the backup, because its storage system already holds {holds}; use another site")]
    SameStorage {
        site: String,
        /// What it holds, and why.
        holds: String,
    },
    /// No node's keystore has the repository's keys.
    #[error("no node has the keys for site {site}: adopt its repository with a recovery kit to resume backups")]
    NoKeysAnywhere { site: SiteId },
    /// Workers failed repeatedly on one unit.
    #[error("work unit {unit} failed repeatedly: {reason}")]
    UnitFailed { unit: UnitName, reason: String },
    /// More data is unreadable than a partial backup can list.
    #[error(
        "{extents} extents of {files} files have no reachable intact replica, too many for a partial backup: bring \
         offline nodes back (see `holdfast cluster status`), or exclude the files"
    )]
    TooMuchUnreadable { files: usize, extents: usize },
    /// The set lost most of its inodes since the last backup, which requires confirmation
    /// (docs/protocols/protection-backups.md#set-membership).
    #[error(
        "the set of policy {policy:?} shrank from {before} to {now} files, directories and links since its last \
         backup: if this is intended, run `holdfast backup run {policy} --accept-shrunk`"
    )]
    Shrunk { policy: String, before: u64, now: u64 },
    /// The newest commit at the site is corrupt and the cluster has no usable copy, so no commit can be built on it.
    #[error(
        "both copies of the newest commit at site {site} are damaged: {source}; restore it from a copy of the site, or \
         back up to a new site"
    )]
    CorruptHead { site: String, source: RepoError },
    /// An incremental backup would depend on file data that the site no longer has.
    #[error(
        "data objects of backup {epoch} are missing or damaged, and this backup would depend on them: run `holdfast repo \
         verify {site}` to upload their data again, or `holdfast backup run {policy} --full`"
    )]
    LostObjects { site: String, epoch: Epoch, policy: String },
    /// An incremental backup would depend on a sorted run that has no intact copy.
    #[error(
        "both copies of {run} are damaged or missing, and this backup would depend on it: run `holdfast backup run \
         {policy} --full`"
    )]
    LostRun { run: String, policy: String },
    /// The newest commit at the site differs from the one recorded in Raft
    /// (docs/protocols/protection-repository.md#repository-owner).
    #[error(
        "the newest commit at site {site} is {found}, but this cluster expects {known}: another cluster wrote to the \
         site, or the commit was deleted; restore the site, or give up what it lacks by running `holdfast site move \
         --accept-older` with its own URL and options"
    )]
    UnexpectedHead { site: String, found: String, known: String },
}

impl CoordinatorError {
    pub(crate) fn site_unusable(site: &types::Site, problems: Vec<SiteProblem>) -> Self {
        // Other nodes report only the text of their problem.
        let advice = if problems.iter().all(|problem| problem.reason.contains(" is full: ")) {
            "make room"
        } else if problems.iter().any(|problem| problem.reason.contains(Cause::MetadataReverted.id())) {
            "end that hold"
        } else if site.url.starts_with("file:") {
            "check the mount there"
        } else {
            "see `holdfast site update`, or move the policy with `holdfast policy update --site`"
        };
        Self::SiteUnusable { site: site.name.clone(), repository: site.repository, problems, advice }
    }

    /// Returns the error's category.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Plan(error) => error.kind(),
            Self::Read(error) => error.kind(),
            Self::State(error) => error.kind(),
            Self::Repository(error) | Self::CorruptHead { source: error, .. } => error.kind(),
            Self::LostRun { .. } | Self::LostObjects { .. } => ErrorKind::Corrupt,
            Self::Site(error) => error.kind(),
            Self::Open(error) => error.kind(),
            Self::NoKeysAnywhere { .. } => ErrorKind::Denied,
            Self::SiteUnusable { .. } | Self::TooMuchUnreadable { .. } => ErrorKind::Unavailable,
            Self::UnitFailed { .. } => ErrorKind::Internal,
            Self::Shrunk { .. } | Self::SameStorage { .. } | Self::UnexpectedHead { .. } => ErrorKind::Conflict,
        }
    }

    /// Returns whether this node cannot use the site, in which case another node might.
    pub fn is_site_problem(&self) -> bool {
        match self {
            Self::Open(_) => true,
            Self::Site(error) | Self::Repository(RepoError::Site(error)) => {
                matches!(error, SiteError::Replaced { .. })
                    || matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Denied)
            }
            _ => false,
        }
    }

    /// Returns the site's error, if it refused a write for lack of space.
    pub(crate) const fn refusal(&self) -> Option<&SiteError> {
        match self {
            Self::Site(error) if error.is_full() => Some(error),
            Self::Repository(error) => error.refusal(),
            _ => None,
        }
    }

    /// Describes the error for a per-node list of site problems.
    pub(crate) fn problem(&self) -> String {
        if let Self::Open(error) = self { error.problem() } else { self.to_string() }
    }

    /// Returns whether the cluster state was unavailable. The job is unaffected, and the coordinator is restarted.
    pub const fn is_cluster_unavailable(&self) -> bool {
        matches!(self, Self::State(StateError::Unavailable { .. } | StateError::Read(_)))
    }
}
