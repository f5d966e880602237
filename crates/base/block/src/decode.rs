//! Verification and decoding of stored blocks.

use bytes::Bytes;
use crc32fast::Hasher;
use types::Digest;
use zstd::bulk::Decompressor;

use crate::table::Frame;
use crate::{BlockError, FrameTable, Result};

/// Returns the BLAKE3 digest of uncompressed data.
pub fn digest(plain: &[u8]) -> Digest {
    Digest(*blake3::hash(plain).as_bytes())
}

/// Returns the uncompressed length of a stored block. Verifies the head but not the frames.
///
/// # Errors
/// The head is corrupt or has an unknown version.
pub fn plain_length(stored: &[u8]) -> Result<u32> {
    Ok(FrameTable::parse(stored)?.plain_length())
}

/// Verifies the CRC-32s of a stored block without decompressing it. Call this when moving stored bytes.
///
/// # Errors
/// The block is corrupt or has an unknown version.
pub fn check(stored: &[u8]) -> Result<()> {
    let table = block_table(stored)?;
    table.frames(table.all_frames()).try_for_each(|frame| verified_frame(&frame, stored, 0).map(drop))
}

/// Like [`check`], and returns the CRC-32 of all of `stored`. That follows from the verified CRC-32s of the frames, so their bytes
/// are read only once.
///
/// # Errors
/// The block is corrupt or has an unknown version.
pub fn checked_crc(stored: &[u8]) -> Result<u32> {
    let table = block_table(stored)?;
    let mut whole = Hasher::new();
    whole.update(stored.split_at(table.head_length()).0);
    for frame in table.frames(table.all_frames()) {
        let length = verified_frame(&frame, stored, 0)?.len();
        whole.combine(&Hasher::new_with_initial_len(frame.crc, length as u64));
    }
    Ok(whole.finalize())
}

/// Decodes a complete block and verifies its digest.
///
/// # Errors
/// The block is corrupt or its digest differs from `expected`.
pub fn decode(stored: &[u8], expected: &Digest) -> Result<Bytes> {
    let table = block_table(stored)?;
    let plain = read_frames(table.frames(table.all_frames()), stored, 0)?;
    let found = digest(&plain);
    if found == *expected { Ok(plain.into()) } else { Err(BlockError::WrongDigest { expected: *expected, found }) }
}

/// Like [`decode()`], but returns a slice of `stored` instead of a copy if no frame is compressed.
pub fn decode_shared(stored: &Bytes, expected: &Digest) -> Result<Bytes> {
    let table = block_table(stored)?;
    if table.is_raw() {
        let plain = stored.slice(table.head_length()..);
        // The digest is stronger than the CRC-32s, which are needed only to locate damage.
        if digest(&plain) == *expected {
            return Ok(plain);
        }
    }
    decode(stored, expected)
}

/// Decodes a byte range of a block. Only the frames that overlap the range are verified and decompressed.
///
/// # Errors
/// The range is out of bounds, or the head or a needed frame is corrupt.
pub fn decode_range(stored: &[u8], offset: u32, length: u32) -> Result<Bytes> {
    decode_frames(&block_table(stored)?, offset, length, stored, 0)
}

/// Decodes a byte range from an excerpt: the block's head followed by only the frames in [`FrameTable::stored_range`].
/// Verifies the CRC-32 of each frame.
///
/// # Errors
/// The range is out of bounds, or the excerpt is corrupt or does not match the range.
pub fn decode_excerpt(excerpt: &[u8], offset: u32, length: u32) -> Result<Bytes> {
    let (table, omitted) = excerpt_table(excerpt, offset, length)?;
    decode_frames(&table, offset, length, excerpt, omitted)
}

/// Returns the excerpt of a stored block that covers a byte range; see [`decode_excerpt`].
///
/// # Errors
/// The range is out of bounds, or the head is corrupt.
pub fn excerpt(stored: &[u8], offset: u32, length: u32) -> Result<Bytes> {
    let table = block_table(stored)?;
    let parts = [0..table.head_length(), table.stored_range(offset, length)?];
    Ok(parts.map(|part| stored.get(part).unwrap_or_default()).concat().into())
}

/// Verifies the CRC-32s of an excerpt without decompressing it.
pub fn check_excerpt(excerpt: &[u8], offset: u32, length: u32) -> Result<()> {
    let (table, omitted) = excerpt_table(excerpt, offset, length)?;
    let mut frames = table.frames(table.frames_of(offset, length)?);
    frames.try_for_each(|frame| verified_frame(&frame, excerpt, omitted).map(drop))
}

/// Checks the excerpt's length and returns its table and the number of bytes omitted after the head.
fn excerpt_table(excerpt: &[u8], offset: u32, length: u32) -> Result<(FrameTable, usize)> {
    let table = FrameTable::parse(excerpt)?;
    let head = table.head_length();
    let frames = table.stored_range(offset, length)?;
    let expected = head + frames.len();
    let found = excerpt.len();
    if expected == found { Ok((table, frames.start - head)) } else { Err(BlockError::WrongLength { expected, found }) }
}

/// Parses the table and checks that the block has exactly the length it declares.
fn block_table(stored: &[u8]) -> Result<FrameTable> {
    let table = FrameTable::parse(stored)?;
    let expected = table.stored_length();
    let found = stored.len();
    if expected == found { Ok(table) } else { Err(BlockError::WrongLength { expected, found }) }
}

/// `omitted` is the number of stored bytes missing from `part` before the first needed frame.
fn decode_frames(table: &FrameTable, offset: u32, length: u32, part: &[u8], omitted: usize) -> Result<Bytes> {
    let frames = table.frames(table.frames_of(offset, length)?);
    let skipped = frames.clone().next().map_or(0, |first| offset as usize - first.plain_offset);
    let wanted = skipped..skipped + length as usize;
    Ok(Bytes::from(read_frames(frames, part, omitted)?).slice(wanted))
}

/// Verifies and decompresses consecutive frames into one buffer.
fn read_frames(frames: impl Iterator<Item = Frame> + Clone, part: &[u8], omitted: usize) -> Result<Vec<u8>> {
    let mut plain = Vec::with_capacity(frames.clone().map(|frame| frame.plain_length).sum());
    let mut decompressor = None;
    for frame in frames {
        let stored = verified_frame(&frame, part, omitted)?;
        if frame.is_raw() {
            plain.extend_from_slice(stored);
        } else {
            decompress(&mut decompressor, &frame, stored, &mut plain)?;
        }
    }
    Ok(plain)
}

/// Returns a frame's stored bytes after verifying their CRC-32.
fn verified_frame<'a>(frame: &Frame, part: &'a [u8], omitted: usize) -> Result<&'a [u8]> {
    let range = frame.stored.start.saturating_sub(omitted)..frame.stored.end.saturating_sub(omitted);
    let stored = part.get(range.clone()).ok_or(BlockError::WrongLength { expected: range.end, found: part.len() })?;
    let expected = frame.crc;
    let found = crc32fast::hash(stored);
    if expected == found { Ok(stored) } else { Err(BlockError::FrameDamaged { frame: frame.index, expected, found }) }
}

/// Appends a frame's content to `plain`, within its capacity.
fn decompress(
    decompressor: &mut Option<Decompressor<'static>>,
    frame: &Frame,
    stored: &[u8],
    plain: &mut Vec<u8>,
) -> Result<()> {
    let unreadable =
        |source| BlockError::FrameUnreadable { frame: frame.index, plain_length: frame.plain_length, source };
    let decompressor = match decompressor {
        Some(decompressor) => decompressor,
        none => none.insert(Decompressor::new().map_err(|error| unreadable(Some(error)))?),
    };
    let mut end = std::io::Cursor::new(plain);
    end.set_position(end.get_ref().len() as u64);
    let length = decompressor.decompress_to_buffer(stored, &mut end).map_err(|error| unreadable(Some(error)))?;
    if length == frame.plain_length { Ok(()) } else { Err(unreadable(None)) }
}
