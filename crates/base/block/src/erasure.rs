//! Splits a stored block into Reed-Solomon shards, and rebuilds it from them (see `FORMAT.md`).
//!
//! Each shard is itself a stored block with its own digest, so volumes store, scrub and copy it like any other. The data
//! shards are consecutive pieces of the stored block, so a small read needs no decoding while they are available.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use types::{BlockRange, Digest, ErasureScheme};

use crate::table::{HEAD_LENGTH_MAX, Layout, assemble};
use crate::{BlockError, Encoded, FrameTable, Result, STORED_LENGTH_MAX, check, decode_shared, digest};

/// Identifies the code: Leopard-RS over GF(2¹⁶), as in `reed-solomon-simd` 3.
const CODEC: u8 = 1;
const HEADER_LENGTH: usize = 40;
/// The codec works on units of this many bytes.
const PIECE_ALIGNMENT: usize = 64;

/// The range of the first shard that has its header and the head of the block, however long the block is.
#[expect(clippy::cast_possible_truncation, reason = "a few KiB")]
pub const PREFIX: BlockRange = BlockRange { offset: 0, length: (HEADER_LENGTH + HEAD_LENGTH_MAX) as u32 };

/// The range of a shard that has its header.
#[expect(clippy::cast_possible_truncation, reason = "a few bytes")]
pub const HEADER: BlockRange = BlockRange { offset: 0, length: HEADER_LENGTH as u32 };

/// What all shards of a block say about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stripe {
    scheme: ErasureScheme,
    stored_length: u32,
    /// The digest of the uncompressed block.
    pub digest: Digest,
}

impl Stripe {
    fn piece_length(&self) -> usize {
        let share = (self.stored_length as usize).div_ceil(self.scheme.data.into());
        share.max(HEAD_LENGTH_MAX).next_multiple_of(PIECE_ALIGNMENT)
    }

    /// Returns the data shards that hold a range of the stored block, each with the range of the shard to read.
    pub fn locate(&self, stored: Range<usize>) -> Vec<(u8, BlockRange)> {
        let piece = self.piece_length();
        let part = |index: u8| {
            let first = usize::from(index) * piece;
            let start = stored.start.max(first);
            let length = stored.end.min(first + piece).checked_sub(start).filter(|length| *length > 0)?;
            let offset = u32::try_from(HEADER_LENGTH + start - first).ok()?;
            Some((index, BlockRange { offset, length: u32::try_from(length).ok()? }))
        };
        (0..self.scheme.data).filter_map(part).collect()
    }

    fn shard(&self, index: u8, piece: &[u8]) -> Result<Encoded> {
        let ErasureScheme { data, parity } = self.scheme;
        let plain =
            [&[CODEC, data, parity, index][..], &self.stored_length.to_le_bytes(), &self.digest.0, piece].concat();
        let plain_length = u32::try_from(plain.len()).map_err(|_| bad("the block is too long"))?;
        let stored = assemble(Layout::Raw, plain.len(), plain.chunks(Layout::Raw.frame_length()));
        Ok(Encoded { stored, digest: digest(&plain), plain_length })
    }
}

/// A shard, or the start of one.
#[derive(Clone, Debug)]
pub struct Shard {
    /// The block that it belongs to.
    pub stripe: Stripe,
    /// Its bytes after the header.
    pub piece: Bytes,
    index: u8,
}

impl Shard {
    /// Parses the decoded bytes of a shard, from its start.
    ///
    /// # Errors
    /// It is not the shard `index` of `scheme`, or its codec is unknown.
    pub fn parse(plain: &Bytes, scheme: ErasureScheme, index: u8) -> Result<Self> {
        let header = plain.first_chunk::<HEADER_LENGTH>().ok_or(bad("the header is truncated"))?;
        let [codec, data, parity, found, l0, l1, l2, l3, digest @ ..] = *header;
        if codec != CODEC {
            return Err(BlockError::UnknownVersion { version: codec });
        }
        let stored_length = u32::from_le_bytes([l0, l1, l2, l3]);
        let is_expected = ErasureScheme { data, parity } == scheme && found == index;
        if !is_expected || !scheme.is_valid() || index >= scheme.shards() || stored_length as usize > STORED_LENGTH_MAX
        {
            return Err(bad("the header is not that of the requested shard"));
        }
        let stripe = Stripe { scheme, stored_length, digest: Digest(digest) };
        Ok(Self { stripe, piece: plain.slice(HEADER_LENGTH..), index })
    }

    /// Like [`Self::parse`], for bytes that may be any shard of any scheme. Returns `None` if they are not.
    pub fn recognize(plain: &Bytes) -> Option<Self> {
        let [_, data, parity, index] = *plain.first_chunk::<4>()?;
        Self::parse(plain, ErasureScheme { data, parity }, index).ok()
    }

    /// Parses a whole shard in its stored form, without copying or verifying its piece. [`join`] verifies the result.
    ///
    /// # Errors
    /// Same as [`Self::parse`], or its head is corrupt.
    pub fn parse_stored(stored: &Bytes, scheme: ErasureScheme, index: u8) -> Result<Self> {
        let table = FrameTable::parse(stored)?;
        if !table.is_raw() || table.stored_length() != stored.len() {
            return Err(bad("one is not stored as a shard"));
        }
        Self::parse(&stored.slice(table.head_length()..), scheme, index)
    }
}

/// Verifies a stored block against its digest, and returns its shards in the order of their indexes.
///
/// # Errors
/// The block is corrupt, or the scheme is not supported.
pub fn split(stored: &Bytes, digest: Digest, scheme: ErasureScheme) -> Result<Vec<Encoded>> {
    if !scheme.is_valid() {
        return Err(bad("the scheme is not supported"));
    }
    check(stored)?;
    decode_shared(stored, &digest)?;
    let stored_length = u32::try_from(stored.len()).map_err(|_| bad("the block is too long"))?;
    let stripe = Stripe { scheme, stored_length, digest };
    let mut padded = stored.to_vec();
    padded.resize(stripe.piece_length() * usize::from(scheme.data), 0);
    let data = padded.chunks(stripe.piece_length());
    let parity = reed_solomon_simd::encode(scheme.data.into(), scheme.parity.into(), data.clone())
        .map_err(|_| bad("the codec rejected the block"))?;
    let pieces = data.chain(parity.iter().map(Vec::as_slice));
    (0..scheme.shards()).zip(pieces).map(|(index, piece)| stripe.shard(index, piece)).collect()
}

/// Returns the stored block, and its digest, from as many whole shards as the scheme has data shards. The block is
/// verified against its own CRC-32s, as a replica is when it is read.
///
/// # Errors
/// The shards are too few, corrupt, or not of one block.
pub fn join(shards: &[Shard]) -> Result<(Bytes, Digest)> {
    let stripe = shards.first().ok_or(bad("there are too few"))?.stripe;
    if shards.iter().any(|shard| shard.stripe != stripe || shard.piece.len() != stripe.piece_length()) {
        return Err(bad("they are not of the same block"));
    }
    let count = usize::from(stripe.scheme.data);
    let mut data: BTreeMap<usize, Bytes> =
        shards.iter().map(|shard| (shard.index.into(), shard.piece.clone())).collect();
    let parity = data.split_off(&count);
    if data.len() < count {
        let originals = data.iter().map(|(index, piece)| (*index, piece));
        let recovery = parity.iter().map(|(index, piece)| (index - count, piece));
        let restored = reed_solomon_simd::decode(count, stripe.scheme.parity.into(), originals, recovery)
            .map_err(|_| bad("there are too few"))?;
        data.extend(restored.into_iter().map(|(index, piece)| (index, piece.into())));
    }
    let mut stored = data.into_values().collect::<Vec<_>>().concat();
    stored.truncate(stripe.stored_length as usize);
    let stored = Bytes::from(stored);
    check(&stored)?;
    Ok((stored, stripe.digest))
}

const fn bad(reason: &'static str) -> BlockError {
    BlockError::BadShards { reason }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{decode, decode_range, encode};

    fn block(seed: &str, length: usize) -> Encoded {
        let mut plain = vec![0; length];
        blake3::Hasher::new().update(seed.as_bytes()).finalize_xof().fill(&mut plain);
        encode(&plain).unwrap()
    }

    fn shards(block: &Encoded, scheme: &str) -> Vec<Shard> {
        let scheme = scheme.parse().unwrap();
        let parse = |(index, shard): (u8, Encoded)| Shard::parse_stored(&shard.stored, scheme, index).unwrap();
        (0..).zip(split(&block.stored, block.digest, scheme).unwrap()).map(parse).collect()
    }

    #[test]
    fn any_data_shards_rebuild_the_block_and_fewer_do_not() {
        for (scheme, length) in [("2+1", 150_001), ("4+2", 70_000), ("2+4", 9_000), ("5+3", 1)] {
            let block = block(scheme, length);
            let all = shards(&block, scheme);
            for kept in 0..1_u32 << all.len() {
                let some: Vec<_> = all.iter().filter(|shard| kept >> shard.index & 1 == 1).cloned().collect();
                let expected = (some.len() >= all[0].stripe.scheme.data.into()).then_some(&block.stored);
                assert_eq!(join(&some).ok().map(|(stored, _)| stored).as_ref(), expected, "{scheme}, {kept:b}");
            }
        }
    }

    /// Stored shards must stay readable, so a new release of the codec must not change these.
    #[test]
    fn shards_match_pinned_vectors() {
        let block = block("holdfast erasure vector", 100_000);
        let found = ["2+1", "4+2", "8+3", "2+4"].map(|scheme| {
            let shards = split(&block.stored, block.digest, scheme.parse().unwrap()).unwrap();
            let stored: Vec<_> = shards.into_iter().map(|shard| shard.stored).collect();
            blake3::hash(&stored.concat()).to_hex()[..16].to_owned()
        });
        assert_eq!(found, ["a9fb5e3ce0e25212", "4946fa323f66b862", "cddf59308404fa71", "9c3cf25c613d69dc"]);
    }

    #[test]
    fn wrong_shards_are_rejected() {
        let first = block("first", 100_000);
        let scheme = "2+1".parse().unwrap();
        let own = shards(&first, "2+1");
        let other = shards(&block("second", 100_000), "2+1");
        assert!(join(&[own[0].clone(), other[2].clone()]).is_err());
        assert!(join(&[own[0].clone(), own[0].clone()]).is_err());
        assert!(join(&[own[0].clone(), Shard { piece: other[2].piece.clone(), ..own[2].clone() }]).is_err());
        assert!(split(&first.stored, Digest::default(), scheme).is_err());
        let shard = split(&first.stored, first.digest, scheme).unwrap().remove(1);
        assert!(Shard::parse(&decode(&shard.stored, &shard.digest).unwrap(), scheme, 0).is_err());
        assert!(Shard::parse_stored(&shard.stored.slice(..shard.stored.len() - 1), scheme, 1).is_err());
    }

    #[test]
    fn ranges_are_located_in_data_shards() {
        let block = block("ranges", 100_000);
        let stored = split(&block.stored, block.digest, "4+2".parse().unwrap()).unwrap();
        let stripe = shards(&block, "4+2")[0].stripe;
        let piece = stripe.piece_length();
        for range in [0..0, 0..1, piece - 1..piece + 1, piece..2 * piece, 5..block.stored.len()] {
            let read = |(index, part): (u8, BlockRange)| {
                decode_range(&stored[usize::from(index)].stored, part.offset, part.length).unwrap()
            };
            let parts: Vec<_> = stripe.locate(range.clone()).into_iter().map(read).collect();
            assert!(parts.concat() == block.stored[range.clone()], "{range:?}");
        }
    }
}
