//! Passphrase key derivation (Argon2id).

use argon2::{Algorithm, Argon2, Params, Version};
use serde::{Deserialize, Serialize};

use super::Secret;

/// Argon2id parameters. They are stored in the key object, so that they can be raised later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PassphraseCost {
    /// Memory in KiB.
    pub memory_kib: u32,
    /// Passes over the memory.
    pub passes: u32,
    /// Degree of parallelism.
    pub lanes: u32,
}

impl PassphraseCost {
    /// The second recommended option of RFC 9106, section 4: 64 MiB, three passes, four lanes.
    pub const RECOMMENDED: Self = Self { memory_kib: 64 << 10, passes: 3, lanes: 4 };

    /// The lowest cost that Argon2 accepts. For tests only.
    pub const MIN: Self = Self { memory_kib: 8, passes: 1, lanes: 1 };

    /// Upper bound, because the parameters in a repository are untrusted.
    const MAX: Self = Self { memory_kib: 4 << 20, passes: 64, lanes: 64 };

    /// Returns the cost of a new passphrase: [`Self::RECOMMENDED`].
    ///
    /// Tests create hundreds of repositories, so a debug build returns [`Self::MIN`] if `HOLDFAST_TEST_WEAK_PASSPHRASES`
    /// is set. A release build ignores that variable.
    pub fn for_new_passphrase() -> Self {
        let is_weak = cfg!(debug_assertions) && std::env::var_os("HOLDFAST_TEST_WEAK_PASSPHRASES").is_some();
        if is_weak { Self::MIN } else { Self::RECOMMENDED }
    }

    /// Derives a key from a passphrase; `None` if the cost is out of bounds.
    pub(super) fn derive(self, passphrase: &str, salt: &[u8; 16]) -> Option<Secret> {
        let max = Self::MAX;
        if self.memory_kib > max.memory_kib || self.passes > max.passes || self.lanes > max.lanes {
            return None;
        }
        let parameters = Params::new(self.memory_kib, self.passes, self.lanes, Some(32)).ok()?;
        let mut key = [0; 32];
        let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, parameters);
        argon2.hash_password_into(passphrase.as_bytes(), salt, &mut key).ok()?;
        Some(Secret::new(key))
    }
}
