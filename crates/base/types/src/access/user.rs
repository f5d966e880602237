//! Users: the holders of a role, who prove it with a client certificate or a console password.

use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::named::named_enum;
use crate::{ClusterId, Credentials, Principal, Record, Timestamp};

named_enum! {
    /// What a user may do. The name of the role appears on the command line and in certificates.
    #[serde(rename_all = "lowercase")]
    UserRole {
        /// Everything.
        Admin = "admin",
        /// What a viewer may, and run backups, snapshots and checks.
        Operator = "operator",
        /// Read the cluster's configuration and status, but no files.
        Viewer = "viewer",
        /// Access the files of named exports, and nothing else.
        Client = "client",
    }
}

impl UserRole {
    /// Returns the principal of a user in this role.
    pub const fn principal(self, name: String) -> Principal {
        match self {
            Self::Admin => Principal::Admin(name),
            Self::Operator => Principal::Operator(name),
            Self::Viewer => Principal::Viewer(name),
            Self::Client => Principal::Client(name),
        }
    }
}

impl FromStr for UserRole {
    type Err = ParseRoleError;

    fn from_str(text: &str) -> Result<Self, ParseRoleError> {
        Self::from_name(text).ok_or(ParseRoleError)
    }
}

/// The error returned when parsing a [`UserRole`] fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("unknown role: expected admin, operator, viewer or client")]
pub struct ParseRoleError;

/// A user. The record is never deleted, because it is what keeps revoked certificates from being accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The name, which is also the name of its record.
    pub name: String,
    /// The role. Certificates carry it, so it never changes within a generation.
    pub role: UserRole,
    /// Starts at 1, and increases when a revoked user is created again. Certificates of earlier generations stay revoked.
    pub generation: u64,
    /// The names of the exports that a client may access.
    pub exports: Vec<String>,
    /// Replaces the credentials that a client asserts, like `all_squash` in `exports(5)`.
    pub run_as: Option<Credentials>,
    /// The lifetime of each certificate, in seconds.
    pub lifetime_seconds: u64,
    /// When the newest certificate expires.
    pub expires: Timestamp,
    /// Whether the certificates of the current generation are revoked.
    pub revoked: bool,
    /// The certificates from before a recovery that count as the current generation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inherited: Vec<Issuance>,
    /// The keys that have been certified for the current generation, oldest first. No other key is accepted.
    #[serde(default)]
    pub keys: Vec<UserKey>,
    /// When the account ends. No certificate is accepted from then on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ends: Option<Timestamp>,
    /// The admins who may hold one of the keys, sorted: those who created or renewed the user, and those who had
    /// certified them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub certified_by: Vec<String>,
    /// The console password of the current generation, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login: Option<Login>,
}

/// The means with which a user signs in to the console.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    /// The random ID of the secret with the password's hash and the key for one-time codes. It changes with either.
    pub secret: u64,
    /// Whether the user has enrolled for one-time codes.
    pub has_code: bool,
    /// The time step of the last accepted code. Codes up to that step are rejected.
    pub last_step: u64,
}

/// A public key of a user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserKey {
    /// The hex SHA-256 of its `SubjectPublicKeyInfo`.
    pub fingerprint: String,
    /// When the last of its certificates expires.
    pub expires: Timestamp,
}

/// The certificates that one cluster has issued to one generation of a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issuance {
    /// The cluster whose authority has signed them.
    pub cluster: ClusterId,
    /// The generation that they carry.
    pub generation: u64,
}

impl Record for User {
    const KIND: &'static str = "user";
}

impl User {
    /// The most keys that a user has. One more displaces the key that was certified least recently.
    pub const KEYS_MAX: usize = 32;
    /// The value of [`Self::expires`] for a user who has never had a certificate.
    pub const NEVER_CERTIFIED: Timestamp = Timestamp { seconds: 0, nanoseconds: 0 };

    /// Creates the first generation of a user, who has no certificate or password yet, no exports and no end date.
    pub const fn new(name: String, role: UserRole, certificate_lifetime: Duration) -> Self {
        Self {
            name,
            role,
            generation: 1,
            exports: Vec::new(),
            run_as: None,
            lifetime_seconds: certificate_lifetime.as_secs(),
            expires: Self::NEVER_CERTIFIED,
            revoked: false,
            inherited: Vec::new(),
            keys: Vec::new(),
            ends: None,
            certified_by: Vec::new(),
            login: None,
        }
    }

    /// Returns whether the account has reached its end date.
    pub fn has_ended(&self, now: Timestamp) -> bool {
        self.ends.is_some_and(|ends| ends <= now)
    }

    /// Returns whether the user is neither revoked nor past its end date.
    pub fn is_active(&self, now: Timestamp) -> bool {
        !self.revoked && !self.has_ended(now)
    }

    /// Records that a key gets a new certificate, which lasts until the updated [`Self::expires`].
    pub fn certify(&mut self, fingerprint: &str, now: Timestamp) {
        let full_term = now.plus(Duration::from_secs(self.lifetime_seconds));
        self.expires = self.ends.map_or(full_term, |ends| ends.min(full_term));
        let earlier = self.keys.iter().find(|key| key.fingerprint == fingerprint);
        let expires = earlier.map_or(self.expires, |key| key.expires.max(self.expires));
        self.keys.retain(|key| key.fingerprint != fingerprint);
        self.keys.push(UserKey { fingerprint: fingerprint.to_owned(), expires });
        self.keys.drain(..self.keys.len().saturating_sub(Self::KEYS_MAX));
    }

    /// Returns the lowest generation whose certificates are valid.
    pub const fn first_valid_generation(&self) -> u64 {
        self.generation.saturating_add(self.revoked as u64)
    }
}
