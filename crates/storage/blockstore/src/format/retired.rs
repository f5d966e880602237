//! The set of segments retired by compaction, stored in the file `retired`.
//!
//! An index rebuild needs it to distinguish a compacted segment from a lost one. It is stored as ranges, so its size is
//! bounded by the number of remaining segments, and is replaced atomically. Corruption loses no blocks: a rebuild
//! merely reports retired segments as lost.

use std::collections::BTreeMap;
use std::path::Path;

use runtime::{FileError, Files};
use types::VolumeId;

use crate::format::envelope::FileType;
use crate::format::segment::SegmentNumber;

pub(crate) const VERSION: u8 = 1;
const FILE_TYPE: FileType = FileType { magic: *b"HFGO", version: VERSION };

/// Disjoint, non-adjacent ranges of segment numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RetiredSegments {
    /// Maps the first segment of each range to the last.
    ranges: BTreeMap<SegmentNumber, SegmentNumber>,
}

impl RetiredSegments {
    /// Reads the set. A missing, corrupt or unreadable file yields an empty set.
    pub(crate) fn read(files: &Files, path: &Path, volume: VolumeId) -> Result<Self, FileError> {
        match files.read_durable(path).map(|bytes| Self::parse(&bytes, volume)) {
            Ok(Some(retired)) => return Ok(retired),
            Ok(None) => tracing::error!(path = %path.display(), "retired segment list is corrupt; ignoring it"),
            Err(error) if error.is_not_found() => {}
            Err(error) if error.is_eio() => {
                tracing::error!(%error, "cannot read the retired segment list; ignoring it")
            }
            Err(error) => return Err(error),
        }
        Ok(Self::default())
    }

    pub(crate) fn contains(&self, number: SegmentNumber) -> bool {
        self.ranges.range(..=number).next_back().is_some_and(|(_, last)| *last >= number)
    }

    pub(crate) fn last(&self) -> Option<SegmentNumber> {
        self.ranges.last_key_value().map(|(_, last)| *last)
    }

    pub(crate) fn insert(&mut self, number: SegmentNumber) {
        if self.contains(number) {
            return;
        }
        let last = self.ranges.remove(&number.next()).unwrap_or(number);
        let before = self.ranges.range(..number).next_back().filter(|(_, last)| last.next() == number);
        let first = before.map_or(number, |(first, _)| *first);
        self.ranges.insert(first, last);
    }

    pub(crate) fn to_bytes(&self, volume: VolumeId) -> Vec<u8> {
        let ends = self.ranges.iter().flat_map(|(first, last)| [first, last]);
        let body: Vec<u8> = ends.flat_map(|end| end.0.to_le_bytes()).collect();
        FILE_TYPE.encode([0; 3], volume, &body)
    }

    pub(crate) fn parse(bytes: &[u8], volume: VolumeId) -> Option<Self> {
        let mut fields = FILE_TYPE.decode_for(bytes, volume)?.body;
        let mut retired = Self::default();
        while !fields.0.is_empty() {
            let first = SegmentNumber(fields.u64()?);
            let last = SegmentNumber(fields.u64()?);
            let is_ordered = retired.last().is_none_or(|before| before < first);
            if first > last || last.0 == u64::MAX || !is_ordered {
                return None;
            }
            retired.ranges.insert(first, last);
        }
        Some(retired)
    }
}

#[cfg(test)]
mod tests {
    use runtime::Seed;
    use uuid::Uuid;

    use super::*;
    use crate::format::envelope::tests::assert_detects_corruption;

    const VOLUME: VolumeId = VolumeId(Uuid::from_u128(7));

    fn retired(numbers: impl IntoIterator<Item = u64>) -> RetiredSegments {
        let mut retired = RetiredSegments::default();
        numbers.into_iter().for_each(|number| retired.insert(SegmentNumber(number)));
        retired
    }

    #[test]
    fn merges_adjacent_ranges_in_any_insertion_order() {
        let mut numbers: Vec<u64> = (1..=20).filter(|number| number % 5 != 0).collect();
        let seed = Seed::fixed(3);
        for _ in 0..50 {
            numbers.sort_by_cached_key(|_| seed.u64());
            let retired = retired(numbers.iter().copied());
            assert!((0..30).all(|number| retired.contains(SegmentNumber(number)) == numbers.contains(&number)));
            assert_eq!((retired.ranges.len(), retired.last()), (4, Some(SegmentNumber(19))));
        }
    }

    #[test]
    fn round_trips_and_rejects_corrupt_or_foreign_files() {
        let good = retired([1, 2, 5, 9]);
        let bytes = good.to_bytes(VOLUME);
        assert_eq!(RetiredSegments::parse(&bytes, VOLUME), Some(good));
        assert_eq!(RetiredSegments::parse(&bytes, VolumeId(Uuid::from_u128(8))), None);
        assert_detects_corruption(&bytes, |bytes| RetiredSegments::parse(bytes, VOLUME));
    }
}
