//! Index keys. Numbers are big-endian, so that keys sort numerically.

use types::{BlockId, PgId};

use crate::format::segment::SegmentNumber;

pub(super) const BLOCKS: &[u8] = b"b";
pub(super) const QUARANTINED: &[u8] = b"q";
pub(super) const SEGMENTS: &[u8] = b"s";
pub(super) const COVERED: &[u8] = b"mcovered";
pub(super) const RECONCILED: &[u8] = b"mreconciled";
pub(super) const RECONCILED_AT: &[u8] = b"mcompared";
pub(super) const CLOSED: &[u8] = b"mclosed";

pub(super) const TOMBSTONES: &[u8] = b"t";

const GROUPS: &[u8] = b"p";
const DEAD_RECORDS: &[u8] = b"g";

pub(super) fn block(id: BlockId) -> Vec<u8> {
    [BLOCKS, &id.to_bytes()].concat()
}

pub(super) fn quarantined(id: BlockId) -> Vec<u8> {
    [QUARANTINED, &id.to_bytes()].concat()
}

pub(super) fn group(pg: PgId) -> Vec<u8> {
    [GROUPS, &pg.0.to_be_bytes()].concat()
}

pub(super) fn in_group(pg: PgId, id: BlockId) -> Vec<u8> {
    [GROUPS, &pg.0.to_be_bytes(), &id.to_bytes()].concat()
}

pub(super) fn segment(number: SegmentNumber) -> Vec<u8> {
    [SEGMENTS, &number.0.to_be_bytes()].concat()
}

pub(super) fn tombstone(id: BlockId) -> Vec<u8> {
    [TOMBSTONES, &id.to_bytes()].concat()
}

pub(super) fn dead_records(id: BlockId) -> Vec<u8> {
    [DEAD_RECORDS, &id.to_bytes()].concat()
}

pub(super) fn dead_record(id: BlockId, number: SegmentNumber) -> Vec<u8> {
    [DEAD_RECORDS, &id.to_bytes(), &number.0.to_be_bytes()].concat()
}

/// Parses the segment number at the end of a key.
pub(super) fn segment_of(key: &[u8]) -> Option<SegmentNumber> {
    key.last_chunk().copied().map(u64::from_be_bytes).map(SegmentNumber)
}

/// Parses the block ID at the end of a key.
pub(super) fn block_of(key: &[u8]) -> Option<BlockId> {
    key.last_chunk().copied().map(BlockId::from_bytes)
}
