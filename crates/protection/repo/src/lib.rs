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

mod error;
mod format;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
#[path = "../tests/internal/fuzzing/mod.rs"]
pub mod fuzzing;
mod journal;
mod maintenance;
mod presence;
mod read;
mod repository;
mod requests;
mod tables;
mod write;

pub use error::RepoError;
use error::{Decoded, Result};
pub use format::keys::{
    KeyObject, KitError, NewKeys, PASSPHRASE_LENGTH_MIN, PassphraseCost, PrivateKey, ReaderKeys, RecoveryKit,
    SealedSecrets, Secret, WrappedKey, WriterKeys,
};
pub use format::metadata::bootstrap::Bootstrap;
pub use format::metadata::commit::{COMMIT_VERSION, Commit, CommitKind, ParentReference};
pub use format::metadata::head::{Head, NewCommit};
pub use format::metadata::head_copy::{Corrupt, HeadCopy};
pub use format::metadata::manifest::{
    BackupInfo, CommitTotals, Manifest, ManifestReference, Origin, RootRecord, StateReference, definition_hash,
};
pub use format::metadata::owner::OwnerObject;
pub use format::metadata::soft_delete::{Deletion, SoftDelete};
pub use format::metadata::state::Omission;
pub use format::names::{Interval, JournalId, Writer};
use format::object::ObjectReader;
pub use format::object::{
    BlockAddress, BlockIdentity, OBJECT_VERSION, ObjectKey, ObjectOptions, ObjectSummary, ObjectWriter, OpenedSlot,
    STRIPE_LENGTH, SealedObject, SealedSlot, SlotKey, StoredBlock, Trailer,
};
pub use format::{mirror, names};
pub use journal::{Chain, JournalCursor, JournalEntry, Journals};
pub use maintenance::check::{
    CheckDepth, CheckOptions, CheckReport, Finding, RowFinding, Uncommitted, check_without_key,
};
pub use maintenance::inventory::{
    BlockSearch, DamagedFile, DamagedFiles, FoundBlock, Inventory, JournalFindings, MetadataRepair, ObjectListing,
    Rewrite, TableScan, UploadDates, Watermark,
};
pub use maintenance::prune::{
    Amount, Batch, Batches, LocalBlock, LocalBlocks, Prune, PruneOptions, PruneReport, Replacement, Rewritten, Roots,
    SecondRecipient, SweepOptions, SweepReport,
};
pub use presence::Presence;
pub use read::{Block, BlockReader, Fallback, ReadOptions, ReadOutcome};
pub use repository::{
    Backup, FileRows, Listed, LockCheck, LockCursor, LockExtension, LockFailure, LockState, LostBackup, NewPassphrase,
    NewRepository, NewSite, Opened, Preflight, RebuildOptions, Rebuilt, Repository, RowStream, StoredKey, Unlock,
    Weakening, adopt, check_owner, newest_commit,
};
pub use tables::rows::{
    BlockRow, EntryRecord, EntryRow, ExtentRecord, ExtentRow, InodeRecord, InodeRow, KeyedDigest, Location,
    MemberCodec, ObjectNumber, ObjectRow, Row, Table, Version,
};
pub use tables::run::{RunOptions, RunReference, TableWriter};
pub use tables::sort;
pub use write::checkpoint::{Checkpoint, CheckpointWriter};
pub use write::coalesce::{CoalesceContext, CoalesceOptions, Coalesced, coalesce};
pub use write::compaction::compact;
pub use write::copy::BackupCopier;
pub use write::resume::Resumable;

/// The repository formats and their versions, for `--version`. Blocks use the cluster's block format.
pub const FORMATS: [(&str, u32); 8] = [
    ("repository", format::metadata::bootstrap::VERSION),
    ("repository key", format::keys::KEY_VERSION),
    ("repository owner", format::metadata::owner::VERSION),
    ("upload object", OBJECT_VERSION as u32),
    ("commit", COMMIT_VERSION as u32),
    ("manifest", format::metadata::manifest::MANIFEST_VERSION as u32),
    ("journal entry", journal::VERSION as u32),
    block::FORMATS[0],
];
