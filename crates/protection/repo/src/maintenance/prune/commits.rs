//! The commits at a site, dated by the store's clock, and which of them a sweep must keep readable.
//!
//! A node can write any commit with any time, but cannot backdate its upload. So nothing here trusts the newer commits
//! to say what the older ones need.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use site::Site;
use types::{Epoch, Timestamp};

use super::SweepOptions;
use crate::error::unless_damaged;
use crate::names::{COMMITS_PREFIX, MANIFESTS_PREFIX, Name};
use crate::repository::Shared;
use crate::requests::{REQUESTS_MAX, list_all};
use crate::{Commit, CommitKind, Head, Manifest, ParentReference, Repository, Result, mirror};

/// The authentic commits, newest first.
pub(super) struct Commits<'a> {
    pub(super) shared: &'a Arc<Shared>,
    options: SweepOptions,
    dated: Vec<Dated>,
    /// A commit with two copies that neither authenticates nor is the parent of one that does. The keys in use may not
    /// be the repository's, and then nothing that seems unreferenced is.
    pub(super) foreign: Option<String>,
}

struct Dated {
    commit: Commit,
    reference: ParentReference,
    /// When the last copy of it or its manifest was stored.
    stored: Timestamp,
}

#[derive(Clone, Copy, Default)]
struct Upload {
    copies: u8,
    /// Of the later copy, in seconds.
    modified: Option<i64>,
}

async fn uploads(site: &Site, prefix: &str) -> Result<BTreeMap<String, Upload>> {
    let mut uploads = BTreeMap::<String, Upload>::new();
    for prefix in mirror::names(prefix) {
        let mut objects = list_all(site, prefix, site.page_max());
        while let Some(object) = objects.try_next().await? {
            let Some(name) = Name::of_copy(&object.name) else { continue };
            let upload = uploads.entry(name.to_string()).or_default();
            upload.copies += 1;
            upload.modified = upload.modified.max(object.modified);
        }
    }
    Ok(uploads)
}

impl<'a> Commits<'a> {
    pub async fn read(shared: &'a Arc<Shared>, options: SweepOptions) -> Result<Self> {
        let Shared { site, id, keys, .. } = &**shared;
        let names = uploads(site, COMMITS_PREFIX).await?;
        let manifests = uploads(site, MANIFESTS_PREFIX).await?;
        // This has a damage log of its own: a commit that an interrupted sweep left with one copy is not damage.
        let unlogged = &Repository::with_keys(site, *id, keys);
        let read = |(name, upload): (String, Upload)| async move {
            let result = Commit::read(&unlogged.shared, &name).await;
            (name, upload, result)
        };
        let mut reads = stream::iter(names).map(read).buffered(REQUESTS_MAX).boxed();
        let mut dated = Vec::new();
        let mut unreadable = BTreeSet::new();
        while let Some((name, upload, result)) = reads.next().await {
            let (commit, reference) = match result {
                Ok(read) => read,
                Err(error) if error.is_damage() => {
                    unreadable.extend((upload.copies > 1 && !error.is_missing()).then_some(name));
                    continue;
                }
                Err(error) => return Err(error),
            };
            let manifest = manifests.get(&commit.manifest.name().to_string()).and_then(|upload| upload.modified);
            // Stores report whole seconds.
            let end_of = |seconds: i64| Timestamp { seconds: seconds.saturating_add(1), nanoseconds: 0 };
            let stored = upload.modified.max(manifest).map_or(commit.time, end_of);
            dated.push(Dated { commit, reference, stored });
        }
        for parent in dated.iter().filter_map(|dated| dated.commit.parent.as_ref()) {
            unreadable.remove(&parent.name().to_string());
        }
        Ok(Self { shared, options, dated, foreign: unreadable.pop_first() })
    }

    /// Returns the newest prune commit whose grace period is over, unless an earlier sweep has deleted it. It is in the
    /// chain that was the newest when the grace period began.
    pub async fn due_prune(&self, head: &Head) -> Result<Option<Head>> {
        let mut next = if self.options.grace.is_zero() {
            head.last_prune()
        } else {
            self.dated.iter().find(|dated| self.options.has_grace_passed(dated.stored)).and_then(Dated::last_prune)
        };
        // Parents are older, so one pass finds them all.
        for dated in &self.dated {
            if next != Some(&dated.reference) {
                continue;
            }
            if self.options.has_grace_passed(dated.commit.time) {
                return dated.head(self.shared).await;
            }
            next = dated.commit.previous_prune.as_ref();
        }
        Ok(None)
    }

    /// Passes to `keep` each commit that was the head within the grace period, and each that lists something which
    /// `head` has dropped before the end of its soft-delete period. The commit that superseded it comes with it, because
    /// later sweeps need its date.
    pub async fn visit_protected(&self, head: &Head, mut keep: impl FnMut(&Head, Option<Name>) + Send) -> Result<()> {
        // The caller's clock may be ahead, but the store's has at least reached its last upload.
        let store_time = self.dated.iter().map(|dated| dated.stored).max().unwrap_or_default();
        let remaining = Remaining::of(&head.manifest);
        let mut reads = Vec::new();
        let successors = std::iter::once(None).chain(self.dated.iter().map(Some));
        for (dated, successor) in self.dated.iter().zip(successors) {
            let superseded = successor.map_or(store_time, |successor| successor.stored.max(dated.stored));
            let is_in_grace = successor.is_none() || !self.options.has_grace_passed(superseded);
            let may_be_protected = is_in_grace || superseded.plus(dated.commit.soft_delete) > store_time;
            if may_be_protected && dated.reference != head.reference {
                let successor = successor.map(|successor| successor.commit.name());
                reads.push(async move { (dated.head(self.shared).await, is_in_grace, superseded, successor) }.boxed());
            }
        }
        let mut reads = stream::iter(reads).buffered(REQUESTS_MAX);
        while let Some((older, is_in_grace, superseded, successor)) = reads.next().await {
            let Some(older) = older? else { continue };
            if is_in_grace || remaining.purge_time(&older.manifest, superseded) > Some(store_time) {
                keep(&older, successor);
            }
        }
        Ok(())
    }
}

impl Dated {
    fn last_prune(&self) -> Option<&ParentReference> {
        if self.commit.kind == CommitKind::Prune { Some(&self.reference) } else { self.commit.previous_prune.as_ref() }
    }

    /// Returns `None` if its manifest is damaged or gone.
    async fn head(&self, shared: &Shared) -> Result<Option<Head>> {
        unless_damaged(Box::pin(Head::of_commit(shared, (self.commit.clone(), self.reference.clone()))).await)
    }
}

/// The backups and journals that the head still lists.
struct Remaining {
    backups: BTreeSet<Epoch>,
    anchors: BTreeSet<Epoch>,
}

impl Remaining {
    fn of(manifest: &Manifest) -> Self {
        Self { backups: manifest.backups.iter().map(|backup| backup.epoch).collect(), anchors: manifest.anchors() }
    }

    /// Returns until when an older manifest protects what is missing here. What it does not list as deleted was deleted
    /// no earlier than it was `superseded`.
    fn purge_time(&self, older: &Manifest, superseded: Timestamp) -> Option<Timestamp> {
        let Self { backups, anchors } = Self::of(older);
        let soft_delete = &older.soft_delete;
        let of_backups = backups.difference(&self.backups).map(|epoch| soft_delete.backups.get(epoch));
        let journals = anchors.difference(&self.anchors).filter(|epoch| self.backups.contains(epoch));
        let deletions = of_backups.chain(journals.map(|epoch| soft_delete.journals.get(epoch)));
        deletions.map(|known| known.copied().unwrap_or_else(|| soft_delete.deletion_at(superseded)).purge_time()).max()
    }
}
