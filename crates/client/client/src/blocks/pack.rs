//! Arranging written ranges in blocks.
//!
//! A long range is chunked. Short ranges that follow each other share a block, so that scattered writes cost neither a
//! block nor a record on disk each. They do so across stripes, so that one request stores a flush of random writes.

use std::mem;
use std::ops::Range;

use block::{CHUNK_LENGTH_AVERAGE, CHUNK_LENGTH_MIN, Chunker, ChunkerOptions};
use bytes::Bytes;
use runtime::buffers::Buffer;
use types::{Extent, NewExtent, PACKED_SPAN};

use crate::blocks::put::PlainBlock;
use crate::{Piece, PlacementKey};

/// For each block, the file ranges that it holds, in order.
#[derive(Debug, Default)]
pub struct Layout(Vec<Vec<Range<u64>>>);

impl Layout {
    /// Returns the number of blocks.
    pub const fn blocks(&self) -> usize {
        self.0.len()
    }

    /// Moves the blocks of `later` behind its own.
    pub fn append(&mut self, later: &mut Self) {
        self.0.append(&mut later.0);
    }

    /// Returns the extent of each range, given for each block an extent that covers it.
    pub fn extents<'a>(&self, blocks: impl IntoIterator<Item = &'a NewExtent>) -> Vec<NewExtent> {
        let mut extents = Vec::new();
        for (block, ranges) in blocks.into_iter().zip(&self.0) {
            let mut block_offset = 0;
            for range in ranges {
                let length = u32::try_from(range.end - range.start).expect("a range fits in its block");
                let extent = Extent { offset: range.start, length, block_offset, ..block.extent };
                extents.push(NewExtent { extent, ..*block });
                block_offset += length;
            }
        }
        extents
    }
}

/// Returns the runs of sorted pieces that touch each other.
pub fn runs(pieces: &[Piece]) -> impl Iterator<Item = &[Piece]> {
    pieces.chunk_by(|piece, next| piece.range().end == next.offset)
}

/// Returns the file offsets at which the complete content-defined chunks of a run end.
pub fn chunk_ends(run: &[Piece], gear_seed: u64) -> Vec<u64> {
    let mut end = run.first().map_or(0, |first| first.offset);
    let advance = |length: usize| {
        end += length as u64;
        end
    };
    let parts = run.iter().map(|piece| &piece.bytes[..]);
    Chunker::lengths(ChunkerOptions { seed: gear_seed }, parts).into_iter().map(advance).collect()
}

/// Splits sorted pieces into content-defined chunks. Pieces that touch count as one.
pub fn chunk_pieces(pieces: &[Piece], gear_seed: u64) -> Vec<Piece> {
    runs(pieces).flat_map(|run| cut(run, &chunk_ends(run, gear_seed))).collect()
}

/// Divides a run at ascending file offsets. Only a chunk that spans several pieces is copied.
pub fn cut(run: &[Piece], ends: &[u64]) -> Vec<Piece> {
    let mut start = 0;
    let chunk = |end: &u64| {
        let from = mem::replace(&mut start, *end);
        let parts: Vec<_> = run.iter().filter_map(|piece| piece.clip(from, *end)).collect();
        Some(Piece { offset: parts.first()?.offset, bytes: concatenate(&parts) })
    };
    ends.iter().chain(&[u64::MAX]).filter_map(chunk).collect()
}

/// Arranges sorted chunks in blocks. `key` returns the placement key for a file offset.
pub fn pack(chunks: Vec<Piece>, key: impl Fn(u64) -> PlacementKey) -> (Vec<PlainBlock>, Layout) {
    let mut groups = Vec::new();
    let mut open: Vec<Piece> = Vec::new();
    let mut open_length = 0;
    for chunk in chunks {
        let is_short = |piece: &Piece| piece.bytes.len() < CHUNK_LENGTH_MIN;
        let has_room = is_short(&chunk) && open_length < CHUNK_LENGTH_AVERAGE;
        let is_near = |first: &Piece| chunk.range().end <= (first.offset / PACKED_SPAN + 1) * PACKED_SPAN;
        let fits = |first: &Piece| has_room && is_short(first) && is_near(first);
        if open.first().is_some_and(|first| !fits(first)) {
            groups.push(mem::take(&mut open));
            open_length = 0;
        }
        open_length += chunk.bytes.len();
        open.push(chunk);
    }
    groups.push(open);
    let block = |group: &Vec<Piece>| {
        let offset = group.first()?.offset;
        let block = PlainBlock { offset, plain: concatenate(group), key: key(placing_piece(group)?.offset) };
        Some((block, group.iter().map(Piece::range).collect()))
    };
    let (blocks, ranges) = groups.iter().filter_map(block).unzip();
    (blocks, Layout(ranges))
}

/// Returns the piece whose stripe takes a block. It varies with the offsets, so that the blocks of random writes go round the
/// placement groups of their stripes. Always the first would put them all into one.
fn placing_piece(group: &[Piece]) -> Option<&Piece> {
    let mix = |hash: u64, piece: &Piece| (hash ^ piece.offset).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let index = (group.iter().fold(0, mix) >> 32).checked_rem(group.len() as u64)?;
    group.get(usize::try_from(index).ok()?)
}

/// Returns the bytes of pieces, which are copied only if there are several.
pub fn concatenate(pieces: &[Piece]) -> Bytes {
    match pieces {
        [only] => only.bytes.clone(),
        _ => {
            let mut joined = Buffer::with_capacity(pieces.iter().map(|piece| piece.bytes.len()).sum());
            pieces.iter().for_each(|piece| joined.extend_from_slice(&piece.bytes));
            joined.freeze()
        }
    }
}

#[cfg(test)]
mod tests {
    use types::Lin;

    use super::*;

    fn block_lengths(pieces: impl IntoIterator<Item = (u64, usize)>) -> Vec<usize> {
        let piece = |(offset, length)| Piece { offset, bytes: vec![1; length].into() };
        let (blocks, _) = pack(pieces.into_iter().map(piece).collect(), |offset| PlacementKey::of_file(Lin(2), offset));
        blocks.iter().map(|block| block.plain.len()).collect()
    }

    #[test]
    fn short_ranges_share_blocks_of_average_length() {
        assert_eq!(block_lengths((0..513).map(|index| (index * 10_000, 4096))), [1 << 20, 1 << 20, 4096]);
        assert!(block_lengths([]).is_empty());
    }

    #[test]
    fn long_chunk_keeps_its_own_block() {
        let long = CHUNK_LENGTH_MIN;
        assert_eq!(block_lengths([(0, 1), (10, 2), (100, long), (1 << 20, 4), (2 << 20, 5)]), [3, long, 9]);
    }

    #[test]
    fn block_spans_stripes_but_not_the_parts_of_a_restore() {
        let end = PACKED_SPAN;
        assert_eq!(block_lengths([(0, 1), (100 << 20, 2), (end - 4, 4), (end, 8)]), [7, 8]);
        assert_eq!(block_lengths([(0, 1), (end - 1, 2), (end + 10, 4)]), [1, 2, 4]);
    }

    #[test]
    fn packed_blocks_go_round_the_stripes() {
        let key = |offset| PlacementKey::of_file(Lin(2), offset);
        let chosen = |round: u64| {
            let piece = |stripe: u64| Piece { offset: (stripe << 24) + round * 4096, bytes: vec![1; 10].into() };
            pack((0..8).map(piece).collect(), key).0[0].key
        };
        let keys: Vec<_> = (0..160).map(chosen).collect();
        let counts: Vec<_> = (0..8).map(|stripe| keys.iter().filter(|it| **it == key(stripe << 24)).count()).collect();
        assert!(counts.iter().all(|count| (8..40).contains(count)), "{counts:?}");
    }
}
