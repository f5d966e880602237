//! A user's credentials in one TOML file, which the console issues and `holdfast context import` reads.

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Everything that a user needs to connect. It holds the private key, so there is no `Debug`.
#[derive(Serialize, Deserialize)]
pub struct CredentialsFile {
    /// The user's name.
    pub user: String,
    /// The exports that a client may access. The first is its default.
    pub exports: Vec<String>,
    /// The cluster's ID.
    pub cluster: String,
    /// The `host:port` of each node.
    pub endpoints: Vec<String>,
    /// The roots to trust, in PEM.
    pub authority: String,
    /// The user's certificate, followed by those of the CA, in PEM.
    pub certificate: String,
    /// The private key, in PEM.
    pub key: String,
}

/// The file is malformed. The parser's message is left out, because it may quote the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("not a complete credentials file: use the one that the console offered when the user was created")]
pub struct CredentialsFileError;

impl CredentialsFile {
    /// Returns the text of the file, which must never be logged.
    pub fn encode(&self) -> Result<String, CredentialsFileError> {
        toml::to_string(self).map_err(|_| CredentialsFileError)
    }

    /// Parses the output of [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, CredentialsFileError> {
        let text = std::str::from_utf8(bytes).map_err(|_| CredentialsFileError)?;
        toml::from_str(text).map_err(|_| CredentialsFileError)
    }
}
