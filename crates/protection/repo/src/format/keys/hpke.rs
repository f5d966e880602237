//! HPKE (RFC 9180), base mode: X25519, HKDF-SHA256, AES-256-GCM.

use std::convert::Infallible;

use hpke::aead::AesGcm256;
use hpke::kdf::HkdfSha256;
use hpke::kem::X25519HkdfSha256;
use hpke::rand_core::{TryCryptoRng, TryRng};
use hpke::{Deserializable, Kem, OpModeR, OpModeS, Serializable, single_shot_open, single_shot_seal_with_rng};
use runtime::Seed;
use serde::{Deserialize, Serialize};
use types::RepositoryId;
use zeroize::Zeroizing;

use super::aead::Rejected;
use super::{PrivateKey, Secret, WriterKeys};

/// A wrapped object key: the encapsulated X25519 key (32 bytes), then the encrypted key (48 bytes).
#[derive(Clone, derive_more::Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<u8>", into = "Vec<u8>")]
#[debug("WrappedKey(…)")]
pub struct WrappedKey([u8; Self::LENGTH]);

impl WrappedKey {
    /// Length in bytes.
    pub const LENGTH: usize = 80;

    /// Returns `None` unless `bytes` has exactly [`Self::LENGTH`] bytes.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// Returns the bytes.
    pub const fn as_bytes(&self) -> &[u8; Self::LENGTH] {
        &self.0
    }
}

impl TryFrom<Vec<u8>> for WrappedKey {
    type Error = &'static str;

    fn try_from(bytes: Vec<u8>) -> Result<Self, Self::Error> {
        Self::from_bytes(&bytes).ok_or("a wrapped key must be 80 bytes long")
    }
}

impl From<WrappedKey> for Vec<u8> {
    fn from(key: WrappedKey) -> Self {
        key.0.to_vec()
    }
}

/// Adapts a [`Seed`] to the `rand_core` traits.
struct SeedGenerator<'a>(&'a Seed);

impl TryRng for SeedGenerator<'_> {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        Ok(u32::from_le_bytes(self.0.bytes()))
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        Ok(self.0.u64())
    }

    fn try_fill_bytes(&mut self, buffer: &mut [u8]) -> Result<(), Infallible> {
        self.0.fill(buffer);
        Ok(())
    }
}

impl TryCryptoRng for SeedGenerator<'_> {}

pub(super) fn public_key(private: &PrivateKey) -> [u8; 32] {
    let private = <X25519HkdfSha256 as Kem>::PrivateKey::from_bytes(private.expose());
    let private = private.expect("any 32 bytes are a valid X25519 private key");
    X25519HkdfSha256::sk_to_pk(&private).to_bytes().into()
}

const OBJECT_KEY: &[u8] = b"holdfast repository object key v1";
const SECRETS: &[u8] = b"holdfast repository secrets v1";

/// Wraps an object key. `context` binds it to the object's repository, name and salt.
///
/// Rejects low-order public keys, such as all zeros, which would let anyone decrypt.
pub fn wrap_object_key(public: &[u8; 32], context: &[u8], key: &Secret, seed: &Seed) -> Result<WrappedKey, Rejected> {
    WrappedKey::from_bytes(&seal(public, OBJECT_KEY, context, key.expose(), seed)?).ok_or(Rejected)
}

pub fn unwrap_object_key(private: &PrivateKey, context: &[u8], key: &WrappedKey) -> Result<Secret, Rejected> {
    open(private, OBJECT_KEY, context, &key.0)?.as_slice().try_into().map(Secret::new).map_err(|_| Rejected)
}

/// Secrets that only the private key opens, in hexadecimal: the encapsulated X25519 key, then the ciphertext.
#[derive(Clone, derive_more::Debug, Serialize, Deserialize)]
#[debug("SealedSecrets(…)")]
pub struct SealedSecrets(String);

impl SealedSecrets {
    /// Encrypts to a repository's public data key. Returns `None` if that key is invalid.
    pub fn seal(repository: RepositoryId, keys: &WriterKeys, plain: &[u8], seed: &Seed) -> Option<Self> {
        seal(&keys.data_public, SECRETS, repository.0.as_bytes(), plain, seed).ok().map(hex::encode).map(Self)
    }

    /// Decrypts. Returns `None` if the secrets are damaged, or of another repository.
    pub fn open(&self, repository: RepositoryId, private: &PrivateKey) -> Option<Zeroizing<Vec<u8>>> {
        open(private, SECRETS, repository.0.as_bytes(), &hex::decode(&self.0).ok()?).ok()
    }
}

fn seal(public: &[u8; 32], purpose: &[u8], context: &[u8], plain: &[u8], seed: &Seed) -> Result<Vec<u8>, Rejected> {
    let public = <X25519HkdfSha256 as Kem>::PublicKey::from_bytes(public).map_err(|_| Rejected)?;
    let encrypt = single_shot_seal_with_rng::<AesGcm256, HkdfSha256, X25519HkdfSha256>;
    let sealed = encrypt(&OpModeS::Base, &public, purpose, plain, context, &mut SeedGenerator(seed));
    let (encapsulated, sealed) = sealed.map_err(|_| Rejected)?;
    Ok([&encapsulated.to_bytes()[..], &sealed].concat())
}

fn open(private: &PrivateKey, purpose: &[u8], context: &[u8], sealed: &[u8]) -> Result<Zeroizing<Vec<u8>>, Rejected> {
    let (encapsulated, sealed) = sealed.split_at_checked(32).ok_or(Rejected)?;
    let private = <X25519HkdfSha256 as Kem>::PrivateKey::from_bytes(private.expose()).map_err(|_| Rejected)?;
    let encapsulated = <X25519HkdfSha256 as Kem>::EncappedKey::from_bytes(encapsulated).map_err(|_| Rejected)?;
    let decrypt = single_shot_open::<AesGcm256, HkdfSha256, X25519HkdfSha256>;
    let plain = decrypt(&OpModeR::Base, &private, &encapsulated, purpose, sealed, context);
    plain.map(Zeroizing::new).map_err(|_| Rejected)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ReaderKeys;

    #[test]
    fn secrets_open_only_with_the_private_key_of_their_repository() {
        let seed = Seed::from_os();
        let keys = ReaderKeys::derive(PrivateKey::new(Secret::new([1; 32])));
        let repository = RepositoryId(seed.uuid());
        let sealed = SealedSecrets::seal(repository, &keys.writer, b"password", &seed).unwrap();
        assert_eq!(*sealed.open(repository, &keys.private).unwrap(), b"password");
        assert!(sealed.open(RepositoryId(seed.uuid()), &keys.private).is_none());
        assert!(sealed.open(repository, &PrivateKey::new(keys.writer.metadata)).is_none());
        assert!(SealedSecrets("00".to_owned()).open(repository, &keys.private).is_none());
    }
}
