//! The read path: open a repository, read its head, then read one backup. A type state enforces that order.
//!
//! This module also covers repository creation, pre-backup verification ([`preflight`]), rebuilding damaged runs
//! ([`rebuild`]) and SQL export ([`export`]).

pub(crate) mod backup;
mod export;
pub(crate) mod list;
mod locks;
mod moves;
mod open;
mod owner;
mod passphrases;
mod preflight;
mod rebuild;
mod stream;
pub(crate) mod verify;

pub use backup::Backup;
pub use list::{Listed, LostBackup, newest_commit};
pub use locks::{LockCheck, LockCursor, LockExtension, LockFailure, LockState, Weakening};
pub use open::{NewRepository, NewSite, Opened, Unlock};
pub use owner::{adopt, check_owner};
pub use passphrases::{NewPassphrase, StoredKey};
pub use preflight::Preflight;
pub use rebuild::{RebuildOptions, Rebuilt};
pub use stream::{FileRows, RowStream};

use std::sync::Arc;

use site::Site;
use types::RepositoryId;

use crate::mirror::{Damage, DamageLog};
use crate::tables::run::GroupCache;
use crate::{PrivateKey, WriterKeys};

/// A repository at a site. `S` is its state: [`Opened`] or [`Listed`].
#[derive(Clone, Debug)]
pub struct Repository<S = Listed> {
    pub(crate) shared: Arc<Shared>,
    pub(crate) state: S,
}

/// State shared by all views of a repository.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) site: Site,
    pub(crate) id: RepositoryId,
    pub(crate) keys: WriterKeys,
    pub(crate) private: Option<PrivateKey>,
    pub(crate) damage: DamageLog,
    /// Shared by all backups, so that memory does not grow with the number that are open.
    groups: Arc<GroupCache>,
}

impl<S> Repository<S> {
    /// Returns the repository ID.
    pub fn id(&self) -> RepositoryId {
        self.shared.id
    }

    /// Returns the damaged metadata that reads have skipped since the last call. Show it to the user.
    pub fn take_damage(&self) -> Vec<Damage> {
        self.shared.damage.take()
    }

    /// Returns the site.
    pub fn site(&self) -> &Site {
        &self.shared.site
    }

    /// Returns the writer keys.
    pub fn keys(&self) -> &WriterKeys {
        &self.shared.keys
    }

    /// Returns the private key, if the repository was opened with it.
    pub fn private_key(&self) -> Option<&PrivateKey> {
        self.shared.private.as_ref()
    }
}
