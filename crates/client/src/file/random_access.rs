//! Positioned reads and writes, for callers that do their own caching and buffering.

use std::iter::once;

use bytes::Bytes;
use futures::StreamExt as _;
use runtime::blocking;
use types::{
    AttributeChanges, Change, Content, Extent, FileExtent, INLINE_LENGTH_MAX, Lin, NewExtent, Outcome, Revision,
    SnapshotId, Tail, Timestamp,
};
use wire::code;

use crate::blocks::put::{PlainBlock, chunk};
use crate::{Client, ClientError, Parts, Piece, PlacementKey, Session, StoredContent};

const WRITE: &str = "write the file";
/// Smaller new files are placed by directory.
const SMALL_FILE_BYTES: u64 = 1 << 20;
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
    pub async fn read_extent(&self, lin: Lin, at: Option<SnapshotId>, extent: Extent) -> Result<Bytes, ClientError> {
        let offset = extent.offset;
        let piece = self.fetch(lin, at, vec![FileExtent::Block(extent)]).await?.pop();
        piece.map(|piece| piece.bytes).ok_or(ClientError::BadExtent { lin, offset })
    }
}

/// Changes to one file that commit together.
#[derive(Clone, Debug)]
pub struct FileUpdate {
    /// The file.
    pub lin: Lin,
    /// The directory in which the caller created the file, if this is its first update. A small new file is then stored
    /// inline or with its neighbours (rule P16).
    pub created_in: Option<Lin>,
    /// The data: sorted, disjoint and non-empty ranges.
    pub ranges: Vec<Piece>,
    /// The modification time after the write.
    pub mtime: Timestamp,
    /// Attributes to set in the same request. Their effect must not depend on whether they precede or follow the write.
    pub attributes: Option<AttributeChanges>,
}

impl Session {
    /// Writes ranges of a file atomically and durably.
    ///
    /// # Errors
    /// `NotFound`, `OverQuota` or `NoSpace`; no data is written then.
    pub async fn update_file(&self, update: FileUpdate) -> Result<(), ClientError> {
        let FileUpdate { lin, created_in, ranges, mtime, attributes } = update;
        let set_attributes = attributes.map(|changes| Change::SetAttributes { lin, changes });
        match &ranges[..] {
            [] => return self.execute_all(WRITE, set_attributes.into_iter().collect()).await.map(drop),
            [Piece { offset: 0, bytes }] if created_in.is_some() && bytes.len() <= INLINE_LENGTH_MAX => {
                let write = Change::WriteInline { lin, bytes: bytes.clone(), mtime: Some(mtime) };
                match self.execute_all(WRITE, once(write).chain(set_attributes.clone()).collect()).await {
                    // Another client has already made the file longer.
                    Err(error) if error.code() == code::RANGE_CHANGED => {}
                    result => return result.map(drop),
                }
            }
            _ => {}
        }
        let mut spans: Vec<_> =
            ranges.iter().map(|range| (range.offset, range.offset + range.bytes.len() as u64)).collect();
        let only_span = <[_; 1]>::try_from(&spans[..]).ok();
        let directory = created_in.filter(|_| spans.iter().all(|(_, end)| *end < SMALL_FILE_BYTES));
        let key = move |offset| directory.map_or(PlacementKey::of_file(lin, offset), PlacementKey::of_directory);
        let seed = self.gear_seed();
        let extents = self.put_blocks(blocking(move || into_blocks(ranges, seed, key)).await).await?;
        let write = |new: Vec<NewExtent>| Change::Write { lin, content: Content::Extents(new), mtime: Some(mtime) };
        let changes = |new| once(write(new)).chain(set_attributes.clone()).collect();
        // A rejection may mean that the file has left the directory in which it was created.
        let outcome = self.publish_all(WRITE, extents, changes, |offset| key(offset).owned_by(lin)).await?;
        // A file that was written in its entirety has no older extents to merge.
        if !matches!(outcome, Some(Outcome::Inode(file)) if only_span == Some([(0, file.size)])) {
            spans.dedup_by_key(|(start, end)| (*start / MERGE_DISTANCE, *end / MERGE_DISTANCE));
            let merge = |(start, end)| self.merge_around(lin, start, end);
            futures::stream::iter(spans).for_each_concurrent(MERGES_IN_FLIGHT, merge).await;
        }
        Ok(())
    }
}

fn into_blocks(ranges: Vec<Piece>, gear_seed: u64, key: impl Fn(u64) -> PlacementKey) -> Vec<PlainBlock> {
    let mut blocks = Vec::new();
    for Piece { mut offset, bytes } in ranges {
        for plain in chunk(&bytes, gear_seed) {
            let length = plain.len() as u64;
            blocks.push(PlainBlock { offset, plain, key: key(offset) });
            offset += length;
        }
    }
    blocks
}
