//! Local block storage. A volume is a directory of append-only segment files and a RocksDB index.
//!
//! Puts are appended to the newest segment and group-committed: many share one `fdatasync`, and none is acknowledged
//! before it. The index has no WAL. Whatever it loses in a crash is replayed from the segments, and it can be rebuilt
//! from them entirely. `FORMAT.md` specifies the on-disk layout.
//!
//! # Crash consistency
//!
//! 1. Write the records. A crash leaves a torn tail, which was never acknowledged and is truncated at the next open.
//! 2. Sync the segment. From here on the blocks survive a crash.
//! 3. Update the index in memory, then acknowledge.
//! 4. RocksDB flushes in the background, and after each segment is closed.
//!
//! A removal appends a tombstone in the same way and then punches a hole over the payload. Compaction reclaims the
//! remaining space.
//!
//! # Failures
//!
//! - Each record stores the offset up to which its segment was synced. A bad record past the highest such offset is a
//!   torn tail; one before it is reported as damage.
//! - A block that fails verification is *quarantined*. It counts as missing until a put replaces it, or until a later
//!   read or scrub verifies its digest.
//! - A block whose read fails with an I/O error is *suspect*. It counts as missing until it is read completely or
//!   rewritten.
//! - After a failed write or sync the volume is read-only until [`BlockStore::reopen`] or a restart. `fsync` reports an
//!   error only once, so retrying it proves nothing.
//!
//! # Limits
//!
//! Queued bytes, batch size, concurrent reads, open segment files and replay memory are bounded. Puts leave a reserve
//! of free space for the rest of the node.

mod cache;
mod compaction;
mod error;
mod fault;
mod format;
#[cfg(feature = "fuzzing")]
#[path = "../tests/internal/fuzzing.rs"]
pub mod fuzzing;
mod index;
mod metrics;
mod options;
mod read;
mod reconciliation;
mod recovery;
mod scrub;
mod segments;
mod sequential;
mod store;
mod unchecked;
pub mod volumes;
mod writer;

pub use cache::Cache;
pub use compaction::{CompactionCursor, CompactionStep};
pub use error::{BlockStoreError, Damage, FoundVolume};
pub use index::ReconcileEvent;
pub use metrics::BlockStoreMetrics;
pub use options::{Context, Options};
pub use recovery::{DamagedRange, Recovery};
pub use scrub::{BadBlock, ScrubCursor, ScrubProgress, ScrubReport};
pub use store::{BlockStore, NewBlock, StoredBlock, Usage};
pub use unchecked::{BlockRanges, Selection};

/// A result whose error is a [`BlockStoreError`], unless it names another.
type Result<T, E = BlockStoreError> = std::result::Result<T, E>;

/// Names and versions of the on-disk formats, for `--version`.
pub const FORMATS: [(&str, u32); 8] = [
    ("volume", format::identity::VERSION as u32),
    ("volume owner", format::owner::VERSION as u32),
    ("volume revision", format::revision::VERSION as u32),
    ("segment", format::segment::VERSION as u32),
    ("retired segments", format::retired::VERSION as u32),
    ("block record", format::record::VERSION as u32),
    ("scrub progress", scrub::progress::VERSION as u32),
    ("block index", index::ROW_VERSION as u32),
];
