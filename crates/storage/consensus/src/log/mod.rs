//! The Raft log: segment files of checksummed records, the vote, and the commit hint.
//!
//! [`LogStore`] implements openraft's storage traits; `FORMAT.md` specifies the files and the assumptions about the
//! disk. All writes go through one thread, in order. An entry is acknowledged after the `fdatasync` that follows its
//! write, and a vote after its file is atomically replaced.
//!
//! On open, a torn tail in the last segment is truncated. Corruption anywhere else, or in data that a later record
//! shows was synced, is an error: the log never silently drops acknowledged entries.
//!
//! Limits: 64 MiB per record, under 4 GiB per segment, 1,024 queued writes, 32 MiB of cached entries.

mod bare;
mod committed_file;
mod copied;
mod entry;
mod error;
mod fields;
#[cfg(feature = "fuzzing")]
#[path = "../../tests/internal/log_fuzzing.rs"]
pub(crate) mod fuzzing;
mod journal;
mod record;
mod remains;
mod scrub;
mod segment;
mod store;
mod table;
mod tail;
mod vote_file;
mod writer;

#[cfg(test)]
mod power_tests;
#[cfg(test)]
mod tests;

pub use bare::BareLog;
pub(crate) use copied::CopiedLog;
pub use error::LogError;
pub(crate) use record::VERSION as RECORD_VERSION;
pub(crate) use remains::Remains;
pub(crate) use scrub::LogScrubber;
pub(crate) use segment::VERSION as SEGMENT_VERSION;
pub(crate) use store::{CommitWatch, LogDir, LogOptions, LogStore, WeakLog};
pub(crate) use vote_file::VERSION as VOTE_VERSION;
