//! Tiering keys, with which nodes decrypt the objects that tiering needs and no others
//! (docs/protocols/protection-backups.md#tiering-keys).
//!
//! Read keys: the private keys of the repositories that an instant recovery reads from
//! (docs/protocols/protection-backups.md#instant-recovery).
//!
//! An administrator grants a key, as an exception to the rule that nodes cannot read backups
//! (docs/protocols/protection-repository.md#write-only-nodes).
//! A [`ReadKey`] record says that the nodes should hold
//! it. Each node fetches the key while the record exists, and deletes it afterwards.

use control::{State, StateError};
use namespace::{StoreError, View};
use repo::{PrivateKey, ReaderKeys, Secret, SlotKey};
use serde::{Deserialize, Serialize};
use types::{Condition, Record, RecordUpdate, RepositoryId, Site};

/// The record of a site's tiering key, named by the repository's ID. It makes every node keep the versions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TieringKey {
    /// The public half of the newest version, to which all keys are wrapped from now on.
    pub public: [u8; 32],
    /// The IDs of the secrets, newest first. Replaced versions still open what was wrapped to them.
    pub versions: Vec<u64>,
}

impl Record for TieringKey {
    const KIND: &'static str = "tiering key";
}

impl TieringKey {
    /// Returns the key of a repository, if it has one.
    pub fn of(view: &View, repository: RepositoryId) -> Result<Option<Self>, StoreError> {
        Ok(view.record::<Self>(&repository.to_string())?.map(|stored| stored.value))
    }

    /// Encodes a version for the keystore.
    pub fn encode_secret(key: &PrivateKey) -> Vec<u8> {
        serde_json::json!(key.expose()).to_string().into_bytes()
    }

    pub(super) fn decode_secret(json: &[u8]) -> Option<PrivateKey> {
        Some(PrivateKey::new(Secret::new(serde_json::from_slice(json).ok()?)))
    }
}

/// The record of a slot key that is wrapped to a tiering key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GrantedKey(pub SlotKey);

impl Record for GrantedKey {
    const KIND: &'static str = "object key";
}

impl GrantedKey {
    /// The most records that are read or written at once.
    pub const PAGE: usize = 1024;

    /// Returns the start of the names of a repository's records.
    pub(crate) fn prefix(repository: RepositoryId) -> String {
        format!("{repository}/")
    }

    fn holder_prefix(repository: RepositoryId, holder: [u8; 16]) -> String {
        format!("{repository}/{:032x}/", u128::from_be_bytes(holder))
    }

    /// Returns the name of a key's record, which is the same whoever `key` is wrapped to.
    pub fn name(repository: RepositoryId, key: &SlotKey) -> String {
        format!("{}{:032x}", Self::holder_prefix(repository, key.holder), u128::from_be_bytes(key.salt))
    }

    /// Returns whether any key of the object with the salt `holder` is granted.
    pub fn any_of(view: &View, repository: RepositoryId, holder: [u8; 16]) -> Result<bool, StoreError> {
        let prefix = Self::holder_prefix(repository, holder);
        let next = view.raw_records(Self::KIND, &prefix).next().transpose()?;
        Ok(next.is_some_and(|record| record.name.starts_with(&prefix)))
    }

    /// Returns the update that stores at most [`Self::PAGE`] keys.
    pub fn put(repository: RepositoryId, keys: &[SlotKey]) -> RecordUpdate {
        let put = |update: RecordUpdate, key: &SlotKey| {
            update.put(&Self::name(repository, key), &Self(key.clone()), Condition::Any)
        };
        keys.iter().fold(RecordUpdate::default(), put)
    }

    /// Stores any number of keys.
    pub async fn store(state: &dyn State, repository: RepositoryId, keys: &[SlotKey]) -> Result<(), StateError> {
        for page in keys.chunks(Self::PAGE) {
            state.propose(Self::put(repository, page)).await?;
        }
        Ok(())
    }
}

/// The record of a granted key, named by the repository's ID.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ReadKey;

impl Record for ReadKey {
    const KIND: &'static str = "read key";
}

impl ReadKey {
    /// Returns whether the nodes should hold a repository's private key.
    pub fn is_granted(view: &View, repository: RepositoryId) -> Result<bool, StoreError> {
        Ok(view.record::<Self>(&repository.to_string())?.is_some())
    }

    /// Returns `bytes` if they are the private key of the site's repository.
    pub fn verify(site: &Site, bytes: &[u8]) -> Option<auth::Secret<32>> {
        let key = auth::Secret::new(<[u8; 32]>::try_from(bytes).ok()?);
        let keys = ReaderKeys::derive(PrivateKey::new(Secret::new(*key.expose())));
        (keys.writer.fingerprint() == site.keys_fingerprint).then_some(key)
    }
}
