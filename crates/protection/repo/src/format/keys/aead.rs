//! AES-256-GCM.

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, Tag, UnboundKey};

use super::Secret;

/// Bytes that encryption appends.
pub(crate) const TAG_LENGTH: usize = 16;
pub(crate) const NONCE_LENGTH: usize = 12;

/// Authentication failed: the ciphertext, key or associated data is wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rejected;

/// An AES-256-GCM key. Callers must never reuse a nonce for a different plaintext.
pub(crate) struct Sealer(LessSafeKey);

impl Sealer {
    pub(crate) fn new(key: &Secret) -> Self {
        let key = UnboundKey::new(&AES_256_GCM, key.expose()).expect("a secret is a valid AES-256 key");
        Self(LessSafeKey::new(key))
    }

    /// Encrypts in place and appends the tag. `context` is the associated data.
    pub(crate) fn seal(&self, nonce: [u8; NONCE_LENGTH], context: &[u8], bytes: &mut Vec<u8>) {
        let tag = self.seal_detached(nonce, context, bytes);
        bytes.extend_from_slice(tag.as_ref());
    }

    /// Encrypts in place and returns the tag. `context` is the associated data.
    pub(crate) fn seal_detached(&self, nonce: [u8; NONCE_LENGTH], context: &[u8], bytes: &mut [u8]) -> Tag {
        let tag = self.0.seal_in_place_separate_tag(Nonce::assume_unique_for_key(nonce), Aad::from(context), bytes);
        tag.expect("input is below the 64 GiB limit of AES-GCM")
    }

    /// Decrypts in place without authenticating; the caller must authenticate the result by other means.
    pub(crate) fn apply_keystream(&self, nonce: [u8; NONCE_LENGTH], bytes: &mut [u8]) {
        // Counter mode is its own inverse. The tag reuses a nonce, so it must never leave this function.
        let tag = self.0.seal_in_place_separate_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), bytes);
        tag.map(drop).expect("input is below the 64 GiB limit of AES-GCM");
    }

    /// Authenticates and decrypts in place, and removes the tag.
    pub(crate) fn open(&self, nonce: [u8; NONCE_LENGTH], context: &[u8], bytes: &mut Vec<u8>) -> Result<(), Rejected> {
        let nonce = Nonce::assume_unique_for_key(nonce);
        let plain_length = self.0.open_in_place(nonce, Aad::from(context), bytes).map_err(|_| Rejected)?.len();
        bytes.truncate(plain_length);
        Ok(())
    }
}
