//! Positioned reads and writes, for callers that do their own caching and buffering.

use bytes::Bytes;
use futures::StreamExt as _;
use runtime::blocking;
use types::{Change, Content, Extent, FileExtent, Lin, NewExtent, Revision, SnapshotId, Tail, Timestamp};

use crate::blocks::put::{PlainBlock, chunk};
use crate::{Client, ClientError, Parts, Piece, PlacementKey, Session, StoredContent};

/// Written ranges closer than this share one merge pass, in bytes.
const MERGE_DISTANCE: u64 = 1 << 20;
const MERGES_IN_FLIGHT: usize = 4;

/// The location of a file's data from some offset on. Ranges that no extent covers are holes.
#[derive(Clone, Debug)]
pub struct ExtentMap {
    /// Extents sorted by offset. Inline content appears as a tail at offset 0.
    pub extents: Vec<FileExtent>,
    /// The offset at which the map ends, if the file has further extents.
    pub next_offset: Option<u64>,
    /// The file size in bytes.
    pub size: u64,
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
                return Ok(ExtentMap { extents: page.extents, next_offset: page.next_offset, size: page.size });
            }
        }
        let inode = self.describe(lin, Parts { xattrs: false, content: true }, at).await?;
        let (extents, next_offset) = match inode.content.ok_or(ClientError::NotAFile { lin })? {
            StoredContent::Inline(bytes) => (vec![FileExtent::Tail(Tail { offset: 0, bytes })], None),
            StoredContent::Extents { extents: runs, next_offset, .. } => (runs, next_offset),
        };
        Ok(ExtentMap { extents, next_offset, size: inode.attributes.size })
    }

    /// Fetches and verifies the bytes of one extent.
    ///
    /// # Errors
    /// The code `no_block` if the block has been garbage-collected: list the extents again.
    /// `Corrupt` if verification fails.
    pub async fn read_extent(&self, lin: Lin, extent: Extent) -> Result<Bytes, ClientError> {
        let offset = extent.offset;
        let piece = self.fetch(lin, vec![FileExtent::Block(extent)]).await?.pop();
        piece.map(|piece| piece.bytes).ok_or(ClientError::BadExtent { lin, offset })
    }
}

impl Session {
    /// Writes ranges of a file atomically and durably. `ranges` must be sorted, disjoint and non-empty.
    ///
    /// # Errors
    /// `NotFound`, `OverQuota` or `NoSpace`; nothing is written then.
    pub async fn write_ranges(&self, lin: Lin, ranges: Vec<Piece>, mtime: Timestamp) -> Result<(), ClientError> {
        let key = move |offset| PlacementKey::of_file(lin, offset);
        let mut spans: Vec<_> =
            ranges.iter().map(|range| (range.offset, range.offset + range.bytes.len() as u64)).collect();
        spans.dedup_by_key(|(start, end)| (*start / MERGE_DISTANCE, *end / MERGE_DISTANCE));
        let seed = self.gear_seed();
        let blocks = blocking(move || {
            let mut blocks = Vec::new();
            for Piece { mut offset, bytes } in ranges {
                for plain in chunk(&bytes, seed) {
                    let length = plain.len() as u64;
                    blocks.push(PlainBlock { offset, plain, key: key(offset) });
                    offset += length;
                }
            }
            blocks
        });
        let extents = self.put_blocks(blocks.await).await?;
        let write = |new: Vec<NewExtent>| Change::Write { lin, content: Content::Extents(new), mtime: Some(mtime) };
        self.publish("write the file", extents, write, key).await?;
        let merge = |(start, end)| self.merge_around(lin, start, end);
        futures::stream::iter(spans).for_each_concurrent(MERGES_IN_FLIGHT, merge).await;
        Ok(())
    }
}
