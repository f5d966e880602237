//! The keys of slots in a form that can be wrapped to a second recipient
//! (docs/protocols/protection-backups.md#tiering-keys).

use runtime::Seed;
use serde::{Deserialize, Serialize};
use types::{RepositoryId, encoding};

use super::key::key_context;
use crate::format::keys::{PrivateKey, Secret, WrappedKey, unwrap_object_key, wrap_object_key};
use crate::names::{Name, Writer};
use crate::tables::rows::ObjectRow;
use crate::{RepoError, Result};

/// A wrapped key of some slots of an object: its own, or for copied slots that of the object that first held them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotKey {
    /// The salt of the object that holds the slots.
    pub holder: [u8; 16],
    /// The writer of the object that the key was made for.
    pub(super) writer: Writer,
    /// The salt of that object.
    pub salt: [u8; 16],
    pub(super) wrapped: WrappedKey,
}

impl SlotKey {
    /// Returns an object's own key, wrapped to the data key.
    pub(crate) fn of(row: &ObjectRow) -> Self {
        Self { holder: row.salt, writer: row.writer, salt: row.salt, wrapped: row.wrapped_key.clone() }
    }

    /// Encodes the key.
    pub fn encode(&self) -> Vec<u8> {
        encoding::encode(self)
    }

    /// Parses the output of [`SlotKey::encode`].
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        encoding::decode(bytes).ok()
    }

    /// Returns whether the key is wrapped to `private`.
    pub fn opens_with(&self, repository: RepositoryId, private: &PrivateKey) -> bool {
        self.unwrap(repository, private).is_ok()
    }

    /// Unwraps the key with `private`, and wraps it to `public`.
    pub fn rewrap(&self, id: RepositoryId, private: &PrivateKey, public: &[u8; 32], seed: &Seed) -> Result<Self> {
        self.wrap(id, &self.unwrap(id, private)?, public, seed)
    }

    pub(super) fn wrap(&self, repository: RepositoryId, key: &Secret, public: &[u8; 32], seed: &Seed) -> Result<Self> {
        let name = self.name();
        let wrapped = wrap_object_key(public, &key_context(repository, &self.salt, &name), key, seed);
        Ok(Self { wrapped: wrapped.map_err(|_| RepoError::WrongKey { name })?, ..*self })
    }

    pub(super) fn unwrap(&self, repository: RepositoryId, private: &PrivateKey) -> Result<Secret> {
        let name = self.name();
        let key = unwrap_object_key(private, &key_context(repository, &self.salt, &name), &self.wrapped);
        key.map_err(|_| RepoError::damaged(name, "cannot unwrap the object key"))
    }

    fn name(&self) -> String {
        Name::Object(self.writer).to_string()
    }
}
