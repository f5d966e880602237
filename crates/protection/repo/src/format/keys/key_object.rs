//! Key objects (`keys/`): the private key, encrypted under a passphrase.
//!
//! They are JSON, so that they are recognizable from the bucket alone. The name ends in a checksum of the content,
//! which lets a node detect damage and keeps damage from being reported as a wrong passphrase.

use bytes::Bytes;
use runtime::Seed;
use serde::{Deserialize, Serialize};
use types::{ClusterId, RepositoryId, Timestamp};
use zeroize::Zeroizing;

use super::aead::NONCE_LENGTH;
use super::hex_array::Hex;
use super::hpke::public_key;
use super::{PassphraseCost, PrivateKey, ReaderKeys, Sealer, Secret};
use crate::format::json;
use crate::names::Name;
use crate::{RepoError, Result};

/// Key object format version.
pub(crate) const VERSION: u32 = 2;
/// Minimum passphrase length, in characters.
pub const PASSPHRASE_LENGTH_MIN: usize = 8;

const PRIVATE_KEY: &str = "holdfast repository private key v1";

/// A repository's public key and passphrase-encrypted private key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyObject {
    format_version: u32,
    repository: RepositoryId,
    data_public_key: Hex<32>,
    passphrase: WrappedByPassphrase,
    /// Says whose passphrase it is. Not authenticated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// When it was added; `None` for a repository's first. Not authenticated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created: Option<Timestamp>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct WrappedByPassphrase {
    argon2id: PassphraseCost,
    salt: Hex<16>,
    nonce: Hex<NONCE_LENGTH>,
    private_key: Hex<48>,
}

/// The keys of a new repository and the object that stores them.
#[derive(Clone, Debug)]
pub struct NewKeys {
    /// All keys.
    pub keys: ReaderKeys,
    /// The object to upload under `keys/`.
    pub object: KeyObject,
}

impl KeyObject {
    /// Generates the keys of a new repository. If both passphrase and recovery kit are lost, so is the data.
    ///
    /// # Errors
    /// [`RepoError::ShortPassphrase`], or [`RepoError::Limit`] if the cost is out of bounds.
    pub fn create(repository: RepositoryId, passphrase: &str, cost: PassphraseCost, seed: &Seed) -> Result<NewKeys> {
        let private = PrivateKey::new(Secret::random(seed));
        let object = Self::wrap(&private, repository, passphrase, cost, seed)?;
        Ok(NewKeys { keys: ReaderKeys::derive(private), object })
    }

    /// Encrypts an existing private key under a passphrase.
    pub fn wrap(
        private: &PrivateKey,
        repository: RepositoryId,
        passphrase: &str,
        cost: PassphraseCost,
        seed: &Seed,
    ) -> Result<Self> {
        if passphrase.chars().count() < PASSPHRASE_LENGTH_MIN {
            return Err(RepoError::ShortPassphrase { min: PASSPHRASE_LENGTH_MIN });
        }
        let limit = || RepoError::Limit { name: "the passphrase".into(), limit: "4 GiB, 64 passes, 64 lanes" };
        let salt = seed.bytes();
        let nonce = seed.bytes();
        let key = cost.derive(passphrase, &salt).ok_or_else(limit)?;
        let data_public_key = Hex(public_key(private));
        let mut sealed = private.expose().to_vec();
        Sealer::new(&key).seal(nonce, &context(repository, &data_public_key.0), &mut sealed);
        let private_key = Hex(sealed.try_into().expect("a 32-byte key encrypts to 48 bytes"));
        let passphrase = WrappedByPassphrase { argon2id: cost, salt: Hex(salt), nonce: Hex(nonce), private_key };
        Ok(Self { format_version: VERSION, repository, data_public_key, passphrase, label: None, created: None })
    }

    /// Returns the object name for key object `number`, written by `cluster`.
    pub fn name(&self, number: u64, cluster: ClusterId) -> Name {
        Name::Keys { number, cluster, checksum: checksum(&self.encode()) }
    }

    /// Returns the repository ID, which is not authenticated until the object is opened.
    pub const fn repository(&self) -> RepositoryId {
        self.repository
    }

    /// Returns the public data key, which is not authenticated until the object is opened.
    pub const fn data_public_key(&self) -> &[u8; 32] {
        &self.data_public_key.0
    }

    /// Decrypts the private key. Blocks while Argon2id runs at the stored cost.
    ///
    /// # Errors
    /// [`RepoError::WrongPassphrase`] or [`RepoError::Damaged`].
    pub fn open_with_passphrase(&self, name: &str, passphrase: &str) -> Result<ReaderKeys> {
        let wrapped = &self.passphrase;
        let key = wrapped.argon2id.derive(passphrase, &wrapped.salt.0);
        let key = key.ok_or_else(|| RepoError::damaged(name, "passphrase cost is out of bounds"))?;
        let mut private = Zeroizing::new(wrapped.private_key.0.to_vec());
        let context = context(self.repository, &self.data_public_key.0);
        let opened = Sealer::new(&key).open(wrapped.nonce.0, &context, &mut private);
        let private: Option<[u8; 32]> = opened.ok().and_then(|()| private.as_slice().try_into().ok());
        let private = private.ok_or_else(|| RepoError::WrongPassphrase { name: name.to_owned() })?;
        Ok(ReaderKeys::derive(PrivateKey::new(Secret::new(private))))
    }

    /// Encodes the object as JSON.
    pub fn encode(&self) -> Bytes {
        json::encode(self)
    }

    /// Decodes the output of [`KeyObject::encode`]. `name` is only for errors.
    pub fn parse(name: &str, bytes: &[u8]) -> Result<Self> {
        json::decode(name, bytes, VERSION, "invalid key object")
    }

    /// Decodes the output of [`KeyObject::encode`] and verifies the checksum in `name`.
    pub fn decode(name: &str, bytes: &[u8]) -> Result<Self> {
        let object = Self::parse(name, bytes)?;
        match name.parse() {
            Ok(Name::Keys { checksum: expected, .. }) if expected == checksum(bytes) => Ok(object),
            _ => Err(RepoError::damaged(name, "checksum mismatch")),
        }
    }
}

fn checksum(bytes: &[u8]) -> u64 {
    let mut prefix = [0; 8];
    blake3::Hasher::new().update(bytes).finalize_xof().fill(&mut prefix);
    u64::from_be_bytes(prefix)
}

/// Returns the associated data that binds the private key to its repository and public key.
fn context(repository: RepositoryId, public: &[u8; 32]) -> Vec<u8> {
    [PRIVATE_KEY.as_bytes(), repository.0.as_bytes(), public].concat()
}

#[cfg(test)]
mod tests {
    use types::ErrorKind;
    use uuid::Uuid;

    use super::*;

    const REPOSITORY: RepositoryId = RepositoryId(Uuid::from_u128(7));

    fn name_of(object: &KeyObject) -> String {
        object.name(1, ClusterId(Uuid::from_u128(8))).to_string()
    }

    fn new_keys() -> NewKeys {
        KeyObject::create(REPOSITORY, "correct horse", PassphraseCost::MIN, &Seed::fixed(1)).unwrap()
    }

    #[test]
    fn passphrase_or_private_key_yields_all_keys() {
        let NewKeys { keys, object } = new_keys();
        let object = KeyObject::decode(&name_of(&object), &object.encode()).unwrap();
        for opened in
            [object.open_with_passphrase("keys/1", "correct horse").unwrap(), ReaderKeys::derive(keys.private.clone())]
        {
            assert_eq!(opened.private.expose(), keys.private.expose());
            assert_eq!(opened.writer.fingerprint(), keys.writer.fingerprint());
        }
    }

    #[test]
    fn rejects_wrong_and_short_passphrases() {
        let object = new_keys().object;
        let error = object.open_with_passphrase("keys/1", "wrong horse").unwrap_err();
        assert!(matches!(error, RepoError::WrongPassphrase { .. }), "{error}");
        let short = KeyObject::create(REPOSITORY, "short", PassphraseCost::MIN, &Seed::fixed(1)).unwrap_err();
        assert_eq!(short.kind(), ErrorKind::InvalidRequest);
    }

    #[test]
    fn rejects_excessive_argon2_cost() {
        let mut object = new_keys().object;
        object.passphrase.argon2id.memory_kib = u32::MAX;
        let error = object.open_with_passphrase("keys/1", "correct horse").unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Corrupt);
    }

    #[test]
    fn detects_any_bit_flip_without_a_secret() {
        let object = new_keys().object;
        let name = name_of(&object);
        let bytes = object.encode();
        for bit in 0..bytes.len() * 8 {
            let mut changed = bytes.to_vec();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(KeyObject::decode(&name, &changed).unwrap_err().is_damage(), "bit {bit}");
        }
    }

    #[test]
    fn debug_hides_secrets() {
        let NewKeys { keys, .. } = new_keys();
        let text = format!("{keys:?}");
        for secret in [keys.private.expose(), keys.writer.metadata.expose(), keys.writer.digest.expose()] {
            assert!(!text.contains(&format!("{secret:?}")) && !text.contains(&format!("{:?}", &secret[..4])), "{text}");
        }
    }
}
