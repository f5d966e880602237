//! Reads the [`Directory`] of users and groups from the replicated state, and caches it.

use std::sync::Arc;

use namespace::{StoreError, View};
use parking_lot::Mutex;
use types::{
    AccountsVersion, ActorFilter, Blocklist, Condition, Directory, DirectoryRecords, Network, RecordUpdate, Revision,
    SmbDomain, Subject,
};
use wire::{Failure, invalid_setting};

use crate::ReplicatedState;

/// The directory that was read last, with the revision of its [`AccountsVersion`] if there was one.
#[derive(Default)]
pub(crate) struct DirectoryCache(Mutex<Option<(Option<Revision>, Arc<Directory>)>>);

impl DirectoryCache {
    fn get(&self, view: &View) -> Result<Arc<Directory>, StoreError> {
        let version = view.cached_record::<AccountsVersion>(AccountsVersion::NAME)?.map(|stored| stored.modified);
        // The lock is held while reading, so that concurrent requests do not each read every record.
        let mut cached = self.0.lock();
        if let Some((_, current)) = cached.as_ref().filter(|(known, _)| *known == version) {
            return Ok(Arc::clone(current));
        }
        let directory = read_directory(view)?;
        *cached = Some((version, Arc::clone(&directory)));
        Ok(directory)
    }
}

/// Reads every account, without the cache of [`ReplicatedState::directory`]. Performs blocking I/O.
pub fn read_directory(view: &View) -> Result<Arc<Directory>, StoreError> {
    Ok(Arc::new(Directory::new(DirectoryRecords {
        users: view.records()?,
        groups: view.records()?,
        domain: view.records::<SmbDomain>()?.pop().map(|stored| stored.value),
        domain_accounts: view.records()?,
        domain_members: view.records()?,
        former_ids: view.records()?,
    })))
}

impl ReplicatedState {
    /// Returns the users and groups as of `view`. It reads all their records after a change.
    pub fn directory(&self, view: &View) -> Result<Arc<Directory>, StoreError> {
        self.directory_cache.get(view)
    }

    /// Returns the UIDs that a mount must not serve from its caches: the blocked ones, and the lowest retired ones.
    pub fn refused_uids(&self, view: &View) -> Result<Vec<u32>, StoreError> {
        /// A large domain has more. The cluster still refuses the others.
        const RETIRED_MAX: usize = 8192;
        let mut uids = Vec::from_iter(blocklist(view)?.users.iter().filter_map(|user| user.uid));
        uids.extend(self.directory(view)?.retired_uids().iter().take(RETIRED_MAX));
        Ok(uids)
    }

    /// Adds the account's groups to a subject. One that `uses_handles`, as NFS clients do, also skips ancestors.
    pub fn complete_subject(&self, view: &View, subject: Subject, uses_handles: bool) -> Result<Subject, StoreError> {
        let directory = self.directory(view)?;
        let mut unconfirmed_groups = directory.unconfirmed_groups(&subject.credentials);
        // Only access lists read the field, which would otherwise enlarge every change in the log.
        if !unconfirmed_groups.is_empty() && view.access_lists()?.enforced().next().is_none() {
            unconfirmed_groups.clear();
        }
        let credentials = directory.complete(subject.credentials);
        Ok(Subject { credentials, skips_ancestors: uses_handles, unconfirmed_groups, ..subject })
    }
}

/// Adds the write that invalidates every node's cached [`Directory`]. Each update of [`DirectoryRecords`] needs it.
pub fn changed(update: RecordUpdate) -> RecordUpdate {
    update.put(AccountsVersion::NAME, &AccountsVersion, Condition::Any)
}

/// Returns the blocked users.
pub fn blocklist(view: &View) -> Result<Blocklist, StoreError> {
    Ok(view.cached_record::<Blocklist>(Blocklist::NAME)?.map(|stored| stored.value).unwrap_or_default())
}

/// Returns the filter for a user and a network, either of which may be empty to select all.
///
/// A number is a UID. A name selects its UID and the certificate of that name. If it has no UID, the caller must check
/// that a [`types::User`] has the name.
///
/// # Errors
/// `InvalidRequest` if `address` is neither an IP address nor a network.
pub fn actor_filter(directory: &Directory, user: &str, address: &str) -> Result<ActorFilter, Failure> {
    let network = (!address.is_empty()).then(|| address.parse::<Network>()).transpose().map_err(invalid_setting)?;
    if user.is_empty() {
        return Ok(ActorFilter { uid: None, client: None, network });
    }
    let uid = directory.uid(user);
    let is_number = uid.is_some() && user.parse::<u32>().is_ok();
    // The directory ignores case, but a certificate has the account's own spelling.
    let spelling = uid.and_then(|uid| directory.user_name(uid)).filter(|name| name.eq_ignore_ascii_case(user));
    Ok(ActorFilter { uid, client: (!is_number).then(|| spelling.unwrap_or_else(|| user.to_owned())), network })
}

#[cfg(test)]
mod tests {
    use control::LocalCluster;
    use types::{Credentials, LocalUser};

    use super::*;

    fn creation(name: &str, uid: u32) -> RecordUpdate {
        let user = LocalUser {
            run_as: Credentials::new(uid, 100),
            is_admin: false,
            secret: Some(1),
            full_name: String::new(),
        };
        RecordUpdate::default().put(name, &user, Condition::Absent)
    }

    #[test]
    fn actor_filter_resolves_names_numbers_and_networks() {
        let directory = Directory::new(DirectoryRecords::default());
        for (user, uid, client) in [
            ("", None, None),
            ("Root", Some(0), Some("root")),
            ("1000", Some(1000), None),
            ("laptop", None, Some("laptop")),
        ] {
            let filter = actor_filter(&directory, user, "").unwrap();
            assert_eq!((filter.uid, filter.client.as_deref(), filter.network), (uid, client, None), "{user}");
        }
        assert_eq!(actor_filter(&directory, "", "192.0.2.7").unwrap().network, "192.0.2.7/32".parse().ok());
        assert_eq!(actor_filter(&directory, "", "host").unwrap_err().code, wire::ErrorCode::InvalidSetting);
    }

    #[test]
    fn directory_is_cached_until_an_account_changes() {
        let cluster = LocalCluster::default();
        let apply = |update: RecordUpdate| drop(cluster.apply(None, update.into()).unwrap());
        let cache = DirectoryCache::default();
        let directory = || cache.get(&cluster.view()).unwrap();
        assert_eq!(directory().uid("ann"), None);
        assert!(Arc::ptr_eq(&directory(), &directory()));
        for (name, uid) in [("bob", 70_001), ("carl", 70_002)] {
            apply(changed(creation(name, uid)));
            assert_eq!(directory().uid(name), Some(uid));
        }
    }
}
