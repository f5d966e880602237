//! Fixed-size byte arrays in text formats.

use serde::{Deserialize, Serialize};

/// A byte array serialized as lower-case hex. `Debug` prints only the length, because the bytes may be key material.
#[derive(Clone, Copy, derive_more::Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[serde(try_from = "String", into = "String")]
#[display("{}", hex::encode(self.0))]
#[debug("Hex({N} bytes)")]
pub(crate) struct Hex<const N: usize>(pub(crate) [u8; N]);

impl<const N: usize> Hex<N> {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut bytes = [0; N];
        hex::decode_to_slice(text, &mut bytes).ok()?;
        // The format allows only lower case.
        (!text.contains(char::is_uppercase)).then_some(Self(bytes))
    }
}

impl<const N: usize> From<Hex<N>> for String {
    fn from(hex: Hex<N>) -> Self {
        hex.to_string()
    }
}

impl<const N: usize> TryFrom<String> for Hex<N> {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::parse(&text).ok_or("invalid hex string or wrong length")
    }
}
