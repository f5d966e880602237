//! Adding and removing passphrases. Each is a key object that holds the same private key.
//!
//! A new key object is read back before it counts, and one is removed only while another is intact, so a crash at any
//! step leaves a passphrase that opens the repository.

use runtime::{Seed, blocking};
use types::{ClusterId, Timestamp};
use zeroize::Zeroizing;

use super::verify::fetch_series;
use super::{Opened, Repository};
use crate::names::{KEYS_PREFIX, Name};
use crate::{KeyObject, PassphraseCost, RepoError, Result, mirror};

/// An intact key object of a repository.
#[derive(Clone, Debug)]
pub struct StoredKey {
    /// Identifies it to users: 16 hex digits, the checksum in its name.
    pub id: String,
    /// Its content.
    pub object: KeyObject,
    name: String,
    number: u64,
    cluster: ClusterId,
}

impl StoredKey {
    /// Returns whether a passphrase decrypts it. Takes as long as Argon2id at the stored cost.
    pub async fn opens_with(&self, passphrase: &Zeroizing<String>) -> bool {
        let key = self.clone();
        let passphrase = passphrase.clone();
        blocking(move || key.object.open_with_passphrase(&key.name, &passphrase).is_ok()).await
    }
}

/// A passphrase to add.
#[derive(Clone)]
pub struct NewPassphrase {
    /// The secret.
    pub passphrase: Zeroizing<String>,
    /// Says whose it is. Stored without encryption.
    pub label: Option<String>,
    /// The current time.
    pub created: Timestamp,
    /// The cost of deriving its key.
    pub cost: PassphraseCost,
}

impl Repository<Opened> {
    /// Lists the key objects that have an intact copy, newest first.
    pub async fn passphrases(&self) -> Result<Vec<StoredKey>> {
        let mut keys = Vec::new();
        for copies in fetch_series(self.site(), KEYS_PREFIX).await? {
            let name = copies.name.clone();
            let Ok(Name::Keys { number, cluster, checksum }) = name.parse() else { continue };
            let object = copies.contents().find_map(|bytes| KeyObject::decode(&name, bytes).ok());
            match object {
                Some(object)
                    if object.repository() == self.id() && *object.data_public_key() == self.keys().data_public =>
                {
                    keys.push(StoredKey { id: format!("{checksum:016x}"), object, name, number, cluster });
                }
                Some(_) => {}
                None => copies.site_error().map_or(Ok(()), Err)?,
            }
        }
        Ok(keys)
    }

    /// Stores the private key under another passphrase, and verifies that the stored object opens with it.
    ///
    /// # Errors
    /// [`RepoError::ShortPassphrase`], [`RepoError::NeedsPrivateKey`], or a site request failed.
    pub async fn add_passphrase(&self, new: NewPassphrase, seed: &Seed) -> Result<StoredKey> {
        let private = self.private_key().cloned().ok_or(RepoError::NeedsPrivateKey { name: KEYS_PREFIX.into() })?;
        let (number, cluster) = match self.passphrases().await?.first() {
            Some(newest) => (newest.number.saturating_add(1), newest.cluster),
            None => (1, self.owner().await?.cluster),
        };
        let id = self.id();
        let seed = seed.clone();
        let passphrase = new.passphrase.clone();
        let mut object = blocking(move || KeyObject::wrap(&private, id, &passphrase, new.cost, &seed)).await?;
        (object.label, object.created) = (new.label, Some(new.created));
        let name = object.name(number, cluster).to_string();
        mirror::put(self.site(), &name, object.encode()).await?;
        match self.passphrases().await?.into_iter().find(|key| key.name == name) {
            Some(key) if key.opens_with(&new.passphrase).await => Ok(key),
            _ => Err(RepoError::damaged(name, "it does not read back as it was written")),
        }
    }

    /// Deletes both copies of a key object. In a versioned bucket they remain as old versions.
    ///
    /// # Errors
    /// [`RepoError::LastPassphrase`] if no other is intact, or a site request failed.
    pub async fn remove_passphrase(&self, key: &StoredKey) -> Result<()> {
        let mut keys = self.passphrases().await?;
        let mut is_deleted = false;
        while keys.iter().any(|other| other.name != key.name) {
            // A job that reads between the two deletions rewrites the missing copy from the other.
            if is_deleted && keys.iter().all(|other| other.name != key.name) {
                return Ok(());
            }
            for copy in mirror::names(&key.name) {
                // Even if it is locked: hidden, it no longer opens the repository and its lock is no longer extended.
                self.site().backend().delete(&copy).await?;
            }
            keys = self.passphrases().await?;
            if std::mem::replace(&mut is_deleted, true) && keys.iter().any(|other| other.name == key.name) {
                return Err(RepoError::damaged(&key.name, "it still exists after it was deleted"));
            }
        }
        if is_deleted {
            // Someone else removed the others in the meantime.
            mirror::put(self.site(), &key.name, key.object.encode()).await?;
        }
        Err(RepoError::LastPassphrase { id: key.id.clone() })
    }
}
