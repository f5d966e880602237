//! Sends the deletions of one sweep, and stops if the credentials may not delete.

use futures::lock::Mutex;
use site::{Site, SiteError};
use types::ErrorKind;

/// No data object has this name. A store that refuses to delete it does so because of the credentials, and not because it
/// protects single objects in a way that it does not show, as Azure and Google do.
const ABSENT_NAME: &str = "objects/absent";

/// What becomes of an unreferenced object.
pub(super) enum Outcome {
    Deleted,
    Waiting,
    Deferred(String),
}

/// The deletion which has shown that the credentials may not delete.
#[derive(Clone)]
pub(super) struct Refusal {
    pub name: String,
    pub reason: String,
}

enum Permission {
    Unknown,
    Granted,
    Refused(Refusal),
}

pub(super) struct Deleter<'a> {
    site: &'a Site,
    /// Locked during the first deletion, so that the others wait for its result.
    permission: Mutex<Permission>,
}

impl<'a> Deleter<'a> {
    pub fn new(site: &'a Site) -> Self {
        Self { site, permission: Mutex::new(Permission::Unknown) }
    }

    pub async fn refusal(&self) -> Option<Refusal> {
        match &*self.permission.lock().await {
            Permission::Refused(refusal) => Some(refusal.clone()),
            Permission::Unknown | Permission::Granted => None,
        }
    }

    /// Deletes an object, unless it is locked.
    pub async fn delete(&self, name: &str) -> Result<Outcome, SiteError> {
        if let Some(refusal) = self.refusal().await {
            return Ok(Outcome::Deferred(refusal.reason));
        }
        if let Some(reason) = denial(self.site.check_unlocked(name).await)? {
            return Ok(Outcome::Deferred(reason));
        }
        Ok(self.delete_unlocked(name).await?.map_or(Outcome::Deleted, Outcome::Deferred))
    }

    /// Returns why the object stays, if it does.
    async fn delete_unlocked(&self, name: &str) -> Result<Option<String>, SiteError> {
        let store = self.site.backend();
        let mut permission = self.permission.lock().await;
        match &*permission {
            Permission::Refused(refusal) => Ok(Some(refusal.reason.clone())),
            Permission::Granted => {
                drop(permission);
                denial(store.delete(name).await)
            }
            Permission::Unknown => {
                let denied = denial(store.delete(name).await)?;
                let is_general = denied.is_some() && denial(store.delete(ABSENT_NAME).await)?.is_some();
                let refusal =
                    denied.clone().filter(|_| is_general).map(|reason| Refusal { name: name.to_owned(), reason });
                *permission = refusal.map_or(Permission::Granted, Permission::Refused);
                Ok(denied)
            }
        }
    }
}

/// Separates the reason of a denial from other errors.
fn denial(result: Result<(), SiteError>) -> Result<Option<String>, SiteError> {
    match result {
        Err(error) if error.kind() == ErrorKind::Denied => Ok(Some(error.to_string())),
        result => result.map(|()| None),
    }
}
