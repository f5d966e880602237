//! Block encoding and decoding errors.

use std::io;

use thiserror::Error;
use types::{Digest, ErrorKind};

/// An error from encoding, verifying or decoding a block.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "the messages explain the fields that have no comment")]
pub enum BlockError {
    /// The data exceeds the maximum block length.
    #[error("block length {length} exceeds the limit of {limit} bytes")]
    TooLong {
        /// The uncompressed length in bytes.
        length: usize,
        /// The limit, in bytes.
        limit: usize,
    },
    /// The requested range is out of bounds.
    #[error("range of {length} bytes at offset {offset} is outside a block of {plain_length} bytes")]
    OutOfRange {
        /// The start of the range in the uncompressed data.
        offset: u32,
        /// The length of the range in bytes.
        length: u32,
        /// The uncompressed block length in bytes.
        plain_length: u32,
    },
    /// The block was written by a newer release.
    #[error("unsupported block format version {version}")]
    UnknownVersion { version: u8 },
    /// The block is truncated or has trailing bytes.
    #[error("stored block has {found} bytes, expected {expected}")]
    WrongLength {
        /// The expected length; a lower bound if the head is truncated.
        expected: usize,
        /// The actual length.
        found: usize,
    },
    /// The checksum of the header and frame table does not match.
    #[error("frame table is corrupt: checksum is {found:08x}, expected {expected:08x}")]
    TableDamaged {
        /// The stored CRC-32.
        expected: u32,
        /// The computed CRC-32.
        found: u32,
    },
    /// The frame table has a valid checksum but an impossible frame length.
    #[error("frame {frame} has invalid stored length {stored_length} for {plain_length} uncompressed bytes")]
    BadFrameLength {
        /// The frame's index.
        frame: usize,
        /// The stored frame length in bytes.
        stored_length: usize,
        /// The uncompressed frame length in bytes.
        plain_length: usize,
    },
    /// The checksum of a frame does not match.
    #[error("frame {frame} is corrupt: checksum is {found:08x}, expected {expected:08x}")]
    FrameDamaged {
        /// The frame's index.
        frame: usize,
        /// The CRC-32 in the table.
        expected: u32,
        /// The computed CRC-32.
        found: u32,
    },
    /// A frame has a valid checksum but does not decompress to its declared length.
    #[error("frame {frame} does not decompress to {plain_length} bytes")]
    FrameUnreadable {
        /// The frame's index.
        frame: usize,
        /// The declared uncompressed length in bytes.
        plain_length: usize,
        /// The zstd error, or `None` if the output was too short.
        #[source]
        source: Option<io::Error>,
    },
    /// The decoded data does not match the expected digest.
    #[error("block digest is {found}, expected {expected}")]
    WrongDigest { expected: Digest, found: Digest },
    /// Shards are malformed, too few, or not of the same block.
    #[error("invalid shards: {reason}")]
    BadShards { reason: &'static str },
}

impl BlockError {
    /// Returns the error category.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::TooLong { .. } | Self::OutOfRange { .. } => ErrorKind::InvalidRequest,
            Self::UnknownVersion { .. } => ErrorKind::Unsupported,
            Self::WrongLength { .. }
            | Self::TableDamaged { .. }
            | Self::BadFrameLength { .. }
            | Self::FrameDamaged { .. }
            | Self::FrameUnreadable { .. }
            | Self::BadShards { .. }
            | Self::WrongDigest { .. } => ErrorKind::Corrupt,
        }
    }
}
