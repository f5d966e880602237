//! The local copy of the list of revoked user certificates.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::RwLock;
use types::User;

/// The first valid certificate generation of each user. Clones share the list.
///
/// A user that is not listed is newer than the local state. Its certificate is accepted, because the CA has signed it.
#[derive(Clone, Debug, Default)]
pub struct Revocations(Arc<RwLock<HashMap<String, u64>>>);

impl Revocations {
    /// Adds what the user records revoke. Revocation is final, so stale records do no harm.
    pub fn extend(&self, users: impl IntoIterator<Item = User>) {
        let mut first_valid = self.0.write();
        for user in users {
            let generation = user.first_valid_generation();
            let known = first_valid.entry(user.name).or_default();
            *known = generation.max(*known);
        }
    }

    pub(super) fn contains(&self, name: &str, generation: u64) -> bool {
        self.0.read().get(name).is_some_and(|first_valid| generation < *first_valid)
    }
}
