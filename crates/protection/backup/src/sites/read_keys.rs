//! Read keys: the private keys of the repositories that an instant recovery reads from
//! (docs/protocols/protection-backups.md#instant-recovery).
//!
//! An administrator grants a key, as an exception to the rule that nodes cannot read backups
//! (docs/protocols/protection-repository.md#write-only-nodes).
//! A [`ReadKey`] record says that the nodes should hold
//! it. Each node fetches the key while the record exists, and deletes it afterwards.

use namespace::{StoreError, View};
use repo::{PrivateKey, ReaderKeys, Secret};
use serde::{Deserialize, Serialize};
use types::{Record, RepositoryId, Site};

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
