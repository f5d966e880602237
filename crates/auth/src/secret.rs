//! Wrappers that keep secrets out of logs and out of freed memory.

use std::fmt;

use zeroize::{Zeroize, ZeroizeOnDrop};

/// Fixed-length secret bytes, redacted in `Debug` output and zeroed on drop.
#[derive(Clone, PartialEq, Eq, Zeroize, ZeroizeOnDrop)]
pub struct Secret<const LENGTH: usize>([u8; LENGTH]);

impl<const LENGTH: usize> Secret<LENGTH> {
    /// Wraps `bytes`.
    pub const fn new(bytes: [u8; LENGTH]) -> Self {
        Self(bytes)
    }

    /// Returns the secret. The name makes uses easy to audit.
    pub const fn expose(&self) -> &[u8; LENGTH] {
        &self.0
    }
}

impl<const LENGTH: usize> fmt::Debug for Secret<LENGTH> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "<{LENGTH} secret bytes>")
    }
}

/// Secret text such as a PEM private key, redacted in `Debug` output and zeroed on drop.
#[derive(Clone, PartialEq, Eq, Zeroize, ZeroizeOnDrop)]
pub struct SecretText(String);

impl SecretText {
    /// Wraps `text`.
    pub const fn new(text: String) -> Self {
        Self(text)
    }

    /// Returns the secret.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<secret text>")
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
