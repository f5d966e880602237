//! Reads a table for ascending LINs in one pass, which takes far fewer requests than a lookup for each.

use repo::{RepoError, RowStream, Version};
use types::Lin;

/// The rows of the table `inodes` or `extents`.
pub struct Scan<R: Version> {
    rows: RowStream<R>,
    next: Option<R>,
}

impl<R: Version> Scan<R> {
    pub async fn new(mut rows: RowStream<R>) -> Result<Self, RepoError> {
        let next = rows.next().await?;
        Ok(Self { rows, next })
    }

    /// Returns the next row of an inode, and skips those of lower LINs.
    pub async fn next_of(&mut self, lin: Lin) -> Result<Option<R>, RepoError> {
        let lin_of = |row: &R| Lin(row.key_numbers()[1]);
        while let Some(row) = self.next.take_if(|row| lin_of(row) <= lin) {
            self.next = self.rows.next().await?;
            if lin_of(&row) == lin {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }
}
