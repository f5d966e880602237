//! HPKE (RFC 9180), base mode: X25519, HKDF-SHA256, AES-256-GCM.

use std::convert::Infallible;

use hpke::aead::AesGcm256;
use hpke::kdf::HkdfSha256;
use hpke::kem::X25519HkdfSha256;
use hpke::rand_core::{TryCryptoRng, TryRng};
use hpke::{Deserializable, Kem, OpModeR, OpModeS, Serializable, single_shot_open, single_shot_seal_with_rng};
use runtime::Seed;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::aead::Rejected;
use super::{PrivateKey, Secret};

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

/// Wraps an object key. `context` binds it to the object's repository, name and salt.
///
/// Rejects low-order public keys, such as all zeros, which would let anyone decrypt.
pub(crate) fn wrap_object_key(
    public: &[u8; 32],
    context: &[u8],
    key: &Secret,
    seed: &Seed,
) -> Result<WrappedKey, Rejected> {
    let public = <X25519HkdfSha256 as Kem>::PublicKey::from_bytes(public).map_err(|_| Rejected)?;
    let mut generator = SeedGenerator(seed);
    let sealed = single_shot_seal_with_rng::<AesGcm256, HkdfSha256, X25519HkdfSha256>(
        &OpModeS::Base,
        &public,
        OBJECT_KEY,
        key.expose(),
        context,
        &mut generator,
    );
    let (encapsulated, sealed) = sealed.map_err(|_| Rejected)?;
    WrappedKey::from_bytes(&[&encapsulated.to_bytes()[..], &sealed].concat()).ok_or(Rejected)
}

pub(crate) fn unwrap_object_key(private: &PrivateKey, context: &[u8], key: &WrappedKey) -> Result<Secret, Rejected> {
    let (encapsulated, sealed) = key.0.split_at(32);
    let private = <X25519HkdfSha256 as Kem>::PrivateKey::from_bytes(private.expose()).map_err(|_| Rejected)?;
    let encapsulated = <X25519HkdfSha256 as Kem>::EncappedKey::from_bytes(encapsulated).map_err(|_| Rejected)?;
    let plain = single_shot_open::<AesGcm256, HkdfSha256, X25519HkdfSha256>(
        &OpModeR::Base,
        &private,
        &encapsulated,
        OBJECT_KEY,
        sealed,
        context,
    );
    let plain = plain.map(Zeroizing::new).map_err(|_| Rejected)?;
    plain.as_slice().try_into().map(Secret::new).map_err(|_| Rejected)
}
