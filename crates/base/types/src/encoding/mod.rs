//! The binary encoding of stored rows, Raft messages and repository metadata, in which structs can gain fields
//! (docs/protocols/base.md#format-growth).
//!
//! It is [postcard](https://postcard.jamesmunns.com/wire-format) with one addition: each struct and each struct variant
//! begins with a varint in which bit *n* says whether field *n* is present. A field is added at the end, like this:
//!
//! ```
//! # #[derive(serde::Serialize, serde::Deserialize)]
//! struct Row {
//!     size: u64,
//!     #[serde(default, skip_serializing_if = "types::encoding::is_default")]
//!     project: u32,
//! }
//! ```
//!
//! The new release then reads old bytes, and writes the same bytes as the old release until the field is used. That keeps
//! the replicas of a partly upgraded cluster identical. The old release never drops a field or variant that it does not
//! know: it fails with [`DecodeError::Newer`].

mod decoder;
mod encoder;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The newest format level that this release supports. Each level adds fields, variants or behaviour, which a cluster
/// may use only when all of its nodes support that level.
pub const FORMAT_LEVEL: u32 = 4;

/// Why bytes cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum DecodeError {
    /// A struct has a field, or an enum has a variant, that this release does not know.
    #[error("{type_name} has an unknown field or variant; if a newer release wrote it, upgrade Holdfast")]
    Newer {
        /// The name of the struct, or of the enum.
        type_name: &'static str,
    },
    /// The bytes are not a value of the type.
    #[error("{0}")]
    Malformed(String),
}

/// Returns whether `value` is the default of its type, and may therefore be omitted.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Encodes a value.
///
/// # Panics
/// Same as [`append`].
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Vec<u8> {
    append(value, Vec::new())
}

/// Encodes a value at the end of `bytes`.
///
/// # Panics
/// The type has a struct of more than 64 fields, or a sequence or map of unknown length.
pub fn append<T: Serialize + ?Sized>(value: &T, bytes: Vec<u8>) -> Vec<u8> {
    let mut encoder = encoder::Encoder::new(bytes);
    value.serialize(&mut encoder).expect("stored types are plain data");
    encoder.finish()
}

/// Decodes a value that fills `bytes`.
///
/// # Errors
/// The bytes are malformed, or a newer release wrote them.
pub fn decode<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, DecodeError> {
    match take(bytes)? {
        (value, []) => Ok(value),
        (_, rest) => Err(DecodeError::Malformed(format!("{} trailing bytes", rest.len()))),
    }
}

/// Decodes a value from the start of `bytes`, and returns it with the remaining bytes.
pub fn take<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<(T, &'de [u8]), DecodeError> {
    let mut unlimited = usize::MAX;
    take_within(bytes, &mut unlimited)
}

/// Like [`take`], for bytes from the network, where one byte can encode an element that takes hundreds. Subtracts the
/// memory of the elements of all sequences and maps from `allowance`, in bytes.
///
/// # Errors
/// As for [`decode`], or the elements take more than `allowance`.
pub fn take_within<'de, T: Deserialize<'de>>(
    bytes: &'de [u8],
    allowance: &mut usize,
) -> Result<(T, &'de [u8]), DecodeError> {
    let mut decoder = decoder::Decoder::new(bytes, *allowance);
    let value = T::deserialize(&mut decoder)?;
    *allowance = decoder.allowance;
    Ok((value, decoder.finish()?))
}
