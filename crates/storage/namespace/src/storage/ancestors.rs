//! Bounded walks from a directory up to the root.
//!
//! Creating or moving a directory walks all its ancestors, and one log entry can request that a thousand times. Parents
//! are therefore cached for the duration of an entry; a rename invalidates only the directory it moves.

use types::{Lin, OperationError};

use crate::error::{Failure, Result};
use crate::storage::history::ReadPoint;
use crate::storage::transaction::Transaction;
use crate::storage::tree;

/// Maximum depth at which a directory can be created or moved to. Each level takes at least two bytes of a path, so no
/// path within Linux's `PATH_MAX` gets this deep. Descendants of a moved directory may end up deeper.
const DEPTH_MAX: usize = 4096;

impl Transaction<'_> {
    /// Visits a directory and its ancestors. Fails if the directory is too deep to take a subdirectory.
    pub fn walk_up(&mut self, from: Lin, visit: impl Fn(Lin) -> Result<(), OperationError>) -> Result<(), Failure> {
        let mut above = from;
        for _ in 0..=DEPTH_MAX {
            visit(above)?;
            match self.parent_directory(above)? {
                Some(parent) => above = parent,
                None => return Ok(()),
            }
        }
        Err(OperationError::TooDeep { lin: from, limit: DEPTH_MAX as u64 }.into())
    }

    /// Returns a directory's parent, or `None` for the root.
    pub fn parent_directory(&mut self, lin: Lin) -> Result<Option<Lin>> {
        if let Some(&above) = self.parents.get(&lin) {
            return Ok(above);
        }
        self.budget.charge(1);
        let above = tree::parent(self, ReadPoint::Head, lin)?;
        self.parents.insert(lin, above);
        Ok(above)
    }
}
