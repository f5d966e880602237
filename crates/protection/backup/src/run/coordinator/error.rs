//! Coordinator errors.

use control::StateError;
use namespace::{Failure, StoreError};
use repo::RepoError;
use site::SiteError;
use thiserror::Error;
use types::problem::{Problem, Remedy, Span};
use types::{Epoch, ErrorKind, SiteId, text};
use wire::ErrorCode;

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
    #[error("{}", self.explain())]
    SiteUnusable { site: String, problems: Box<Problem> },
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
    #[error("{}", self.explain())]
    UnitFailed { unit: UnitName, reason: Box<Problem> },
    /// More data is unreadable than a partial backup can list.
    #[error("{}", self.explain())]
    TooMuchUnreadable { files: usize, extents: usize },
    /// The set lost most of its inodes since the last backup, which requires confirmation
    /// (docs/protocols/protection-backups.md#set-membership).
    #[error("{}", self.explain())]
    Shrunk { policy: String, before: u64, now: u64 },
    /// The newest commit at the site is corrupt and the cluster has no usable copy, so no commit can be built on it.
    #[error(
        "both copies of the newest commit at site {site} are damaged: {source}; restore it from a copy of the site, or \
         back up to a new site"
    )]
    CorruptHead { site: String, source: RepoError },
    /// An incremental backup would depend on file data that the site no longer has.
    #[error("{}", self.explain())]
    LostObjects { site: String, epoch: Epoch, policy: String },
    /// An incremental backup would depend on a sorted run that has no intact copy.
    #[error("{}", self.explain())]
    LostRun { run: String, policy: String },
    /// The newest commit at the site differs from the one recorded in Raft
    /// (docs/protocols/protection-repository.md#repository-owner).
    #[error("{}", self.explain())]
    UnexpectedHead { site: String, found: String, known: String },
}

impl CoordinatorError {
    pub(crate) fn site_unusable(site: &types::Site, problems: Vec<Problem>) -> Self {
        let known = [ErrorCode::Held, ErrorCode::SiteFull];
        let cause = known.into_iter().find(|code| problems.iter().any(|problem| ErrorCode::of(problem) == *code));
        let checks = cause.is_none().then(|| [Remedy::test_site(&site.name), Remedy::move_policies()]);
        let code = cause.unwrap_or(ErrorCode::SiteUnusable).to_string();
        let problems = Problem { code, ..Problem::join(problems, "; ") }.with_remedies(checks.into_iter().flatten());
        Self::SiteUnusable { site: site.name.clone(), problems: Box::new(problems) }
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
    pub(crate) fn problem(&self) -> Problem {
        if let Self::Open(error) = self { error.problem() } else { self.explain() }
    }

    /// Returns the reason with which a job at `site` fails.
    pub(crate) fn failure_at(&self, site: &str) -> Problem {
        let reason = self.explain().or_code(ErrorCode::Backup);
        let prune = (ErrorCode::of(&reason) == ErrorCode::SiteFull)
            .then(|| [Remedy::prune_site_now(site), Remedy::list_deleted_backups(site)]);
        reason.with_remedies(prune.into_iter().flatten())
    }

    /// Returns the error with its remedies, and with a code if it has a specific one.
    fn explain(&self) -> Problem {
        match self {
            Self::Plan(error) => error.explain(),
            Self::Repository(error) => error.explain(),
            Self::Site(error) => error.explain(),
            Self::Open(error) => error.explain(),
            Self::SiteUnusable { site, problems } => {
                Problem::clone(problems).context(text!("no live node can use site {}", Span::site(site)))
            }
            Self::UnitFailed { unit, reason } => {
                Problem::clone(reason).context(text!("work unit {} failed repeatedly", Span::value(unit)))
            }
            Self::TooMuchUnreadable { files, extents } => ErrorCode::Unreadable
                .problem(text!(
                    "{} extents of {} files have no reachable intact replica, too many for a partial \
             backup, so nothing was backed up: bring offline nodes back, or exclude the files",
                    *extents,
                    *files
                ))
                .with_remedies([Remedy::show_nodes(), Remedy::list_unreadable_files()]),
            Self::Shrunk { policy, before, now } => ErrorCode::Shrunk
                .problem(text!(
                    "the set of policy {} shrank from {} to {} files, directories and links since its \
             last backup, which still has them",
                    Span::policy(policy),
                    *before,
                    *now
                ))
                .with_remedies([Remedy::restore_missing_files(), Remedy::accept_shrunk(policy)]),
            Self::LostObjects { site, epoch, policy } => ErrorCode::Damaged
                .problem(text!(
                    "data objects of backup {} are missing or damaged, and this backup would depend on them",
                    Span::value(epoch)
                ))
                .with_remedies([Remedy::verify_site(site), Remedy::run_full_backup(policy)]),
            Self::LostRun { run, policy } => ErrorCode::Damaged
                .problem(text!(
                    "both copies of {} are damaged or missing, and this backup would depend on it",
                    Span::value(run)
                ))
                .remedy(Remedy::run_full_backup(policy)),
            Self::UnexpectedHead { site, found, known } => Problem::from(text!(
                "the newest commit at site {} is {}, but this cluster expects {}: another cluster \
             wrote to the site, or the commit was deleted; restore the site from a copy if you can",
                Span::site(site),
                Span::value(found),
                Span::value(known)
            ))
            .with_remedies([Remedy::check_other_cluster(), Remedy::accept_older_site(site)]),
            Self::Read(_)
            | Self::State(_)
            | Self::SameStorage { .. }
            | Self::NoKeysAnywhere { .. }
            | Self::CorruptHead { .. } => self.to_string().into(),
        }
    }

    /// Returns whether the cluster state was unavailable. The job is unaffected, and the coordinator is restarted.
    pub const fn is_cluster_unavailable(&self) -> bool {
        matches!(self, Self::State(StateError::Unavailable { .. } | StateError::Read(_)))
    }
}
