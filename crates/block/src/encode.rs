//! Encoding of blocks into their stored form.

use std::borrow::Cow;

use bytes::Bytes;
use types::Digest;
use zstd::bulk::Compressor;

use crate::table::{FRAME_LENGTH, PLAIN_LENGTH_MAX, write_head};
use crate::{BlockError, digest};

/// Higher zstd levels would become the bottleneck and gain little on 64 KiB frames.
const LEVEL: i32 = 1;
/// A frame is stored compressed only if that saves at least 1/16; smaller savings do not justify decompression.
const MIN_SAVING_DIVISOR: usize = 16;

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
pub fn encode(plain: &[u8]) -> Result<Encoded, BlockError> {
    let too_long = BlockError::TooLong { length: plain.len(), limit: PLAIN_LENGTH_MAX };
    let plain_length = u32::try_from(plain.len()).ok().filter(|_| plain.len() <= PLAIN_LENGTH_MAX).ok_or(too_long)?;
    let mut compressor = Compressor::new(LEVEL).ok();
    let frames: Vec<_> = plain.chunks(FRAME_LENGTH).map(|frame| compress_frame(compressor.as_mut(), frame)).collect();
    let mut stored = write_head(plain.len(), &frames);
    frames.iter().for_each(|frame| stored.extend_from_slice(frame));
    Ok(Encoded { stored: stored.into(), digest: digest(plain), plain_length })
}

/// Falls back to the raw bytes if compression fails or saves too little.
fn compress_frame<'a>(compressor: Option<&mut Compressor<'_>>, plain: &'a [u8]) -> Cow<'a, [u8]> {
    let compressed = compressor.and_then(|compressor| compressor.compress(plain).ok());
    let limit = plain.len() - plain.len().div_ceil(MIN_SAVING_DIVISOR);
    match compressed.filter(|compressed| compressed.len() <= limit) {
        Some(compressed) => Cow::Owned(compressed),
        None => Cow::Borrowed(plain),
    }
}
