//! The record of a link, and whether the link is active.

use namespace::{Failure, StoreError, View};
use runtime::Clock;
use serde::{Deserialize, Serialize};
use types::{Credentials, Export, Lin, Record, Subject, Timestamp, User};
use wire::v1::ShareState;

use crate::reader::Reader;
use crate::slot::Slot;

/// A share link. The name of its record is its ID.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Link {
    /// The hash of the token.
    pub hash: String,
    /// The shared inode. The link follows it when it is renamed, and LINs are never reused.
    pub root: Lin,
    /// The path by which it was shared.
    pub path: Vec<u8>,
    /// Who created the link, as the audit log names them.
    pub creator: String,
    /// The creator's certificate; `None` on the admin socket.
    pub account: Option<Account>,
    /// `None` if the creator could read the whole file system.
    pub confinement: Option<Confinement>,
    /// The user ID that bookings are credited to.
    pub owner: u32,
    pub created: Timestamp,
    pub expires: Option<Timestamp>,
    pub revoked: Option<Timestamp>,
    pub slot: Option<Slot>,
}

impl Record for Link {
    const KIND: &'static str = "share link";
}

/// One generation of a user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    pub name: String,
    pub generation: u64,
}

/// The export and the credentials with which a link's files are read.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Confinement {
    pub export: String,
    /// Tells the export from a later one of the same name.
    pub export_id: u64,
    pub credentials: Credentials,
}

impl Link {
    /// Returns access to the link's files if it is active, and otherwise its state, which visitors are not told.
    pub fn open<'a>(&self, view: &'a View, now: Timestamp) -> Result<Result<Reader<'a>, ShareState>, StoreError> {
        if self.revoked.is_some() {
            return Ok(Err(ShareState::Revoked));
        }
        if self.expires.is_some_and(|expires| expires <= now) {
            return Ok(Err(ShareState::Expired));
        }
        let Some(root) = unless_rejected(view.attributes(self.root))?.filter(|root| root.nlink > 0) else {
            return Ok(Err(ShareState::Removed));
        };
        let Some(subject) = self.subject(view, now)? else { return Ok(Err(ShareState::Denied)) };
        let reader = Reader::new(view, subject);
        Ok(unless_rejected(reader.check_root(&root))?.map(|()| reader).ok_or(ShareState::Denied))
    }

    /// Returns the creator's present authority, or `None` if the user or the export is gone.
    fn subject(&self, view: &View, now: Timestamp) -> Result<Option<Subject>, StoreError> {
        if let Some(Account { name, generation }) = &self.account
            && view
                .record::<User>(name)?
                .is_some_and(|user| user.value.first_valid_generation() > *generation || user.value.has_ended(now))
        {
            return Ok(None);
        }
        let Some(Confinement { export, export_id, credentials }) = &self.confinement else {
            return Ok(Some(unconfined()));
        };
        let export = view.record::<Export>(export)?.filter(|export| export.value.id == *export_id);
        Ok(export.map(|export| export.value.subject(credentials.clone())))
    }

    /// Returns when the link was revoked or expired, if it has been.
    pub fn ended(&self, now: Timestamp) -> Option<Timestamp> {
        self.revoked.or(self.expires.filter(|expires| *expires <= now))
    }

    /// Returns the name that visitors see. They learn nothing about the directories above it.
    pub fn name(&self) -> &[u8] {
        types::path_components(&self.path).next_back().unwrap_or(b"Files".as_slice())
    }
}

/// Returns an administrator's authority.
pub const fn unconfined() -> Subject {
    Subject {
        root: Lin::ROOT,
        read_only: true,
        credentials: Credentials::ROOT,
        principal: None,
        skips_ancestors: false,
    }
}

/// Returns the time. A node whose clock is slow must not serve links that the cluster has seen expire.
pub fn current_time(view: &View, clock: &Clock) -> Timestamp {
    control::wall_time(clock).max(view.state_time())
}

/// Turns a rejection, such as a missing inode or a lack of permission, into `None`.
pub fn unless_rejected<T>(result: Result<T, Failure>) -> Result<Option<T>, StoreError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(Failure::Rejected(_)) => Ok(None),
        Err(Failure::Store(error)) => Err(error),
    }
}
