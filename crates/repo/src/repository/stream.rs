//! Resolving row versions for one backup.

use std::sync::Arc;

use types::{Epoch, SetId};

use crate::RepoError;
use crate::merge::RowMerge;
use crate::rows::{Row, Version};

/// Selects the row versions that are visible in one backup.
#[derive(Clone, Debug)]
pub(super) struct Visibility {
    pub(super) set: SetId,
    pub(super) epoch: Epoch,
    pub(super) voids: Arc<[Epoch]>,
}

impl Visibility {
    fn includes<R: Version>(&self, row: &R) -> bool {
        row.set() == self.set && Row::from(row) <= self.epoch && !self.voids.contains(&Row::from(row))
    }
}

/// The rows of one backup, in key order.
pub struct RowStream<R: Row> {
    merge: RowMerge<R>,
    visibility: Visibility,
}

impl<R: Version> RowStream<R> {
    pub(super) fn new(merge: RowMerge<R>, visibility: Visibility) -> Self {
        Self { merge, visibility }
    }

    /// Returns the newest visible version of the next key, skipping deleted keys.
    pub async fn next(&mut self) -> Result<Option<R>, RepoError> {
        while let Some(mut newest) = self.merge.next().await? {
            let mut is_visible = self.visibility.includes(&newest);
            while self.merge.peek().is_some_and(|row| row.key() == newest.key()) {
                let Some(row) = self.merge.next().await? else { break };
                if self.visibility.includes(&row) {
                    (newest, is_visible) = (row, true);
                }
            }
            if is_visible && !newest.is_removal() {
                return Ok(Some(newest));
            }
        }
        Ok(None)
    }

    /// Returns the versions of the next key in this backup and the earlier ones of its set, oldest first and including
    /// tombstones. There may be none.
    pub async fn next_versions(&mut self) -> Result<Option<Vec<R>>, RepoError> {
        let Some(key) = self.merge.peek().map(Row::key) else { return Ok(None) };
        let mut versions = Vec::new();
        while self.merge.peek().is_some_and(|row| row.key() == key) {
            let row = self.merge.next().await?;
            versions.extend(row.filter(|row| self.visibility.includes(row)));
        }
        Ok(Some(versions))
    }
}
