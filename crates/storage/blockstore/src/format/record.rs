//! The record format.
//!
//! The header checksum also covers the volume ID, segment number and offset, which are not stored. A header is
//! therefore valid only where it was written, so a segment stored as file data, a misdirected write or another volume's
//! segment never parses as records.

use block::STORED_LENGTH_MAX;
use types::{BlockId, Digest, PgId};

use crate::format::Fields;
use crate::format::segment::SegmentId;

pub(crate) const RECORD_HEADER_LENGTH: usize = 88;
/// Alignment speeds up the search for the next record after a damaged range.
pub(crate) const RECORD_ALIGNMENT: u64 = 8;
pub(crate) const RECORD_MAGIC: [u8; 4] = *b"HFRE";

pub(crate) const VERSION: u8 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordKind {
    Block = 1,
    /// Marks the block as removed.
    Tombstone = 2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordHeader {
    pub(crate) kind: RecordKind,
    pub(crate) id: BlockId,
    pub(crate) pg: PgId,
    pub(crate) digest: Digest,
    pub(crate) plain_length: u32,
    pub(crate) payload_length: u32,
    pub(crate) payload_crc: u32,
    /// Offset up to which the segment was synced when this record was written.
    pub(crate) synced_before: u64,
}

/// The location of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordLocation {
    pub(crate) segment: SegmentId,
    pub(crate) offset: u64,
}

impl RecordHeader {
    pub(crate) fn tombstone(id: BlockId) -> Self {
        Self {
            kind: RecordKind::Tombstone,
            id,
            pg: PgId::default(),
            digest: Digest::default(),
            plain_length: 0,
            payload_length: 0,
            payload_crc: 0,
            synced_before: 0,
        }
    }

    /// Returns the size on disk, including header and padding.
    pub(crate) const fn record_length(&self) -> u64 {
        record_length(self.payload_length)
    }

    pub(crate) fn to_bytes(self, location: RecordLocation) -> [u8; RECORD_HEADER_LENGTH] {
        let mut bytes = Vec::with_capacity(RECORD_HEADER_LENGTH);
        bytes.extend_from_slice(&RECORD_MAGIC);
        bytes.extend_from_slice(&[VERSION, self.kind as u8, 0, 0]);
        bytes.extend_from_slice(&self.id.to_bytes());
        bytes.extend_from_slice(&self.pg.0.to_le_bytes());
        bytes.extend_from_slice(&self.plain_length.to_le_bytes());
        bytes.extend_from_slice(&self.payload_length.to_le_bytes());
        bytes.extend_from_slice(&self.payload_crc.to_le_bytes());
        bytes.extend_from_slice(&self.synced_before.to_le_bytes());
        bytes.extend_from_slice(&self.digest.0);
        bytes.extend_from_slice(&[0; 4]);
        bytes.extend_from_slice(&location.checksum(&bytes).to_le_bytes());
        bytes.try_into().expect("header fields total 88 bytes")
    }

    /// Parses a header. Returns `None` if it is invalid or was written for another location.
    pub(crate) fn parse(bytes: &[u8], location: RecordLocation) -> Option<Self> {
        let (covered, checksum) = bytes.get(..RECORD_HEADER_LENGTH)?.split_last_chunk::<4>()?;
        let mut fields = Fields(covered);
        let is_valid = fields.take()? == RECORD_MAGIC && fields.u8()? == VERSION;
        if !is_valid || location.checksum(covered) != u32::from_le_bytes(*checksum) {
            return None;
        }
        Self::from_fields(&mut fields).filter(|header| header.payload_length as usize <= STORED_LENGTH_MAX)
    }

    fn from_fields(fields: &mut Fields<'_>) -> Option<Self> {
        let [kind, _, _] = fields.take()?;
        let kind = [RecordKind::Block, RecordKind::Tombstone].into_iter().find(|known| *known as u8 == kind)?;
        Some(Self {
            kind,
            id: BlockId::from_bytes(fields.take()?),
            pg: PgId(fields.u32()?),
            plain_length: fields.u32()?,
            payload_length: fields.u32()?,
            payload_crc: fields.u32()?,
            synced_before: fields.u64()?,
            digest: Digest(fields.take()?),
        })
    }
}

/// Returns the size on disk of a record with this payload, including header and padding.
pub(crate) const fn record_length(payload_length: u32) -> u64 {
    (RECORD_HEADER_LENGTH as u64 + payload_length as u64).next_multiple_of(RECORD_ALIGNMENT)
}

impl RecordLocation {
    pub(crate) fn checksum(self, covered: &[u8]) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(self.segment.volume.0.as_bytes());
        hasher.update(&self.segment.number.0.to_le_bytes());
        hasher.update(&self.offset.to_le_bytes());
        hasher.update(covered);
        hasher.finalize()
    }
}

#[cfg(test)]
mod tests {
    use types::{SessionId, VolumeId};
    use uuid::Uuid;

    use super::*;
    use crate::format::segment::SegmentNumber;

    fn location(volume: u128, number: u64, offset: u64) -> RecordLocation {
        RecordLocation {
            segment: SegmentId { volume: VolumeId(Uuid::from_u128(volume)), number: SegmentNumber(number) },
            offset,
        }
    }

    fn header() -> RecordHeader {
        RecordHeader {
            kind: RecordKind::Block,
            id: BlockId { session: SessionId(3), sequence: 4 },
            pg: PgId(5),
            digest: Digest([6; 32]),
            plain_length: 7,
            payload_length: 8,
            payload_crc: 9,
            synced_before: 10,
        }
    }

    #[test]
    fn header_parses_only_at_its_own_location() {
        let bytes = header().to_bytes(location(1, 2, 56));
        assert_eq!(RecordHeader::parse(&bytes, location(1, 2, 56)), Some(header()));
        for elsewhere in [location(2, 2, 56), location(1, 3, 56), location(1, 2, 64)] {
            assert_eq!(RecordHeader::parse(&bytes, elsewhere), None);
        }
    }

    #[test]
    fn detects_bit_flips_and_truncation() {
        let good = header().to_bytes(location(1, 2, 56));
        assert!((0..good.len()).all(|length| RecordHeader::parse(&good[..length], location(1, 2, 56)).is_none()));
        for bit in 0..good.len() * 8 {
            let mut bad = good;
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(RecordHeader::parse(&bad, location(1, 2, 56)), None, "bit {bit}");
        }
    }

    #[test]
    fn records_are_aligned_to_eight_bytes() {
        assert_eq!([0, 1, 8, 9].map(record_length), [88, 96, 96, 104]);
    }
}
