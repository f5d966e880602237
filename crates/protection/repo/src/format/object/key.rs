//! The key of an upload object.

use types::RepositoryId;

use super::slot::{OpenedSlot, SlotContext};
use super::{CopiedSlot, SlotKey};
use crate::format::keys::{PrivateKey, Secret};
use crate::tables::rows::{BlockRow, ObjectRow};
use crate::{RepoError, Result, WriterKeys};

/// The unwrapped key of one upload object, which decrypts its slots.
#[derive(Debug)]
pub struct ObjectKey {
    row: ObjectRow,
    repository: RepositoryId,
    key: Secret,
    /// For copied slots, which are encrypted under the keys of other objects.
    private: PrivateKey,
}

impl ObjectKey {
    /// Unwraps an object's key.
    pub fn unwrap(row: &ObjectRow, repository: RepositoryId, private: &PrivateKey) -> Result<Self> {
        let key = SlotKey::of(row).unwrap(repository, private)?;
        Ok(Self { row: row.clone(), repository, key, private: private.clone() })
    }

    /// Decrypts a sealed slot.
    pub fn open(&self, slot: u32, sealed: &[u8]) -> Result<OpenedSlot> {
        let copied = CopiedSlot::key_in(&self.row, sealed).map(|key| key.unwrap(self.repository, &self.private));
        let damaged = |_| RepoError::damaged(self.row.name(), "cannot unwrap a copied slot's key");
        let copied = copied.transpose().map_err(damaged)?;
        open_slot(&self.row, self.repository, copied.as_ref().unwrap_or(&self.key), slot, sealed)
    }

    /// Extracts a block from an opened slot and verifies its digest.
    pub fn member(&self, slot: &OpenedSlot, block: &BlockRow, keys: &WriterKeys) -> Result<bytes::Bytes> {
        slot.member(&block.location, &block.digest, keys).map_err(|reason| RepoError::damaged(self.row.name(), reason))
    }
}

/// Decrypts a slot of `object`. A copied slot has no tag and no binding to its position, so it is accepted only in an object
/// that a prune wrote (docs/protocols/protection-repository.md#position-binding).
pub fn open_slot(object: &ObjectRow, id: RepositoryId, key: &Secret, slot: u32, sealed: &[u8]) -> Result<OpenedSlot> {
    let opened = match CopiedSlot::decode(sealed) {
        Some(copied) if object.number.is_repacked() => copied.open(key),
        Some(_) => Err("copied slot in an object that no prune wrote"),
        None => SlotContext { repository: id, salt: object.salt }.open(key, slot, sealed),
    };
    opened.map_err(|reason| RepoError::damaged(object.name(), reason))
}

/// Returns the associated data that binds a wrapped key to its object.
pub(super) fn key_context(repository: RepositoryId, salt: &[u8; 16], name: &str) -> Vec<u8> {
    [repository.0.as_bytes(), salt, name.as_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use runtime::Seed;
    use types::{Epoch, Fence, Generation, Incarnation, NodeId};

    use super::*;
    use crate::{ObjectNumber, ObjectOptions, ObjectWriter, ReaderKeys, Writer};

    #[test]
    fn copied_slots_open_only_in_objects_that_a_prune_wrote() {
        let seed = Seed::fixed(1);
        let repository = RepositoryId(seed.uuid());
        let keys = ReaderKeys::derive(PrivateKey::new(Secret::random(&seed)));
        let epoch = Epoch(1);
        let writer = Writer {
            generation: Generation(u64::MAX),
            epoch,
            fence: Fence(u64::MAX),
            node: NodeId(u64::MAX),
            incarnation: Incarnation(u64::MAX),
            sequence: u64::MAX,
        };
        let mut object = ObjectWriter::new(writer, repository, &keys.writer, &seed, ObjectOptions::default()).unwrap();
        let (digest, location) = object.add_inline(&seed.bytes::<1000>()).unwrap();
        let object = object.finish().unwrap();
        let row = object.row(ObjectNumber::new(epoch, 0).unwrap());
        let location = object.locate(location, row.number);
        let sealed = object.bytes.slice(location.slot_offset as usize..location.slot_range().end as usize);
        let copied = CopiedSlot::of(&row, &sealed, &[location]).unwrap().encode();
        let open = |row: &ObjectRow| ObjectKey::unwrap(row, repository, &keys.private).unwrap().open(0, &copied);

        assert!(open(&row).unwrap_err().to_string().contains("no prune wrote"));
        let repacked = ObjectRow { number: row.number.next_repacked(epoch).unwrap(), ..row.clone() };
        open(&repacked).unwrap().member(&location, &digest, &keys.writer).unwrap();
        let start = &copied[..CopiedSlot::KEY_LENGTH_MAX as usize];
        assert_eq!(CopiedSlot::key_in(&repacked, start), Some(SlotKey::of(&row)));
    }
}
