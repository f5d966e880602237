//! Tracks the head commit's damaged runs and the backups that they affect.

use std::collections::BTreeSet;

use types::Epoch;

use super::objects::LostEpochs;
use crate::repository::Repository;
use crate::repository::backup::{Access, RunSet};
use crate::tables::merge::RowMerge;
use crate::tables::rows::{Row, Table};
use crate::tables::run::RunReference;
use crate::{BackupInfo, RepoError, Result};

pub(super) struct Runs {
    pub(super) set: RunSet,
    /// The runs that are excluded from all merges.
    pub(super) damaged: Vec<RunReference>,
}

impl Runs {
    pub(super) fn new(repository: &Repository) -> Self {
        Self { set: RunSet::new(&repository.shared, repository.manifest().runs.clone()), damaged: Vec::new() }
    }

    /// Excludes the run that `error` names. Returns `false` if there is none or it was already excluded.
    pub(super) fn exclude_for(&mut self, error: &RepoError) -> bool {
        let Some((name, _)) = error.finding() else { return false };
        let named = |run: &&RunReference| run.name().to_string() == name;
        let found = self.set.references.iter().find(named).filter(|run| !self.damaged.contains(run)).copied();
        self.damaged.extend(found);
        found.is_some()
    }

    /// Merges a table's rows from all runs that are not excluded.
    pub(super) async fn merge<R: Row>(&self) -> Result<RowMerge<R>> {
        self.set.merge(&[], Access::Scan, &|run| !self.damaged.contains(run)).await
    }

    /// Returns whether all runs that may contain a backup's inodes, entries or extents are readable.
    pub(super) fn is_complete(&self, backup: &BackupInfo) -> bool {
        !self.damaged.iter().any(|run| {
            let is_tree_table = matches!(run.table, Table::Inodes | Table::Entries | Table::Extents);
            is_tree_table && run.is_needed_by(backup.set, backup.epoch)
        })
    }

    /// Returns the epochs that have a damaged level 0 run.
    pub(super) fn damaged_epochs(&self) -> BTreeSet<Epoch> {
        self.damaged.iter().filter(|run| run.level == 0).map(|run| run.writer.epoch).collect()
    }

    /// Returns the epochs for which some rows of `table` are unreadable.
    pub(super) fn lost(&self, table: Table) -> LostEpochs {
        let lost: Vec<_> = self.damaged.iter().filter(|run| run.table == table).collect();
        let epochs = lost.iter().map(|run| run.writer.epoch).collect();
        LostEpochs { epochs, any: lost.iter().any(|run| run.level > 0) }
    }
}
