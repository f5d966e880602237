//! Reading an unfinished backup.
//!
//! Each of its epochs has described some inodes as of another snapshot. Their rows are merged side by side, and a reader takes
//! each inode, with its names and extents, from the newest epoch that has completed it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use types::{Epoch, FileKind, Incarnation, Lin};

use super::{Checkpoint, Footers, read_last};
use crate::journal::{OVERLAY_EPOCH, Overlay};
use crate::names::{Name, Writer};
use crate::tables::rows::{InodeRow, Row, Version};
use crate::write::coalesce::{ObjectList, coalesce_list};
use crate::{
    Backup, BackupInfo, CoalesceContext, CoalesceOptions, Head, ObjectSummary, RebuildOptions, RepoError, Repository,
    Result, RunReference, Table,
};

/// The epoch from which an unfinished backup takes each inode.
#[derive(Debug)]
pub(crate) struct EpochChoice {
    base: Option<Epoch>,
    /// The epoch of the inodes from each LIN up to the next. `None` leaves them as in the base.
    ranges: BTreeMap<Lin, Option<Epoch>>,
}

impl Repository {
    /// Returns the unfinished backups that no later one has superseded, newest first. A policy has one for each of its attempts
    /// and snapshots.
    #[runtime::boxed]
    pub async fn unfinished_backups(&self) -> Result<Vec<BackupInfo>> {
        let backups = &self.manifest().backups;
        let mut unfinished = Vec::from_iter(self.checkpoints().await?.into_values().rev().map(|last| last.backup));
        unfinished.retain(|own| {
            let mut related = backups.iter().filter(|backup| backup.policy == own.policy || backup.set == own.set);
            let has_base = own.base.is_none_or(|base| backups.iter().any(|backup| backup.epoch == base));
            has_base && related.all(|backup| backup.number <= own.number)
        });
        Ok(unfinished)
    }

    /// Returns a view whose only backup is this unfinished one, completed from the earlier ones of the same set and base.
    /// `options.dir` must not exist; it is removed with the last reader.
    ///
    /// # Errors
    /// [`RepoError::NoBackup`], a footer has no intact copy, a site request failed, or the directory is unusable.
    #[runtime::boxed]
    pub async fn open_unfinished(&self, mut info: BackupInfo, options: &RebuildOptions) -> Result<Self> {
        let BackupInfo { set, base, epoch, .. } = info;
        let mut checkpoints = self.checkpoints().await?;
        let objects =
            checkpoints.values().flat_map(|last| &last.objects).map(|object| (object.writer, *object)).collect();
        checkpoints.retain(|other, last| *other <= epoch && last.backup.set == set && last.backup.base == base);
        let last = checkpoints.get(&epoch).and_then(|last| Name::of_copy(&last.backup.commit)?.writer());
        let last = last.ok_or(RepoError::NoBackup { epoch, set })?;
        let mut overlay = Overlay::create(None, options).await?;
        let dir = options.dir.join("merge");
        let context = options.context(self, &dir);
        let listed = Box::pin(merge_inputs(context, &checkpoints, objects)).await?;
        // Row groups are cached by the name of their run.
        let writer = Writer { incarnation: Incarnation(options.seed.u64()), ..last };
        let merge = coalesce_list(context, &overlay.site, writer, 0, listed, CoalesceOptions::default());
        overlay.runs = Box::pin(merge).await?.runs;
        let first_head = checkpoints.values().map(|last| last.backup.number).min().unwrap_or(info.number);
        overlay.former_objects = Box::pin(self.objects_pruned_after(first_head)).await?;

        let overlay = Arc::new(overlay);
        let view = self.clone().with_backups(vec![info.clone()]).with_overlay(Arc::clone(&overlay), info.clone());
        let choice = Box::pin(EpochChoice::of(&view.at(set, epoch)?, &checkpoints)).await?;
        let base = self.manifest().backups.iter().find(|backup| Some(backup.epoch) == base);
        info.unreadable = base.map(|base| base.unreadable.clone()).unwrap_or_default();
        info.unreadable.retain(|lin| choice.epoch_of(*lin).is_none());
        overlay.choice.get_or_init(|| Arc::new(choice));
        Ok(view.with_backups(vec![info]))
    }

    /// Returns the runs of `objects` that prunes have replaced after the commit `number`. An unfinished backup may have
    /// deduplicated against any of their objects, and none is swept while its checkpoints count.
    async fn objects_pruned_after(&self, number: u64) -> Result<Vec<RunReference>> {
        let mut runs = Vec::new();
        let mut pruned = self.manifest().pruned;
        while let Some(prune) = pruned.filter(|prune| *prune > number) {
            let before = match Repository::with_keys(self.site(), self.id(), self.keys()).list_at(prune - 1).await {
                Err(RepoError::NoCommit { .. }) => break,
                before => before?,
            };
            for run in before.manifest().runs.iter().filter(|run| run.table == Table::Objects) {
                if !runs.contains(run) && !self.manifest().runs.contains(run) {
                    runs.push(*run);
                }
            }
            pruned = before.manifest().pruned.filter(|earlier| *earlier < prune);
        }
        Ok(runs)
    }

    /// Reads the last checkpoints of the epochs that are neither committed nor released by a prune.
    async fn checkpoints(&self) -> Result<BTreeMap<Epoch, Checkpoint>> {
        let pruned = self.head_state().and_then(Head::last_prune).map(|prune| prune.writer);
        let committed: BTreeSet<_> = self.manifest().backups.iter().map(|backup| backup.epoch).collect();
        read_last(&self.shared, pruned, |writer| Some(writer) > pruned && !committed.contains(&writer.epoch)).await
    }
}

/// Returns the objects and rows of `checkpoints`, and those others of the `known` objects that they reference.
async fn merge_inputs(
    context: CoalesceContext<'_>,
    checkpoints: &BTreeMap<Epoch, Checkpoint>,
    known: BTreeMap<Writer, ObjectSummary>,
) -> Result<ObjectList> {
    let footers = Footers::list(context.site, &Vec::from_iter(known.values().copied())).await?;
    let mut objects: Vec<_> = checkpoints.values().flat_map(Checkpoint::own_objects).copied().collect();
    let resumed = footers.references(context, &objects).await?;
    let resumed = &resumed - &objects.iter().map(|object| object.writer).collect::<BTreeSet<_>>();
    objects.extend(resumed.iter().filter_map(|writer| known.get(writer)));
    let mut listed = ObjectList::in_order(OVERLAY_EPOCH, objects)?;
    listed.referenced = resumed;
    listed.footers = footers;
    listed.checkpoints = checkpoints.values().cloned().collect();
    Ok(listed)
}

impl EpochChoice {
    /// Scans a view that has the rows of all epochs. A deletion is never chosen, because the file may have been replaced by one
    /// that is not uploaded yet.
    async fn of(all: &Backup, checkpoints: &BTreeMap<Epoch, Checkpoint>) -> Result<Self> {
        let mut choice = Self { base: all.info().base, ranges: BTreeMap::new() };
        let mut inodes = all.inodes().await?;
        while let Some(versions) = inodes.next_versions().await? {
            let mut chosen = None;
            for row in &versions {
                if let Some(checkpoint) = checkpoints.get(&row.from).filter(|_| !row.is_removal())
                    && (!checkpoint.backup.unreadable.contains(&row.lin) || is_whole(all, row).await?)
                {
                    chosen = Some(row.from);
                }
            }
            let change = versions.first().filter(|row| choice.epoch_of(row.lin) != chosen);
            choice.ranges.extend(change.map(|row| (row.lin, chosen)));
        }
        Ok(choice)
    }

    fn epoch_of(&self, lin: Lin) -> Option<Epoch> {
        *self.ranges.range(..=lin).next_back()?.1
    }

    /// Returns whether a row counts. `replaced` is the version of its key that counts so far.
    pub(crate) fn includes<R: Version>(&self, row: &R, replaced: Option<&R>) -> bool {
        let from = Some(Row::from(row));
        from <= self.base || row.subject().or_else(|| replaced?.subject()).is_some_and(|lin| self.epoch_of(lin) == from)
    }
}

/// Returns whether an inode of an unfinished unit has all its rows: if it is a directory, which the checkpoint completes, or the
/// extents of its epoch cover it. Names precede extents. A gap may be a hole or a row that is yet to come.
async fn is_whole(all: &Backup, row: &InodeRow) -> Result<bool> {
    let Some(inode) = row.inode.as_ref().filter(|inode| inode.kind != FileKind::Directory) else { return Ok(true) };
    let mut covered = 0_u64;
    let mut extents = all.extents_of(row.lin).await?;
    while let Some(versions) = extents.next_versions().await? {
        match versions.iter().rfind(|version| version.from == row.from || Some(version.from) <= all.info().base) {
            // An extent of the base may be outdated.
            Some(version) if version.from != row.from && !version.is_removal() => return Ok(false),
            Some(version) => covered += version.extent.map_or(0, |extent| u64::from(extent.length)),
            None => {}
        }
    }
    Ok(covered > 0 && covered == inode.size)
}
