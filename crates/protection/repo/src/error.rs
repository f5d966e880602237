//! Repository errors.

use runtime::FileError;
use site::SiteError;
use thiserror::Error;
use types::encoding::DecodeError;
use types::problem::{Problem, Remedy};
use types::{Epoch, ErrorKind, RepositoryId, SetId, Timestamp};

use crate::names::{BOOTSTRAP_NAME, ObjectNumber, TABLES_PREFIX};

/// A result whose error is a [`RepoError`], unless it names another.
pub(crate) type Result<T, E = RepoError> = std::result::Result<T, E>;

/// The result of decoding part of an object. The error describes the damage, and the caller adds the object's name.
pub(crate) type Decoded<T> = Result<T, &'static str>;

/// An error reading or writing a repository. Each message names the affected object once.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "the messages explain the fields that have no comment")]
pub enum RepoError {
    /// A site request failed.
    #[error(transparent)]
    Site(#[from] SiteError),
    /// The site holds no repository.
    #[error("no repository at {site}: holdfast.json not found")]
    NoRepository {
        /// Site URL.
        site: String,
    },
    /// An object is corrupt.
    #[error("{name} is damaged: {reason}")]
    Damaged { name: String, reason: &'static str },
    /// An object has an unsupported format version.
    #[error("{name} has format version {found}, but this release reads version {supported}: upgrade Holdfast")]
    Version { name: String, found: u32, supported: u32 },
    /// An authentic object uses a feature that this release does not know. It must not be skipped like a damaged one.
    #[error("{name} was written by a newer release: upgrade Holdfast")]
    Newer { name: String },
    /// An object belongs to another repository.
    #[error("{name} belongs to repository {found}, not to {expected}: check that the kit is that of this site")]
    Foreign {
        /// The object.
        name: String,
        /// The repository ID in the object.
        found: RepositoryId,
        /// The ID of the repository being read.
        expected: RepositoryId,
    },
    /// A required object does not exist.
    #[error("{name} is missing (required by {needed_by})")]
    Missing {
        /// The object.
        name: String,
        /// The object or operation that requires it.
        needed_by: String,
    },
    /// The passphrase does not decrypt the private key.
    #[error("wrong passphrase for {name}: check the passphrase, or use the recovery kit")]
    WrongPassphrase {
        /// The key object.
        name: String,
    },
    /// The private key or writer keys belong to another repository.
    #[error("the key belongs to another repository: it does not match {name}")]
    WrongKey {
        /// The key object.
        name: String,
    },
    /// Reading file data requires the private key.
    #[error("{name} cannot be read without the private key: supply the passphrase or the recovery kit")]
    NeedsPrivateKey { name: String },
    /// The passphrase is too short.
    #[error("the passphrase must have at least {min} characters")]
    ShortPassphrase {
        /// Minimum length in characters.
        min: usize,
    },
    /// The only intact key object cannot be removed.
    #[error("passphrase {id} is the last one: add another before removing it")]
    LastPassphrase {
        /// The ID of its key object.
        id: String,
    },
    /// Another cluster has adopted the repository (docs/protocols/protection-repository.md#repository-owner).
    #[error(
        "this cluster is fenced: {} has adopted the repository at {site} (generation {generation}), so this cluster \
         may no longer write to it",
        if *is_same_cluster { "a later copy of it".to_owned() } else { format!("cluster {cluster}") }
    )]
    Fenced {
        /// Whether the new owner has this cluster's ID.
        is_same_cluster: bool,
        /// The site URL.
        site: String,
        /// The new owner.
        cluster: types::ClusterId,
        /// Its generation.
        generation: types::Generation,
    },
    /// The repository has commits that its owner does not know (docs/protocols/protection-repository.md#reverted-owner).
    #[error("site {site} has newer commits than this cluster knows, as after a revert to an earlier image")]
    Ahead {
        /// The site's name.
        site: String,
    },
    /// The repository continues at another place (docs/protocols/protection-repository.md#moves).
    #[error("the repository at {site} has moved to {to}, and this copy is out of date")]
    Moved {
        /// The site URL.
        site: String,
        /// The new URL, as in a recovery kit.
        to: String,
    },
    /// The cluster was recovered without adopting the repository.
    #[error("the repository at {site} is read-only, because this cluster was recovered without adopting it")]
    NotAdopted {
        /// The site URL.
        site: String,
    },
    /// Two clusters claim the same owner generation.
    #[error("two clusters own the repository ({first} and {second}): adopt it from the cluster that should keep it")]
    TwoOwners {
        /// One owner object.
        first: String,
        /// The other.
        second: String,
    },
    /// Two commits share a generation and number, so two clusters wrote as the same owner.
    #[error("the repository has forked: {first} and {second} have the same number; no backup can start")]
    Fork {
        /// One commit.
        first: String,
        /// The other.
        second: String,
    },
    /// The repository has no such backup.
    #[error("the repository has no backup {epoch} of set {set}")]
    NoBackup { epoch: Epoch, set: SetId },
    /// The repository has no such commit.
    #[error("the repository has no commit {number}: prune deletes old commits after its grace period")]
    NoCommit { number: u64 },
    /// The commit of a backup is missing or damaged.
    #[error("backup {epoch} cannot be read: {name}: {reason}")]
    LostBackup {
        /// The backup.
        epoch: Epoch,
        /// Name of the commit.
        name: String,
        /// Why the commit is unreadable.
        reason: String,
    },
    /// An interval cannot be restored, because it or an earlier one is missing, damaged or out of order
    /// (docs/protocols/protection-backups.md#continuous-backup).
    #[error("the journal has a gap at {name}: {reason}")]
    JournalGap {
        /// The first interval that is unusable.
        name: String,
        /// Its number in the journal.
        number: u64,
        /// Why it is unusable.
        reason: String,
        /// The time of the newest recovery point that this gap does not affect.
        intact: Timestamp,
    },
    /// A row references an object that is not in the `objects` table.
    #[error("a row of {name} references unknown object {number}")]
    UnknownObject {
        /// The object containing the row.
        name: String,
        /// The unknown object number.
        number: ObjectNumber,
    },
    /// The temporary files of an external sort cannot be written or read.
    #[error("cannot spill sorted rows to disk: {0}")]
    Spool(#[from] FileError),
    /// A format limit would be exceeded.
    #[error("{name} would exceed a format limit: {limit}")]
    Limit { name: String, limit: &'static str },
}

impl RepoError {
    /// Returns the error with its remedies.
    pub fn explain(&self) -> Problem {
        let remedies = match self {
            Self::Site(error) => return error.explain(),
            Self::Fenced { is_same_cluster: true, .. } => vec![Remedy::start_newest_image(), Remedy::take_back_site()],
            Self::Fenced { .. } => vec![
                Remedy::check_other_cluster(),
                Remedy::move_policies(),
                Remedy::follow_primary(),
                Remedy::overrule_standby(),
                Remedy::take_back_site(),
            ],
            Self::Ahead { site } => vec![Remedy::start_newest_image(), Remedy::adopt_site(site)],
            Self::Moved { to, .. } => {
                vec![
                    Remedy::use_new_address(to),
                    Remedy::read_old_location(),
                    Remedy::recover_outdated_copy(),
                    Remedy::return_to_outdated_copy(),
                    Remedy::remove_move_pointer(),
                ]
            }
            Self::NotAdopted { .. } => vec![Remedy::move_policies()],
            Self::NoBackup { .. } | Self::LostBackup { .. } => vec![Remedy::list_repository()],
            Self::JournalGap { intact, .. } => vec![Remedy::restore_earlier_point(exact_time(*intact))],
            _ => Vec::new(),
        };
        Problem::opaque(self.to_string()).with_remedies(remedies)
    }

    pub(crate) fn damaged(name: impl ToString, reason: &'static str) -> Self {
        Self::Damaged { name: name.to_string(), reason }
    }

    pub(crate) fn limit(name: impl ToString, limit: &'static str) -> Self {
        Self::Limit { name: name.to_string(), limit }
    }

    /// Describes an object that has been authenticated but cannot be decoded.
    pub(crate) fn undecodable(name: &str, error: &DecodeError, malformed: &'static str) -> Self {
        match error {
            DecodeError::Newer { .. } => Self::Newer { name: name.to_owned() },
            DecodeError::Malformed(_) => Self::damaged(name, malformed),
        }
    }

    /// Converts a site error, classifying absent and wrongly sized objects as repository damage.
    pub(crate) fn missing(error: SiteError, needed_by: impl ToString) -> Self {
        match error {
            SiteError::NotFound { name, .. } => Self::Missing { name, needed_by: needed_by.to_string() },
            SiteError::OutOfRange { name, .. } => Self::Damaged { name, reason: "truncated" },
            SiteError::TooLong { name, .. } => Self::Damaged { name, reason: "larger than the format allows" },
            error => Self::Site(error),
        }
    }

    /// Splits the error into an object name and a description. Returns `None` unless it concerns one damaged object.
    pub fn finding(&self) -> Option<(&str, String)> {
        Some(match self {
            Self::NoRepository { .. } => (BOOTSTRAP_NAME, "missing (required by all readers)".to_owned()),
            Self::Damaged { name, reason } => (name, (*reason).to_owned()),
            Self::LostBackup { name, reason, .. } => (name, reason.clone()),
            Self::JournalGap { name, reason, .. } => (name, format!("gap in the journal: {reason}")),
            Self::Missing { name, needed_by } => (name, format!("missing (required by {needed_by})")),
            Self::Foreign { name, found, .. } => (name, format!("belongs to another repository, {found}")),
            Self::Version { name, found, .. } => {
                (name, format!("unsupported format version {found}: damaged, or written by another release"))
            }
            Self::UnknownObject { name, number } => (name, format!("a row references unknown object {number}")),
            _ => return None,
        })
    }

    /// Returns the description, without the object name where possible.
    pub(crate) fn reason(&self) -> String {
        self.finding().map_or_else(|| self.to_string(), |(_, reason)| reason)
    }

    /// Returns whether an object is missing or not authentic, as opposed to unreachable. An unknown version counts: the
    /// version field is read before authentication, so it proves nothing.
    pub fn is_damage(&self) -> bool {
        self.kind() == ErrorKind::Corrupt || matches!(self, Self::Version { .. })
    }

    /// Returns the name of the object that could not be read because it is in an offline storage class.
    pub fn archived_object(&self) -> Option<&str> {
        if let Self::Site(SiteError::Archived { name, .. }) = self { Some(name) } else { None }
    }

    pub(crate) const fn is_missing(&self) -> bool {
        matches!(self, Self::Missing { .. })
    }

    /// Returns whether a run is damaged or missing. Such runs can be rebuilt from the upload objects' footers.
    pub fn is_table_damage(&self) -> bool {
        self.kind() == ErrorKind::Corrupt && self.finding().is_some_and(|(name, _)| name.starts_with(TABLES_PREFIX))
    }

    /// Returns the site's error, if it refused a write for lack of space.
    pub const fn refusal(&self) -> Option<&SiteError> {
        match self {
            Self::Site(error) if error.is_full() => Some(error),
            _ => None,
        }
    }

    /// Returns the error category.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Site(error) => error.kind(),
            Self::NoRepository { .. } | Self::NoBackup { .. } | Self::NoCommit { .. } => ErrorKind::NotFound,
            Self::Damaged { .. }
            | Self::Missing { .. }
            | Self::Foreign { .. }
            | Self::LostBackup { .. }
            | Self::JournalGap { .. }
            | Self::UnknownObject { .. } => ErrorKind::Corrupt,
            Self::Version { .. } | Self::Newer { .. } => ErrorKind::Unsupported,
            Self::WrongPassphrase { .. } | Self::WrongKey { .. } | Self::NeedsPrivateKey { .. } => ErrorKind::Denied,
            Self::LastPassphrase { .. } => ErrorKind::Conflict,
            Self::ShortPassphrase { .. } | Self::Limit { .. } => ErrorKind::InvalidRequest,
            Self::Spool(error) if error.is_no_space() => ErrorKind::NoSpace,
            Self::Spool(_) => ErrorKind::Unavailable,
            Self::Fenced { .. } | Self::Ahead { .. } | Self::NotAdopted { .. } => ErrorKind::Conflict,
            Self::Moved { .. } | Self::TwoOwners { .. } | Self::Fork { .. } => ErrorKind::Conflict,
        }
    }
}

/// Turns damage into `None`, for callers that have recorded it and can do without the object.
pub(crate) fn unless_damaged<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.is_damage() => Ok(None),
        result => result.map(Some),
    }
}

/// Verifies an entire object against the BLAKE3 recorded in a commit.
pub(crate) fn verify_hash(name: &str, bytes: &[u8], hash: [u8; 32]) -> Result<()> {
    if blake3::hash(bytes) == hash { Ok(()) } else { Err(RepoError::damaged(name, "hash mismatch")) }
}

/// Formats a time as a restore takes it, to the nanosecond.
pub(crate) fn exact_time(time: Timestamp) -> String {
    format!("@{}.{:09}", time.seconds, time.nanoseconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn superseded_primary_is_promoted_before_it_takes_the_site_back() {
        let (cluster, generation) = (types::ClusterId(uuid::Uuid::from_u128(8)), types::Generation(2));
        let error = RepoError::Fenced { is_same_cluster: false, site: "s3://bucket".to_owned(), cluster, generation };
        assert!(error.explain().remedies.ends_with(&[Remedy::overrule_standby(), Remedy::take_back_site()]));
    }
}
