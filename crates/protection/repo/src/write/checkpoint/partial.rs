//! Reading an unfinished backup.

use std::collections::BTreeSet;
use std::sync::Arc;

use types::{Epoch, FileKind, Incarnation, Lin, SetId};

use super::{Frontier, Index, read_all};
use crate::journal::{OVERLAY_EPOCH, Overlay};
use crate::names::{Name, Writer};
use crate::write::coalesce::{ObjectList, coalesce_list};
use crate::{Backup, BackupInfo, CoalesceOptions, Head, Listed, RebuildOptions, RepoError, Repository};

/// The checkpoints that no backup has superseded.
#[derive(Debug)]
pub struct Checkpoints(Index);

impl Repository<Listed> {
    /// Reads the checkpoints of the unfinished backups.
    #[runtime::boxed]
    pub async fn checkpoints(&self) -> Result<Checkpoints, RepoError> {
        let backups = &self.manifest().backups;
        let committed: BTreeSet<_> =
            backups.iter().filter_map(|backup| Some(backup.commit.parse::<Name>().ok()?.writer()?.backup())).collect();
        let pruned = self.head_state().and_then(Head::last_prune).map(|prune| prune.writer);
        let is_wanted = |writer: &Writer| Some(*writer) > pruned && !committed.contains(&writer.backup());
        let mut index = Index::of(read_all(self, pruned, is_wanted).await?).await?;
        for (checkpoint, mut frontier) in std::mem::take(&mut index.frontiers) {
            let Frontier { backup: own, bytes_done, bytes_left, .. } = &frontier;
            let is_later = |backup: &BackupInfo| {
                backup.number > own.number && (backup.policy == own.policy || backup.set == own.set)
            };
            // After an interruption or a fresh snapshot, a job needs some time to get back to where it was.
            let previous = index.frontiers.iter().rfind(|(_, previous)| previous.backup.policy == own.policy);
            let is_behind = previous
                .is_some_and(|(_, previous)| previous.bytes_done > *bytes_done && previous.bytes_left < *bytes_left);
            if !is_behind && !backups.iter().any(is_later) {
                frontier.backup.commit = Name::Checkpoint(checkpoint).to_string();
                index.frontiers.push((checkpoint, frontier));
            }
        }
        Ok(Checkpoints(index))
    }
}

impl Checkpoints {
    /// Returns the unfinished backups, newest first. A policy has one for each of its attempts and snapshots.
    pub fn backups(&self) -> Vec<BackupInfo> {
        self.0.frontiers.iter().rev().map(|(_, frontier)| frontier.backup.clone()).collect()
    }

    /// Returns a view of `repository` whose only backup is the unfinished one with this number. Files that are only partly
    /// uploaded count as unreadable. `options.dir` must not exist; it is removed with the last reader.
    ///
    /// # Errors
    /// [`RepoError::NoBackup`], a footer has no intact copy, a site request failed, or the directory is unusable.
    #[runtime::boxed]
    pub async fn open(
        &self,
        repository: &Repository<Listed>,
        epoch: Epoch,
        options: &RebuildOptions,
    ) -> Result<Repository<Listed>, RepoError> {
        let found = self.0.frontiers.iter().rfind(|(checkpoint, _)| checkpoint.epoch == epoch);
        let (checkpoint, frontier) = found.ok_or(RepoError::NoBackup { epoch, set: SetId(0) })?;
        let mut overlay = Overlay::create(None, options).await?;
        let dir = options.dir.join("merge");
        let context = options.context(repository, &dir);
        let footers = self.0.footers.clone();
        let mut objects = self.0.objects_of(*checkpoint);
        let resumed = Box::pin(footers.references(context, &objects)).await?;
        objects.extend(resumed.iter().filter_map(|writer| footers.0.get(writer)).map(|(summary, _)| *summary));
        let mut listed = ObjectList::in_order(OVERLAY_EPOCH, objects)?;
        (listed.referenced, listed.footers, listed.frontier) = (resumed, footers, frontier.clone());
        // Row groups are cached by the name of their run.
        let writer = Writer { incarnation: Incarnation(options.seed.u64()), ..*checkpoint };
        overlay.runs =
            Box::pin(coalesce_list(context, &overlay.site, writer, 1, listed, CoalesceOptions::default())).await?.runs;

        let mut info = frontier.backup.clone();
        let repository =
            repository.clone().with_backups(vec![info.clone()]).with_overlay(Arc::new(overlay), info.clone());
        let backup = repository.at(info.set, epoch)?;
        for lin in &frontier.backup.unreadable {
            if !may_lack_data(&backup, *lin).await? {
                info.unreadable.remove(lin);
            }
        }
        Ok(repository.with_backups(vec![info]))
    }
}

/// Returns whether an inode is a file that the backup's own rows do not cover. A gap may be a hole or a row that is yet to
/// come, and a row of the base may be outdated.
async fn may_lack_data(backup: &Backup, lin: Lin) -> Result<bool, RepoError> {
    let Some(row) = backup.inode(lin).await? else { return Ok(false) };
    let Some(file) = row.inode.filter(|inode| inode.kind == FileKind::File) else { return Ok(false) };
    let mut oldest = row.from;
    let mut covered = 0_u64;
    let mut extents = backup.extents_of(lin).await?;
    while let Some(row) = extents.next().await? {
        oldest = oldest.min(row.from);
        covered = covered.saturating_add(row.extent.map_or(0, |extent| extent.length.into()));
    }
    Ok(oldest < backup.info().epoch || covered != file.size)
}
