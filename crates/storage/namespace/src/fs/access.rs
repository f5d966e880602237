//! Access tracking.
//!
//! The time of a file's last read is stored outside its inode, so that reading is not a change to snapshots and backups.
//! Clients report reads in batches, at most once an hour for each file.

use types::{Lin, Outcome};

use crate::error::Failure;
use crate::schema::tables::Accesses;
use crate::storage::Transaction;

/// Records that a regular file is being read.
pub fn mark_read(tx: &mut Transaction<'_>, lin: Lin) -> Result<Outcome, Failure> {
    tx.file(lin)?;
    tx.put::<Accesses>(&lin, &tx.now());
    Ok(Outcome::Done)
}
