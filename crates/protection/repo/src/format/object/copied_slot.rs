//! Copied slots: slots that hold parts of another object's slot, still encrypted under that object's key.
//!
//! Nodes cannot decrypt file data (docs/protocols/protection-repository.md#write-only-nodes), yet repacking must move
//! blocks that only old backups still have. AES-GCM encrypts in counter mode, so the ciphertext of a member can be
//! copied and decrypted on its own. The tag does not cover such a part; the block's keyed digest, which readers always
//! verify, authenticates it instead.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::encoding;

use super::SlotKey;
use super::parts::Parts;
use super::slot::{OpenedSlot, SlotCodec};
use crate::Decoded;
use crate::format::keys::{Sealer, Secret, TAG_LENGTH, WrappedKey};
use crate::names::Writer;
use crate::tables::rows::{Location, ObjectRow, SLOT_LENGTH_MAX};

/// The first byte of a copied slot, in place of a [`SlotCodec`].
const COPIED_CODE: u8 = 2;

/// Parts of a slot's ciphertext, with everything needed to decrypt them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CopiedSlot {
    /// The object that first held the slot. It need not exist any more.
    writer: Writer,
    pub salt: [u8; 16],
    wrapped_key: WrappedKey,
    codec: u8,
    opened_length: u32,
    nonce: [u8; 12],
    /// Offsets in the ciphertext, ascending, and the bytes there.
    parts: Vec<(u32, Bytes)>,
}

impl CopiedSlot {
    /// The bytes at the start of a slot that suffice for [`Self::key_in`].
    pub(super) const KEY_LENGTH_MAX: u64 = 256;

    /// Returns the key of the slot of `holder` that begins with `start`, if that is a copied slot.
    pub(super) fn key_in(holder: &ObjectRow, start: &[u8]) -> Option<SlotKey> {
        let fields = start.strip_prefix(&[COPIED_CODE]).filter(|_| holder.number.is_repacked())?;
        let ((_field_mask, writer, salt, wrapped), _) = encoding::take::<(u64, _, _, _)>(fields).ok()?;
        Some(SlotKey { holder: holder.salt, writer, salt, wrapped })
    }

    /// Returns the copy of a slot of `object` that contains `members`, or `None` if the slot is malformed or lacks
    /// one. The slot may be a copied slot itself. A compressed slot is kept whole.
    pub(crate) fn of(object: &ObjectRow, sealed: &Bytes, members: &[Location]) -> Option<Self> {
        let copied = Self::decode(sealed).filter(|_| object.number.is_repacked());
        let whole = copied.or_else(|| Self::of_whole_slot(object, sealed))?;
        if SlotCodec::from_code(whole.codec)? == SlotCodec::Zstd {
            return Some(whole);
        }
        let mut ranges: Vec<Range<u32>> = Vec::new();
        for member in members {
            let end = member.offset.checked_add(member.stored_length)?;
            match ranges.last_mut() {
                Some(last) if last.end == member.offset => last.end = end,
                _ => ranges.push(member.offset..end),
            }
        }
        let parts = ranges.into_iter().map(|range| Some((range.start, whole.slice(range)?))).collect::<Option<_>>()?;
        Some(Self { parts, ..whole })
    }

    fn of_whole_slot(object: &ObjectRow, sealed: &Bytes) -> Option<Self> {
        let mut fields = Parts(sealed);
        let codec = fields.u8()?;
        let opened_length = fields.u32()?;
        let nonce = *fields.array()?;
        let ciphertext = sealed.slice_ref(fields.0.get(..fields.0.len().checked_sub(TAG_LENGTH)?)?);
        let ObjectRow { writer, salt, wrapped_key, .. } = object.clone();
        Some(Self { writer, salt, wrapped_key, codec, opened_length, nonce, parts: vec![(0, ciphertext)] })
    }

    fn slice(&self, range: Range<u32>) -> Option<Bytes> {
        let (start, bytes) = self.parts.iter().rfind(|(start, _)| *start <= range.start)?;
        let within = (range.start - start) as usize..(range.end - start) as usize;
        bytes.get(within).map(|slice| bytes.slice_ref(slice))
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        encoding::append(self, vec![COPIED_CODE])
    }

    pub(crate) fn decode(sealed: &[u8]) -> Option<Self> {
        encoding::decode(sealed.strip_prefix(&[COPIED_CODE])?).ok()
    }

    /// Decrypts the parts. The rest of the opened slot is meaningless.
    pub(crate) fn open(&self, key: &Secret) -> Decoded<OpenedSlot> {
        let codec = SlotCodec::from_code(self.codec).ok_or("unknown slot codec")?;
        let mut payload = Vec::new();
        for (offset, bytes) in &self.parts {
            let offset = *offset as usize;
            if offset < payload.len() || offset > SLOT_LENGTH_MAX {
                return Err("malformed copied slot");
            }
            payload.resize(offset, 0);
            payload.extend_from_slice(bytes);
        }
        Sealer::new(key).apply_keystream(self.nonce, &mut payload);
        match codec {
            SlotCodec::Plain => Ok(OpenedSlot { bytes: payload.into() }),
            SlotCodec::Zstd => OpenedSlot::decode(codec, payload, self.opened_length),
        }
    }
}
