//! The backup repository format: upload objects, tables, keys and commits.
//!
//! A repository holds one cluster's backups at a site. Objects are never overwritten, and everything
//! except a small bootstrap and the check trailers is encrypted. It can be read with its key alone,
//! without a cluster. `FORMAT.md` specifies the bytes.
//!
//! A backup is written in three durable steps:
//! 1. Workers upload objects that hold blocks, with the corresponding table rows in a footer ([`ObjectWriter`]).
//! 2. The coordinator merges all footers into sorted runs and uploads them ([`coalesce()`]).
//! 3. The coordinator uploads a [`Manifest`] of all backups and runs, then a [`Commit`]. Only now is the backup visible.
//!
//! A crash before step 3 leaves only unreferenced objects, which readers ignore. [`compact`] bounds the number of runs,
//! and [`Prune`] reclaims the space of expired backups. [`Journals`] hold the changes between backups.
//!
//! To read, call [`Repository::open`] with a passphrase, private key, recovery kit or a node's keys, then
//! [`Repository::list`], then [`Repository::at`]. A [`BlockReader`] reads file data, from further sites if need be.
//!
//! The format needs no locks, no clock and no index that must be loaded into memory.

mod check;
mod coalesce;
mod compaction;
mod copy;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod history;
mod inventory;
mod journal;
mod json;
mod keys;
mod merge;
mod metadata;
pub mod mirror;
pub mod names;
mod object;
mod prune;
mod read;
mod repository;
mod requests;
mod resume;
mod rows;
mod run;
pub mod sort;

pub use check::{CheckDepth, CheckOptions, CheckReport, Finding, RowFinding, Uncommitted, check_without_key};
pub use coalesce::{CoalesceContext, CoalesceOptions, Coalesced, coalesce};
pub use compaction::compact;
pub use copy::BackupCopier;
pub use error::RepoError;
pub use inventory::{DamagedFile, DamagedFiles, Inventory, JournalFindings, ObjectListing, TableScan};
pub use journal::{Chain, JournalEntry, JournalObject, Journals};
pub use keys::{
    KeyObject, KitError, NewKeys, PASSPHRASE_LENGTH_MIN, PassphraseCost, PrivateKey, ReaderKeys, RecoveryKit,
    SealedSecrets, Secret, WrappedKey, WriterKeys,
};
pub use metadata::bootstrap::Bootstrap;
pub use metadata::commit::{COMMIT_VERSION, Commit, CommitKind, ParentReference};
pub use metadata::head::{Head, NewCommit};
pub use metadata::head_copy::{Corrupt, HeadCopy};
pub use metadata::manifest::{
    BackupInfo, CommitTotals, Manifest, ManifestReference, Origin, RootRecord, StateReference, definition_hash,
};
pub use metadata::owner::OwnerObject;
pub use metadata::soft_delete::{Deletion, SoftDelete};
pub use names::{Interval, JournalId, Writer};
pub use object::{
    BlockAddress, BlockIdentity, OBJECT_VERSION, ObjectKey, ObjectOptions, ObjectReader, ObjectWriter, OpenedSlot,
    STRIPE_LENGTH, SealedObject, SealedSlot, SlotKey, StoredBlock, Trailer,
};
pub use prune::{
    Amount, LocalBlock, LocalBlocks, Prune, PruneOptions, PruneReport, Roots, SecondRecipient, SweepOptions,
    SweepReport,
};
pub use read::{Block, BlockReader, Fallback, ReadOptions, ReadOutcome};
pub use repository::{
    Backup, FileRows, Listed, LostBackup, NewPassphrase, NewRepository, NewSite, Opened, Preflight, RebuildOptions,
    Rebuilt, Repository, RowStream, StoredKey, Unlock, adopt, check_owner, extend_locks, newest_commit,
};
pub use resume::Resumable;
pub use rows::{
    BlockRow, EntryRecord, EntryRow, ExtentRecord, ExtentRow, InodeRecord, InodeRow, KeyedDigest, Location,
    MemberCodec, ObjectNumber, ObjectRow, Row, Table, Version,
};
pub use run::{RunOptions, RunReference};

/// The repository formats and their versions, for `--version`. Blocks use the cluster's block format.
pub const FORMATS: [(&str, u32); 8] = [
    ("repository", metadata::bootstrap::VERSION),
    ("repository key", keys::KEY_VERSION),
    ("repository owner", metadata::owner::VERSION),
    ("upload object", OBJECT_VERSION as u32),
    ("commit", COMMIT_VERSION as u32),
    ("manifest", metadata::manifest::MANIFEST_VERSION as u32),
    ("journal entry", journal::VERSION as u32),
    block::FORMATS[0],
];
