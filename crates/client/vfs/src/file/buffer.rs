//! The buffered writes of one file, as disjoint ranges.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;

use bytes::Bytes;
use client::Piece;

/// A buffer of this size is committed in the background, in bytes.
pub const BUFFER_BYTES_MAX: usize = 8 << 20;
/// The largest write that front ends make, in bytes.
const WRITE_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Default)]
pub struct WriteBuffer {
    ranges: BTreeMap<u64, Vec<u8>>,
    bytes: usize,
}

impl WriteBuffer {
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn range_count(&self) -> usize {
        self.ranges.len()
    }

    /// Returns the range from the first buffered byte to the last.
    pub fn span(&self) -> Option<Range<u64>> {
        let first = self.ranges.keys().next()?;
        let (last, data) = self.ranges.last_key_value()?;
        Some(*first..last + data.len() as u64)
    }

    /// Returns copies of the buffered bytes within a range.
    pub fn read(&self, range: &Range<u64>) -> Vec<Piece> {
        let overlapping =
            self.ranges.range(..range.end).rev().take_while(|(start, data)| *start + data.len() as u64 > range.start);
        let copy = |(start, data): (&u64, &Vec<u8>)| {
            let offset = range.start.max(*start);
            let end = data.len().min((range.end - start) as usize);
            Some(Piece { offset, bytes: Bytes::copy_from_slice(data.get((offset - start) as usize..end)?) })
        };
        overlapping.filter_map(copy).collect()
    }

    /// Buffers a write in place of what it overlaps.
    pub fn write(&mut self, mut offset: u64, mut data: &[u8]) {
        while !data.is_empty() {
            let next = self.ranges.range(offset + 1..).next().map_or(u64::MAX, |(start, _)| *start);
            let (part, rest) = data.split_at(data.len().min(usize::try_from(next - offset).unwrap_or(usize::MAX)));
            let previous = self.ranges.range(..=offset).next_back();
            let start =
                previous.filter(|(start, old)| *start + old.len() as u64 >= offset).map_or(offset, |(start, _)| *start);
            let range = self.ranges.entry(start).or_default();
            let from = (offset - start) as usize;
            let length = range.len();
            let (overwritten, appended) = part.split_at(part.len().min(length - from));
            if let Some(old) = range.get_mut(from..from + overwritten.len()) {
                old.copy_from_slice(overwritten);
            }
            // A sequential writer will fill the buffer. Growing it in steps would copy it several times.
            if length + appended.len() > range.capacity().max(WRITE_BYTES_MAX) {
                range.reserve((BUFFER_BYTES_MAX + WRITE_BYTES_MAX).saturating_sub(length));
            }
            range.extend_from_slice(appended);
            self.bytes += appended.len();
            let length = range.len();
            self.absorb_successor(start, length);
            (offset, data) = (offset + part.len() as u64, rest);
        }
    }

    /// Joins a range with the one that it touches, as when an NFS write has overtaken its predecessor. A longer successor is left
    /// to [`Self::into_pieces`], so that writing a file backwards does not copy the buffer each time.
    fn absorb_successor(&mut self, start: u64, length: usize) {
        if let Entry::Occupied(successor) = self.ranges.entry(start + length as u64)
            && successor.get().len() <= length
        {
            let successor = successor.remove();
            self.ranges.entry(start).or_default().extend(successor);
        }
    }

    /// Returns the maximal contiguous ranges in order.
    pub fn into_pieces(self) -> Vec<Piece> {
        let mut joined: Vec<(u64, Vec<u8>)> = Vec::new();
        for (offset, data) in self.ranges {
            match joined.last_mut() {
                Some((start, previous)) if *start + previous.len() as u64 == offset => previous.extend(data),
                _ => joined.push((offset, data)),
            }
        }
        joined.into_iter().map(|(offset, data)| Piece { offset, bytes: data.into() }).collect()
    }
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

    proptest! {
        #[test]
        fn matches_a_byte_array(writes in prop::collection::vec((0..100_usize, 1..30_usize), 1..20), probe in 0..120_usize) {
            let mut buffer = WriteBuffer::default();
            let mut model = [None; 130];
            for ((offset, length), value) in writes.into_iter().zip(0_u8..) {
                buffer.write(offset as u64, &vec![value; length]);
                model[offset..offset + length].fill(Some(value));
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
