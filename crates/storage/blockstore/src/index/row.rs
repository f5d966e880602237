//! Index values. Each starts with a version byte.

use types::{Digest, PgId, VolumeId};
use uuid::Uuid;

use crate::format::Fields;
use crate::format::record::{RECORD_HEADER_LENGTH, RecordHeader, record_length};
use crate::format::segment::SegmentNumber;

pub(crate) const VERSION: u8 = 2;

/// A block's location and metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Row {
    pub(crate) state: RowState,
    pub(crate) segment: SegmentNumber,
    /// Offset of the record in the segment.
    pub(crate) offset: u64,
    pub(crate) payload_length: u32,
    pub(crate) plain_length: u32,
    pub(crate) pg: PgId,
    pub(crate) digest: Digest,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum RowState {
    Live,
    /// The block failed verification.
    Quarantined,
}

/// Usage counters of a segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SegmentUse {
    pub(crate) live_blocks: u64,
    /// Includes record headers and padding.
    pub(crate) live_bytes: u64,
    /// Quarantined blocks; not included in `live_blocks`.
    pub(crate) quarantined: u64,
    /// Tombstones that still shadow dead records.
    pub(crate) tombstones: u64,
    /// Total bytes written, or the file's length if it was found truncated.
    pub(crate) length: u64,
}

/// Whether the volume has been checked for missing replicas (reconcile after any possible loss; see
/// docs/protocols/storage-data.md#reconciliation).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reconciled {
    /// The index is new, or blocks may have been lost since the last reconciliation.
    No,
    /// In progress, with no loss since it started.
    Running,
    /// Complete, with no loss since.
    Yes,
    /// Due or in progress only because the volume was opened. There is no evidence of a loss.
    Routine,
}

/// A position in a volume's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogPosition {
    pub(crate) volume: VolumeId,
    pub(crate) segment: SegmentNumber,
    pub(crate) offset: u64,
}

impl Row {
    /// Returns whether reads of the whole record bypass the page cache, where a stream would only evict the short ones.
    pub(crate) const fn is_long(&self) -> bool {
        self.payload_length >= 256 << 10
    }

    pub(crate) const fn of(header: &RecordHeader, segment: SegmentNumber, offset: u64) -> Self {
        Self {
            state: RowState::Live,
            segment,
            offset,
            payload_length: header.payload_length,
            plain_length: header.plain_length,
            pg: header.pg,
            digest: header.digest,
        }
    }

    pub(crate) fn is_live(&self) -> bool {
        self.state == RowState::Live
    }

    pub(crate) const fn record_length(&self) -> u64 {
        record_length(self.payload_length)
    }

    /// Returns whether the record is in `segment` and ends past `offset`.
    pub(crate) fn extends_past(&self, segment: SegmentNumber, offset: u64) -> bool {
        self.segment == segment && self.offset.saturating_add(self.record_length()) > offset
    }

    /// Returns the record's location. Locations are never reused.
    pub(crate) const fn location(&self) -> (SegmentNumber, u64) {
        (self.segment, self.offset)
    }

    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let mut bytes = vec![VERSION, matches!(self.state, RowState::Quarantined).into()];
        bytes.extend_from_slice(&self.segment.0.to_le_bytes());
        bytes.extend_from_slice(&self.offset.to_le_bytes());
        bytes.extend_from_slice(&self.payload_length.to_le_bytes());
        bytes.extend_from_slice(&self.plain_length.to_le_bytes());
        bytes.extend_from_slice(&self.pg.0.to_le_bytes());
        bytes.extend_from_slice(&self.digest.0);
        bytes
    }

    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let mut fields = versioned(bytes)?;
        let state = match fields.u8()? {
            0 => RowState::Live,
            1 => RowState::Quarantined,
            _ => return None,
        };
        let row = Self {
            state,
            segment: SegmentNumber(fields.u64()?),
            offset: fields.u64()?,
            payload_length: fields.u32()?,
            plain_length: fields.u32()?,
            pg: PgId(fields.u32()?),
            digest: Digest(fields.take()?),
        };
        fields.0.is_empty().then_some(row)
    }
}

impl SegmentUse {
    pub(crate) const fn plus(self, other: Self) -> Self {
        Self {
            live_blocks: self.live_blocks + other.live_blocks,
            live_bytes: self.live_bytes + other.live_bytes,
            quarantined: self.quarantined + other.quarantined,
            tombstones: self.tombstones + other.tombstones,
            length: self.length + other.length,
        }
    }

    /// Returns whether the segment can be retired.
    pub(crate) const fn is_dead(&self) -> bool {
        self.live_blocks == 0 && self.quarantined == 0 && self.tombstones == 0
    }

    /// Returns whether less than half of the segment is live. A segment with a quarantined block cannot be deleted, so
    /// compacting it would reclaim nothing.
    pub(crate) const fn is_sparse(&self) -> bool {
        let needed = self.live_bytes + self.tombstones * RECORD_HEADER_LENGTH as u64;
        self.quarantined == 0 && needed * 2 < self.length
    }

    pub(super) fn add(&mut self, row: &Row) {
        if row.is_live() {
            self.live_blocks += 1;
            self.live_bytes += row.record_length();
        } else {
            self.quarantined += 1;
        }
    }

    pub(super) fn subtract(&mut self, row: &Row) {
        if row.is_live() {
            self.live_blocks = self.live_blocks.saturating_sub(1);
            self.live_bytes = self.live_bytes.saturating_sub(row.record_length());
        } else {
            self.quarantined = self.quarantined.saturating_sub(1);
        }
    }

    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let numbers = [self.live_blocks, self.live_bytes, self.quarantined, self.tombstones, self.length];
        [&[VERSION], numbers.map(u64::to_le_bytes).as_flattened()].concat()
    }

    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let mut fields = versioned(bytes)?;
        let used = Self {
            live_blocks: fields.u64()?,
            live_bytes: fields.u64()?,
            quarantined: fields.u64()?,
            tombstones: fields.u64()?,
            length: fields.u64()?,
        };
        fields.0.is_empty().then_some(used)
    }
}

impl Reconciled {
    /// Returns `None` for [`Self::No`], which is represented by an absent key.
    pub(crate) fn to_bytes(self) -> Option<Vec<u8>> {
        match self {
            Self::No => None,
            Self::Running => Some(vec![VERSION, 1]),
            Self::Yes => Some(vec![VERSION, 2]),
            Self::Routine => Some(vec![VERSION, 3]),
        }
    }

    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        match bytes {
            [VERSION, 1] => Some(Self::Running),
            [VERSION, 2] => Some(Self::Yes),
            [VERSION, 3] => Some(Self::Routine),
            _ => None,
        }
    }
}

impl LogPosition {
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        [&[VERSION][..], self.volume.0.as_bytes(), &self.segment.0.to_le_bytes(), &self.offset.to_le_bytes()].concat()
    }

    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let mut fields = versioned(bytes)?;
        let volume = VolumeId(Uuid::from_bytes(fields.take()?));
        let covered = Self { volume, segment: SegmentNumber(fields.u64()?), offset: fields.u64()? };
        fields.0.is_empty().then_some(covered)
    }
}

/// Returns whether a value has the current format version.
pub(crate) fn has_version(bytes: &[u8]) -> bool {
    versioned(bytes).is_some()
}

pub(crate) fn tombstone_to_bytes(segment: SegmentNumber) -> Vec<u8> {
    [&[VERSION][..], &segment.0.to_le_bytes()].concat()
}

pub(crate) fn parse_tombstone(bytes: &[u8]) -> Option<SegmentNumber> {
    versioned(bytes)?.0.try_into().ok().map(u64::from_le_bytes).map(SegmentNumber)
}

pub(crate) fn timestamp_to_bytes(seconds: i64) -> Vec<u8> {
    [&[VERSION][..], &seconds.to_le_bytes()].concat()
}

pub(crate) fn parse_timestamp(bytes: &[u8]) -> Option<i64> {
    versioned(bytes)?.0.try_into().ok().map(i64::from_le_bytes)
}

fn versioned(bytes: &[u8]) -> Option<Fields<'_>> {
    bytes.strip_prefix(&[VERSION]).map(Fields)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_round_trip_and_reject_wrong_lengths() {
        let state = RowState::Quarantined;
        let segment = SegmentNumber(2);
        let pg = PgId(6);
        let row = Row { state, segment, offset: 3, payload_length: 4, plain_length: 5, pg, digest: Digest([7; 32]) };
        let bytes = row.to_bytes();
        assert_eq!(Row::parse(&bytes), Some(row));
        assert!((0..bytes.len()).all(|length| Row::parse(&bytes[..length]).is_none()));
        let longer = |bytes: Vec<u8>| [&bytes[..], &[0]].concat();
        assert_eq!(Row::parse(&longer(bytes)), None);

        let used = SegmentUse { live_blocks: 1, live_bytes: 2, quarantined: 3, tombstones: 4, length: 5 };
        assert_eq!(SegmentUse::parse(&used.to_bytes()), Some(used));
        assert_eq!(SegmentUse::parse(&longer(used.to_bytes())), None);

        let covered = LogPosition { volume: VolumeId(Uuid::from_u128(1)), segment, offset: 9 };
        assert_eq!(LogPosition::parse(&covered.to_bytes()), Some(covered));
        assert_eq!(LogPosition::parse(&longer(covered.to_bytes())), None);

        let begun = Reconciled::Running.to_bytes().unwrap();
        assert_eq!(Reconciled::parse(&begun), Some(Reconciled::Running));
        assert_eq!((Reconciled::parse(&longer(begun)), Reconciled::No.to_bytes()), (None, None));

        assert_eq!(parse_tombstone(&tombstone_to_bytes(segment)), Some(segment));
        assert_eq!(parse_tombstone(&longer(tombstone_to_bytes(segment))), None);

        assert_eq!(parse_timestamp(&timestamp_to_bytes(-7)), Some(-7));
        assert_eq!(parse_timestamp(&longer(timestamp_to_bytes(-7))), None);
    }
}
