//! The key of an upload object.

use types::RepositoryId;

use super::CopiedSlot;
use super::slot::{OpenedSlot, SlotContext};
use crate::keys::{PrivateKey, Secret, WrappedKey, unwrap_object_key};
use crate::names::{Name, Writer};
use crate::rows::{Location, ObjectRow};
use crate::{KeyedDigest, RepoError, WriterKeys};

/// The unwrapped key of one upload object, which decrypts its slots.
#[derive(Debug)]
pub struct ObjectKey {
    name: String,
    key: Secret,
    context: SlotContext,
    /// For copied slots, which are encrypted under the keys of other objects.
    private: PrivateKey,
}

impl ObjectKey {
    /// Unwraps an object's key.
    pub fn unwrap(row: &ObjectRow, repository: RepositoryId, private: &PrivateKey) -> Result<Self, RepoError> {
        Self::from_parts(&row.writer, repository, row.salt, &row.wrapped_key, private)
    }

    pub(super) fn from_parts(
        writer: &Writer,
        repository: RepositoryId,
        salt: [u8; 16],
        wrapped: &WrappedKey,
        private: &PrivateKey,
    ) -> Result<Self, RepoError> {
        let name = Name::Object(*writer).to_string();
        let context = key_context(repository, &salt, &name);
        match unwrap_object_key(private, &context, wrapped) {
            Ok(key) => Ok(Self { name, key, context: SlotContext { repository, salt }, private: private.clone() }),
            Err(_) => Err(RepoError::damaged(name, "cannot unwrap the object key")),
        }
    }

    /// Decrypts a sealed slot.
    pub fn open(&self, slot: u32, sealed: &[u8]) -> Result<OpenedSlot, RepoError> {
        let opened = match CopiedSlot::decode(sealed) {
            Some(copied) => copied.open(self.context.repository, &self.private),
            None => self.context.open(&self.key, slot, sealed),
        };
        opened.map_err(|reason| RepoError::damaged(&self.name, reason))
    }

    /// Extracts a block from an opened slot and verifies its digest.
    pub fn member(
        &self,
        slot: &OpenedSlot,
        location: &Location,
        digest: &KeyedDigest,
        keys: &WriterKeys,
    ) -> Result<bytes::Bytes, RepoError> {
        slot.member(location, digest, keys).map_err(|reason| RepoError::damaged(&self.name, reason))
    }
}

/// Returns the associated data that binds a wrapped key to its object.
pub(super) fn key_context(repository: RepositoryId, salt: &[u8; 16], name: &str) -> Vec<u8> {
    [repository.0.as_bytes(), salt, name.as_bytes()].concat()
}
