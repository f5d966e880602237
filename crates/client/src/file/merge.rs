//! Defragmentation after small writes.
//!
//! A small overwrite creates a block and splits an extent. When a 1 MiB window of a file has too many extents, the
//! writer reads the smallest adjacent ones back and rewrites them as one block. It also rewrites what is left of a
//! mostly overwritten block, so that the block can be freed. The cluster rejects a rewrite if the range has changed
//! concurrently.
//!
//! The writer does this work so that no background task has to find it. It is best effort: the next write to the same
//! window tries again. Holes are preserved.

use std::collections::BTreeSet;

use bytes::Bytes;
use tracing::debug;
use types::{BLOCK_LENGTH_MAX, BlockId, Change, FileExtent, Lin, NewExtent, Revision, Rewrite};
use wire::code;

use crate::file::reader::FileReader;
use crate::{ClientError, ExtentPage, PlacementKey, Session};

/// Fragmentation is measured in aligned windows of this size.
const WINDOW_LENGTH: u64 = 1 << 20;
/// A window with more extents than this is merged.
const WINDOW_EXTENTS_MAX: usize = 8;
/// The number of extents after a merge; low enough that the next write does not trigger another.
const WINDOW_EXTENTS_MERGED: usize = 4;

/// Smaller blocks are not worth rewriting, however little of them is in use.
const RECLAIM_LENGTH_MIN: u32 = 64 << 10;

impl Session {
    /// Defragments the file around a range that was just written. Errors are only logged.
    pub(crate) async fn merge_around(&self, lin: Lin, start: u64, end: u64) {
        if let Err(error) = self.try_merge_around(lin, start, end).await {
            debug!(%error, %lin, start, end, "failed to merge extents");
        }
    }

    async fn try_merge_around(&self, lin: Lin, start: u64, end: u64) -> Result<(), ClientError> {
        // Extents of a block split by this write can be up to one block length away on either side.
        let block: u64 = BLOCK_LENGTH_MAX.into();
        let page = self.client().list_extents(lin, window_of(start).saturating_sub(block), None).await?;
        let mut merged = Vec::new();
        for window in BTreeSet::from([window_of(start), window_of(end.saturating_sub(1))]) {
            // Merging the first window trims any extent that crosses into the second. The remainder is newer than
            // `page`, so a rewrite based on `page` would be rejected: list the extents again.
            let current = match merged.is_empty() && covers(&page, window.saturating_add(WINDOW_LENGTH)) {
                true => &page,
                false => &self.client().list_extents(lin, window, None).await?,
            };
            if let Some(extents) = extents_to_merge(&current.extents, window) {
                merged.extend_from_slice(&extents);
                self.rewrite_extents(lin, current.changed, extents).await?;
            }
        }
        if covers(&page, end.saturating_add(block)) {
            for extent in remnants(&page.extents, start, end, &merged) {
                self.rewrite_extents(lin, page.changed, vec![extent]).await?;
            }
        }
        Ok(())
    }

    /// Rewrites contiguous extents as one block.
    async fn rewrite_extents(&self, lin: Lin, as_of: Revision, extents: Vec<FileExtent>) -> Result<(), ClientError> {
        let Some(offset) = extents.first().map(FileExtent::offset) else { return Ok(()) };
        let mut reader = FileReader::from_extents(self.client(), lin, extents);
        let mut bytes = Vec::new();
        while let Some(piece) = reader.next().await? {
            bytes.extend_from_slice(&piece.bytes);
        }
        self.rewrite(lin, as_of, offset, vec![bytes.into()]).await
    }

    /// Replaces a range with new blocks, one per chunk. Does nothing if the range has changed since revision `as_of`.
    pub(crate) async fn rewrite(
        &self,
        lin: Lin,
        as_of: Revision,
        offset: u64,
        bytes: Vec<Bytes>,
    ) -> Result<(), ClientError> {
        let key = |offset| PlacementKey::of_file(lin, offset);
        let length = bytes.iter().map(|bytes| bytes.len() as u64).sum();
        let unpublished = self.put_chunks(offset, bytes, key).await?;
        let rewrite = |extents: Vec<NewExtent>| Change::Rewrite(Rewrite { lin, offset, length, as_of, extents });
        match self.publish("rewrite extents", unpublished, rewrite, key).await {
            Err(ClientError::Rejected { failure, .. }) if failure.code == code::RANGE_CHANGED => Ok(()),
            rewritten => rewritten.map(drop),
        }
    }
}

/// Returns whether the page includes all extents before `offset`.
fn covers(page: &ExtentPage, offset: u64) -> bool {
    page.next_offset.is_none_or(|next| next >= offset)
}

const fn window_of(offset: u64) -> u64 {
    offset - offset % WINDOW_LENGTH
}

/// If the window has too many extents, returns the contiguous ones to merge, choosing those with the fewest bytes.
fn extents_to_merge(extents: &[FileExtent], window: u64) -> Option<Vec<FileExtent>> {
    let end = window.saturating_add(WINDOW_LENGTH);
    let inside: Vec<FileExtent> = extents.iter().filter_map(|extent| extent.clip(window, end)).collect();
    let block_count = inside.iter().filter(|extent| matches!(extent, FileExtent::Block(_))).count();
    if block_count <= WINDOW_EXTENTS_MAX {
        return None;
    }
    let contiguous = || inside.chunk_by(|one, next| one.end() == next.offset());
    let longest = contiguous().map(<[FileExtent]>::len).max().unwrap_or(0);
    let count = longest.min(inside.len() - WINDOW_EXTENTS_MERGED + 1);
    if count < 2 {
        return None;
    }
    contiguous()
        .flat_map(|stretch| stretch.windows(count))
        .min_by_key(|candidate| length(candidate))
        .map(<[FileExtent]>::to_vec)
}

fn length(extents: &[FileExtent]) -> u64 {
    extents.iter().map(|extent| extent.end() - extent.offset()).sum()
}

/// Returns the extents of blocks that border the written range and are less than a quarter in use, except those that
/// overlap `merged`.
fn remnants(extents: &[FileExtent], start: u64, end: u64, merged: &[FileExtent]) -> Vec<FileExtent> {
    let block_of = |extent: &FileExtent| {
        if let FileExtent::Block(extent) = extent { Some((extent.block, extent.block_length)) } else { None }
    };
    let of_block =
        |block: BlockId| extents.iter().filter(move |extent| block_of(extent).is_some_and(|(of, _)| of == block));
    let split = extents.iter().filter(|extent| extent.end() == start || extent.offset() == end).filter_map(block_of);
    let mut sparse: Vec<BlockId> = split
        .filter(|(_, block_length)| *block_length >= RECLAIM_LENGTH_MIN)
        .filter(|(block, block_length)| {
            4 * of_block(*block).map(|extent| extent.end() - extent.offset()).sum::<u64>() < (*block_length).into()
        })
        .map(|(block, _)| block)
        .collect();
    sparse.dedup();
    let is_unmerged = |extent: &&FileExtent| !merged.iter().any(|other| other.overlaps(extent));
    sparse.into_iter().flat_map(of_block).filter(is_unmerged).cloned().collect()
}

#[cfg(test)]
mod tests {
    use types::{Digest, Extent, PgId, SessionId};

    use super::*;

    fn extent(offset: u64, length: u32, sequence: u64, block_length: u32) -> FileExtent {
        let block = BlockId { session: SessionId(1), sequence };
        let (digest, pg) = (Digest::default(), PgId(1));
        FileExtent::Block(Extent { offset, length, block, block_offset: 0, block_length, digest, pg })
    }

    /// Returns contiguous extents, each covering a whole block.
    fn extents(lengths: &[u32]) -> Vec<FileExtent> {
        let mut offset = 0;
        let mut result = Vec::new();
        for (&length, sequence) in lengths.iter().zip(1..) {
            result.push(extent(offset, length, sequence, length));
            offset += u64::from(length);
        }
        result
    }

    fn ranges(extents: &[FileExtent]) -> Vec<(u64, u64)> {
        extents.iter().map(|extent| (extent.offset(), extent.end())).collect()
    }

    #[test]
    fn window_with_few_extents_is_not_merged() {
        assert_eq!(extents_to_merge(&extents(&[1000; 8]), 0), None);
        assert_eq!(extents_to_merge(&extents(&[1 << 20; 20]), 3 << 20), None, "extents are counted per window");
    }

    #[test]
    fn smallest_adjacent_extents_are_merged() {
        let lengths = [500_000, 10, 10, 10, 10, 10, 10, 100_000, 100_000, 100_000];
        let merged = extents_to_merge(&extents(&lengths), 0).unwrap();
        assert_eq!(merged.len(), lengths.len() - WINDOW_EXTENTS_MERGED + 1);
        assert_eq!(ranges(&merged).first(), Some(&(500_000, 500_010)), "the large extent is not copied");
    }

    #[test]
    fn merge_stays_within_window() {
        let mut file = extents(&[1000; 9]);
        file.push(extent(9000, 4 << 20, 10, 4 << 20));
        let merged = extents_to_merge(&file, 0).unwrap();
        assert!(merged.last().unwrap().end() <= WINDOW_LENGTH);
        assert_eq!(extents_to_merge(&file, WINDOW_LENGTH), None);
    }

    #[test]
    fn merge_does_not_span_holes() {
        let spaced = |step| (0..20).map(|index| extent(index * step, 1000, index, 1000)).collect::<Vec<_>>();
        assert_eq!(extents_to_merge(&spaced(2000), 0), None);
        let mut pairs = spaced(2000);
        pairs.push(extent(39_000, 500, 77, 500));
        assert_eq!(ranges(&extents_to_merge(&pairs, 0).unwrap()), [(38_000, 39_000), (39_000, 39_500)]);
    }

    #[test]
    fn only_mostly_unused_blocks_are_rewritten() {
        let left = |length: u32, block_length: u32| {
            let before = extent(100_000 - u64::from(length), length, 1, block_length);
            [before, extent(100_000, 5000, 2, 5000), extent(105_000, 100, 1, block_length), extent(105_100, 10, 3, 10)]
        };
        let found = |extents: &[FileExtent]| ranges(&remnants(extents, 100_000, 105_000, &[]));
        assert_eq!(found(&left(80_000, 400_000)), [(20_000, 100_000), (105_000, 105_100)]);
        assert_eq!(found(&left(99_900, 400_000)), [], "a quarter is still in use");
        assert_eq!(found(&left(800, 4000)), [], "the block is too small");
    }

    #[test]
    fn merged_extents_are_not_rewritten_twice() {
        let file = [extent(0, 1000, 1, 400_000), extent(1000, 5000, 2, 5000), extent(6000, 100, 1, 400_000)];
        assert_eq!(ranges(&remnants(&file, 1000, 6000, &file[1..])), [(0, 1000)]);
    }
}
