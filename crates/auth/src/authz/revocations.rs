//! The local copy of the list of revoked user certificates.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::RwLock;
use types::{ClusterId, Issuance, User};

/// The users, as far as they decide which certificates are valid. Clones share the list.
#[derive(Clone, Debug, Default)]
pub struct Revocations(Arc<RwLock<HashMap<String, User>>>);

impl Revocations {
    /// Adds what the user records revoke. Revocation is final, so stale records do no harm.
    pub fn extend(&self, users: impl IntoIterator<Item = User>) {
        let mut known = self.0.write();
        for user in users {
            if known.get(&user.name).is_none_or(|old| old.first_valid_generation() <= user.first_valid_generation()) {
                known.insert(user.name.clone(), user);
            }
        }
    }

    /// Returns the generation that a user's certificate counts as in the cluster `own`, or `None` if it is not valid.
    ///
    /// A user that is not listed is newer than the local state, so a certificate of this cluster's CA is accepted. One of a
    /// former cluster is accepted only if the user has inherited it, since no record could revoke any other.
    pub(super) fn generation(&self, name: &str, issued: Issuance, own: ClusterId) -> Option<u64> {
        let known = self.0.read();
        let user = known.get(name);
        let generation = match user.filter(|user| user.inherited.contains(&issued)) {
            Some(user) => user.generation,
            None if issued.cluster == own => issued.generation,
            None => return None,
        };
        user.is_none_or(|user| generation >= user.first_valid_generation()).then_some(generation)
    }
}
