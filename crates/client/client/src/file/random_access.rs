//! Positioned reads and writes, seeking, hole punching and truncation, without caching or buffering.

use bytes::Bytes;
use types::{
    AttributeChanges, Change, Clearing, Content, Extent, FileExtent, Lin, NewExtent, Outcome, Revision, Seek,
    SnapshotId, Tail, Timestamp,
};
use wire::v1::seek_file_response::Found;
use wire::{Numbered as _, v1};

use crate::blocks::put::plain_blocks;
use crate::{Client, ClientError, Parts, PlacementKey, Result, Session, StoredContent};

const WRITE: &str = "write to the file";

/// The location of a file's data from some offset on. Ranges that no extent covers are holes.
#[derive(Clone, Debug)]
pub struct ExtentMap {
    /// Extents sorted by offset. Inline content appears as a tail at offset 0.
    pub extents: Vec<FileExtent>,
    /// The offset at which the map ends, if the file has further extents.
    pub next_offset: Option<u64>,
}

impl Client {
    /// Returns one page of a file's extents, starting with the one that contains `offset`.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist, `InvalidRequest` if it is not a regular file.
    pub async fn extent_map(&self, lin: Lin, offset: u64, at: Option<SnapshotId>) -> Result<ExtentMap> {
        if offset > 0 {
            let page = self.list_extents(lin, offset, at).await?;
            // The listing omits inline content.
            if page.since != Revision::default() {
                return Ok(ExtentMap { extents: page.extents, next_offset: page.next_offset });
            }
        }
        let inode = self.describe(lin, Parts { xattrs: false, content: true }, at).await?;
        let (extents, next_offset) = match inode.content.ok_or(ClientError::NotAFile { lin })? {
            StoredContent::Inline(bytes) => (vec![FileExtent::Tail(Tail { offset: 0, bytes })], None),
            StoredContent::Extents { extents, next_offset, .. } => (extents, next_offset),
        };
        Ok(ExtentMap { extents, next_offset })
    }

    /// Fetches and verifies the bytes of one extent.
    ///
    /// # Errors
    /// [`wire::ErrorCode::NoBlock`] if the block has been garbage-collected: list the extents again.
    /// `Corrupt` if verification fails.
    pub async fn read_extent(&self, lin: Lin, at: Option<SnapshotId>, extent: Extent) -> Result<Bytes> {
        let offset = extent.offset;
        let piece = self.fetch(lin, at, vec![FileExtent::Block(extent)]).await?.pop();
        piece.map(|piece| piece.bytes).ok_or(ClientError::BadExtent { lin, offset })
    }

    /// Like [`Self::read_extent`], with one request for extents whose blocks share a placement group. Returns their bytes in order.
    ///
    /// # Errors
    /// As [`Self::read_extent`], for any of them.
    pub async fn read_extents(&self, lin: Lin, at: Option<SnapshotId>, extents: Vec<Extent>) -> Result<Vec<Bytes>> {
        let pieces = self.fetch(lin, at, extents.into_iter().map(FileExtent::Block).collect()).await?;
        Ok(pieces.into_iter().map(|piece| piece.bytes).collect())
    }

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
    ) -> Result<Option<u64>> {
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
    /// Writes up to a few MiB atomically at `offset`, like `pwrite(2)`. Writing past the end leaves a hole. Without
    /// `mtime`, the cluster chooses the modification time.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist; `InvalidRequest` if it is not a regular file.
    pub async fn write_at(&self, lin: Lin, offset: u64, bytes: Bytes, mtime: Option<Timestamp>) -> Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        let key = |offset| PlacementKey::of_file(lin, offset);
        let extents = self.put_blocks(plain_blocks(offset, &bytes, self.gear_seed(), key)).await?;
        let write = |new: Vec<NewExtent>| Change::Write { lin, content: Content::Extents(new), mtime };
        self.publish(WRITE, extents, write, key).await.map(drop)
    }

    /// Punches a hole, using several operations for a large range.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist; `InvalidRequest` if it is not a regular file or the range exceeds the
    /// maximum file size.
    pub async fn clear_range(&self, lin: Lin, offset: u64, length: u64, clearing: Clearing) -> Result<()> {
        let action = "punch the hole";
        let end = offset.saturating_add(length);
        let mut remaining = length;
        loop {
            let clear = Change::ClearRange { lin, offset: end - remaining, length: remaining, clearing, mtime: None };
            match self.execute_one(action, clear).await? {
                Outcome::Remaining(0) => return Ok(()),
                Outcome::Remaining(now) if now < remaining => remaining = now,
                _ => return Err(ClientError::missing(action, "remaining")),
            }
        }
    }

    /// Sets a file's length, like `truncate(2)`. Growing it leaves a hole.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist; `InvalidRequest` if it is not a regular file or the length exceeds the
    /// maximum file size.
    pub async fn truncate(&self, lin: Lin, length: u64) -> Result<()> {
        let changes = AttributeChanges { size: Some(length), ..AttributeChanges::default() };
        self.execute_one("truncate the file", Change::SetAttributes { lin, changes }).await.map(drop)
    }
}
