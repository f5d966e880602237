//! Block locations.

use serde::{Deserialize, Serialize};
use types::BLOCK_LENGTH_MAX;

use super::ObjectNumber;

/// Maximum size of an opened slot: a bundle, or an incompressible block with its frame table.
pub(crate) const SLOT_LENGTH_MAX: usize = 8 << 20;

/// Maximum size of a sealed slot. zstd expands its input by less than 1/128; header and tag take 33 bytes.
const SEALED_LENGTH_MAX: usize = SLOT_LENGTH_MAX + SLOT_LENGTH_MAX / 128 + 64;

/// Blocks of up to this many bytes are bundled (docs/protocols/protection-repository.md#bundles).
pub(crate) const BUNDLED_LENGTH_MAX: usize = 128 << 10;

/// Encoding of a slot member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MemberCodec {
    /// Raw bytes.
    #[default]
    Plain = 0,
    /// The block store's encoding: frames and frame table (`block/FORMAT.md`).
    Frames = 1,
}

/// The location of a block: an object, a sealed slot in it, and a member of the opened slot. Together with the object's
/// row it suffices to read the block in one request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Location {
    /// The object.
    pub object: ObjectNumber,
    /// The slot.
    pub slot: u32,
    /// Offset of the sealed slot in the object, in bytes.
    pub slot_offset: u64,
    /// Length of the sealed slot, in bytes.
    pub slot_length: u32,
    /// Offset of the member in the opened slot, in bytes.
    pub offset: u32,
    /// Length of the member in the opened slot, in bytes.
    pub stored_length: u32,
    /// Length of the block's plaintext, in bytes.
    pub plain_length: u32,
    /// Encoding of the member.
    pub codec: MemberCodec,
}

impl Location {
    /// Returns the bytes of the object that the sealed slot occupies.
    pub const fn slot_range(&self) -> std::ops::Range<u64> {
        self.slot_offset..self.slot_offset.saturating_add(self.slot_length as u64)
    }

    /// Returns about how many bytes the block takes on a volume. The estimate is too low for a block that was compressed
    /// together with others, because the size of the opened slot is unknown.
    pub fn stored_estimate(&self) -> u64 {
        let stored = u64::from(self.stored_length);
        let slot = u64::from(self.slot_length);
        match self.codec {
            MemberCodec::Frames => stored,
            MemberCodec::Plain if self.is_bundled() => stored.min(stored * slot / SLOT_LENGTH_MAX as u64),
            MemberCodec::Plain => stored.min(slot),
        }
    }

    /// Returns whether the slot probably holds other blocks too.
    pub const fn is_bundled(&self) -> bool {
        match self.codec {
            MemberCodec::Plain => self.plain_length as usize <= BUNDLED_LENGTH_MAX,
            MemberCodec::Frames => self.offset > 0 || self.stored_length < self.slot_length / 2,
        }
    }

    /// Returns whether the slot and block lengths are within the format's limits. Readers allocate buffers of these
    /// sizes before they can authenticate anything, and any holder of the metadata key can forge rows.
    pub const fn is_within_limits(&self) -> bool {
        self.plain_length <= BLOCK_LENGTH_MAX && self.slot_length as usize <= SEALED_LENGTH_MAX
    }
}
