//! A third copy of a commit and its manifests, which the cluster that wrote them keeps
//! (docs/protocols/protection-repository.md#lost-head).

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use site::{Site, SiteError};
use types::CommitTicket;

use crate::format::metadata::manifest::StoredManifest;
use crate::names::TABLES_PREFIX;
use crate::{Commit, Head, ManifestReference, Opened, Repository, Result, mirror};

/// Larger manifests are left out. This many bytes list several thousand backups.
const MANIFEST_LENGTH_MAX: usize = 1 << 20;

/// Sealed objects in base64, by name. They are authenticated when they are read, like the copies at the site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeadCopy(BTreeMap<String, String>);

/// What [`HeadCopy::upload`] does about a corrupt copy at the site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Corrupt {
    /// Leaves it, since backups never delete.
    Keep,
    /// Deletes it first, if the site allows that.
    Replace,
}

impl HeadCopy {
    /// Copies a prepared commit, and downloads its manifests.
    pub async fn of(repository: &Repository<Opened>, ticket: &CommitTicket) -> Result<Self> {
        let shared = &repository.shared;
        let (commit, _) = Commit::open_as_parent(shared, &ticket.commit.name, &ticket.bytes)?;
        let mut copy = Self::default();
        copy.0.insert(ticket.commit.name.clone(), BASE64_STANDARD.encode(&ticket.bytes));
        let (stored, bytes) = StoredManifest::read(shared, commit.manifest).await?;
        copy.add_manifest(commit.manifest, &bytes);
        if let Some(checkpoint) = stored.checkpoint {
            copy.add_manifest(checkpoint, &StoredManifest::read(shared, checkpoint).await?.1);
        }
        Ok(copy)
    }

    fn add_manifest(&mut self, reference: ManifestReference, bytes: &[u8]) {
        if bytes.len() <= MANIFEST_LENGTH_MAX {
            self.0.insert(reference.name().to_string(), BASE64_STANDARD.encode(bytes));
        }
    }

    pub(crate) fn get(&self, name: &str) -> Option<Bytes> {
        BASE64_STANDARD.decode(self.0.get(name)?).ok().map(Bytes::from)
    }

    /// Opens the commit `name`. Returns `None` if this is a copy of another commit, or if the site lacks one of its runs: the
    /// commit would then hide an older one whose backups may still be complete.
    pub async fn open(&self, repository: &Repository<Opened>, name: &str) -> Result<Option<Head>> {
        let shared = &repository.shared;
        let Some(bytes) = self.get(name) else { return Ok(None) };
        let opened = Commit::open_as_parent(shared, name, &bytes)?;
        let head = Head::with_copy(shared, opened, self).await?;
        let listed = mirror::list(&shared.site, TABLES_PREFIX).await?;
        let has_runs = head.manifest.runs.iter().all(|run| listed.contains_key(&run.name().to_string()));
        Ok(has_runs.then(|| head.without_checkpoint()))
    }

    /// Uploads the copies that the site lacks. Returns the errors of those that it could not store.
    pub async fn upload(&self, site: &Site, corrupt: Corrupt) -> Vec<SiteError> {
        let mut errors = Vec::new();
        // Manifests sort after commits, and must exist before them.
        for name in self.0.keys().rev() {
            let Some(bytes) = self.get(name) else { continue };
            for copy in mirror::names(name) {
                errors.extend(put(site, &copy, bytes.clone(), corrupt).await.err());
            }
        }
        errors
    }
}

async fn put(site: &Site, name: &str, bytes: Bytes, corrupt: Corrupt) -> Result<(), SiteError> {
    match site.put_same(name, bytes.clone()).await {
        Err(SiteError::Different { .. }) if corrupt == Corrupt::Replace => site.replace(name, bytes).await.map(drop),
        result => result.map(drop),
    }
}
