//! Segment numbers, file names and headers.

use std::ffi::OsStr;

use types::VolumeId;
use uuid::Uuid;

use crate::format::Fields;

/// The first record starts at this offset.
pub(crate) const SEGMENT_HEADER_LENGTH: u64 = HEADER_LENGTH as u64;

const HEADER_LENGTH: usize = 56;
const MAGIC: [u8; 8] = *b"HFSEGMNT";
pub(crate) const VERSION: u8 = 1;

/// A segment's number within its volume, starting at 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct SegmentNumber(pub(crate) u64);

/// A globally unique segment identifier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentId {
    pub(crate) volume: VolumeId,
    pub(crate) number: SegmentNumber,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub(crate) id: SegmentId,
    /// Final length of the segment with the preceding number, or zero if there is none.
    pub(crate) previous_length: u64,
}

impl SegmentNumber {
    pub(crate) const FIRST: Self = Self(1);

    pub(crate) const fn next(self) -> Self {
        Self(self.0 + 1)
    }

    pub(crate) fn file_name(self) -> String {
        format!("{:016x}.segment", self.0)
    }

    pub(crate) fn from_file_name(name: &OsStr) -> Option<Self> {
        let number = u64::from_str_radix(name.to_str()?.strip_suffix(".segment")?, 16).ok().map(Self)?;
        // Excluding `u64::MAX` keeps `next` from overflowing.
        let is_valid = number >= Self::FIRST && number.0 < u64::MAX;
        (is_valid && number.file_name().as_str() == name).then_some(number)
    }
}

impl SegmentHeader {
    pub(crate) fn to_bytes(self) -> [u8; HEADER_LENGTH] {
        let mut bytes = Vec::with_capacity(HEADER_LENGTH);
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&[VERSION, 0, 0, 0, 0, 0, 0, 0]);
        bytes.extend_from_slice(self.id.volume.0.as_bytes());
        bytes.extend_from_slice(&self.id.number.0.to_le_bytes());
        bytes.extend_from_slice(&self.previous_length.to_le_bytes());
        bytes.extend_from_slice(&[0; 4]);
        bytes.extend_from_slice(&crc32fast::hash(&bytes).to_le_bytes());
        bytes.try_into().expect("header fields total 56 bytes")
    }

    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let (covered, checksum) = bytes.get(..HEADER_LENGTH)?.split_last_chunk::<4>()?;
        let mut fields = Fields(covered);
        let is_valid = fields.take()? == MAGIC && crc32fast::hash(covered) == u32::from_le_bytes(*checksum);
        let [version, ..] = fields.take::<8>()?;
        if !is_valid || version != VERSION {
            return None;
        }
        let volume = VolumeId(Uuid::from_bytes(fields.take()?));
        let id = SegmentId { volume, number: SegmentNumber(fields.u64()?) };
        Some(Self { id, previous_length: fields.u64()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_round_trip_and_sort_numerically() {
        let names = [1, 9, 10, 255, 256, u64::MAX].map(|number| SegmentNumber(number).file_name());
        assert!(names.is_sorted());
        assert_eq!(SegmentNumber::from_file_name(OsStr::new(&names[3])), Some(SegmentNumber(255)));
        for other in [
            "1.segment",
            "0000000000000000.segment",
            "00000000000000FF.segment",
            "00000000000000ff.segment.new",
            "volume",
        ] {
            assert_eq!(SegmentNumber::from_file_name(OsStr::new(other)), None);
        }
    }

    #[test]
    fn header_round_trips_and_detects_bit_flips() {
        let id = SegmentId { volume: VolumeId(Uuid::from_u128(5)), number: SegmentNumber(7) };
        let header = SegmentHeader { id, previous_length: 99 };
        let good = header.to_bytes();
        assert_eq!(SegmentHeader::parse(&good), Some(header));
        for bit in 0..good.len() * 8 {
            let mut bad = good;
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(SegmentHeader::parse(&bad), None);
        }
    }
}
