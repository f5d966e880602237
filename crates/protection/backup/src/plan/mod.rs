//! Turns the difference between two snapshots into work units.
//!
//! [`membership`] decides which inodes are in the backup set, the [`planner`] nominates those that may have changed,
//! and the [`unit_builder`] groups them into units. Large files are split by range, and each unit prefers the node that
//! stores its blocks. Units wait in a [`spool`] until a worker pulls them.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is backed up")]

mod membership;
mod pieces;
mod planner;
pub mod spool;
mod tree;
mod unit;
mod unit_builder;

use namespace::{Failure, StoreError};
use runtime::FileError;
use thiserror::Error;
use types::problem::{Problem, Remedy, Span};
use types::{ErrorKind, text};

pub use membership::{Membership, left_out_files, members};
pub use pieces::{Piece, Pieces, inode_record, piece_fingerprint};
pub use planner::{PlanTotals, Planner};
pub use spool::{SpoolPosition, SpoolReader, UnitSpool};
pub use tree::{Descent, Visit, is_within, path_of, resolve, resolve_if, resolve_roots, walk};
pub use unit::{Item, Unit, UnitName};
pub use unit_builder::UnitOptions;
use unit_builder::{Nomination, UnitBuilder};

/// A result whose error is a [`PlanError`], unless it names another.
pub type Result<T, E = PlanError> = std::result::Result<T, E>;

/// An error while planning a job.
#[derive(Debug, Error, derive_more::From)]
pub enum PlanError {
    /// A root path does not resolve. The job fails (docs/protocols/protection-backups.md#set-membership), since a
    /// backup without it would record its files as deleted.
    #[error("cannot back up {path}: {reason}")]
    MissingRoot {
        /// The path.
        path: String,
        /// The component that failed to resolve, and why.
        reason: String,
    },
    /// An exclude pattern is invalid.
    #[error(transparent)]
    Excludes(#[from] policy::exclude::ExcludeError),
    /// The tree cannot be read.
    #[error("cannot read the tree: {0}")]
    #[from(StoreError)]
    Tree(#[from] Failure),
    /// The unit spool cannot be written or read.
    #[error("cannot access the work unit spool: {0}")]
    Spool(#[from] FileError),
    /// A spooled unit does not decode.
    #[error("the work unit spool is corrupt at byte {offset}")]
    Corrupt {
        /// The unit's offset in the spool.
        offset: u64,
    },
    /// The job was stopped during planning.
    #[error("the job was stopped")]
    Stopped,
}

impl PlanError {
    /// Returns the error with its remedies.
    pub fn explain(&self) -> Problem {
        let Self::MissingRoot { path, reason } = self else { return self.to_string().into() };
        let text = text!("cannot back up {}: {}", Span::path(path), Span::detail(reason));
        wire::ErrorCode::NoEntry
            .problem(text)
            .with_remedies([Remedy::restore_missing_files(), Remedy::change_policy_paths()])
    }

    /// Returns the error's category.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::MissingRoot { .. } => ErrorKind::NotFound,
            Self::Excludes(_) => ErrorKind::InvalidRequest,
            Self::Tree(failure) => failure.kind(),
            Self::Spool(error) if error.is_no_space() => ErrorKind::NoSpace,
            Self::Spool(_) | Self::Stopped => ErrorKind::Unavailable,
            Self::Corrupt { .. } => ErrorKind::Corrupt,
        }
    }
}
