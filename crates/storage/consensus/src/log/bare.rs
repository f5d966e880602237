//! Direct access to the log segments for `benches/append.rs`.

use std::path::Path;

use bytes::Bytes;
use runtime::Files;
use types::NodeId;

use super::LogError;
use super::journal::Journal;
use super::record::{Kind, Record};
use crate::raft::Position;

/// The default of [`crate::Options::segment_bytes`].
const SEGMENT_BYTES: u64 = 64 << 20;

/// A synchronous log without the writer thread or readers.
pub struct BareLog {
    journal: Journal,
    /// The next entry's index.
    next: u64,
}

impl BareLog {
    /// Creates an empty log in an empty or missing directory.
    ///
    /// # Errors
    /// The files cannot be created.
    pub fn create(dir: &Path) -> Result<Self, LogError> {
        let journal = Journal::create(&Files::real(), dir, NodeId(1), SEGMENT_BYTES)?;
        Ok(Self { journal, next: 1 })
    }

    /// Appends one entry per body and syncs.
    ///
    /// # Errors
    /// An I/O error occurred, or a body exceeds the record limit.
    pub fn append(&mut self, bodies: &[Bytes]) -> Result<(), LogError> {
        let position = |index| Position { term: 1, leader: 1, index };
        let record = |(index, body)| Record { position: position(index), kind: Kind::Batch, body };
        let records: Vec<Record> = (self.next..).zip(bodies.iter().cloned()).map(record).collect();
        self.next += records.len() as u64;
        self.journal.append(&records)?;
        self.journal.sync()
    }
}
