//! Key and nonce derivation.

use ring::hkdf::{HKDF_SHA256, Salt};

use super::Secret;
use super::aead::NONCE_LENGTH;

/// Derives a key for one purpose and object name with HKDF-SHA256. The purpose is length-prefixed, so different inputs
/// never produce the same `info`.
pub(crate) fn derive(key: &Secret, salt: &[u8; 16], purpose: &str, name: &str) -> Secret {
    let pseudorandom = Salt::new(HKDF_SHA256, salt).extract(key.expose());
    let length = u64::try_from(purpose.len()).expect("usize fits in u64").to_be_bytes();
    let info = [&length[..], purpose.as_bytes(), name.as_bytes()];
    let mut derived = [0; 32];
    let expanded = pseudorandom.expand(&info, HKDF_SHA256).and_then(|okm| okm.fill(&mut derived));
    expanded.expect("32 bytes is within the HKDF output limit");
    Secret::new(derived)
}

/// Derives a slot's nonce from the object key, slot number and content digest. Different content thus gets a different
/// nonce even if the random number generator repeats an object key
/// (docs/protocols/protection-repository.md#position-binding).
pub(crate) fn slot_nonce(object_key: &Secret, slot: u32, digest: &[u8; 32]) -> [u8; NONCE_LENGTH] {
    let key = blake3::derive_key("holdfast repository slot nonce v1", object_key.expose());
    let mut hasher = blake3::Hasher::new_keyed(&key);
    hasher.update(&slot.to_be_bytes()).update(digest);
    let mut nonce = [0; NONCE_LENGTH];
    hasher.finalize_xof().fill(&mut nonce);
    nonce
}
