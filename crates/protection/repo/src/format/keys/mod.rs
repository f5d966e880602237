//! Repository keys and cryptographic primitives.
//!
//! - The *data key* is an X25519 pair. Each upload object has its own random key, wrapped to the public half with HPKE.
//!   Nodes hold only the public half, so they can write file data but not read it.
//! - The *metadata key* is symmetric. Tables, footers and commits are encrypted under keys derived from it. Nodes need
//!   it to list and merge.
//! - The *digest key* keys the block digests in tables, so that they reveal nothing about content
//!   (docs/protocols/protection-repository.md#position-binding). It never changes.
//!
//! The metadata and digest keys are derived one-way from the private key. The recovery kit is the private key on paper
//! and so yields every key; a key object in `keys/` stores it encrypted under a passphrase (Argon2id).
//!
//! Secrets are hidden from `Debug` and zeroized on drop.

mod aead;
mod derive;
mod hex_array;
mod hpke;
mod key_object;
mod kit;
mod passphrase;
mod secret;
mod sets;

pub(crate) use aead::{NONCE_LENGTH, Sealer, TAG_LENGTH};
pub(crate) use derive::{derive, slot_nonce};
pub use hpke::{SealedSecrets, WrappedKey};
pub(crate) use hpke::{unwrap_object_key, wrap_object_key};
pub(crate) use key_object::VERSION as KEY_VERSION;
pub use key_object::{KeyObject, NewKeys, PASSPHRASE_LENGTH_MIN};
pub use kit::{KitError, RecoveryKit};
pub use passphrase::PassphraseCost;
pub use secret::{PrivateKey, Secret};
pub use sets::{KeyedDigest, ReaderKeys, WriterKeys};
