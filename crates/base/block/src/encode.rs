//! Encoding of blocks into their stored form.

use std::borrow::Cow;

use bytes::Bytes;
use types::Digest;
use zstd::bulk::Compressor;

use crate::table::{FRAME_LENGTH, Layout, PLAIN_LENGTH_MAX, assemble};
use crate::{BlockError, Result, digest};

/// Higher zstd levels would become the bottleneck and gain little on 64 KiB frames.
const LEVEL: i32 = 1;
/// A frame is stored compressed only if that saves at least 1/16; smaller savings do not justify decompression.
const MIN_SAVING_DIVISOR: usize = 16;
/// After an incompressible frame, the next is compressed only if this many bytes at its end are compressible.
const SAMPLE_LENGTH: usize = 4096;

/// A block in its stored form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Encoded {
    /// The encoded bytes, which are stored, replicated and backed up unchanged.
    pub stored: Bytes,
    /// The BLAKE3 digest of the uncompressed data.
    pub digest: Digest,
    /// The uncompressed length in bytes.
    pub plain_length: u32,
}

/// Compresses and checksums a block.
///
/// # Errors
/// [`BlockError::TooLong`] if the input exceeds [`types::BLOCK_LENGTH_MAX`].
pub fn encode(plain: &[u8]) -> Result<Encoded> {
    let too_long = BlockError::TooLong { length: plain.len(), limit: PLAIN_LENGTH_MAX };
    let plain_length = u32::try_from(plain.len()).ok().filter(|_| plain.len() <= PLAIN_LENGTH_MAX).ok_or(too_long)?;
    // Hashing is slower than memory, so it loads the block into the processor's cache for the other passes at no cost.
    let digest = digest(plain);
    let mut compressor = Compressor::new(LEVEL).ok();
    let mut frames: Vec<Cow<'_, [u8]>> = Vec::new();
    for frame in plain.chunks(FRAME_LENGTH) {
        let follows_raw = matches!(frames.last(), Some(Cow::Borrowed(_)));
        let sample = frame.last_chunk::<SAMPLE_LENGTH>().filter(|_| follows_raw);
        let is_promising = sample.is_none_or(|sample| compress(compressor.as_mut(), sample).is_some());
        let compressed = if is_promising { compress(compressor.as_mut(), frame) } else { None };
        frames.push(compressed.map_or(Cow::Borrowed(frame), Cow::Owned));
    }
    // A block of one frame is always read whole.
    let stored = if frames.len() > 1 && frames.iter().all(|frame| matches!(frame, Cow::Borrowed(_))) {
        assemble(Layout::Raw, plain.len(), plain.chunks(Layout::Raw.frame_length()))
    } else {
        assemble(Layout::Compressible, plain.len(), frames.iter().map(AsRef::as_ref))
    };
    Ok(Encoded { stored, digest, plain_length })
}

/// Returns `None` if compression fails or saves too little.
fn compress(compressor: Option<&mut Compressor<'_>>, plain: &[u8]) -> Option<Vec<u8>> {
    let limit = plain.len() - plain.len().div_ceil(MIN_SAVING_DIVISOR);
    compressor?.compress(plain).ok().filter(|compressed| compressed.len() <= limit)
}
