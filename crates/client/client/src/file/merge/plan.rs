//! The choice of extents that are worth moving to new blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use block::CHUNK_LENGTH_MIN;
use types::{BlockId, Extent, FileExtent};

use crate::block_extents;

/// Fragmentation is measured in aligned windows of this size.
pub const WINDOW_LENGTH: u64 = 1 << 20;
/// A window with more adjacent extents than this is merged. It takes about 90 random writes of 4 KiB to get there, so
/// they store about four times their size.
pub const WINDOW_EXTENTS_MAX: usize = 128;
/// Smaller blocks are not worth rewriting, however little of them is in use.
const RECLAIM_LENGTH_MIN: u32 = 64 << 10;

pub const fn window_of(offset: u64) -> u64 {
    offset - offset % WINDOW_LENGTH
}

/// All extents that overlap a range of a file, in order.
pub struct Listing {
    pub extents: Vec<FileExtent>,
    /// Ends at `u64::MAX` if the file has no further extents.
    pub range: Range<u64>,
}

impl Listing {
    /// Returns the sorted parts to move: all tails, the short extents of fragmented windows, and what is left of mostly
    /// overwritten blocks.
    pub fn extents_to_move(&self, written: &[Range<u64>]) -> Vec<FileExtent> {
        let sparse = self.sparse_blocks(written);
        let parts: Vec<FileExtent> = self.extents.iter().flat_map(split_at_windows).collect();
        let mut moves = Vec::new();
        for window in parts.chunk_by(|part, next| window_of(part.offset()) == window_of(next.offset())) {
            let is_fragmented = joints(window) >= WINDOW_EXTENTS_MAX;
            let must_move = |part: &&FileExtent| match part {
                FileExtent::Tail(_) => true,
                FileExtent::Block(extent) => {
                    sparse.contains(&extent.block) || (is_fragmented && (extent.length as usize) < CHUNK_LENGTH_MIN)
                }
            };
            moves.extend(window.iter().filter(must_move).cloned());
        }
        moves
    }

    /// Returns the blocks that are less than a quarter in use.
    ///
    /// A packed block may be in use anywhere in the file, so only a complete listing can tell. Otherwise the candidates
    /// are the blocks that a write has cut, and whose extents all lie where an unpacked block would have them.
    fn sparse_blocks(&self, written: &[Range<u64>]) -> BTreeSet<BlockId> {
        let is_complete = self.range == (0..u64::MAX);
        let borders: BTreeSet<u64> = written.iter().flat_map(|range| [range.start, range.end]).collect();
        let mut blocks = BTreeMap::<BlockId, Vec<&Extent>>::new();
        for extent in block_extents(&self.extents).filter(|extent| extent.block_length >= RECLAIM_LENGTH_MIN) {
            blocks.entry(extent.block).or_default().push(extent);
        }
        let is_cut = |extent: &&Extent| borders.contains(&extent.offset) || borders.contains(&end_of(extent));
        let is_sparse = |extents: &[&Extent]| {
            let Some(first) = extents.first() else { return false };
            let is_unpacked = extents.iter().all(|extent| origin(extent) == origin(first));
            let unlisted = match is_complete {
                true => 0,
                false if is_unpacked && extents.iter().any(is_cut) => self.unlisted_length(first),
                false => return false,
            };
            let listed: u64 = extents.iter().map(|extent| u64::from(extent.length)).sum();
            4 * (listed + unlisted) < first.block_length.into()
        };
        blocks.into_iter().filter(|(_, extents)| is_sparse(extents)).map(|(block, _)| block).collect()
    }

    /// Returns how many bytes of an extent's unpacked block lie outside the listing, and so may be in use.
    fn unlisted_length(&self, extent: &Extent) -> u64 {
        let listed_start = self.extents.first().map_or(self.range.start, |first| first.offset().min(self.range.start));
        let before = i128::from(listed_start) - origin(extent);
        let after = origin(extent) + i128::from(extent.block_length) - i128::from(self.range.end);
        u64::try_from(before).unwrap_or(0) + u64::try_from(after).unwrap_or(0)
    }
}

/// Returns the file offset at which an extent's block would start if it were not packed.
fn origin(extent: &Extent) -> i128 {
    i128::from(extent.offset) - i128::from(extent.block_offset)
}

fn end_of(extent: &Extent) -> u64 {
    extent.offset.saturating_add(extent.length.into())
}

fn split_at_windows(extent: &FileExtent) -> impl Iterator<Item = FileExtent> {
    (extent.offset() / WINDOW_LENGTH..extent.end().div_ceil(WINDOW_LENGTH))
        .map(|window| window * WINDOW_LENGTH)
        .filter_map(|start| extent.clip(start, start.saturating_add(WINDOW_LENGTH)))
}

/// Returns how many extents a merge would save. Holes stay, and adjacent tails become one extent anyway.
fn joints(window: &[FileExtent]) -> usize {
    let is_joint = |(part, next): &(&FileExtent, &FileExtent)| {
        part.end() == next.offset() && !matches!((part, next), (FileExtent::Tail(_), FileExtent::Tail(_)))
    };
    window.iter().zip(window.iter().skip(1)).filter(is_joint).count()
}

#[cfg(test)]
mod tests {
    use types::{Digest, PgId, SessionId, Tail};

    use super::*;

    const WHOLE_FILE: Range<u64> = 0..u64::MAX;

    /// Returns an extent of the block `sequence`, which is `block_length` bytes long.
    fn extent(offset: u64, in_block: Range<u32>, sequence: u64, block_length: u32) -> FileExtent {
        FileExtent::Block(Extent {
            offset,
            length: in_block.end - in_block.start,
            block: BlockId { session: SessionId(1), sequence },
            block_offset: in_block.start,
            block_length,
            digest: Digest::default(),
            pg: PgId(1),
        })
    }

    /// Returns extents of 1000 bytes, each with its own block.
    fn small_extents(count: u64, step: u64) -> Vec<FileExtent> {
        (0..count).map(|index| extent(index * step, 0..1000, index, 1000)).collect()
    }

    /// Returns the start offsets of the parts to move.
    fn moves(extents: Vec<FileExtent>, range: Range<u64>, written: Range<u64>) -> Vec<u64> {
        Listing { extents, range }.extents_to_move(&[written]).iter().map(FileExtent::offset).collect()
    }

    #[test]
    fn window_is_merged_above_its_limit() {
        assert!(moves(small_extents(128, 1000), WHOLE_FILE, 0..1).is_empty());
        assert_eq!(moves(small_extents(129, 1000), WHOLE_FILE, 0..1).len(), 129);
    }

    #[test]
    fn merge_leaves_long_extents_and_other_windows() {
        let mut file = small_extents(129, 1000);
        file.push(extent(129_000, 0..1 << 20, 1000, 1 << 20));
        assert_eq!(moves(file, WHOLE_FILE, 0..1).len(), 129);
    }

    #[test]
    fn extents_between_holes_are_not_merged() {
        assert!(moves(small_extents(500, 2000), WHOLE_FILE, 0..1).is_empty());
    }

    #[test]
    fn tails_move_without_their_window() {
        let tail = |index: u64| FileExtent::Tail(Tail { offset: 1000 + index, bytes: "t".into() });
        let file = small_extents(1, 1000).into_iter().chain((0..200).map(tail)).collect();
        assert_eq!(moves(file, WHOLE_FILE, 0..1), (1000..1200).collect::<Vec<_>>());
    }

    #[test]
    fn only_mostly_overwritten_blocks_are_rewritten() {
        let cut = |left: u32, block_length: u32| {
            let right = block_length - 100;
            let file =
                vec![extent(0, 0..left, 1, block_length), extent(right.into(), right..block_length, 1, block_length)];
            moves(file, 0..WINDOW_LENGTH, left.into()..right.into())
        };
        assert_eq!(cut(80_000, 400_000), [0, 399_900]);
        assert!(cut(99_900, 400_000).is_empty(), "a quarter is still in use");
        assert!(cut(800, 4000).is_empty(), "the block is too small");
    }

    #[test]
    fn block_that_continues_beyond_the_listing_is_kept() {
        let file = vec![extent(WINDOW_LENGTH - 1000, 0..1000, 1, 400_000)];
        assert!(moves(file, 0..WINDOW_LENGTH, 0..WINDOW_LENGTH - 1000).is_empty());
    }

    #[test]
    fn packed_block_is_judged_only_by_a_complete_listing() {
        let file = || vec![extent(4096, 0..4096, 1, 1 << 19), extent(50_000, 4096..8192, 1, 1 << 19)];
        assert!(moves(file(), 0..WINDOW_LENGTH, 0..4096).is_empty());
        assert_eq!(moves(file(), WHOLE_FILE, 0..4096), [4096, 50_000]);
    }
}
