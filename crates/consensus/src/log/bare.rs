//! The log without its queue and its readers, for the bench that measures it (`benches/append.rs`), and for nobody else.

use std::path::Path;

use bytes::Bytes;
use runtime::Files;
use types::NodeId;

use super::LogError;
use super::journal::Journal;
use super::record::{Kind, Record};
use crate::position::Position;

/// As long as those of a member, by default.
const SEGMENT_BYTES: u64 = 64 << 20;

/// A log that its owner writes, one append after the other.
pub struct BareLog {
    journal: Journal,
    /// The number of the next entry.
    next: u64,
}

impl BareLog {
    /// Makes an empty log in a directory that is empty or not there.
    ///
    /// # Errors
    /// The files cannot be made.
    pub fn create(dir: &Path) -> Result<Self, LogError> {
        let journal = Journal::create(&Files::real(), dir, NodeId(1), SEGMENT_BYTES)?;
        Ok(Self { journal, next: 1 })
    }

    /// Appends an entry for each body; all of them are on the medium when this returns.
    ///
    /// # Errors
    /// The disk fails, or a body is longer than the log takes.
    pub fn append(&mut self, bodies: &[Bytes]) -> Result<(), LogError> {
        let record = |(index, body): (u64, &Bytes)| Record {
            position: Position { term: 1, leader: 1, index },
            kind: Kind::Batch,
            body: body.clone(),
        };
        let records: Vec<Record> = (self.next..).zip(bodies).map(record).collect();
        self.next += records.len() as u64;
        self.journal.append(&records)?;
        self.journal.sync()
    }
}
