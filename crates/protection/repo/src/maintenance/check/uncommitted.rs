//! Objects of backups that have no commit.

use std::collections::{BTreeMap, BTreeSet};

use futures::TryStreamExt;
use site::LIST_LIMIT_MAX;
use types::Epoch;

use super::Check;
use super::runs::Runs;
use crate::error::unless_damaged;
use crate::names::Name;
use crate::{Head, ObjectRow, Result, requests};

/// The objects of a backup that has no commit. Its job may be running or abandoned, or the commit may have been
/// deleted; the repository alone cannot distinguish these.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Uncommitted {
    /// Backup number.
    pub epoch: Epoch,
    /// Number of objects.
    pub objects: u64,
}

/// Maximum number of uncommitted backups listed in a report.
const UNCOMMITTED_MAX: usize = 1000;

impl Check<'_> {
    /// Lists the entire site, reporting foreign files and the newest backups that have objects but no commit.
    pub(super) async fn uncommitted(&mut self) -> Result<()> {
        let mut committed: BTreeSet<Epoch> = self.repository.backups().iter().map(|backup| backup.epoch).collect();
        // What is older than the last prune is either in use or about to be deleted.
        let pruned = self.repository.head_state().and_then(Head::last_prune).map(|prune| prune.writer);
        let mut counts = BTreeMap::<Epoch, u64>::new();
        let mut objects = requests::list_all(self.repository.site(), String::new(), LIST_LIMIT_MAX);
        while let Some(object) = objects.try_next().await? {
            match self.report.classify(&object.name) {
                // Commits are listed before objects. They include those of expired backups.
                Some(Name::Commit { writer, .. }) => committed.extend([writer.epoch]),
                Some(Name::Object(writer)) if writer.is_journal() => {}
                Some(Name::Object(writer)) if !committed.contains(&writer.epoch) && Some(writer) > pruned => {
                    *counts.entry(writer.epoch).or_default() += 1;
                }
                _ => {}
            }
            if counts.len() > UNCOMMITTED_MAX {
                counts.pop_first();
            }
        }
        if !counts.is_empty() {
            unless_damaged(Box::pin(self.subtract_resumed(&mut counts)).await)?;
            counts.retain(|_, objects| *objects > 0);
        }
        self.report.uncommitted = counts.into_iter().map(|(epoch, objects)| Uncommitted { epoch, objects }).collect();
        Ok(())
    }

    /// Leaves out the objects that a later backup has resumed.
    async fn subtract_resumed(&self, counts: &mut BTreeMap<Epoch, u64>) -> Result<()> {
        let mut rows = Runs::new(self.repository).merge::<ObjectRow>().await?;
        while let Some(ObjectRow { writer, number, .. }) = rows.next().await? {
            if writer.epoch < number.epoch() && !writer.is_journal() {
                counts.entry(writer.epoch).and_modify(|objects| *objects = objects.saturating_sub(1));
            }
        }
        Ok(())
    }
}
