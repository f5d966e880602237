//! The salted Argon2 hash in which a console password is stored.

use argon2::{Argon2, Params, Version};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

/// The memory that Argon2 uses. With two passes, this is the cost that OWASP's Password Storage Cheat Sheet recommends.
const MEMORY_KIB: u32 = 19 << 10;
const PASSES: u32 = 2;
const DIGEST_LENGTH: usize = 32;

/// The hash function of a stored password, which also implies its cost parameters.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Algorithm {
    Argon2id,
}

/// A salted hash of a password.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PasswordHash {
    algorithm: Algorithm,
    salt: [u8; 16],
    digest: [u8; DIGEST_LENGTH],
}

impl PasswordHash {
    /// The hash that is checked when a user does not exist, so that the duration of a sign-in does not reveal that. No
    /// password is known to match it.
    pub const DECOY: Self = Self { algorithm: Algorithm::Argon2id, salt: [0; 16], digest: [0; DIGEST_LENGTH] };

    /// Hashes a password. This occupies the thread for tens of milliseconds, so async code must call it on a blocking
    /// thread.
    ///
    /// # Errors
    /// There is too little memory.
    pub fn new(salt: [u8; 16], password: &Zeroizing<String>) -> Result<Self, argon2::Error> {
        let parameters = Params::new(MEMORY_KIB, PASSES, 1, Some(DIGEST_LENGTH))?;
        let mut digest = [0; DIGEST_LENGTH];
        let argon2 = Argon2::new(argon2::Algorithm::Argon2id, Version::V0x13, parameters);
        argon2.hash_password_into(password.as_bytes(), &salt, &mut digest)?;
        Ok(Self { algorithm: Algorithm::Argon2id, salt, digest })
    }

    /// Returns whether this is the hash of `password`. It takes as long as [`Self::new`], and fails in the same way.
    pub fn matches(&self, password: &Zeroizing<String>) -> Result<bool, argon2::Error> {
        // The comparison need not take constant time: its duration tells nothing to someone who lacks the salt.
        Ok(Self::new(self.salt, password)? == *self)
    }
}
