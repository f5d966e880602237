//! Fuzz targets for the untrusted input that this crate decodes.

use bytes::Bytes;
use prost::Message as _;
use types::{BlockId, Digest, SessionId};
use wire::v1;

use crate::data::StoredBlock;
use crate::time::clock_report;

/// Decodes a block message from a client or peer, and checks that it round-trips.
pub fn block(bytes: &[u8]) {
    let read = |message: v1::StoredBlock| StoredBlock::try_from(message).ok();
    let Some(block) = v1::StoredBlock::decode(bytes).ok().and_then(read) else { return };
    let message = v1::StoredBlock::from(&block);
    let again = read(message.clone()).map(|again| v1::StoredBlock::from(&again));
    assert_eq!(again, Some(message), "block must round-trip");
}

/// Returns a valid input for [`block()`].
pub fn block_example() -> Vec<u8> {
    let id = BlockId { session: SessionId(3), sequence: 4 };
    let block = StoredBlock { id, digest: Digest([6; 32]), stored: Bytes::from_static(b"some bytes") };
    v1::StoredBlock::from(&block).encode_to_vec()
}

/// Decodes `clock.toml`.
pub fn clock(bytes: &[u8]) {
    let _ = clock_report::parse(bytes);
}

/// Returns a valid input for [`clock`].
pub fn clock_example() -> Vec<u8> {
    clock_report::record(1_700_000_000).into_bytes()
}
