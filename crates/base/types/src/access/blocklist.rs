//! The users who may not access files.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{Record, Timestamp};

/// The blocked users of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blocklist {
    /// Only a cascading revocation or a recovery adds users beyond [`Self::USERS_MAX`].
    pub users: Vec<BlockedUser>,
    /// The names that this cluster's own admins have blocked. A standby keeps those blocks when it takes over its primary's.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub own: BTreeSet<String>,
}

/// A user who may not access files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockedUser {
    /// The account's name. The role of this name is blocked too, with its certificates and console password.
    pub name: String,
    /// The account's UID, if it has one.
    pub uid: Option<u32>,
    /// When the user was blocked.
    pub since: Timestamp,
}

impl Record for Blocklist {
    const KIND: &'static str = "blocklist";
}

impl Blocklist {
    /// The name of the only record.
    pub const NAME: &'static str = "cluster";
    /// The most users that can be blocked at once.
    pub const USERS_MAX: usize = 1024;

    /// Returns the entry for the name in a client certificate, or else the one for the UID.
    pub fn find(&self, uid: Option<u32>, client: Option<&str>) -> Option<&BlockedUser> {
        let by_certificate = self.users.iter().find(|user| client == Some(user.name.as_str()));
        by_certificate.or_else(|| self.users.iter().find(|user| uid.is_some() && user.uid == uid))
    }

    /// Adds a user, and returns whether that is new. An existing entry keeps its time.
    pub fn add(&mut self, user: BlockedUser) -> bool {
        let is_new = !self.users.iter().any(|other| other.name == user.name && other.uid == user.uid);
        self.users.extend(is_new.then_some(user));
        is_new
    }

    /// Returns whether the role of this name is blocked.
    pub fn has_name(&self, name: &str) -> bool {
        self.find(None, Some(name)).is_some()
    }

    /// Ends the block of a name, but not that of its UID, as which hosts and other certificates may still act.
    pub fn free_name(&mut self, name: &str) {
        self.users.retain(|user| user.name != name || user.uid.is_some());
        for user in self.users.iter_mut().filter(|user| user.name == name) {
            user.name = user.uid.unwrap_or_default().to_string();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_is_found_by_certificate_or_uid() {
        let user = |name: &str, uid| BlockedUser { name: name.to_owned(), uid, since: Timestamp::default() };
        let list = Blocklist { users: vec![user("bob", Some(7)), user("laptop", None)], own: BTreeSet::new() };
        let find = |uid, client| list.find(uid, client).map(|user| user.name.as_str());
        assert_eq!(find(Some(7), None), Some("bob"));
        assert_eq!(find(Some(8), Some("bob")), Some("bob"));
        assert_eq!(find(Some(7), Some("laptop")), Some("laptop"));
        assert_eq!(find(Some(8), Some("eve")), None);
        assert_eq!(find(None, None), None);
    }
}
