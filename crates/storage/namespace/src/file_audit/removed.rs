//! Remembers the quota and the placement rule of a removed directory, so that a restore can bring them back.

use types::{Account, Lin, PlacementRule, RemovedDirectory};

use crate::error::Failure;
use crate::record;
use crate::schema::tables::Quotas;
use crate::storage::{Read as _, ReadPoint, Transaction, tree};

/// The most directories that are remembered.
const REMEMBERED_MAX: usize = 1024;

impl Transaction<'_> {
    /// Records the settings of a directory that is about to be removed, if it has any.
    pub fn remember_directory(&mut self, lin: Lin) -> Result<(), Failure> {
        // Only an undo reads the record, and that needs the file audit.
        if self.progress.file_audit.is_none() {
            return Ok(());
        }
        let name = lin.to_string();
        let limits = self.row::<Quotas>(&Account::Directory(lin))?.map(|quota| quota.limits);
        let rule = record::get::<PlacementRule>(self, &name)?;
        if limits.is_none() && rule.is_none() {
            return Ok(());
        }
        let Some(names) = tree::path_components(&*self, ReadPoint::Head, lin)? else { return Ok(()) };
        self.budget.charge(names.len());
        let path = names.iter().flat_map(|name| b"/".iter().chain(name.as_bytes())).copied().collect();
        record::put(self, &name, &RemovedDirectory { path, limits, rule })?;
        Ok(record::forget_oldest::<RemovedDirectory>(self, "", REMEMBERED_MAX)?)
    }
}
