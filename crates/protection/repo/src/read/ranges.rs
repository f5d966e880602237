//! Merges the reads of slots into range requests.

use std::collections::BTreeMap;

use super::ReadOptions;
use crate::{BlockRow, ObjectNumber};

/// A block, and its index in the caller's list.
pub(super) type Wanted = (usize, BlockRow);

/// A range of an object that is read with one request.
pub(super) struct Range {
    pub object: ObjectNumber,
    pub bytes: std::ops::Range<u64>,
    /// The needed slots, in offset order.
    pub slots: Vec<Slot>,
}

/// A sealed slot.
pub(super) struct Slot {
    pub number: u32,
    pub bytes: std::ops::Range<u64>,
    /// The needed members, in offset order.
    pub members: Vec<Wanted>,
}

/// Sorts slots by object and offset, and merges nearby ones. Each slot is in exactly one range.
pub(super) fn ranges(wanted: impl IntoIterator<Item = Wanted>, options: &ReadOptions) -> Vec<Range> {
    let mut slots = BTreeMap::new();
    for (index, row) in wanted {
        let location = row.location;
        let new = || Slot { number: location.slot, bytes: location.slot_range(), members: Vec::new() };
        slots.entry((location.object, location.slot_offset)).or_insert_with(new).members.push((index, row));
    }
    let mut ranges: Vec<Range> = Vec::new();
    for ((object, _), mut slot) in slots {
        slot.members.sort_by_key(|(_, row)| row.location.offset);
        match ranges.last_mut() {
            Some(last)
                if last.object == object
                    && slot.bytes.start.saturating_sub(last.bytes.end) <= options.gap_length
                    && slot.bytes.end.saturating_sub(last.bytes.start) <= options.range_length =>
            {
                last.bytes.end = last.bytes.end.max(slot.bytes.end);
                last.slots.push(slot);
            }
            _ => ranges.push(Range { object, bytes: slot.bytes.clone(), slots: vec![slot] }),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use types::Epoch;

    use super::*;
    use crate::{KeyedDigest, Location, MemberCodec};

    #[test]
    fn merges_adjacent_slots_and_reads_each_once() {
        let number = |ordinal| ObjectNumber::new(Epoch(1), ordinal).unwrap();
        let row = |(object, slot_offset)| {
            let location = Location {
                object: number(object),
                slot: 0,
                slot_offset,
                slot_length: 100,
                offset: 0,
                stored_length: 50,
                plain_length: 60,
                codec: MemberCodec::Frames,
            };
            BlockRow { digest: KeyedDigest::default(), location }
        };
        let rows = [(1, 100), (0, 0), (1, 0), (1, 100), (1, 240), (1, 400), (1, 500)].map(row);
        let options = ReadOptions { gap_length: 50, range_length: 300, ..ReadOptions::default() };
        let found = ranges(rows.into_iter().enumerate(), &options);
        let spans: Vec<_> = found.iter().map(|range| (range.object, range.bytes.clone())).collect();
        // 240..340 exceeds the range length, and 400 exceeds the gap.
        assert_eq!(spans, [(number(0), 0..100), (number(1), 0..200), (number(1), 240..340), (number(1), 400..600)]);
        assert_eq!(found[1].slots[1].members.len(), 2, "a slot shared by two files is read once");
    }
}
