//! Fuzz support for the log's private fuzzing.
//!
//! A fuzzer rarely guesses a checksum, so each decoder also runs on the input with its checksums recomputed.

use std::path::PathBuf;

use bytes::Bytes;
use runtime::Files;
use types::NodeId;

use super::committed_file::{self, SLOT_LENGTH};
use super::entry::{from_record, to_record};
use super::fields::take_u32;
use super::record::{BODY_LENGTH_MAX, HEADER_LENGTH, Header, Location};
use super::segment::{self, Origin, SEGMENT_HEADER_LENGTH};
use super::vote_file::{VoteFile, VoteRecord};
use crate::raft::Entry;
use crate::raft::position::Position;

const NODE: NodeId = NodeId(3);
const CRC_LENGTH: usize = 4;
const START: Location = Location { node: NODE, segment: 1, offset: 0 };

/// Fuzzes the log segment decoder.
pub fn segment(bytes: &[u8]) {
    read_segment(&Bytes::copy_from_slice(bytes));
    read_segment(&Bytes::from(with_checksums(bytes)));
}

/// Encodes a segment whose first entry follows `previous`.
pub(crate) fn segment_with(previous: Position, entries: &[Entry]) -> Vec<u8> {
    let mut bytes = segment::encode_header(NODE, Some(previous), Origin::Continues);
    for entry in entries {
        let location = START.advanced_by(bytes.len());
        let durable = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        to_record(entry).encode(location, durable, &mut bytes);
    }
    bytes
}

/// Fuzzes the vote file and commit hint fuzzing.
pub fn small_files(bytes: &[u8]) {
    let vote = VoteFile::new(&Files::real(), PathBuf::new(), NODE);
    for bytes in [bytes.to_vec(), with_last_checksum(bytes)] {
        if let Some(Some(read)) = vote.decode(&bytes) {
            assert_eq!(vote.decode(&vote.encode(Some(read))), Some(Some(read)));
        }
    }
    for slot in bytes.chunks(SLOT_LENGTH) {
        let _ = committed_file::decode(slot);
        let _ = committed_file::decode(&with_last_checksum(slot));
    }
}

/// Returns valid examples for [`small_files`].
pub fn small_file_examples() -> Vec<Vec<u8>> {
    let vote = VoteFile::new(&Files::real(), PathBuf::new(), NODE);
    let voted = VoteRecord { term: 7, leader: 3, elected: true };
    let slot = committed_file::encode(9, Position { term: 2, leader: 1, index: 40 });
    vec![vote.encode(None), vote.encode(Some(voted)), slot]
}

fn read_segment(bytes: &Bytes) {
    let _ = segment::decode_header(bytes, NODE);
    let mut offset = SEGMENT_HEADER_LENGTH as u64;
    while let Some((header, record)) = segment::record_at(bytes, START, offset) {
        let mut again = Vec::new();
        record.encode(START, header.durable, &mut again);
        assert_eq!(Header::decode(&again, START), Some(header), "header must round-trip");
        offset += record.length() as u64;
        let _ = from_record(record);
    }
    let rest = usize::try_from(offset).ok().and_then(|offset| bytes.get(offset..)).unwrap_or_default();
    segment::was_durable(rest, Location { offset, ..START });
}

/// Recomputes the checksums of the segment header and records.
fn with_checksums(bytes: &[u8]) -> Vec<u8> {
    let (head, mut rest) = bytes.split_at(SEGMENT_HEADER_LENGTH.min(bytes.len()));
    let mut fixed = with_last_checksum(head);
    while rest.len() >= HEADER_LENGTH {
        let (header, body) = rest.split_at(HEADER_LENGTH);
        let length = take_u32(header, 32).map_or(0, |length| length as usize).min(BODY_LENGTH_MAX);
        let (body, after) = body.split_at(length.min(body.len()));
        let mut header = header.to_vec();
        header.splice(36..40, crc32fast::hash(body).to_le_bytes());
        header.truncate(HEADER_LENGTH - CRC_LENGTH);
        let crc = START.advanced_by(fixed.len()).checksum(&header);
        fixed.extend_from_slice(&header);
        fixed.extend_from_slice(&crc.to_le_bytes());
        fixed.extend_from_slice(body);
        rest = after;
    }
    fixed.extend_from_slice(rest);
    fixed
}

/// Replaces the last four bytes with the CRC-32 of the rest.
fn with_last_checksum(bytes: &[u8]) -> Vec<u8> {
    let checked = bytes.get(..bytes.len().saturating_sub(CRC_LENGTH)).unwrap_or_default();
    [checked, &crc32fast::hash(checked).to_le_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fuzzing::segment_example;
    use crate::log::record::Kind;

    #[test]
    fn segment_example_has_every_record_kind() {
        let bytes = Bytes::from(segment_example());
        let mut offset = SEGMENT_HEADER_LENGTH as u64;
        let mut kinds = Vec::new();
        while let Some((header, record)) = segment::record_at(&bytes, START, offset) {
            offset += record.length() as u64;
            kinds.push(header.kind);
            assert!(from_record(record).is_some(), "{header:?}");
        }
        assert_eq!(offset, bytes.len() as u64);
        assert_eq!(kinds, [Kind::Blank, Kind::Batch, Kind::Membership]);
    }
}
