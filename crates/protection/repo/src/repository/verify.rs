//! Verifies both copies of metadata objects: when opening, in a check, and before a backup.

use bytes::Bytes;
use futures::FutureExt;
use site::{Operation, Site, SiteError};
use types::ErrorKind;

use super::Shared;
use super::open::Headers;
use crate::error::{unless_damaged, verify_hash};
use crate::mirror::{self, Copies};
use crate::names::{KEYS_PREFIX, OWNER_PREFIX};
use crate::requests::try_all;
use crate::{Bootstrap, Commit, JournalEntry, KeyObject, OwnerObject, ParentReference, RepoError, Result};

/// Verifies objects and records failures in the repository's damage log.
#[derive(Clone, Copy)]
pub(crate) struct Verifier<'a> {
    shared: &'a Shared,
    repairs: Repairs,
}

/// The copies that a verifier rewrites from the intact one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Repairs {
    Nothing,
    Missing,
    MissingAndCorrupt,
}

/// Fetches every object under a prefix, newest first.
pub(crate) async fn fetch_series(site: &Site, prefix: &str) -> Result<Vec<Copies>> {
    let names = mirror::list(site, prefix).await?.into_keys();
    try_all(names.map(|name| Copies::fetch(site, name).map(Ok)).collect()).await
}

impl<'a> Verifier<'a> {
    pub(crate) const fn read_only(shared: &'a Shared) -> Self {
        Self { shared, repairs: Repairs::Nothing }
    }

    /// Also uploads a missing copy from the intact one. A damaged copy stays, since backups never overwrite or delete.
    pub(crate) const fn repairing(shared: &'a Shared) -> Self {
        Self { shared, repairs: Repairs::Missing }
    }

    /// Also replaces a corrupt copy, if the site's credentials may delete it.
    pub(crate) const fn replacing(shared: &'a Shared) -> Self {
        Self { shared, repairs: Repairs::MissingAndCorrupt }
    }

    /// Verifies bootstrap, key objects and owner objects. Fails only if the site does.
    pub(crate) async fn headers(self) -> Result<()> {
        let (headers, _) = futures::try_join!(Headers::fetch(&self.shared.site), self.owners())?;
        unless_damaged(self.bootstrap(headers.bootstrap).await)?;
        self.keys(headers.keys).await.map(drop)
    }

    pub(crate) async fn bootstrap(self, copies: Copies) -> Result<()> {
        self.verify(copies, |_, bytes| Bootstrap::new(self.shared.id).verify(bytes)).await
    }

    /// Returns whether any key object is intact.
    pub(crate) async fn keys(self, objects: Vec<Copies>) -> Result<bool> {
        let decode = |name: &str, bytes: &Bytes| {
            let object = KeyObject::decode(name, bytes)?;
            let is_ours =
                object.repository() == self.shared.id && *object.data_public_key() == self.shared.keys.data_public;
            if is_ours { Ok(()) } else { Err(RepoError::damaged(name, "holds the key of another repository")) }
        };
        let none = "no key object is intact, so only the recovery kit opens this repository";
        Ok(!self.series(KEYS_PREFIX, none, objects, decode).await?.is_empty())
    }

    /// Returns the intact owner objects, newest first.
    pub(crate) async fn owners(self) -> Result<Vec<OwnerObject>> {
        let objects = fetch_series(&self.shared.site, OWNER_PREFIX).await?;
        let decode = |name: &str, bytes: &Bytes| OwnerObject::decode(name, bytes, self.shared.id);
        self.series(OWNER_PREFIX, "no owner object is intact", objects, decode).await
    }

    pub(crate) async fn commit(self, name: String) -> Result<(Commit, ParentReference)> {
        let copies = Copies::fetch(&self.shared.site, name).await;
        self.verify(copies, |name, bytes| Commit::open_as_parent(self.shared, name, bytes)).await
    }

    pub(crate) async fn journal_entry(self, name: String) -> Result<crate::journal::OpenedEntry> {
        let copies = Copies::fetch(&self.shared.site, name).await;
        self.verify(copies, |name, bytes| JournalEntry::open(self.shared, name, bytes)).await
    }

    /// Verifies a run, a manifest or a state against its BLAKE3.
    pub(crate) async fn hashed(self, name: String, hash: [u8; 32]) -> Result<()> {
        self.verify(Copies::fetch(&self.shared.site, name).await, |name, bytes| verify_hash(name, bytes, hash)).await
    }

    /// Returns the intact objects of a series; if there are none, records `none` for its prefix.
    async fn series<T>(
        self,
        prefix: &str,
        none: &'static str,
        objects: Vec<Copies>,
        decode: impl Fn(&str, &Bytes) -> Result<T>,
    ) -> Result<Vec<T>> {
        let mut intact = Vec::new();
        for copies in objects {
            let name = copies.name.clone();
            match self.verify(copies, &decode).await {
                // For example a stray file that only its owner may read.
                Err(error) if error.kind() == ErrorKind::Denied => self.shared.damage.record(&name, &error, false),
                result => intact.extend(unless_damaged(result)?),
            }
        }
        if intact.is_empty() {
            self.shared.damage.record(prefix, &RepoError::damaged(prefix, none), false);
        }
        Ok(intact)
    }

    async fn verify<T>(self, copies: Copies, decode: impl Fn(&str, &Bytes) -> Result<T>) -> Result<T> {
        let Shared { site, damage, .. } = self.shared;
        let missing = copies.missing().filter(|_| self.repairs != Repairs::Nothing);
        let replaces = self.repairs == Repairs::MissingAndCorrupt;
        let corrupt = if replaces { copies.corrupt(|bytes| decode(&copies.name, bytes).is_ok()) } else { None };
        let (value, bytes) = copies.verify(damage, |name, bytes| Ok((decode(name, bytes)?, bytes.clone())))?;
        // If the upload fails, the copy stays recorded as missing and the next backup tries again.
        if let Some(name) = corrupt {
            match site.replace(&name, bytes).await {
                Ok(_) => damage.mark_repaired(&name),
                Err(SiteError::Request { operation: Operation::Delete, kind: ErrorKind::Denied, .. }) => {
                    damage.mark_undeletable(&name);
                }
                Err(_) => {}
            }
        } else if let Some(name) = missing
            && site.put_same(&name, bytes).await.is_ok()
        {
            damage.mark_repaired(&name);
        }
        Ok(value)
    }
}
