//! The log record format; see `FORMAT.md`.
//!
//! The header checksum also covers the node id, segment number and offset, which are not stored. A header is therefore
//! valid only where it was written, and a copy of a log stored as inline file data cannot be mistaken for records.

use bytes::{BufMut as _, Bytes};
use types::NodeId;

use super::fields::{take_u32, take_u64};
use crate::raft::Position;

pub(crate) const HEADER_LENGTH: usize = 48;
/// Far above the [`crate::Batching`] limits, but small enough to allocate safely.
pub(crate) const BODY_LENGTH_MAX: usize = 64 << 20;

const MAGIC: [u8; 4] = *b"HFLR";
pub(crate) const VERSION: u8 = 2;

/// A log entry as stored on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub position: Position,
    pub kind: Kind,
    pub body: Bytes,
}

/// The type of a record's body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The empty entry that starts a leader's term.
    Blank = 0,
    /// An encoded batch.
    Batch = 1,
    /// An encoded membership.
    Membership = 2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub position: Position,
    pub kind: Kind,
    pub body_length: u32,
    pub body_crc: u32,
    /// The synced length of the segment when this record was written. Corruption below this offset affects acknowledged
    /// data, so it cannot be a torn tail.
    pub durable: u32,
}

/// The location of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    pub node: NodeId,
    /// The segment number.
    pub segment: u64,
    pub offset: u64,
}

impl Record {
    /// Returns the encoded length in bytes.
    pub fn length(&self) -> usize {
        HEADER_LENGTH + self.body.len()
    }

    /// Appends the record to `out`, checksummed for `location`.
    pub fn encode(&self, location: Location, durable: u32, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&[VERSION, self.kind as u8, 0, 0]);
        out.put_u64_le(self.position.index);
        out.put_u64_le(self.position.term);
        out.put_u64_le(self.position.leader);
        out.put_u32_le(u32::try_from(self.body.len()).expect("body length is checked on append"));
        out.put_u32_le(crc32fast::hash(&self.body));
        out.put_u32_le(durable);
        let crc = location.checksum(out.get(start..).unwrap_or_default());
        out.put_u32_le(crc);
        out.extend_from_slice(&self.body);
    }
}

impl Header {
    /// Decodes a header; returns `None` unless it is valid at `location`.
    pub fn decode(bytes: &[u8], location: Location) -> Option<Self> {
        let bytes = bytes.get(..HEADER_LENGTH)?;
        let (checked, crc) = bytes.split_at_checked(HEADER_LENGTH - 4)?;
        if location.checksum(checked) != take_u32(crc, 0)? || bytes.get(..4)? != MAGIC || *bytes.get(4)? != VERSION {
            return None;
        }
        let code = *bytes.get(5)?;
        let kind = [Kind::Blank, Kind::Batch, Kind::Membership].into_iter().find(|kind| *kind as u8 == code)?;
        let position =
            Position { index: take_u64(bytes, 8)?, term: take_u64(bytes, 16)?, leader: take_u64(bytes, 24)? };
        let body_length = take_u32(bytes, 32)?;
        if body_length as usize > BODY_LENGTH_MAX {
            return None;
        }
        Some(Self { position, kind, body_length, body_crc: take_u32(bytes, 36)?, durable: take_u32(bytes, 40)? })
    }

    /// Finds all valid headers in `bytes`, which begin at `start`.
    pub fn scan(bytes: &[u8], start: Location) -> impl Iterator<Item = Self> {
        let windows = bytes.windows(HEADER_LENGTH).enumerate().filter(|(_, window)| window.starts_with(&MAGIC));
        windows.filter_map(move |(skipped, window)| Self::decode(window, start.advanced_by(skipped)))
    }

    /// Builds the record if `body` matches the header's length and checksum.
    pub fn with_body(&self, body: Bytes) -> Option<Record> {
        let same = body.len() == self.body_length as usize && crc32fast::hash(&body) == self.body_crc;
        same.then_some(Record { position: self.position, kind: self.kind, body })
    }
}

impl Location {
    pub const fn advanced_by(self, bytes: usize) -> Self {
        Self { offset: self.offset + bytes as u64, ..self }
    }

    /// Computes the checksum of a header at this location.
    pub fn checksum(self, covered: &[u8]) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        for field in [self.node.get(), self.segment, self.offset] {
            hasher.update(&field.to_le_bytes());
        }
        hasher.update(covered);
        hasher.finalize()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCATION: Location = Location { node: NodeId(2), segment: 5, offset: 640 };

    fn record() -> Record {
        let position = Position { term: 7, leader: 3, index: 41 };
        Record { position, kind: Kind::Batch, body: Bytes::from_static(b"a batch") }
    }

    #[test]
    fn record_decodes_only_at_its_location() {
        let mut bytes = Vec::new();
        record().encode(LOCATION, 640, &mut bytes);
        assert_eq!(bytes.len(), record().length());
        let header = Header::decode(&bytes, LOCATION).unwrap();
        assert_eq!(header.durable, 640);
        assert_eq!(header.with_body(Bytes::copy_from_slice(&bytes[HEADER_LENGTH..])), Some(record()));
        for elsewhere in
            [Location { node: NodeId(3), ..LOCATION }, Location { segment: 6, ..LOCATION }, LOCATION.advanced_by(1)]
        {
            assert_eq!(Header::decode(&bytes, elsewhere), None);
        }
    }

    #[test]
    fn detects_any_bit_flip() {
        let mut bytes = Vec::new();
        record().encode(LOCATION, 0, &mut bytes);
        for bit in 0..bytes.len() * 8 {
            let mut corrupt = bytes.clone();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            let body = Bytes::copy_from_slice(&corrupt[HEADER_LENGTH..]);
            let found = Header::decode(&corrupt, LOCATION).and_then(|header| header.with_body(body));
            assert_eq!(found, None, "bit {bit}");
        }
    }

    #[test]
    fn scan_finds_headers_after_garbage() {
        let mut bytes = b"HFLR is not enough".to_vec();
        for durable in [7, 8] {
            let location = LOCATION.advanced_by(bytes.len());
            record().encode(location, durable, &mut bytes);
        }
        let found = |bytes: &[u8]| Header::scan(bytes, LOCATION).map(|header| header.durable).collect::<Vec<_>>();
        assert_eq!(found(&bytes), [7, 8]);
        assert_eq!(found(&bytes[..bytes.len() - record().body.len() - 1]), [7], "a partial header is ignored");
    }
}
