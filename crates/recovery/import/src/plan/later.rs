//! Applies the permissions that have been narrowed since a backup: in the cluster or, for a recovery to an earlier time, in the
//! newest backups. Memory grows with the directories that have been replaced. All functions perform blocking I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use backup::sites::DivergentBackups;
use namespace::View;
use repo::{Backup, BackupInfo, InodeRecord, Repository};
use restore::sites::is_before;
use types::problem::Problem;
use types::{AccessLists, FileKind, Lin, Name, Timestamp};

use crate::configure::{apply_withdrawals, saved_directory, saved_records};
use crate::job::{Job, PathRestore, Recovery, Scope};
use crate::permissions::{Decision, Inode, Notes, PermissionCheck, Present};
use crate::prepare::latest_configuration;
use crate::{ImportError, Result};

/// The later versions of a backup's inodes.
pub struct Later {
    check: PermissionCheck,
    /// The cluster, unless this is a recovery.
    present: Option<Present>,
    /// Whether the backup's LINs denote the same files in the cluster.
    has_same_lins: bool,
    /// Newest first.
    backups: Vec<Backup>,
    /// The namesakes in `backups` of the directories that have been replaced.
    successors: BTreeMap<Lin, Lin>,
    notes: Notes,
    damage: Option<ImportError>,
}

/// An inode of the backup, and where it is restored.
pub struct Destination<'a> {
    pub source: Lin,
    pub path: &'a str,
    /// Each of its names, with the directory in the plan.
    pub entries: &'a [(Lin, Name)],
    /// The live inodes that it overwrites.
    pub replaced: &'a [Lin],
}

impl Later {
    /// Returns `None` for a recovery to the latest state. `view` has the files that the job may overwrite.
    pub async fn open(job: &Job, view: &View, repository: &Repository, backup: &BackupInfo) -> Result<Option<Self>> {
        let may_widen = job.scope.path().is_some_and(|restore| restore.restores_permissions);
        let mut this = Self {
            check: PermissionCheck::new(view, may_widen)?,
            present: None,
            has_same_lins: false,
            backups: Vec::new(),
            successors: BTreeMap::new(),
            notes: Notes::default(),
            damage: None,
        };
        match &job.scope {
            Scope::Cluster(Recovery { at: None, .. }) | Scope::Standby(_) => return Ok(None),
            Scope::Cluster(Recovery { at: Some(at), .. }) => {
                let opened = Box::pin(this.open_backups(repository, backup, *at)).await;
                this.unless_damaged(opened)?;
            }
            Scope::Path(PathRestore { interval, .. }) => {
                let divergent = view.record::<DivergentBackups>(&repository.id().to_string())?;
                this.has_same_lins = view.sites()?.iter().any(|site| site.repository == repository.id())
                    && divergent.is_none_or(|divergent| !divergent.value.epochs.contains(&backup.epoch));
                let time = interval.unwrap_or(backup.snapshot_time);
                let present = Present::new(view.clone(), may_widen, |snapshot| snapshot.created > time)?;
                this.present = Some(Present { is_elsewhere: !job.scope.is_to_own_path(), ..present });
            }
        }
        Ok(Some(this))
    }

    async fn open_backups(&mut self, repository: &Repository, backup: &BackupInfo, at: Timestamp) -> Result<()> {
        let mut saved = latest_configuration(repository).await?;
        apply_withdrawals(repository, &mut saved).await?;
        self.check.accounts = Arc::new(saved_directory(&saved));
        self.check.lists = Arc::new(saved_records::<AccessLists>(&saved).next().unwrap_or_default().1);
        let id = repository.id().to_string();
        let divergent = saved_records::<DivergentBackups>(&saved).find(|(name, _)| *name == id).unwrap_or_default().1;
        for info in repository.backups() {
            if !is_before(info.snapshot_time, at)
                && divergent.epochs.contains(&info.epoch) == divergent.epochs.contains(&backup.epoch)
                && self.backups.iter().all(|newer| newer.info().policy != info.policy)
            {
                self.backups.push(repository.at(info.set, info.epoch)?);
            }
        }
        Ok(())
    }

    /// Damage to the newest backup may be the reason for recovering an older one, so it only ends the comparison.
    fn unless_damaged<T>(&mut self, result: Result<T>) -> Result<Option<T>> {
        match result {
            Err(error) if error.is_damage() => {
                self.backups.clear();
                self.damage = Some(error);
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    /// Takes from an inode the access that has been withdrawn since. Returns whether there was any.
    pub async fn narrow(&mut self, record: &mut InodeRecord, to: &Destination<'_>) -> Result<bool> {
        let decision = match &self.present {
            Some(present) => {
                // No inode has LIN 0.
                let lin = if self.has_same_lins { to.source } else { Lin(0) };
                Some(present.decide(inode(lin, record), to.replaced)?)
            }
            None => {
                let decided = Box::pin(self.decide_by_backups(inode(to.source, record), to)).await;
                self.unless_damaged(decided)?.flatten()
            }
        };
        let Some(decision) = decision else { return Ok(false) };
        self.notes.add(&self.check, if to.path.is_empty() { "/" } else { to.path }, &decision);
        let Inode { file, xattrs } = decision.inode;
        (record.mode, record.uid, record.gid, record.xattrs) = (file.mode, file.uid, file.gid, xattrs);
        Ok(!decision.refused.is_empty())
    }

    async fn decide_by_backups(&mut self, saved: Inode, to: &Destination<'_>) -> Result<Option<Decision>> {
        for backup in &self.backups {
            let latest = find(backup, to.source).await?;
            let mut namesakes = Vec::new();
            for (parent, name) in to.entries {
                let parent = *self.successors.get(parent).unwrap_or(parent);
                let entry = backup.entry(parent, name).await?.and_then(|row| row.entry);
                let Some(entry) = entry.filter(|entry| entry.lin != to.source) else { continue };
                self.successors.extend((entry.kind == FileKind::Directory).then_some((to.source, entry.lin)));
                namesakes.extend(find(backup, entry.lin).await?);
            }
            if latest.is_some() || !namesakes.is_empty() {
                return Ok(Some(self.check.decide(saved, latest.as_ref(), &namesakes)));
            }
        }
        Ok(None)
    }

    pub fn warnings(&self) -> Vec<Problem> {
        let damage = |error| format!("files that were restricted after that time may be open again: {error}").into();
        self.damage.iter().map(damage).chain(self.notes.lines()).collect()
    }
}

fn inode(lin: Lin, record: &InodeRecord) -> Inode {
    Inode { file: record.attributes(lin), xattrs: record.xattrs.clone() }
}

async fn find(backup: &Backup, lin: Lin) -> Result<Option<Inode>> {
    Ok(backup.inode(lin).await?.and_then(|row| row.inode).map(|record| inode(lin, &record)))
}
