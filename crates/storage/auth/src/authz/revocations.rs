//! The local copy of the user records, which decide whether a certificate is valid
//! (docs/protocols/storage-cluster.md#registered-keys).

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use parking_lot::RwLock;
use types::{Blocklist, ClusterId, Issuance, Revision, Stored, Timestamp, User, UserRole};

use crate::KeyFingerprint;

/// The users, as far as they decide which certificates are valid. Clones share the list.
#[derive(Clone, Debug, Default)]
pub struct Revocations {
    users: Arc<RwLock<HashMap<String, Stored<User>>>>,
    blocklist: Arc<RwLock<(Revision, Blocklist)>>,
}

/// What a user's certificate asserts. Whoever has the CA key can assert anything but a key that is not theirs.
pub(super) struct Claim<'a> {
    pub name: &'a str,
    pub role: UserRole,
    pub issued: Issuance,
    pub key: &'a KeyFingerprint,
    /// The last second of its validity, since the Unix epoch.
    pub not_after: i64,
}

/// Why a user's certificate is not valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub(super) enum Refusal {
    #[display("has been revoked: ask an administrator for a new one")]
    Revoked,
    #[display("is blocked: another admin, or root on a node, can unblock the user")]
    Blocked,
    #[display(
        "has been revoked, or is newer than the backup that this cluster was recovered from: ask an administrator for a \
         new one"
    )]
    NotInherited,
    #[display("is not registered with the cluster: ask an administrator for a new one")]
    Unregistered,
    #[display("has expired, because the account has ended: ask an administrator to extend it")]
    Ended,
    #[display("has expired: ask an administrator for a new one")]
    Expired,
    /// The certificate outlasts the expiry that is recorded for its key.
    #[display("has expired: ask an administrator for a new one")]
    NotRenewed,
}

impl Revocations {
    /// Stores those records that are newer than the known ones.
    pub fn extend(&self, users: impl IntoIterator<Item = Stored<User>>) {
        let mut known = self.users.write();
        for user in users {
            if known.get(&user.name).is_none_or(|old| old.modified < user.modified) {
                known.insert(user.name.clone(), user);
            }
        }
    }

    /// Like [`Self::extend`], given all records at `revision`. It forgets the deleted ones, as after the test of a standby.
    pub fn replace(&self, revision: Revision, users: Vec<Stored<User>>) {
        let names: HashSet<_> = users.iter().map(|user| &user.name).collect();
        self.users.write().retain(|name, user| user.modified > revision || names.contains(name));
        self.extend(users);
    }

    /// Stores the blocklist as it was at `revision`, unless a later one is known.
    pub fn set_blocklist(&self, revision: Revision, list: Blocklist) {
        let mut known = self.blocklist.write();
        if known.0 <= revision {
            *known = (revision, list);
        }
    }

    /// Returns whether a generation of a user is known to be revoked or past its end date.
    pub fn has_lost_access(&self, name: &str, generation: u64, now: Timestamp) -> bool {
        let known = self.users.read();
        known
            .get(name)
            .is_some_and(|user| generation < user.value.first_valid_generation() || user.value.has_ended(now))
    }

    /// Returns the generation that a certificate counts as in the cluster `own`.
    pub(super) fn check(&self, claim: &Claim<'_>, own: ClusterId, now: Timestamp) -> Result<u64, Refusal> {
        let known = self.users.read();
        let is_own = claim.issued.cluster == own;
        let unknown = if is_own { Refusal::Unregistered } else { Refusal::NotInherited };
        let user = &known.get(claim.name).ok_or(unknown)?.value;
        let generation = match user.inherited.contains(&claim.issued) {
            true => user.generation,
            false if is_own => claim.issued.generation,
            false => return Err(unknown),
        };
        if generation < user.first_valid_generation() {
            return Err(Refusal::Revoked);
        }
        let key = user.keys.iter().find(|key| key.fingerprint == claim.key.as_str());
        let key = key.filter(|_| generation == user.generation && claim.role == user.role).ok_or(unknown)?;
        if user.has_ended(now) {
            return Err(Refusal::Ended);
        }
        if now.seconds > claim.not_after {
            return Err(Refusal::Expired);
        }
        // A former cluster may have renewed the certificate after its last backup.
        if is_own && now.seconds > key.expires.seconds {
            return Err(Refusal::NotRenewed);
        }
        // A client is refused when it is admitted to an export, with an error by which its mount recognizes a block.
        if user.role != UserRole::Client && self.blocklist.read().1.has_name(claim.name) {
            return Err(Refusal::Blocked);
        }
        Ok(generation)
    }
}
