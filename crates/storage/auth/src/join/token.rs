//! One-time join tokens.

use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use thiserror::Error;
use types::{ClusterId, ErrorKind};
use uuid::Uuid;

use crate::Secret;
use crate::pki::sha256;

pub(crate) const VERSION: u8 = 1;
const CHECKSUM_LENGTH: usize = 4;
/// The longest DNS name with a port is 259 bytes.
const ADDRESS_LENGTH_MAX: usize = 300;

/// Everything a node needs to join: an address, a CA pin and a single-use secret. `FORMAT.md` describes the encoding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// The cluster ID.
    pub cluster: ClusterId,
    /// `host:port` of the issuing node, which also redeems the token.
    pub address: String,
    /// SHA-256 of the CA certificate.
    pub authority_pin: [u8; 32],
    /// The secret that authorizes the join.
    pub secret: Secret<32>,
}

/// An error parsing a join token.
#[derive(Debug, Error, PartialEq, Eq)]
#[expect(missing_docs, reason = "the messages explain the fields that have no comment")]
pub enum TokenError {
    /// The text is truncated, mistyped or not a token.
    #[error("invalid join token: {reason}; copy the entire line printed by `cluster init` or `cluster token`")]
    Malformed { reason: &'static str },
    /// The token has an unknown format version.
    #[error("unsupported join token version {found}; expected version {VERSION}")]
    Version { found: u8 },
}

impl TokenError {
    /// Returns the error's category.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::Malformed { .. } => ErrorKind::InvalidRequest,
            Self::Version { .. } => ErrorKind::Unsupported,
        }
    }
}

impl Token {
    /// Encodes the token as text. This is deliberately not `Display`, because the result contains the secret.
    pub fn encode(&self) -> String {
        let mut bytes = vec![VERSION];
        bytes.extend_from_slice(self.cluster.0.as_bytes());
        bytes.extend_from_slice(&self.authority_pin);
        bytes.extend_from_slice(self.secret.expose());
        bytes.extend_from_slice(self.address.as_bytes());
        bytes.extend_from_slice(&checksum_of(&bytes));
        URL_SAFE_NO_PAD.encode(bytes)
    }
}

impl FromStr for Token {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        let malformed = |reason| TokenError::Malformed { reason };
        let bytes = URL_SAFE_NO_PAD.decode(text.trim()).map_err(|_| malformed("invalid base64url"))?;
        let (body, checksum) = bytes.split_last_chunk::<CHECKSUM_LENGTH>().ok_or(malformed("too short"))?;
        if checksum_of(body) != *checksum {
            return Err(malformed("checksum mismatch"));
        }
        let (version, body) = body.split_first().ok_or(malformed("empty"))?;
        if *version != VERSION {
            return Err(TokenError::Version { found: *version });
        }
        let (cluster, body) = body.split_first_chunk::<16>().ok_or(malformed("truncated cluster ID"))?;
        let (pin, body) = body.split_first_chunk::<32>().ok_or(malformed("truncated CA pin"))?;
        let (secret, address) = body.split_first_chunk::<32>().ok_or(malformed("truncated secret"))?;
        if address.is_empty() || address.len() > ADDRESS_LENGTH_MAX {
            return Err(malformed("address is missing or too long"));
        }
        let address = std::str::from_utf8(address).map_err(|_| malformed("address is not UTF-8"))?;
        let cluster = ClusterId(Uuid::from_bytes(*cluster));
        Ok(Self { cluster, address: address.to_owned(), authority_pin: *pin, secret: Secret::new(*secret) })
    }
}

/// Returns a loggable identifier for a token: the first 32 bits of its secret's SHA-256, in hex.
pub fn token_fingerprint(secret: &[u8]) -> String {
    let [a, b, c, d, ..] = sha256(secret);
    hex::encode([a, b, c, d])
}

fn checksum_of(bytes: &[u8]) -> [u8; CHECKSUM_LENGTH] {
    let [a, b, c, d, ..] = sha256(bytes);
    [a, b, c, d]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> Token {
        Token {
            cluster: ClusterId(Uuid::from_u128(9)),
            address: "storage-1.example:7400".to_owned(),
            authority_pin: [3; 32],
            secret: Secret::new([0x5a; 32]),
        }
    }

    #[test]
    fn token_round_trips() {
        let text = token().encode();
        assert_eq!(format!(" {text}\n").parse::<Token>().unwrap(), token());
        assert!(!text.contains(['+', '/', '=']), "token is not shell-safe: {text}");
    }

    #[test]
    fn detects_changed_characters_and_truncation() {
        let text = token().encode();
        for at in 0..text.len() {
            let mut changed = text.clone().into_bytes();
            changed[at] = if changed[at] == b'A' { b'B' } else { b'A' };
            let changed = String::from_utf8(changed).unwrap();
            assert!(changed.parse::<Token>().is_err(), "changed at {at}");
            assert!(text[..at].parse::<Token>().is_err(), "truncated at {at}");
        }
    }

    #[test]
    fn reports_unknown_version() {
        let mut bytes = vec![2];
        bytes.extend_from_slice(&checksum_of(&bytes));
        let error = URL_SAFE_NO_PAD.encode(bytes).parse::<Token>().unwrap_err();
        assert_eq!(error, TokenError::Version { found: 2 });
        assert_eq!(error.kind(), ErrorKind::Unsupported);
    }

    #[test]
    fn debug_redacts_secret() {
        assert!(format!("{:?}", token()).contains("secret: <32 secret bytes>"));
    }
}
