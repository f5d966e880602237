//! The join tokens issued by this node.
//!
//! The store is a file of mode 0600 that holds only hashes of the secrets. Tokens are not replicated, so only the
//! issuing node can redeem one.
//!
//! A redemption is persisted before the joining node is registered. After a crash in between, the same key can redeem
//! the token again and gets the same node ID; any other key is rejected.
//!
//! At most [`TOKENS_MAX`] tokens are stored, and expired ones are pruned when a new one is issued. Expiry uses the
//! issuing node's wall clock.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use runtime::{FileError, Files, Seed};
use serde::{Deserialize, Serialize};
use thiserror::Error;
use types::{ErrorKind, Timestamp};

use crate::pki::sha256;
use crate::{KeyFingerprint, Secret};

const TOKENS_MAX: usize = 256;
pub(crate) const FORMAT: u32 = 1;

/// An error issuing or redeeming a token.
#[derive(Debug, Error)]
pub enum TokenStoreError {
    /// The token was not issued here, or has been pruned.
    #[error("unknown join token: it has expired, has been withdrawn or was issued by another node; create a new one")]
    Unknown,
    /// The token has expired.
    #[error("join token has expired: create a new one")]
    Expired,
    /// Another node has redeemed the token.
    #[error("join token was used by another node: create a new one")]
    Used,
    /// The store is full.
    #[error("{TOKENS_MAX} join tokens are outstanding: wait for some to expire")]
    TooMany,
    /// A file operation failed.
    #[error("cannot access the join token store")]
    File(#[from] FileError),
    /// The file cannot be parsed.
    #[error("join token store {path:?} is malformed: {reason}")]
    Malformed {
        /// The file.
        path: PathBuf,
        /// The parse error.
        reason: String,
    },
}

impl TokenStoreError {
    /// Returns the error's category.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::Unknown | Self::Expired | Self::Used => ErrorKind::Denied,
            Self::TooMany => ErrorKind::Conflict,
            Self::File(_) => ErrorKind::Internal,
            Self::Malformed { .. } => ErrorKind::Corrupt,
        }
    }
}

/// The tokens issued by this node. Methods that modify it block on file I/O.
#[derive(Debug)]
pub struct TokenStore {
    files: Files,
    path: PathBuf,
    contents: Contents,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Contents {
    format: u32,
    /// Keyed by the hex SHA-256 of the secret.
    #[serde(default)]
    token: BTreeMap<String, Entry>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    expires_at_seconds: i64,
    /// Fingerprint of the key that redeemed the token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    redeemed_by: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    inviter: Option<Inviter>,
}

/// The admin who created a token with a certificate. The token is valid only as long as that admin is.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Inviter {
    /// The user's name.
    pub name: String,
    /// See [`types::User::generation`].
    pub generation: u64,
}

impl TokenStore {
    /// Opens the store. A missing file is an empty store.
    pub fn open(files: Files, path: PathBuf) -> Result<Self, TokenStoreError> {
        let contents = read_contents(&files, &path)?;
        Ok(Self { files, path, contents })
    }

    /// Returns the secret of a new token for one node, which expires `lifetime` after `now`.
    pub fn issue(
        &mut self,
        now: Timestamp,
        lifetime: Duration,
        inviter: Option<Inviter>,
        seed: &Seed,
    ) -> Result<Secret<32>, TokenStoreError> {
        let secret: [u8; 32] = seed.bytes();
        let mut contents = self.contents.clone();
        contents.token.retain(|_, entry| entry.expires_at_seconds > now.seconds);
        if contents.token.len() >= TOKENS_MAX {
            return Err(TokenStoreError::TooMany);
        }
        let expires_at_seconds = now.seconds.saturating_add_unsigned(lifetime.as_secs());
        contents.token.insert(hex::encode(sha256(&secret)), Entry { expires_at_seconds, redeemed_by: None, inviter });
        self.write(contents)?;
        Ok(Secret::new(secret))
    }

    /// Checks that `secret` belongs to a valid token, without redeeming it. Cheap enough to run before any other work
    /// for an unauthenticated peer.
    pub fn check(&self, secret: &[u8], now: Timestamp) -> Result<(), TokenStoreError> {
        let hash = hex::encode(sha256(secret));
        let mut found = Err(TokenStoreError::Unknown);
        for (known, entry) in &self.contents.token {
            if constant_time_eq(known, &hash) {
                found = entry.check(now);
            }
        }
        found
    }

    /// Like [`Self::check`], but also rejects a token that has been redeemed.
    pub fn check_unused(&self, secret: &[u8], now: Timestamp) -> Result<(), TokenStoreError> {
        self.check(secret, now)?;
        let entry = self.contents.token.get(&hex::encode(sha256(secret)));
        if entry.is_some_and(|entry| entry.redeemed_by.is_none()) { Ok(()) } else { Err(TokenStoreError::Used) }
    }

    /// Returns the admin who created a token, unless that was done on the admin socket.
    pub fn inviter(&self, secret: &[u8]) -> Option<Inviter> {
        self.contents.token.get(&hex::encode(sha256(secret)))?.inviter.clone()
    }

    /// Deletes the tokens whose inviter `is_withdrawn` selects.
    pub fn withdraw(&mut self, is_withdrawn: impl Fn(Option<&Inviter>) -> bool) -> Result<(), TokenStoreError> {
        let mut contents = self.contents.clone();
        contents.token.retain(|_, entry| !is_withdrawn(entry.inviter.as_ref()));
        if contents.token.len() == self.contents.token.len() { Ok(()) } else { self.write(contents) }
    }

    /// Redeems a token for `key`. Repeating this with the same key succeeds.
    pub fn redeem(&mut self, secret: &[u8], key: &KeyFingerprint, now: Timestamp) -> Result<(), TokenStoreError> {
        self.check(secret, now)?;
        let mut contents = self.contents.clone();
        let entry = contents.token.get_mut(&hex::encode(sha256(secret))).ok_or(TokenStoreError::Unknown)?;
        match &entry.redeemed_by {
            Some(redeemer) if redeemer == key.as_str() => return Ok(()),
            Some(_) => return Err(TokenStoreError::Used),
            None => entry.redeemed_by = Some(key.as_str().to_owned()),
        }
        self.write(contents)
    }

    fn write(&mut self, contents: Contents) -> Result<(), TokenStoreError> {
        let text = toml::to_string(&contents)
            .map_err(|error| TokenStoreError::Malformed { path: self.path.clone(), reason: error.to_string() })?;
        crate::mirror::write(&self.files, &self.path, text.as_bytes())?;
        self.contents = contents;
        Ok(())
    }
}

impl Entry {
    /// A redeemed token does not expire, so that its node can retry after a lost response.
    const fn check(&self, now: Timestamp) -> Result<(), TokenStoreError> {
        if self.redeemed_by.is_none() && self.expires_at_seconds <= now.seconds {
            return Err(TokenStoreError::Expired);
        }
        Ok(())
    }
}

fn constant_time_eq(left: &str, right: &str) -> bool {
    let differing = left.bytes().zip(right.bytes()).fold(0, |bits, (left, right)| bits | (left ^ right));
    std::hint::black_box(differing) == 0 && left.len() == right.len()
}

fn read_contents(files: &Files, path: &std::path::Path) -> Result<Contents, TokenStoreError> {
    if !files.exists(path)? {
        return Ok(Contents { format: FORMAT, token: BTreeMap::new() });
    }
    let malformed = |reason: String| TokenStoreError::Malformed { path: path.to_owned(), reason };
    let text = String::from_utf8(files.read(path)?).map_err(|error| malformed(error.to_string()))?;
    let contents: Contents = toml::from_str(&text).map_err(|error| malformed(error.to_string()))?;
    if contents.format == FORMAT {
        Ok(contents)
    } else {
        Err(malformed(format!("unsupported format {}", contents.format)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeKey;

    const NOW: Timestamp = Timestamp { seconds: 1_800_000_000, nanoseconds: 0 };
    const HOUR: Duration = Duration::from_secs(3600);

    struct Fixture {
        dir: tempfile::TempDir,
    }

    impl Fixture {
        fn new() -> Self {
            Self { dir: tempfile::tempdir().unwrap() }
        }

        fn store(&self) -> TokenStore {
            TokenStore::open(Files::real(), self.dir.path().join("tokens")).unwrap()
        }
    }

    fn issue(store: &mut TokenStore) -> Secret<32> {
        store.issue(NOW, HOUR, None, &Seed::from_os()).unwrap()
    }

    fn later(seconds: i64) -> Timestamp {
        Timestamp { seconds: NOW.seconds + seconds, nanoseconds: 0 }
    }

    #[test]
    fn token_is_bound_to_first_key() {
        let fixture = Fixture::new();
        let secret = issue(&mut fixture.store());
        let key = NodeKey::generate().unwrap().fingerprint();
        let other = NodeKey::generate().unwrap().fingerprint();
        fixture.store().redeem(secret.expose(), &key, NOW).unwrap();
        let mut reopened = fixture.store();
        reopened.redeem(secret.expose(), &key, later(7200)).unwrap();
        assert!(matches!(reopened.redeem(secret.expose(), &other, NOW), Err(TokenStoreError::Used)));
    }

    #[test]
    fn rejects_expired_and_unknown_tokens() {
        let fixture = Fixture::new();
        let mut store = fixture.store();
        let secret = issue(&mut store);
        let key = NodeKey::generate().unwrap().fingerprint();
        assert!(matches!(store.redeem(secret.expose(), &key, later(3600)), Err(TokenStoreError::Expired)));
        assert!(matches!(store.redeem(&[0; 32], &key, NOW), Err(TokenStoreError::Unknown)));
        store.redeem(secret.expose(), &key, later(3599)).unwrap();
    }

    #[test]
    fn check_does_not_redeem() {
        let fixture = Fixture::new();
        let mut store = fixture.store();
        let secret = issue(&mut store);
        let _other = issue(&mut store);
        store.check(secret.expose(), NOW).unwrap();
        store.check(secret.expose(), later(3599)).unwrap();
        assert!(matches!(store.check(secret.expose(), later(3600)), Err(TokenStoreError::Expired)));
        for wrong in [&[0; 32], &[][..], &secret.expose()[..31]] {
            assert!(matches!(store.check(wrong, NOW), Err(TokenStoreError::Unknown)));
        }
        store.redeem(secret.expose(), &NodeKey::generate().unwrap().fingerprint(), NOW).unwrap();
        store.check(secret.expose(), later(7200)).expect("a redeemed token does not expire");
    }

    #[test]
    fn file_contains_only_hashes() {
        let fixture = Fixture::new();
        let secret = issue(&mut fixture.store());
        let text = String::from_utf8(Files::real().read(&fixture.dir.path().join("tokens")).unwrap()).unwrap();
        assert!(!text.contains(&hex::encode(secret.expose())));
        assert!(text.contains(&hex::encode(sha256(secret.expose()))));
    }

    #[test]
    fn parse_error_names_file() {
        let fixture = Fixture::new();
        let path = fixture.dir.path().join("tokens");
        Files::real().write_atomic(&path, b"format = 2\n", 0o600).unwrap();
        let error = TokenStore::open(Files::real(), path.clone()).unwrap_err();
        assert!(error.to_string().contains("tokens") && error.to_string().contains("format 2"), "{error}");
    }
}
