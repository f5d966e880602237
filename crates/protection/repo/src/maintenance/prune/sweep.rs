//! The sweep phase: the only code that deletes from a repository.
//!
//! A prune commit is written while no backup runs, so every writer that sorts before its own has finished. What such a
//! writer left and the commit does not reference, no later commit can reference either: expired data, superseded runs,
//! manifests and commits, and the leftovers of failed jobs. The sweep therefore needs no lock and no cluster, and can be
//! interrupted or repeated at any time. The grace period protects readers that opened an older commit, and leaves time
//! to notice a forged one.
//!
//! Only [`Repository::sweep_without_commit`], for a full site, needs the lock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use site::SiteError;
use types::{Epoch, Timestamp};

use super::Amount;
use super::commits::Commits;
use super::deleter::{Deleter, Outcome, Refusal};
use crate::error::unless_damaged;
use crate::names::{MIRROR_PREFIX, Name};
use crate::repository::Shared;
use crate::repository::backup::RunSet;
use crate::requests::{REQUESTS_MAX, list_all};
use crate::{Head, ManifestReference, ObjectRow, Opened, Repository, Result, RunReference, Table, Writer};

/// Options for [`Repository::sweep`].
#[derive(Clone, Copy, Debug)]
pub struct SweepOptions {
    /// How long ago a prune commit must have released an object.
    pub grace: Duration,
    /// The current time.
    pub now: Timestamp,
    /// Whether to report without deleting.
    pub dry_run: bool,
}

impl SweepOptions {
    pub(super) fn has_grace_passed(self, since: Timestamp) -> bool {
        self.grace.is_zero() || since.plus(self.grace) <= self.now
    }
}

/// What became of the objects that the head does not reference. Both copies of an object count.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SweepReport {
    /// Deleted, or in a dry run due for deletion.
    pub deleted: Amount,
    /// Left for a later prune, because of the grace period or the soft-delete period.
    pub waiting: Amount,
    /// Left for a later prune, because the site does not allow deleting them.
    pub deferred: Amount,
    /// Why the first of these could not be deleted.
    pub deferral: Option<String>,
    /// The object that the credentials were not allowed to delete, if they may delete none. The others were not tried.
    pub refused: Option<String>,
    /// Whether the bucket keeps what was deleted, as noncurrent versions.
    pub is_versioned: bool,
}

/// Everything that a commit makes deletable.
struct Garbage {
    before: Writer,
    except: BTreeSet<Name>,
    /// The backups whose journals are retained. Those may still grow, so they are kept as a whole.
    anchors: BTreeSet<Epoch>,
    /// See [`Manifest::oldest_needed_interim`](crate::Manifest::oldest_needed_interim).
    interim_from: Option<Epoch>,
}

impl Garbage {
    async fn of(shared: &Arc<Shared>, head: &Head) -> Result<Self> {
        let except = referenced(shared, head).await?;
        let interim_from = head.manifest.oldest_needed_interim();
        Ok(Self { before: head.commit.writer, except, anchors: head.manifest.anchors(), interim_from })
    }

    /// Returns what the due prune commit has released, and no commit that is still protected references.
    async fn due(commits: &Commits<'_>, head: &Head) -> Result<Option<Self>> {
        let Some(prune) = commits.due_prune(head).await? else { return Ok(None) };
        let mut garbage = Self::of(commits.shared, &prune).await?;
        garbage.except_protected(commits, head).await?;
        Ok(Some(garbage))
    }

    /// Excepts what the protected commits reference.
    async fn except_protected(&mut self, commits: &Commits<'_>, head: &Head) -> Result<()> {
        // Most commits share most of their runs, so each is read once.
        let mut runs = BTreeMap::new();
        let keep = |older: &Head, successor: Option<Name>| {
            self.except.extend(successor);
            self.except.extend(metadata(older));
            self.anchors.extend(older.manifest.anchors());
            let objects = older.manifest.runs.iter().filter(|run| run.table == Table::Objects);
            runs.extend(objects.map(|run| ((run.name(), run.hash), *run)));
        };
        commits.visit_protected(head, keep).await?;
        for run in runs.into_values() {
            // An interrupted sweep with a shorter grace period may have deleted it.
            unless_damaged(add_objects(RunSet::new(commits.shared, vec![run]), &mut self.except).await)?;
        }
        Ok(())
    }

    fn contains(&self, name: &Name) -> bool {
        let is_retained = |writer: Writer| writer.is_journal() && self.anchors.contains(&writer.epoch);
        let is_needed = self.except.contains(name) || name.is_interim_from(self.interim_from);
        !is_needed && name.writer().is_some_and(|writer| writer < self.before && !is_retained(writer))
    }
}

impl Repository {
    /// Returns the objects that the head references, and the head itself. Readers also need the bootstrap and the keys.
    pub async fn referenced(&self) -> Result<BTreeSet<Name>> {
        let Some(head) = self.head_state() else { return Ok(BTreeSet::new()) };
        referenced(&self.shared, head).await
    }

    /// Deletes what prune commits older than the grace period have released, unless any commit within that period
    /// references it, or a backup that was dropped before the end of its soft-delete period.
    ///
    /// # Errors
    /// The table `objects` is damaged, or a site request failed for a reason other than a lock or a permission.
    pub async fn sweep(&self, options: SweepOptions) -> Result<SweepReport> {
        let mut report = SweepReport::default();
        let Some(head) = self.head_state() else { return Ok(report) };
        let site = self.site();
        let unreferenced = &Garbage::of(&self.shared, head).await?;
        let commits = &Box::pin(Commits::read(&self.shared, options)).await?;
        let due = &Box::pin(Garbage::due(commits, head)).await?;
        let deleter = &Deleter::new(site);
        let visit = |object: site::Listed| async move {
            let Some(name) = Name::of_copy(&object.name).filter(|name| unreferenced.contains(name)) else {
                return Ok::<_, SiteError>(None);
            };
            let is_due = due.as_ref().is_some_and(|due| due.contains(&name));
            let outcome = match &commits.foreign {
                _ if !is_due => Outcome::Waiting,
                Some(commit) => Outcome::Deferred(format!(
                    "{commit} does not authenticate, so what it needs is unknown: if it is a stray file, delete both copies"
                )),
                None if options.dry_run => Outcome::Deleted,
                None => deleter.delete(&object.name).await?,
            };
            Ok(Some((outcome, object.size)))
        };
        // Mirrors go first: readers would report a missing primary copy as damage.
        for prefix in [MIRROR_PREFIX, ""] {
            let is_mirror = !prefix.is_empty();
            let objects = list_all(site, prefix.to_owned(), site.page_max())
                .try_filter(move |object| std::future::ready(object.name.starts_with(MIRROR_PREFIX) == is_mirror));
            let mut outcomes = objects.map_ok(visit).try_buffer_unordered(REQUESTS_MAX).boxed();
            while let Some(outcome) = outcomes.try_next().await? {
                outcome.into_iter().for_each(|(outcome, size)| report.add(outcome, size));
            }
        }
        if let Some(Refusal { name, reason }) = deleter.refusal().await {
            report.refused = Some(name);
            report.deferral = Some(reason);
        }
        // The deletions have succeeded, whatever becomes of this request.
        report.is_versioned =
            report.deleted.objects > 0 && site.is_versioned(&head.commit.name().to_string()).await.unwrap_or(false);
        Ok(report)
    }
}

impl Repository<Opened> {
    /// Deletes without a prune commit, for which a full site has no space
    /// (docs/protocols/protection-repository.md#full-sites): the `unused` objects, upload objects that no commit has
    /// ever referenced, and what failed attempts of this prune have left.
    ///
    /// `heads` are the newest commit and then the prepared one, if they exist. `writer` is the prune's next name. No job
    /// that sorts before it may be running, except that of the prepared commit, and no later one may use those objects.
    pub async fn sweep_without_commit(
        &self,
        heads: &[Head],
        writer: Writer,
        unused: &BTreeSet<Writer>,
        options: SweepOptions,
    ) -> Result<Amount> {
        let commits = Box::pin(Commits::read(&self.shared, options)).await?;
        if commits.foreign.is_some() {
            return Ok(Amount::default());
        }
        let mut kept = BTreeSet::new();
        for head in heads {
            kept.append(&mut referenced(&self.shared, head).await?);
        }
        // Readers of older commits may need what that prune released.
        let pruned = heads.first().and_then(Head::last_prune).map(|prune| prune.writer);
        // The same goes for what was repacked while a backup was unfinished, which no prune commit has released yet.
        let mut garbage =
            Garbage { before: writer, except: BTreeSet::new(), anchors: BTreeSet::new(), interim_from: None };
        if let Some(head) = heads.first() {
            Box::pin(garbage.except_protected(&commits, head)).await?;
        }
        let is_own = |other: Writer| (other.generation, other.fence) == (writer.generation, writer.fence);
        let is_deletable = |name: Name| match name {
            Name::Object(other) if unused.contains(&other) => true,
            _ if kept.contains(&name) => false,
            Name::Object(other) => Some(other) > pruned && garbage.contains(&name) && !other.is_journal(),
            Name::Run { writer: other, .. } | Name::Manifest(other) => is_own(other),
            Name::Bootstrap
            | Name::Keys { .. }
            | Name::Owner { .. }
            | Name::Commit { .. }
            | Name::State(_)
            | Name::Journal(_)
            | Name::Checkpoint(_)
            | Name::Footer(_) => false,
        };
        let site = &self.shared.site;
        let deleter = &Deleter::new(site);
        let visit = |object: site::Listed| async move {
            Ok::<_, SiteError>((deleter.delete(&object.name).await?, object.size))
        };
        let objects = list_all(site, String::new(), site.page_max())
            .try_filter(|object| std::future::ready(Name::of_copy(&object.name).is_some_and(is_deletable)));
        let mut outcomes = objects.map_ok(visit).try_buffer_unordered(REQUESTS_MAX).boxed();
        let mut report = SweepReport::default();
        while let Some((outcome, size)) = outcomes.try_next().await? {
            report.add(outcome, size);
        }
        Ok(report.deleted)
    }
}

async fn referenced(shared: &Arc<Shared>, head: &Head) -> Result<BTreeSet<Name>> {
    let mut names = metadata(head);
    add_objects(RunSet::new(shared, head.manifest.runs.clone()), &mut names).await?;
    Ok(names)
}

/// Returns what a commit references, except upload objects.
fn metadata(head: &Head) -> BTreeSet<Name> {
    let mut names = BTreeSet::from([head.commit.name()]);
    names.extend(head.manifests().iter().map(ManifestReference::name));
    names.extend(head.manifest.runs.iter().map(RunReference::name));
    names.extend(head.manifest.backups.iter().filter_map(|backup| Some(Name::State(backup.state?.writer))));
    names
}

/// Adds the upload objects that `runs` list.
async fn add_objects(runs: RunSet, names: &mut BTreeSet<Name>) -> Result<()> {
    let mut objects = runs.scan::<ObjectRow>().await?;
    while let Some(object) = objects.next().await? {
        names.insert(Name::Object(object.writer));
    }
    Ok(())
}

impl SweepReport {
    fn add(&mut self, outcome: Outcome, size: u64) {
        match outcome {
            Outcome::Deleted => self.deleted.add(size),
            Outcome::Waiting => self.waiting.add(size),
            Outcome::Deferred(reason) => {
                self.deferred.add(size);
                self.deferral.get_or_insert(reason);
            }
        }
    }
}
