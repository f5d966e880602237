//! The key sets of writers and readers.

use derive_more::Display;
use serde::{Deserialize, Serialize};
use types::Digest;
use zeroize::Zeroizing;

use super::hpke::public_key;
use super::{PrivateKey, Secret};

/// Four Feistel rounds of a pseudorandom function make a strong pseudorandom permutation (Luby and Rackoff, 1988).
const FEISTEL_ROUNDS: u8 = 4;

/// The keys that nodes hold. They suffice to write, list and merge, but not to read file data.
#[derive(Clone, Debug)]
pub struct WriterKeys {
    /// The public half of the data key.
    pub data_public: [u8; 32],
    /// The metadata key.
    pub metadata: Secret,
    /// The digest key.
    pub digest: Secret,
}

impl WriterKeys {
    /// Returns the keyed form of a block digest, as stored in tables.
    pub fn keyed(&self, digest: &Digest) -> KeyedDigest {
        KeyedDigest((0..FEISTEL_ROUNDS).fold(digest.0, |state, round| self.feistel_round(state, round)))
    }

    /// Inverts [`WriterKeys::keyed`], so that extents can be restored without reading their blocks.
    pub fn unkeyed(&self, digest: &KeyedDigest) -> Digest {
        Digest((0..FEISTEL_ROUNDS).rev().fold(digest.0, |state, round| self.feistel_round(state, round)))
    }

    /// Masks one half of `state` with a keyed hash of the other. A round is its own inverse.
    fn feistel_round(&self, mut state: [u8; 32], round: u8) -> [u8; 32] {
        let (left, right) = state.split_at_mut(16);
        let (target, source) = if round.is_multiple_of(2) { (left, right) } else { (right, left) };
        let mask = blake3::Hasher::new_keyed(self.digest.expose()).update(&[round]).update(source).finalize();
        target.iter_mut().zip(mask.as_bytes()).for_each(|(byte, mask)| *byte ^= mask);
        state
    }

    /// Returns a BLAKE3 fingerprint of the keys. Raft stores it, so that a node can validate its keystore.
    pub fn fingerprint(&self) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_derive_key("holdfast repository keys fingerprint v1");
        hasher.update(&self.data_public).update(self.metadata.expose()).update(self.digest.expose());
        *hasher.finalize().as_bytes()
    }

    /// Serializes the keys for the keystore: public key, metadata key, digest key.
    pub fn to_bytes(&self) -> Zeroizing<Vec<u8>> {
        Zeroizing::new([&self.data_public[..], self.metadata.expose(), self.digest.expose()].concat())
    }

    /// Parses the output of [`WriterKeys::to_bytes`]. Returns `None` if the length is wrong.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (data_public, rest) = bytes.split_first_chunk::<32>()?;
        let (metadata, rest) = rest.split_first_chunk::<32>()?;
        let digest = <[u8; 32]>::try_from(rest).ok()?;
        Some(Self { data_public: *data_public, metadata: Secret::new(*metadata), digest: Secret::new(digest) })
    }
}

/// All keys of a repository, as needed by a restore or a block-level check.
#[derive(Clone, Debug)]
pub struct ReaderKeys {
    /// The keys that nodes also hold.
    pub writer: WriterKeys,
    /// The private half of the data key.
    pub private: PrivateKey,
}

impl ReaderKeys {
    /// Derives every other key from the private key, so that the recovery kit depends on no object at the site.
    pub fn derive(private: PrivateKey) -> Self {
        let derive = |context| Secret::new(blake3::derive_key(context, private.expose()));
        let writer = WriterKeys {
            data_public: public_key(&private),
            metadata: derive("holdfast repository metadata key v1"),
            digest: derive("holdfast repository digest key v1"),
        };
        Self { writer, private }
    }
}

/// A block digest keyed with the repository's digest key. Equal blocks have equal values, but without the key the value
/// reveals nothing about the content (docs/protocols/protection-repository.md#position-binding).
#[derive(
    Clone, Copy, derive_more::Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display,
)]
#[display("{}", hex::encode(self.0))]
#[debug("{self}")]
pub struct KeyedDigest(pub [u8; 32]);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keyed_digest_is_invertible_only_with_its_key() {
        let [ours, theirs] = [1, 2].map(|byte| ReaderKeys::derive(PrivateKey::new(Secret::new([byte; 32]))).writer);
        let digest = block::digest(b"block");
        let keyed = ours.keyed(&digest);
        assert!(keyed.0.chunks(8).zip(digest.0.chunks(8)).all(|(keyed, plain)| keyed != plain));
        assert_eq!(ours.unkeyed(&keyed), digest);
        assert_ne!(theirs.unkeyed(&keyed), digest);
    }
}
