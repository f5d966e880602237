//! Secrets that are zeroized on drop and never printed.

use runtime::Seed;
use zeroize::{Zeroize, ZeroizeOnDrop};

/// A 32-byte secret.
#[derive(Clone, derive_more::Debug, Zeroize, ZeroizeOnDrop)]
#[debug("Secret(…)")]
pub struct Secret([u8; 32]);

impl Secret {
    /// Wraps the bytes. The caller must zeroize its own copy.
    pub const fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Generates a random secret.
    pub fn random(seed: &Seed) -> Self {
        let mut secret = Self([0; 32]);
        seed.fill(&mut secret.0);
        secret
    }

    /// Returns the raw bytes. They must never reach a log, a message or the Raft log
    /// (docs/protocols/storage-cluster.md#secrets).
    pub const fn expose(&self) -> &[u8; 32] {
        &self.0
    }
}

/// The private half of a repository's data key, which decrypts everything in the repository, or of a tiering key.
#[derive(Clone, Debug)]
pub struct PrivateKey(pub(super) Secret);

impl PrivateKey {
    /// Wraps a secret. Any 32 bytes are a valid key.
    pub const fn new(secret: Secret) -> Self {
        Self(secret)
    }

    /// Returns the public half.
    pub fn public(&self) -> [u8; 32] {
        super::hpke::public_key(self)
    }

    /// Returns the raw bytes, for the recovery kit.
    pub const fn expose(&self) -> &[u8; 32] {
        self.0.expose()
    }
}
