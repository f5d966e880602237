//! Entry points and seed inputs for fuzzing the on-disk parsers.
//!
//! Random input never has a valid checksum, so each parser also gets the input with its checksums recomputed.

use runtime::{File, FileError};
use types::{BlockId, Digest, PgId, SessionId, VolumeId};
use uuid::Uuid;

use crate::format::identity;
use crate::format::record::{
    RECORD_ALIGNMENT, RECORD_HEADER_LENGTH, RECORD_MAGIC, RecordHeader, RecordKind, RecordLocation,
};
use crate::format::retired::RetiredSegments;
use crate::format::segment::{SEGMENT_HEADER_LENGTH, SegmentHeader, SegmentId, SegmentNumber};
use crate::index::row::{
    LogPosition, Reconciled, Row, RowState, SegmentUse, has_version, parse_timestamp, parse_tombstone,
    timestamp_to_bytes, tombstone_to_bytes,
};
use crate::segments::{ActiveSegment, Segment};
use crate::{ScrubCursor, ScrubProgress};

const SEGMENT: SegmentId = SegmentId { volume: VolumeId(Uuid::from_u128(7)), number: SegmentNumber(2) };
const PLACE: RecordLocation = RecordLocation { segment: SEGMENT, offset: SEGMENT_HEADER_LENGTH };
const CRC_LENGTH: usize = 4;

/// Parses a record header and checks that it round-trips.
pub fn record(bytes: &[u8]) {
    let head = bytes.get(..RECORD_HEADER_LENGTH).unwrap_or(bytes);
    for bytes in [head.to_vec(), with_checksum(head, |covered| PLACE.checksum(covered))] {
        if let Some(header) = RecordHeader::parse(&bytes, PLACE) {
            assert!(header.record_length() % 8 == 0 && header.record_length() < 5 << 20, "{header:?}");
            assert_eq!(RecordHeader::parse(&header.to_bytes(PLACE), PLACE), Some(header), "header must round-trip");
        }
    }
}

/// Returns a block header and a tombstone header.
pub fn record_examples() -> Vec<Vec<u8>> {
    let block = RecordHeader { synced_before: 4096, ..block_header(4, &[9; 800]) };
    [block, RecordHeader::tombstone(block.id)].map(|header| header.to_bytes(PLACE).to_vec()).into()
}

fn block_header(sequence: u64, payload: &[u8]) -> RecordHeader {
    RecordHeader {
        kind: RecordKind::Block,
        pg: PgId(5),
        digest: Digest([6; 32]),
        plain_length: 7000,
        payload_length: u32::try_from(payload.len()).unwrap_or(u32::MAX),
        payload_crc: crc32fast::hash(payload),
        ..RecordHeader::tombstone(BlockId { session: SessionId(3), sequence })
    }
}

/// Parses the input as a segment header and as each metadata file, and checks that it round-trips.
pub fn segment(bytes: &[u8]) {
    for bytes in [bytes.to_vec(), with_checksum(bytes, crc32fast::hash)] {
        if let Some(header) = SegmentHeader::parse(&bytes) {
            assert_eq!(SegmentHeader::parse(&header.to_bytes()), Some(header), "header must round-trip");
        }
        if let Ok(volume) = identity::parse(&bytes) {
            assert_eq!(identity::parse(&identity::encode(volume)), Ok(volume));
        }
        if let Some(retired) = RetiredSegments::parse(&bytes, SEGMENT.volume) {
            assert_eq!(RetiredSegments::parse(&retired.to_bytes(SEGMENT.volume), SEGMENT.volume), Some(retired));
        }
        if let Some(progress) = ScrubProgress::parse(&bytes, SEGMENT.volume) {
            assert_eq!(ScrubProgress::parse(&progress.to_bytes(SEGMENT.volume), SEGMENT.volume), Some(progress));
        }
    }
}

/// Returns a segment header and one of each metadata file.
pub fn segment_examples() -> Vec<Vec<u8>> {
    let header = SegmentHeader { id: SEGMENT, previous_length: 4096 };
    let mut retired = RetiredSegments::default();
    [1, 2, 5].into_iter().for_each(|number| retired.insert(SegmentNumber(number)));
    let after = Some(ScrubCursor { segment: 3, offset: 4 });
    let progress = ScrubProgress { after, bytes: 5, started_seconds: 6, completed_seconds: Some(7) };
    vec![
        header.to_bytes().to_vec(),
        identity::encode(SEGMENT.volume),
        retired.to_bytes(SEGMENT.volume),
        progress.to_bytes(SEGMENT.volume),
    ]
}

/// Scans a segment file, and checks that the scan covers every byte exactly once.
pub fn segment_file(file: File) -> Result<(), FileError> {
    let segment = Segment { id: SEGMENT, file };
    let _ = segment.read_header()?;
    let length = segment.file.len()?;
    let mut end = SEGMENT_HEADER_LENGTH;
    for found in segment.scan(end)? {
        let found = found?;
        assert!(found.begin() == end && found.end() > end && found.end() <= length, "{found:?} of {length} bytes");
        end = found.end();
    }
    assert_eq!(end, length.max(SEGMENT_HEADER_LENGTH), "scan must reach the end of the file");
    if let Some(cut) = segment.torn_tail(SEGMENT_HEADER_LENGTH)? {
        assert!(
            (SEGMENT_HEADER_LENGTH..length).contains(&cut),
            "truncation at {cut} is outside a file of {length} bytes"
        );
    }
    Ok(())
}

/// Builds a segment in the empty `file`. Returns it intact, with a torn tail, and corrupted in the synced part.
pub fn segment_file_examples(file: File) -> Result<Vec<Vec<u8>>, FileError> {
    file.write_all_at(0, &SegmentHeader { id: SEGMENT, previous_length: 4096 }.to_bytes())?;
    let mut segment = ActiveSegment::new(Segment { id: SEGMENT, file: file.clone() }, SEGMENT_HEADER_LENGTH);
    let payloads: [&[u8]; 4] = [b"", b"some bytes", &[7; 100], &[8; 333]];
    for (sequence, payload) in (0..).zip(payloads) {
        segment.append(block_header(sequence, payload), payload)?;
        // Two records per sync.
        if sequence % 2 == 1 {
            segment.sync()?;
        }
    }
    segment.append(RecordHeader::tombstone(BlockId { session: SessionId(3), sequence: 1 }), &[])?;
    segment.sync()?;
    let intact = file.read_exact_at(0, segment.length() as usize)?;
    let cut = intact.iter().take(intact.len() - RECORD_HEADER_LENGTH / 2).copied().collect();
    let in_second = SEGMENT_HEADER_LENGTH as usize + RECORD_HEADER_LENGTH + 20;
    let damaged = intact.iter().enumerate().map(|(at, byte)| if at == in_second { !byte } else { *byte }).collect();
    Ok(vec![intact, cut, damaged])
}

/// Recomputes the checksums of the segment header and of everything that looks like a record.
pub fn with_checksums(bytes: &[u8]) -> Vec<u8> {
    let (head, mut rest) = bytes.split_at(bytes.len().min(SEGMENT_HEADER_LENGTH as usize));
    let mut fixed = with_checksum(head, crc32fast::hash);
    while !rest.is_empty() {
        let next = fix_record(rest, RecordLocation { segment: SEGMENT, offset: fixed.len() as u64 });
        rest = rest.get(next.len()..).unwrap_or_default();
        fixed.extend_from_slice(&next);
    }
    fixed
}

/// Returns the leading record with valid checksums, or one alignment unit unchanged if there is no record.
fn fix_record(bytes: &[u8], location: RecordLocation) -> Vec<u8> {
    let header = bytes.get(..RECORD_HEADER_LENGTH).filter(|header| header.starts_with(&RECORD_MAGIC));
    let header = header.map(|header| with_checksum(header, |covered| location.checksum(covered)));
    let Some(header) = header.and_then(|header| RecordHeader::parse(&header, location)) else {
        return bytes.iter().take(RECORD_ALIGNMENT as usize).copied().collect();
    };
    let end = bytes.len().min(header.record_length() as usize);
    let body = bytes.get(RECORD_HEADER_LENGTH..end).unwrap_or_default();
    let payload = body.get(..header.payload_length as usize).unwrap_or(body);
    let header = RecordHeader { payload_crc: crc32fast::hash(payload), ..header };
    [&header.to_bytes(location)[..], body].concat()
}

/// Replaces the last four bytes with the checksum of the rest.
fn with_checksum(bytes: &[u8], checksum: impl FnOnce(&[u8]) -> u32) -> Vec<u8> {
    let covered = bytes.get(..bytes.len().saturating_sub(CRC_LENGTH)).unwrap_or_default();
    [covered, &checksum(covered).to_le_bytes()].concat()
}

/// Parses the input as each kind of index value, and checks that the encoding is canonical.
pub fn index_value(bytes: &[u8]) {
    let reencoded = [
        Row::parse(bytes).map(Row::to_bytes),
        SegmentUse::parse(bytes).map(SegmentUse::to_bytes),
        LogPosition::parse(bytes).map(LogPosition::to_bytes),
        Reconciled::parse(bytes).and_then(Reconciled::to_bytes),
        parse_tombstone(bytes).map(tombstone_to_bytes),
        parse_timestamp(bytes).map(timestamp_to_bytes),
    ];
    for encoded in reencoded.into_iter().flatten() {
        assert_eq!(encoded, bytes, "value must round-trip");
        assert!(has_version(bytes));
    }
}

/// Returns one index value of each kind.
pub fn index_value_examples() -> Vec<Vec<u8>> {
    let segment = SegmentNumber(2);
    let volume = VolumeId(Uuid::from_u128(7));
    let state = RowState::Live;
    let pg = PgId(6);
    let digest = Digest([7; 32]);
    vec![
        Row { state, segment, offset: 56, payload_length: 4, plain_length: 5, pg, digest }.to_bytes(),
        SegmentUse { live_blocks: 1, live_bytes: 200, quarantined: 3, tombstones: 4, length: 500 }.to_bytes(),
        LogPosition { volume, segment, offset: 9 }.to_bytes(),
        tombstone_to_bytes(segment),
        timestamp_to_bytes(1_700_000_000),
        Reconciled::Yes.to_bytes().unwrap_or_default(),
    ]
}
