//! Sparse files: seeking, hole punching and truncation.

use types::{AttributeChanges, Change, Clearing, Lin, Outcome, Seek, SnapshotId};
use wire::v1::seek_file_response::Found;
use wire::{Numbered as _, v1};

use crate::{Client, ClientError, Session};

impl Client {
    /// Finds the next data or hole at or after `offset`. Returns `None` where `lseek(2)` would fail with `ENXIO`.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist; `InvalidRequest` if it is not a regular file.
    pub async fn seek(
        &self,
        lin: Lin,
        mut offset: u64,
        what: Seek,
        snapshot: Option<SnapshotId>,
    ) -> Result<Option<u64>, ClientError> {
        let action = "seek in the file";
        let snapshot = snapshot.map(SnapshotId::get);
        loop {
            let request = v1::SeekFileRequest { lin: lin.0, offset, what: what.number(), snapshot };
            match call!(self, action, namespace.seek_file(request)).await?.found {
                Some(Found::At(found)) => return Ok(Some(found)),
                Some(Found::NotFound(_)) => return Ok(None),
                Some(Found::ResumeAt(next)) if next > offset => offset = next,
                _ => return Err(ClientError::missing(action, "found")),
            }
        }
    }
}

impl Session {
    /// Punches a hole, using several operations for a large range.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist; `InvalidRequest` if it is not a regular file or the range exceeds the
    /// maximum file size.
    pub async fn clear_range(&self, lin: Lin, offset: u64, length: u64, clearing: Clearing) -> Result<(), ClientError> {
        let action = "punch the hole";
        let end = offset.saturating_add(length);
        let mut remaining = length;
        loop {
            let clear = Change::ClearRange { lin, offset: end - remaining, length: remaining, clearing, mtime: None };
            match self.execute_one(action, clear).await? {
                Outcome::Remaining(0) => break,
                Outcome::Remaining(now) if now < remaining => remaining = now,
                _ => return Err(ClientError::missing(action, "remaining")),
            }
        }
        self.merge_around(lin, offset..end).await;
        Ok(())
    }

    /// Sets a file's length, like `truncate(2)`. Growing it leaves a hole.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist; `InvalidRequest` if it is not a regular file or the length exceeds the
    /// maximum file size.
    pub async fn truncate(&self, lin: Lin, length: u64) -> Result<(), ClientError> {
        let changes = AttributeChanges { size: Some(length), ..AttributeChanges::default() };
        self.execute_one("truncate the file", Change::SetAttributes { lin, changes }).await?;
        if length > 0 {
            self.merge_around(lin, length..length).await;
        }
        Ok(())
    }
}
