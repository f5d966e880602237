//! Decides which saved share links a standby may serve. It lacks the primary's roles and domain, against which a link is otherwise
//! checked with each request.

use std::collections::BTreeMap;

use backup::{Configuration, SHARE_LINK};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use types::{Credentials, Directory, DirectoryRecords, Export, Record, Revision, Stored, Timestamp, User, UserRole};

use super::records::saved_records;
use super::users::users;

/// The fields of a share link that decide whether it is valid. The crate `link`, which is above this one, has the others.
#[derive(Serialize, Deserialize)]
pub struct SavedLink {
    account: Option<Creator>,
    confinement: Option<Confinement>,
    expires: Option<Timestamp>,
    pub revoked: Option<Timestamp>,
}

impl Record for SavedLink {
    const KIND: &'static str = SHARE_LINK;
}

#[derive(Serialize, Deserialize)]
struct Creator {
    name: String,
    generation: u64,
}

#[derive(Serialize, Deserialize)]
struct Confinement {
    export: String,
    export_id: u64,
    credentials: Credentials,
}

impl SavedLink {
    /// Returns whether the link is confined to one of `exports`.
    pub fn has_export(&self, exports: &BTreeMap<String, Export>) -> bool {
        let is_listed = |own: &Confinement| exports.get(&own.export).is_some_and(|export| export.id == own.export_id);
        self.confinement.as_ref().is_some_and(is_listed)
    }

    /// Returns whether it acts as a user of the domain who has been disabled, or has left one of the groups that it lists.
    fn is_outdated_in(&self, domain: &Directory) -> bool {
        let Some(Confinement { credentials, .. }) = &self.confinement else { return false };
        let Some(account) = domain.credentials(credentials.uid) else { return false };
        let has_left = |gid: &u32| domain.group_name(*gid).is_some() && !account.is_in_group(*gid);
        domain.retired_uids().contains(&account.uid)
            || credentials.groups.iter().chain([&credentials.gid]).any(has_left)
    }

    /// Returns whether its creator still has the export and the UID with which it was made.
    fn is_within_rights(&self, user: &User) -> bool {
        self.confinement.as_ref().filter(|_| user.role == UserRole::Client).is_none_or(|own| {
            user.exports.contains(&own.export) && user.run_as.as_ref().is_none_or(|ids| ids.uid == own.credentials.uid)
        })
    }
}

/// Returns the users and groups of a saved configuration.
pub fn saved_directory(saved: &Configuration) -> Directory {
    Directory::new(DirectoryRecords { users: stored(saved), ..domain_records(saved) })
}

fn domain_records(saved: &Configuration) -> DirectoryRecords {
    DirectoryRecords {
        groups: stored(saved),
        domain: saved_records(saved).map(|(_, domain)| domain).next(),
        domain_accounts: stored(saved),
        domain_members: stored(saved),
        ..DirectoryRecords::default()
    }
}

/// Returns the documents of the links whose creators still have their rights. Each expires when its creator's account ends.
pub fn servable(saved: &Configuration, mut documents: BTreeMap<String, Value>) -> BTreeMap<String, Value> {
    let users = users(saved);
    let domain = Directory::new(domain_records(saved));
    documents.retain(|_, document| {
        let Ok(link) = SavedLink::deserialize(&*document) else { return false };
        let Some(creator) = &link.account else { return true };
        let Some(user) = users.get(&creator.name) else { return false };
        if let Some(expires) = document.get_mut("expires") {
            *expires = json!(link.expires.into_iter().chain(user.ends).min());
        }
        creator.generation >= user.first_valid_generation()
            && link.is_within_rights(user)
            && !link.is_outdated_in(&domain)
    });
    documents
}

fn stored<R: Record>(saved: &Configuration) -> Vec<Stored<R>> {
    let (created, modified) = (Revision::default(), Revision::default());
    saved_records(saved).map(|(name, value)| Stored { name: name.to_owned(), created, modified, value }).collect()
}
