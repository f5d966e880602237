//! Positioned reads, for callers that do their own caching.

use bytes::Bytes;
use types::{Extent, FileExtent, Lin, Revision, SnapshotId, Tail};

use crate::{Client, ClientError, Parts, StoredContent};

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
    pub async fn extent_map(&self, lin: Lin, offset: u64, at: Option<SnapshotId>) -> Result<ExtentMap, ClientError> {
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
    pub async fn read_extent(&self, lin: Lin, at: Option<SnapshotId>, extent: Extent) -> Result<Bytes, ClientError> {
        let offset = extent.offset;
        let piece = self.fetch(lin, at, vec![FileExtent::Block(extent)]).await?.pop();
        piece.map(|piece| piece.bytes).ok_or(ClientError::BadExtent { lin, offset })
    }
}
