//! Wrappers that keep secrets out of logs and out of freed memory.

use zeroize::{Zeroize, ZeroizeOnDrop};

/// Fixed-length secret bytes, redacted in `Debug` output and zeroed on drop.
#[derive(Clone, derive_more::Debug, PartialEq, Eq, Zeroize, ZeroizeOnDrop, derive_more::Constructor)]
#[debug("<{LENGTH} secret bytes>")]
pub struct Secret<const LENGTH: usize>([u8; LENGTH]);

impl<const LENGTH: usize> Secret<LENGTH> {
    /// Returns the secret. The name makes uses easy to audit.
    pub const fn expose(&self) -> &[u8; LENGTH] {
        &self.0
    }
}

/// Secret text such as a PEM private key, redacted in `Debug` output and zeroed on drop.
#[derive(Clone, derive_more::Debug, PartialEq, Eq, Zeroize, ZeroizeOnDrop, derive_more::Constructor)]
#[debug("<secret text>")]
pub struct SecretText(String);

impl SecretText {
    /// Returns the secret.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_redacts_secrets() {
        assert_eq!(format!("{:?}", Secret::new([0x41; 4])), "<4 secret bytes>");
        assert_eq!(format!("{:?}", SecretText::new("AAAA".to_owned())), "<secret text>");
    }
}
