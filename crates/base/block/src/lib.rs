//! Content-defined chunking and the stored block format.
//!
//! [`Chunker`] splits a file at content-defined boundaries, so an insertion changes few chunks. The client encodes each
//! chunk once ([`encode()`]); replication, repair and backup then copy the stored bytes unchanged.
//!
//! A stored block is a frame table followed by independent zstd frames, each with a CRC-32 (see `FORMAT.md`). Every
//! consumer verifies what it uses:
//!
//! - [`check`] verifies the CRC-32s, for code that only moves stored bytes.
//! - [`decode()`] decodes a complete block and verifies its digest.
//! - [`decode_range`] and [`decode_excerpt`] verify and decode only the frames that a small read needs.
//!
//! [`erasure`] splits a stored block into shards, and rebuilds it from them.
//!
//! The crate does no I/O. Untrusted input never causes a panic or an allocation larger than one block.

mod chunker;
mod decode;
mod encode;
pub mod erasure;
mod error;
mod table;

pub use chunker::{CHUNK_LENGTH_AVERAGE, CHUNK_LENGTH_MAX, CHUNK_LENGTH_MIN, Chunker, ChunkerOptions};
pub use decode::{
    check, check_excerpt, checked_crc, decode, decode_excerpt, decode_range, decode_shared, digest, excerpt,
    plain_length,
};
pub use encode::{Encoded, encode};
pub use error::BlockError;
pub use table::{FRAME_LENGTH, FrameTable, STORED_LENGTH_MAX};

/// A result whose error is a [`BlockError`], unless it names another.
type Result<T, E = BlockError> = std::result::Result<T, E>;

/// The names and versions of this crate's formats, as shown by `--version`.
pub const FORMATS: [(&str, u32); 1] = [("stored block", table::Layout::Raw as u32)];
