//! The head of a stored block: header, frame table and checksum.

use std::ops::Range;

use bytes::Bytes;
use runtime::buffers::Buffer;
use types::BLOCK_LENGTH_MAX;

use crate::{BlockError, Result};

/// Uncompressed length of a frame that may be compressed, in bytes. The last frame of a block may be shorter.
pub const FRAME_LENGTH: usize = 64 << 10;
/// Maximum length of a stored block in bytes.
pub const STORED_LENGTH_MAX: usize = Layout::Raw.head_length(PLAIN_LENGTH_MAX) + PLAIN_LENGTH_MAX;

/// Maximum length of a head in bytes.
pub(crate) const HEAD_LENGTH_MAX: usize = Layout::Raw.head_length(PLAIN_LENGTH_MAX);
pub(crate) const PLAIN_LENGTH_MAX: usize = BLOCK_LENGTH_MAX as usize;

const RAW_FRAME_LENGTH: usize = 4 << 10;
const HEADER_LENGTH: usize = 5;
const CHECKSUM_LENGTH: usize = 4;

/// How a block is divided into frames. The discriminant is the version byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layout {
    /// Frames that are large enough to compress well. A row holds the stored length and the CRC-32.
    Compressible = 1,
    /// Uncompressed frames of one page, so that a small read needs little else. A row holds only the CRC-32.
    Raw = 2,
}

impl Layout {
    pub(crate) const fn frame_length(self) -> usize {
        match self {
            Self::Compressible => FRAME_LENGTH,
            Self::Raw => RAW_FRAME_LENGTH,
        }
    }

    const fn head_length(self, plain_length: usize) -> usize {
        let row_length = match self {
            Self::Compressible => 8,
            Self::Raw => 4,
        };
        HEADER_LENGTH + plain_length.div_ceil(self.frame_length()) * row_length + CHECKSUM_LENGTH
    }
}

/// The validated frame layout of a stored block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FrameTable {
    layout: Layout,
    plain_length: usize,
    rows: Vec<Row>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Row {
    /// The offset in the stored block at which the frame ends.
    end: usize,
    crc: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) index: usize,
    /// Offset in the block's uncompressed data.
    pub(crate) plain_offset: usize,
    pub(crate) plain_length: usize,
    /// Byte range in the stored block.
    pub(crate) stored: Range<usize>,
    /// CRC-32 of the stored bytes.
    pub(crate) crc: u32,
}

impl Frame {
    /// Returns whether the frame is stored uncompressed.
    pub(crate) const fn is_raw(&self) -> bool {
        self.stored.end - self.stored.start == self.plain_length
    }
}

impl FrameTable {
    /// Parses the head of a stored block. Bytes after the head are ignored.
    ///
    /// # Errors
    /// The head is truncated, corrupt or has an unknown version.
    pub fn parse(bytes: &[u8]) -> Result<Self> {
        let (layout, plain_length) = parse_header(bytes)?;
        let head_length = layout.head_length(plain_length);
        let rows = checked_rows(bytes.get(..head_length).ok_or_else(|| too_short(bytes, head_length))?)?;
        let rows = match layout {
            Layout::Compressible => compressible_rows(rows, head_length, plain_length)?,
            Layout::Raw => raw_rows(rows, head_length, plain_length),
        };
        Ok(Self { layout, plain_length, rows })
    }

    /// Returns how many bytes [`FrameTable::parse`] may need for a block of the given uncompressed length.
    pub fn head_length_max(plain_length: u32) -> usize {
        let plain_length = plain_length as usize;
        Layout::Raw.head_length(plain_length).max(Layout::Compressible.head_length(plain_length))
    }

    /// Returns the length of the head in bytes, which is where the first frame starts.
    pub const fn head_length(&self) -> usize {
        self.layout.head_length(self.plain_length)
    }

    /// Returns the uncompressed block length in bytes.
    #[expect(clippy::cast_possible_truncation, reason = "validated to be at most BLOCK_LENGTH_MAX")]
    pub const fn plain_length(&self) -> u32 {
        self.plain_length as u32
    }

    /// Returns the stored block length in bytes.
    pub fn stored_length(&self) -> usize {
        self.start_of(self.rows.len())
    }

    /// Returns the stored byte range of the frames that overlap an uncompressed range.
    ///
    /// # Errors
    /// The range is out of bounds.
    pub fn stored_range(&self, offset: u32, length: u32) -> Result<Range<usize>> {
        let frames = self.frames_of(offset, length)?;
        Ok(self.start_of(frames.start)..self.start_of(frames.end))
    }

    /// Returns whether no frame is compressed.
    pub(crate) fn is_raw(&self) -> bool {
        self.stored_length() == self.head_length() + self.plain_length
    }

    /// Returns the indexes of all frames.
    pub(crate) const fn all_frames(&self) -> Range<usize> {
        0..self.rows.len()
    }

    /// Returns the indexes of the frames that overlap an uncompressed range.
    pub(crate) fn frames_of(&self, offset: u32, length: u32) -> Result<Range<usize>> {
        let end = offset as usize + length as usize;
        if end > self.plain_length {
            return Err(BlockError::OutOfRange { offset, length, plain_length: self.plain_length() });
        }
        if length == 0 {
            return Ok(self.rows.len()..self.rows.len());
        }
        let frame_length = self.layout.frame_length();
        Ok(offset as usize / frame_length..end.div_ceil(frame_length))
    }

    pub(crate) fn frames(&self, indexes: Range<usize>) -> impl Iterator<Item = Frame> + Clone {
        let frame_length = self.layout.frame_length();
        let rows = self.rows.get(indexes.clone()).unwrap_or_default();
        indexes.zip(rows).map(move |(index, row)| Frame {
            index,
            plain_offset: index * frame_length,
            plain_length: frame_length.min(self.plain_length - index * frame_length),
            stored: self.start_of(index)..row.end,
            crc: row.crc,
        })
    }

    /// Returns the offset of a frame in the stored block.
    fn start_of(&self, index: usize) -> usize {
        let previous = index.checked_sub(1).and_then(|previous| self.rows.get(previous));
        previous.map_or(self.head_length(), |row| row.end)
    }
}

/// Encodes a block from frames that are in their stored form.
pub(crate) fn assemble<'a>(
    layout: Layout,
    plain_length: usize,
    frames: impl Iterator<Item = &'a [u8]> + Clone,
) -> Bytes {
    let stored_length = layout.head_length(plain_length) + frames.clone().map(<[u8]>::len).sum::<usize>();
    let mut stored = Buffer::with_capacity(stored_length);
    stored.extend_from_slice(&[layout as u8]);
    stored.extend_from_slice(&length_bytes(plain_length));
    for frame in frames.clone() {
        if layout == Layout::Compressible {
            stored.extend_from_slice(&length_bytes(frame.len()));
        }
        stored.extend_from_slice(&crc32fast::hash(frame).to_le_bytes());
    }
    let checksum = crc32fast::hash(&stored);
    stored.extend_from_slice(&checksum.to_le_bytes());
    frames.for_each(|frame| stored.extend_from_slice(frame));
    stored.freeze()
}

fn length_bytes(length: usize) -> [u8; 4] {
    u32::try_from(length).expect("block lengths fit in u32").to_le_bytes()
}

/// Returns the layout and the uncompressed length.
fn parse_header(bytes: &[u8]) -> Result<(Layout, usize)> {
    let header = bytes.first_chunk::<HEADER_LENGTH>();
    let [version, length @ ..] = *header.ok_or_else(|| too_short(bytes, HEADER_LENGTH + CHECKSUM_LENGTH))?;
    let layout = [Layout::Compressible, Layout::Raw].into_iter().find(|layout| *layout as u8 == version);
    let layout = layout.ok_or(BlockError::UnknownVersion { version })?;
    let length = u32::from_le_bytes(length) as usize;
    if length > PLAIN_LENGTH_MAX {
        return Err(BlockError::TooLong { length, limit: PLAIN_LENGTH_MAX });
    }
    Ok((layout, length))
}

/// Verifies the head's checksum and returns the table rows.
fn checked_rows(head: &[u8]) -> Result<&[u8]> {
    let too_short = || too_short(head, HEADER_LENGTH + CHECKSUM_LENGTH);
    let (covered, checksum) = head.split_last_chunk::<CHECKSUM_LENGTH>().ok_or_else(too_short)?;
    let expected = u32::from_le_bytes(*checksum);
    let found = crc32fast::hash(covered);
    if expected != found {
        return Err(BlockError::TableDamaged { expected, found });
    }
    covered.get(HEADER_LENGTH..).ok_or_else(too_short)
}

fn compressible_rows(rows: &[u8], head_length: usize, block_length: usize) -> Result<Vec<Row>> {
    let mut end = head_length;
    let parse = |(frame, &[l0, l1, l2, l3, crc @ ..]): (usize, &[u8; 8])| {
        let stored_length = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
        let plain_length = FRAME_LENGTH.min(block_length - frame * FRAME_LENGTH);
        if stored_length == 0 || stored_length > plain_length {
            return Err(BlockError::BadFrameLength { frame, stored_length, plain_length });
        }
        end += stored_length;
        Ok(Row { end, crc: u32::from_le_bytes(crc) })
    };
    rows.as_chunks().0.iter().enumerate().map(parse).collect()
}

fn raw_rows(rows: &[u8], head_length: usize, block_length: usize) -> Vec<Row> {
    let parse = |(frame, crc): (usize, &[u8; 4])| Row {
        end: head_length + block_length.min((frame + 1) * RAW_FRAME_LENGTH),
        crc: u32::from_le_bytes(*crc),
    };
    rows.as_chunks().0.iter().enumerate().map(parse).collect()
}

fn too_short(bytes: &[u8], expected: usize) -> BlockError {
    BlockError::WrongLength { expected, found: bytes.len() }
}
