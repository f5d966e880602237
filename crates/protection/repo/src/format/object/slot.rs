//! Slots: the unit of encryption in an upload object.
//!
//! A sealed slot consists of codec (1 byte), opened length (4), nonce (12), ciphertext and tag (16). Codec and length
//! are authenticated cleartext, so a reader knows the output size before it decrypts.

use bytes::Bytes;
use runtime::buffers::Buffer;
use types::{BLOCK_LENGTH_MAX, RepositoryId};

use super::OBJECT_VERSION;
use super::parts::Parts;
use crate::Decoded;
use crate::format::keys::{NONCE_LENGTH, Sealer, Secret, TAG_LENGTH, WriterKeys, slot_nonce};
use crate::tables::rows::{KeyedDigest, Location, MemberCodec, SLOT_LENGTH_MAX};

/// The length of the fields before the nonce.
const HEAD_LENGTH: usize = 1 + 4;

/// Compression of a slot's payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SlotCodec {
    /// Uncompressed, because the members are already compressed.
    Plain = 0,
    /// One zstd frame, of the inline data of many files or of blocks that a backup compressed again.
    Zstd = 1,
}

impl SlotCodec {
    pub(super) const fn from_code(code: u8) -> Option<Self> {
        match code {
            0 => Some(Self::Plain),
            1 => Some(Self::Zstd),
            _ => None,
        }
    }
}

/// A slot that has its place in an object, but is not encrypted yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct UnsealedSlot {
    pub(super) number: u32,
    pub(super) codec: SlotCodec,
    pub(super) opened_length: u32,
}

impl UnsealedSlot {
    /// Appends the slot with its payload in the clear, and room for the nonce and the tag.
    pub(super) fn append(self, payload: &[u8], body: &mut Buffer) {
        body.extend_from_slice(&[self.codec as u8]);
        body.extend_from_slice(&self.opened_length.to_be_bytes());
        body.extend_from_slice(&[0; NONCE_LENGTH]);
        body.extend_from_slice(payload);
        body.extend_from_slice(&[0; TAG_LENGTH]);
    }
}

/// Associated data common to all slots of an object.
#[derive(Clone, Copy, Debug)]
pub(super) struct SlotContext {
    pub(super) repository: RepositoryId,
    pub(super) salt: [u8; 16],
}

impl SlotContext {
    /// Returns a slot's associated data. A slot moved to another position, object or repository fails authentication
    /// (docs/protocols/protection-repository.md#position-binding).
    fn associated_data(&self, slot: u32, codec: SlotCodec, payload_length: usize, opened_length: u32) -> Vec<u8> {
        let payload_length = u32::try_from(payload_length).unwrap_or(u32::MAX);
        let mut context = vec![OBJECT_VERSION];
        context.extend_from_slice(self.repository.0.as_bytes());
        context.extend_from_slice(&self.salt);
        context.extend_from_slice(&slot.to_be_bytes());
        context.push(codec as u8);
        context.extend_from_slice(&payload_length.to_be_bytes());
        context.extend_from_slice(&opened_length.to_be_bytes());
        context
    }

    /// Encrypts in place the `bytes` that [`UnsealedSlot::append`] wrote, and fills in the nonce and the tag.
    pub fn seal(&self, key: &Secret, slot: UnsealedSlot, bytes: &mut [u8]) {
        let (nonce_field, rest) = bytes.split_at_mut(HEAD_LENGTH).1.split_at_mut(NONCE_LENGTH);
        let (payload, tag_field) = rest.split_at_mut(rest.len() - TAG_LENGTH);
        let nonce = slot_nonce(key, slot.number, blake3::hash(payload).as_bytes());
        let context = self.associated_data(slot.number, slot.codec, payload.len(), slot.opened_length);
        nonce_field.copy_from_slice(&nonce);
        tag_field.copy_from_slice(Sealer::new(key).seal_detached(nonce, &context, payload).as_ref());
    }

    /// Decrypts and decompresses a slot. The error describes the damage.
    pub fn open(&self, key: &Secret, slot: u32, sealed: &[u8]) -> Decoded<OpenedSlot> {
        let mut parts = Parts(sealed);
        let codec = parts.u8().and_then(SlotCodec::from_code).ok_or("unknown slot codec")?;
        let opened_length = parts.u32().ok_or("slot is truncated")?;
        let nonce = *parts.array().ok_or("slot is truncated")?;
        let mut payload = parts.0.to_vec();
        let payload_length = payload.len().checked_sub(TAG_LENGTH).ok_or("slot is truncated")?;
        let context = self.associated_data(slot, codec, payload_length, opened_length);
        let opened = Sealer::new(key).open(nonce, &context, &mut payload);
        opened.map_err(|_| "slot authentication failed (modified or moved data)")?;
        OpenedSlot::decode(codec, payload, opened_length)
    }
}

/// A decrypted slot, holding one or more members.
#[derive(Clone, Debug)]
pub struct OpenedSlot {
    pub(super) bytes: Bytes,
}

impl OpenedSlot {
    /// Returns the length in bytes.
    pub fn length(&self) -> usize {
        self.bytes.len()
    }

    /// Decompresses a decrypted payload.
    pub(super) fn decode(codec: SlotCodec, payload: Vec<u8>, opened_length: u32) -> Decoded<Self> {
        let length = usize::try_from(opened_length).ok().filter(|length| *length <= SLOT_LENGTH_MAX);
        let length = length.ok_or("slot is larger than the format allows")?;
        let bytes = match codec {
            SlotCodec::Plain => payload,
            SlotCodec::Zstd => zstd::bulk::decompress(&payload, length).map_err(|_| "slot decompression failed")?,
        };
        if bytes.len() == length { Ok(Self { bytes: bytes.into() }) } else { Err("slot length mismatch") }
    }

    /// Returns a member's plaintext after verifying its digest. The error describes the damage.
    pub(crate) fn member(&self, location: &Location, digest: &KeyedDigest, keys: &WriterKeys) -> Decoded<Bytes> {
        let stored = self.stored(location).ok_or("block extends beyond its slot")?;
        if location.plain_length > BLOCK_LENGTH_MAX {
            return Err("block is larger than the format allows");
        }
        let plain = match location.codec {
            MemberCodec::Plain => stored,
            MemberCodec::Frames => {
                block::decode_range(&stored, 0, location.plain_length).map_err(|_| "block frames are damaged")?
            }
        };
        if plain.len() as u64 != u64::from(location.plain_length) {
            return Err("block length mismatch");
        }
        if keys.keyed(&block::digest(&plain)) == *digest { Ok(plain) } else { Err("block digest mismatch") }
    }

    /// Returns a member as it is stored, without verifying it.
    pub fn stored(&self, location: &Location) -> Option<Bytes> {
        let start = usize::try_from(location.offset).ok()?;
        let end = start.checked_add(usize::try_from(location.stored_length).ok()?)?;
        (end <= self.bytes.len()).then(|| self.bytes.slice(start..end))
    }
}
