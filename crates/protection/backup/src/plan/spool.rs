//! Spools waiting units to disk.
//!
//! Planning outpaces packing, and a plan may not fit in memory. The spool is private to the process: a new coordinator
//! builds its own, so it is never synced or recovered.

use std::path::Path;

use runtime::{File, FileError, Files};

use super::{PlanError, Unit};

/// The location of a unit in the spool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpoolPosition {
    pub(crate) offset: u64,
    pub(crate) length: usize,
}

/// A file of units. Dropping it removes the file.
#[derive(Debug)]
pub struct UnitSpool {
    files: Files,
    file: File,
    end: u64,
}

impl UnitSpool {
    /// Creates an empty spool, replacing any leftover file at `path`.
    pub fn create(files: &Files, path: &Path) -> Result<Self, FileError> {
        files.remove_if_exists(path)?;
        Ok(Self { files: files.clone(), file: files.create(path)?, end: 0 })
    }

    /// Appends a unit.
    pub fn push(&mut self, unit: &Unit) -> Result<SpoolPosition, PlanError> {
        let bytes = encode(unit);
        self.file.write_all_at(self.end, &bytes)?;
        let position = SpoolPosition { offset: self.end, length: bytes.len() };
        self.end += bytes.len() as u64;
        Ok(position)
    }

    /// Returns a reader that can be used while units are appended.
    pub fn reader(&self) -> SpoolReader {
        SpoolReader { file: self.file.clone() }
    }
}

impl Drop for UnitSpool {
    fn drop(&mut self) {
        // A leftover file is replaced by the next spool at this path.
        let _ = self.files.remove_if_exists(self.file.path());
    }
}

/// Reads units from a spool.
#[derive(Clone, Debug)]
pub struct SpoolReader {
    pub(crate) file: File,
}

impl SpoolReader {
    /// Reads a unit.
    pub fn read(&self, position: SpoolPosition) -> Result<Unit, PlanError> {
        let bytes = self.file.read_exact_at(position.offset, position.length)?;
        postcard::from_bytes(&bytes).map_err(|_| PlanError::Corrupt { offset: position.offset })
    }
}

pub(crate) fn encode(unit: &Unit) -> Vec<u8> {
    postcard::to_stdvec(unit).expect("plain data always serializes")
}
