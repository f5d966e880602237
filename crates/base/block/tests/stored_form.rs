//! Property tests of the stored block format with random data and random corruption.

use block::{
    BlockError, FRAME_LENGTH, FrameTable, STORED_LENGTH_MAX, check, check_excerpt, checked_crc, decode, decode_excerpt,
    decode_range, decode_shared, encode, plain_length,
};
use proptest::prelude::*;
use types::{BLOCK_LENGTH_MAX, Digest, ErrorKind};

/// Mixes repeated bytes and noise, so that only some frames compress.
fn plain() -> impl Strategy<Value = Vec<u8>> {
    let run = (any::<u8>(), 1..100_000_usize).prop_map(|(byte, length)| vec![byte; length]);
    let noise = (any::<u64>(), 1..100_000_usize).prop_map(|(seed, length)| noise(seed, length));
    prop::collection::vec(prop_oneof![run, noise], 0..5).prop_map(|parts| parts.concat())
}

fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn round_trip(plain in plain()) {
        let encoded = encode(&plain).unwrap();
        prop_assert_eq!(&decode(&encoded.stored, &encoded.digest).unwrap(), &plain);
        prop_assert_eq!(&decode_shared(&encoded.stored, &encoded.digest).unwrap(), &plain);
        prop_assert_eq!(plain_length(&encoded.stored).unwrap() as usize, plain.len());
        prop_assert_eq!(encoded.plain_length as usize, plain.len());
        prop_assert!(check(&encoded.stored).is_ok());
        prop_assert_eq!(checked_crc(&encoded.stored).unwrap(), crc32fast::hash(&encoded.stored));
        prop_assert!(encoded.stored.len() <= FrameTable::head_length_max(encoded.plain_length) + plain.len());
    }

    #[test]
    fn detects_any_bit_flip(plain in plain(), position in any::<prop::sample::Index>(), bit in 0..8_u32) {
        let encoded = encode(&plain).unwrap();
        let mut stored = encoded.stored.to_vec();
        let position = position.index(stored.len());
        stored[position] ^= 1 << bit;
        prop_assert!(check(&stored).is_err() && checked_crc(&stored).is_err());
        prop_assert!(decode(&stored, &encoded.digest).is_err());
    }

    #[test]
    fn detects_truncation_and_trailing_bytes(
        plain in plain(),
        truncated in any::<prop::sample::Index>(),
        extra in 1..9_usize,
    ) {
        let encoded = encode(&plain).unwrap();
        let stored = encoded.stored.to_vec();
        let truncated = &stored[..truncated.index(stored.len())];
        prop_assert!(check(truncated).is_err() && decode(truncated, &encoded.digest).is_err());
        prop_assert!(decode_range(truncated, 0, 0).is_err());
        let longer = [&stored[..], &vec![0; extra]].concat();
        prop_assert!(check(&longer).is_err() && decode(&longer, &encoded.digest).is_err());
    }

    #[test]
    fn range_decode_matches_slice(
        plain in plain(),
        a in any::<prop::sample::Index>(),
        b in any::<prop::sample::Index>(),
    ) {
        let encoded = encode(&plain).unwrap();
        let a = a.index(plain.len() + 1);
        let b = b.index(plain.len() + 1);
        let begin = a.min(b);
        let end = a.max(b);
        let offset = u32::try_from(begin).unwrap();
        let length = u32::try_from(end - begin).unwrap();
        prop_assert_eq!(&decode_range(&encoded.stored, offset, length).unwrap(), &plain[begin..end]);
        let table = FrameTable::parse(&encoded.stored).unwrap();
        let part = &encoded.stored[table.stored_range(offset, length).unwrap()];
        let mut excerpt = [&encoded.stored[..table.head_length()], part].concat();
        prop_assert_eq!(&decode_excerpt(&excerpt, offset, length).unwrap(), &plain[begin..end]);
        prop_assert!(check_excerpt(&excerpt, offset, length).is_ok());
        prop_assert!(check_excerpt(&[&excerpt[..], &[0]].concat(), offset, length).is_err());
        *excerpt.last_mut().unwrap() ^= 1;
        prop_assert!(check_excerpt(&excerpt, offset, length).is_err());
        prop_assert!(decode_excerpt(&excerpt, offset, length).is_err());
    }

    /// An attacker can compute a valid checksum for arbitrary lengths.
    #[test]
    fn forged_lengths_fail_without_panic(
        plain_length in 0..300_000_u32,
        stored_lengths in prop::collection::vec(0..70_000_u32, 5),
        payload in prop::collection::vec(any::<u8>(), 0..2000),
        (offset, length) in (any::<u32>(), any::<u32>()),
    ) {
        let mut bytes = [&[1][..], &plain_length.to_le_bytes()].concat();
        for stored_length in &stored_lengths[..(plain_length as usize).div_ceil(FRAME_LENGTH)] {
            bytes.extend_from_slice(&stored_length.to_le_bytes());
            bytes.extend_from_slice(&crc32fast::hash(&payload).to_le_bytes());
        }
        bytes.extend_from_slice(&crc32fast::hash(&bytes).to_le_bytes());
        bytes.extend_from_slice(&payload);
        prop_assert!(plain_length == 0 || decode(&bytes, &Digest::default()).is_err());
        if let Ok(table) = FrameTable::parse(&bytes) {
            prop_assert_eq!(table.plain_length(), plain_length);
            let _ = decode_excerpt(&bytes, offset, length);
        }
    }

    #[test]
    fn garbage_fails_without_panic(garbage in prop::collection::vec(any::<u8>(), 0..200)) {
        let mut claimed = garbage.clone();
        claimed.insert(0, 1);
        for bytes in [garbage, claimed] {
            prop_assert!(check(&bytes).is_err());
            prop_assert!(decode(&bytes, &Digest::default()).is_err());
            prop_assert!(decode_range(&bytes, 0, 1).is_err());
        }
    }
}

#[test]
fn crc_of_an_incompressible_block_follows_from_its_frames() {
    let stored = encode(&noise(1, 3 * FRAME_LENGTH + 5)).unwrap().stored;
    assert_eq!(checked_crc(&stored).unwrap(), crc32fast::hash(&stored));
}

#[test]
fn rejects_out_of_bounds_range() {
    let stored = encode(b"0123456789").unwrap().stored;
    for (offset, length) in [(0, 11), (10, 1), (11, 0), (u32::MAX, 1), (1, u32::MAX), (u32::MAX, u32::MAX)] {
        let error = decode_range(&stored, offset, length).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidRequest, "{offset} {length}: {error}");
    }
}

#[test]
fn range_decode_ignores_other_frames() {
    let plain = noise(1, 4 * FRAME_LENGTH);
    let mut stored = encode(&plain).unwrap().stored.to_vec();
    *stored.last_mut().unwrap() ^= 1;
    let begin = u32::try_from(FRAME_LENGTH).unwrap();
    assert_eq!(decode_range(&stored, begin, 10).unwrap(), plain[FRAME_LENGTH..FRAME_LENGTH + 10]);
    assert!(matches!(decode_range(&stored, 4 * begin - 10, 10), Err(BlockError::FrameDamaged { frame: 63, .. })));
}

#[test]
fn small_read_of_incompressible_block_needs_two_pages_at_most() {
    let plain = noise(1, (1 << 20) + 100);
    let stored = encode(&plain).unwrap().stored;
    assert_eq!(stored[..5], [2, 100, 0, 16, 0]);
    assert_eq!(stored[5..9], crc32fast::hash(&plain[..4096]).to_le_bytes());
    let excerpt = block::excerpt(&stored, 70_000, 4096).unwrap();
    assert_eq!(excerpt.len(), 9 + 4 * 257 + 2 * 4096);
    assert_eq!(decode_excerpt(&excerpt, 70_000, 4096).unwrap(), plain[70_000..74_096]);
}

#[test]
fn only_compressible_frames_are_compressed() {
    let noise = noise(2, FRAME_LENGTH);
    let stored = encode(&noise).unwrap().stored;
    assert_eq!(&stored[FrameTable::parse(&stored).unwrap().head_length()..], noise);
    assert!(encode(&vec![7; FRAME_LENGTH]).unwrap().stored.len() < 200);
}

#[test]
fn enforces_max_block_length() {
    let longest = noise(3, BLOCK_LENGTH_MAX as usize);
    assert_eq!(encode(&longest).unwrap().stored.len(), STORED_LENGTH_MAX);
    let error = encode(&vec![0; BLOCK_LENGTH_MAX as usize + 1]).unwrap_err();
    assert!(matches!(error, BlockError::TooLong { .. }) && error.kind() == ErrorKind::InvalidRequest);
}

#[test]
fn rejects_wrong_digest() {
    let one = encode(b"one").unwrap();
    let other = encode(b"other").unwrap();
    let error = decode(&one.stored, &other.digest).unwrap_err();
    assert!(matches!(error, BlockError::WrongDigest { .. }) && error.kind() == ErrorKind::Corrupt);
}

#[test]
fn rejects_unknown_version() {
    let mut stored = encode(b"later").unwrap().stored.to_vec();
    stored[0] = 3;
    let error = check(&stored).unwrap_err();
    assert!(matches!(error, BlockError::UnknownVersion { version: 3 }) && error.kind() == ErrorKind::Unsupported);
}

/// The checksums are valid, so only decompression reveals the mismatch.
#[test]
fn rejects_wrong_decompressed_length() {
    let mut stored = encode(&[7; 1000]).unwrap().stored.to_vec();
    stored[1..5].copy_from_slice(&1001_u32.to_le_bytes());
    let checksum = crc32fast::hash(&stored[..13]).to_le_bytes();
    stored[13..17].copy_from_slice(&checksum);
    assert!(check(&stored).is_ok());
    assert!(matches!(decode_range(&stored, 0, 1), Err(BlockError::FrameUnreadable { frame: 0, .. })));
    stored[1..5].copy_from_slice(&999_u32.to_le_bytes());
    let checksum = crc32fast::hash(&stored[..13]).to_le_bytes();
    stored[13..17].copy_from_slice(&checksum);
    assert!(matches!(decode_range(&stored, 0, 1), Err(BlockError::FrameUnreadable { frame: 0, .. })));
}

/// Pins the example in `FORMAT.md`.
#[test]
fn encoding_matches_format_spec() {
    let encoded = encode(b"hold fast").unwrap();
    let hex: String = encoded.stored.iter().map(|byte| format!("{byte:02x}")).collect();
    let crc_frame = crc32fast::hash(b"hold fast").to_le_bytes();
    assert_eq!(&hex[..26], format!("010900000009000000{}", crc_frame.map(|b| format!("{b:02x}")).concat()));
    assert!(hex.ends_with("686f6c642066617374"));
}

#[test]
fn incompressible_block_decodes_without_a_copy_unless_damaged() {
    let encoded = encode(&noise(1, 3 * FRAME_LENGTH)).unwrap();
    let plain = decode_shared(&encoded.stored, &encoded.digest).unwrap();
    assert_eq!(plain.as_ptr_range().end, encoded.stored.as_ptr_range().end);
    let mut damaged = encoded.stored.to_vec();
    damaged[FRAME_LENGTH / 2] ^= 1;
    assert!(matches!(decode_shared(&damaged.into(), &encoded.digest), Err(BlockError::FrameDamaged { frame: 7, .. })));
}

#[test]
fn compression_resumes_after_incompressible_frames() {
    let plain = [noise(1, 2 * FRAME_LENGTH + 1000), vec![7; 4 * FRAME_LENGTH]].concat();
    assert!(encode(&plain).unwrap().stored.len() < 2 * FRAME_LENGTH + 2000);
}
