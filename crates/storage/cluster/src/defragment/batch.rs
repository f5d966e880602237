//! The extents that are rewritten together, and their arrangement in new blocks.

use std::ops::Range;

use namespace::{Region, window_of};
use types::{BLOCK_LENGTH_MAX, Extent, FileExtent, Lin, Revision};

/// A batch is closed at this many bytes.
const BATCH_BYTES: u64 = 16 << 20;
/// A tail counts as up to 17 of the 65,536 extents that one change may replace.
const BATCH_EXTENTS: usize = 3072;
/// A block is closed at the next window once it has this many bytes.
const BLOCK_BYTES: u64 = 768 << 10;

/// Extents of one file that are to move.
#[derive(Clone, Debug)]
pub struct Moves {
    pub lin: Lin,
    /// The revision at which they were listed.
    pub as_of: Revision,
    /// Whole extents, in order.
    pub extents: Vec<FileExtent>,
}

/// Moves that fit in memory, and in one log entry.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    pub files: Vec<Moves>,
    pub bytes: u64,
    extents: usize,
}

impl Batch {
    pub const fn is_full(&self) -> bool {
        self.bytes >= BATCH_BYTES || self.extents >= BATCH_EXTENTS
    }

    /// Returns whether it would have room after this many more tails.
    pub const fn has_room_beside(&self, tails: usize) -> bool {
        !self.is_full() && self.extents + tails < BATCH_EXTENTS
    }

    /// Takes extents of a file, in any order, until it is full.
    pub fn fill(&mut self, lin: Lin, as_of: Revision, source: &mut impl Iterator<Item = FileExtent>) {
        let mut extents = Vec::new();
        while !self.is_full()
            && let Some(extent) = source.next()
        {
            self.bytes += length_of(&extent);
            self.extents += 1;
            extents.push(extent);
        }
        extents.sort_unstable_by_key(FileExtent::offset);
        if !extents.is_empty() {
            self.files.push(Moves { lin, as_of, extents });
        }
    }
}

impl Moves {
    /// Returns how many extents these will become.
    pub fn merged_count(&self) -> usize {
        let blocks = layout(self.lin, &self.extents).into_iter().filter_map(|block| self.extents.get(block));
        blocks.map(|block| block.chunk_by(|extent, next| extent.end() == next.offset()).count()).sum()
    }
}

pub const fn length_of(extent: &FileExtent) -> u64 {
    extent.end() - extent.offset()
}

/// Returns the extent, unless it is a tail.
pub const fn in_block(extent: &FileExtent) -> Option<&Extent> {
    match extent {
        FileExtent::Block(extent) => Some(extent),
        FileExtent::Tail(_) => None,
    }
}

/// Divides sorted extents into blocks of about 1 MiB, none of which spans two regions. Returns the indices of each.
pub fn layout(lin: Lin, extents: &[FileExtent]) -> Vec<Range<usize>> {
    let mut blocks: Vec<Range<usize>> = Vec::new();
    let mut length = 0;
    let mut previous = 0;
    for (index, extent) in extents.iter().enumerate() {
        let offset = extent.offset();
        let fits = length + length_of(extent) <= u64::from(BLOCK_LENGTH_MAX)
            && (length < BLOCK_BYTES || window_of(offset) == window_of(previous))
            && Region::at(lin, offset) == Region::at(lin, previous);
        if let Some(open) = blocks.last_mut().filter(|_| fits) {
            open.end += 1;
        } else {
            blocks.push(index..index + 1);
            length = 0;
        }
        length += length_of(extent);
        previous = offset;
    }
    blocks
}

#[cfg(test)]
mod tests {
    use types::Tail;

    use super::*;

    fn pages(offsets: impl IntoIterator<Item = u64>) -> Vec<FileExtent> {
        offsets.into_iter().map(|offset| FileExtent::Tail(Tail { offset, bytes: vec![0; 4096].into() })).collect()
    }

    #[test]
    fn blocks_end_with_windows_and_regions() {
        assert_eq!(layout(Lin(2), &pages((0..600).map(|page| page * 4096))), [0..256, 256..512, 512..600]);
        assert_eq!(layout(Lin(2), &pages([0, 100 << 20, 512 << 20])), [0..2, 2..3]);
    }

    #[test]
    fn full_batch_leaves_the_rest() {
        let mut batch = Batch::default();
        let mut source = pages((0..4000).rev().map(|page| page * 4096)).into_iter();
        batch.fill(Lin(2), Revision(9), &mut source);
        assert_eq!(source.len(), 4000 - BATCH_EXTENTS);
        assert!(batch.is_full() && batch.files[0].extents.is_sorted_by_key(FileExtent::offset));
    }
}
