//! The buffered writes of one file, as disjoint ranges.
//!
//! A range never moves once it has grown to [`GROWN_BYTES_MAX`]: a sequential write continues in another. The
//! [chunker](super::stream) reads ranges without the file's lock, so it first *seals* them, which makes them immutable. Sealed bytes are
//! buffered like any others.

use std::collections::BTreeMap;
use std::mem;
use std::ops::Range;

use client::{Piece, concatenate, runs};
use runtime::buffers::Buffer;

/// A buffer of this size is committed in the background, in bytes.
pub const BUFFER_BYTES_MAX: usize = 8 << 20;
/// A range grows by copying up to this many bytes.
const GROWN_BYTES_MAX: usize = 1 << 20;
/// A write counts as sequential in spite of this many gaps near its end. NFS clients send their writes concurrently.
const EARLY_RANGES_MAX: usize = 16;

#[derive(Debug, Default)]
pub struct WriteBuffer {
    /// The ranges that are written in place, by offset.
    ranges: BTreeMap<u64, Buffer>,
    /// The immutable ranges, sorted. A write cuts out what it overlaps.
    sealed: Vec<Piece>,
    /// The offset at which the stream ended when it was last sealed.
    stream_end: Option<u64>,
    bytes: usize,
}

impl WriteBuffer {
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the number of ranges. It counts one more if the next write may split a sealed one.
    pub fn range_count(&self) -> usize {
        self.ranges.len() + self.sealed.len() + usize::from(!self.sealed.is_empty())
    }

    /// Returns the offset after the last buffered byte.
    pub fn end(&self) -> Option<u64> {
        let end = self.ranges.last_key_value().map(|(start, data)| start + data.len() as u64);
        end.max(self.sealed.last().map(|last| last.range().end))
    }

    /// Returns the buffered bytes within a range, which later writes do not change.
    pub fn read(&self, range: &Range<u64>) -> Vec<Piece> {
        let overlapping =
            self.ranges.range(..range.end).rev().take_while(|(start, data)| *start + data.len() as u64 > range.start);
        let copy = |(start, data): (&u64, &Buffer)| {
            let offset = range.start.max(*start);
            let end = data.len().min((range.end - start) as usize);
            Some(Piece { offset, bytes: Buffer::copy_from_slice(data.get((offset - start) as usize..end)?).freeze() })
        };
        overlapping.filter_map(copy).chain(self.sealed_within(range)).collect()
    }

    /// Buffers a write in place of what it overlaps.
    pub fn write(&mut self, mut offset: u64, mut data: &[u8]) {
        self.discard_sealed(&(offset..offset + data.len() as u64));
        while !data.is_empty() {
            let next = self.ranges.range(offset + 1..).next().map_or(u64::MAX, |(start, _)| *start);
            let start = self.range_for(offset);
            let range = self.ranges.entry(start).or_default();
            let from = (offset - start) as usize;
            let room = (length_max(range) - from).min(usize::try_from(next - offset).unwrap_or(usize::MAX));
            let (part, rest) = data.split_at(data.len().min(room));
            let (overwritten, appended) = part.split_at(part.len().min(range.len() - from));
            if let Some(old) = range.get_mut(from..from + overwritten.len()) {
                old.copy_from_slice(overwritten);
            }
            range.extend_from_slice(appended);
            self.bytes += appended.len();
            self.absorb_successor(start);
            (offset, data) = (offset + part.len() as u64, rest);
        }
    }

    /// Returns the start of the range that takes the byte at `offset`, and adds that range if there is none.
    fn range_for(&mut self, offset: u64) -> u64 {
        if let Some((start, range)) = self.ranges.range(..=offset).next_back()
            && offset - start <= range.len().min(length_max(range) - 1) as u64
        {
            return *start;
        }
        self.ranges.insert(offset, Buffer::with_capacity(self.expected_length(offset)));
        offset
    }

    /// Returns how many bytes a sequential writer will probably add at `offset` before the buffer is full. That is at most as many as
    /// it has written, so that unused memory stays in proportion.
    fn expected_length(&self, offset: u64) -> usize {
        if self.stream_end == Some(offset) {
            return BUFFER_BYTES_MAX;
        }
        let mut run = 0;
        for (start, range) in self.ranges.range(..offset).rev() {
            if start + (range.len() + run) as u64 != offset {
                break;
            }
            run += range.len();
        }
        run.min(BUFFER_BYTES_MAX.saturating_sub(run))
    }

    /// Joins a range with the one that it touches, as when an NFS write has overtaken its predecessor. A longer successor stays
    /// apart, so that writing a file backwards does not copy the buffer each time.
    fn absorb_successor(&mut self, start: u64) {
        let Some(range) = self.ranges.get(&start) else { return };
        let end = start + range.len() as u64;
        let room = range.len().min(length_max(range) - range.len());
        if self.ranges.get(&end).is_some_and(|successor| successor.len() <= room)
            && let Some(successor) = self.ranges.remove(&end)
        {
            self.ranges.entry(start).or_default().extend_from_slice(&successor);
        }
    }

    /// Seals the contiguous bytes at the start of the buffer and returns them, unless the writes are not sequential.
    pub fn seal_stream(&mut self) -> Option<Vec<Piece>> {
        let unsealed = self.ranges.iter().map(|(start, data)| *start..start + data.len() as u64);
        let mut spans: Vec<_> = unsealed.chain(self.sealed.iter().map(Piece::range)).collect();
        spans.sort_by_key(|span| span.start);
        let mut contiguous = spans.chunk_by(|span, next| span.end == next.start);
        let first = contiguous.next()?;
        let stream = first.first()?.start..first.last()?.end;
        if contiguous.count() > EARLY_RANGES_MAX || 2 * (stream.end - stream.start) < self.bytes as u64 {
            return None;
        }
        self.seal_before(stream.end);
        self.stream_end = Some(stream.end);
        Some(self.sealed_within(&stream).collect())
    }

    /// Removes and returns the sealed bytes of a range, unless some of them have been overwritten or taken.
    pub fn take_sealed(&mut self, range: &Range<u64>) -> Option<Vec<Piece>> {
        let pieces: Vec<_> = self.sealed_within(range).collect();
        if length_of(&pieces) as u64 != range.end - range.start {
            return None;
        }
        self.discard_sealed(range);
        Some(pieces)
    }

    fn seal_before(&mut self, end: u64) {
        let later = self.ranges.split_off(&end);
        let earlier = mem::replace(&mut self.ranges, later);
        self.sealed.extend(earlier.into_iter().map(|(offset, data)| Piece { offset, bytes: data.freeze() }));
        self.sealed.sort_by_key(|piece| piece.offset);
    }

    fn sealed_within(&self, range: &Range<u64>) -> impl Iterator<Item = Piece> {
        self.sealed.iter().filter_map(move |piece| piece.clip(range.start, range.end))
    }

    fn discard_sealed(&mut self, range: &Range<u64>) {
        let outside = |piece: &Piece| [piece.clip(0, range.start), piece.clip(range.end, u64::MAX)];
        let kept: Vec<_> = self.sealed.iter().flat_map(outside).flatten().collect();
        self.bytes -= length_of(&self.sealed) - length_of(&kept);
        self.sealed = kept;
    }

    /// Returns the ranges in order. Those that touch are joined if they are short together.
    pub fn into_pieces(mut self) -> Vec<Piece> {
        self.seal_before(u64::MAX);
        let mut pieces = Vec::with_capacity(self.sealed.len());
        for run in runs(&self.sealed) {
            match run {
                // The log and the extent cache keep a short write, which must not keep a stream's memory allocated.
                [only] if self.stream_end.is_some() && only.bytes.len() <= GROWN_BYTES_MAX => {
                    pieces.push(Piece { offset: only.offset, bytes: Buffer::copy_from_slice(&only.bytes).freeze() });
                }
                [first, ..] if length_of(run) <= GROWN_BYTES_MAX => {
                    pieces.push(Piece { offset: first.offset, bytes: concatenate(run) });
                }
                _ => pieces.extend_from_slice(run),
            }
        }
        pieces
    }
}

/// Returns the length up to which a range takes further bytes.
fn length_max(range: &Buffer) -> usize {
    range.capacity().max(GROWN_BYTES_MAX)
}

fn length_of(pieces: &[Piece]) -> usize {
    pieces.iter().map(|piece| piece.bytes.len()).sum()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn reordered_sequential_writes_stay_in_one_range() {
        let mut buffer = WriteBuffer::default();
        for offset in [0, 20, 10, 30, 50, 60, 40] {
            buffer.write(offset, &[1; 10]);
        }
        assert_eq!(buffer.range_count(), 1);
    }

    #[test]
    fn stream_is_not_copied_again_and_leaves_no_memory_unused() {
        let mebibyte = vec![1; 1 << 20];
        let mut buffer = WriteBuffer::default();
        let mut fill = |mebibytes: Range<u64>| {
            mebibytes.for_each(|index| buffer.write(index << 20, &mebibyte));
            let capacities: Vec<_> = buffer.ranges.values().map(|range| range.capacity() >> 20).collect();
            let addresses: Vec<_> = buffer.ranges.values().map(|range| range.as_ptr()).collect();
            let sealed = buffer.seal_stream().unwrap();
            assert!(sealed.iter().map(|piece| piece.bytes.as_ptr()).collect::<Vec<_>>().ends_with(&addresses));
            capacities
        };
        assert_eq!(fill(0..8), [1, 1, 2, 4]);
        assert_eq!(fill(8..17), [8, 1]);
    }

    #[test]
    fn sealed_bytes_cannot_be_taken_after_they_have_been_overwritten() {
        let mut buffer = WriteBuffer::default();
        buffer.write(0, &[1; 30]);
        let sealed = buffer.seal_stream().unwrap();
        buffer.write(20, &[2; 5]);
        assert_eq!(sealed[0].bytes[..], [1_u8; 30]);
        assert_eq!(buffer.take_sealed(&(0..21)), None);
        assert_eq!(buffer.take_sealed(&(0..20)).unwrap()[0].bytes[..], [1_u8; 20]);
        assert_eq!((buffer.bytes(), buffer.end()), (10, Some(30)));
    }

    proptest! {
        #[test]
        fn matches_a_byte_array(writes in prop::collection::vec((0..100_usize, 1..30_usize, any::<bool>()), 1..20), probe in 0..120_usize) {
            let mut buffer = WriteBuffer::default();
            let mut model = [None; 130];
            for ((offset, length, seals), value) in writes.into_iter().zip(0_u8..) {
                buffer.write(offset as u64, &vec![value; length]);
                model[offset..offset + length].fill(Some(value));
                if seals {
                    buffer.seal_stream();
                }
            }
            prop_assert_eq!(buffer.bytes(), model.iter().flatten().count());
            let mut read = [None; 10];
            for piece in buffer.read(&(probe as u64..probe as u64 + 10)) {
                let start = piece.offset as usize - probe;
                piece.bytes.iter().enumerate().for_each(|(index, byte)| read[start + index] = Some(*byte));
            }
            prop_assert_eq!(&read[..], &model[probe..probe + 10]);
            let mut actual = [None; 130];
            for piece in buffer.into_pieces() {
                let offset = piece.offset as usize;
                prop_assert!(offset == 0 || model[offset - 1].is_none(), "pieces are maximal");
                piece.bytes.iter().enumerate().for_each(|(index, byte)| actual[offset + index] = Some(*byte));
            }
            prop_assert_eq!(actual, model);
        }
    }
}
