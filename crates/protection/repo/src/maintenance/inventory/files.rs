//! Names the files that have data in lost objects.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use types::{Epoch, Lin, SetId};

use super::Inventory;
use crate::repository::backup::Access;
use crate::tables::history::{Span, Timeline, Versions, Visible};
use crate::{EntryRow, ExtentRow, InodeRow, ObjectNumber, Result, RunReference, Version};

/// Maximum depth of a resolved path. Each level costs one pass over all entries.
const DEPTH_MAX: usize = 256;

/// A file that some backups cannot restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DamagedFile {
    /// Its path in the backup `last`.
    pub path: Vec<u8>,
    /// The policy of those backups.
    pub policy: String,
    /// The oldest of them.
    pub first: Epoch,
    /// The newest of them.
    pub last: Epoch,
}

/// The effect of losing some objects.
#[derive(Debug, Default)]
pub struct DamagedFiles {
    /// The first of the damaged files.
    pub files: Vec<DamagedFile>,
    /// The number of damaged files.
    pub total: u64,
    /// The first [`DamagedFiles::CURRENT_MAX`] of those that are damaged in the newest backup of their set.
    pub current: Vec<(SetId, Lin)>,
    /// The lost objects that any backup needs.
    pub objects: BTreeSet<ObjectNumber>,
}

impl DamagedFiles {
    /// Maximum length of [`DamagedFiles::current`].
    pub const CURRENT_MAX: usize = 50_000;
}

/// A damaged file whose path is being built from the inode upwards.
struct PathWalk {
    set: SetId,
    span: Span,
    at: Lin,
    path: Vec<u8>,
}

impl Inventory {
    /// Finds the files of one set, or of all, that have data in the `lost` objects, and names the first `limit`.
    pub async fn damaged_files(
        &self,
        lost: &BTreeSet<ObjectNumber>,
        set: Option<SetId>,
        limit: usize,
    ) -> Result<DamagedFiles> {
        let mut found = DamagedFiles::default();
        let mut walks = Vec::new();
        let Some(manifest) = self.head.as_ref().map(|head| &head.manifest) else { return Ok(found) };
        let timeline = Timeline::new(manifest.backups.iter(), &manifest.voids);
        let mut inodes = self.versions::<InodeRow>(&timeline, set).await?;
        let mut extents = self.versions::<ExtentRow>(&timeline, set).await?;
        while let Some(file) = extents.peek().map(|row| (row.set, row.lin)) {
            // Deleting a file leaves no tombstones for its extents.
            let lifetime = inodes.lifetime(file).await?;
            let mut damaged = None::<Span>;
            while let Some(Visible { row, span }) = extents.next_if(|row| (row.set, row.lin) == file).await? {
                let object = row.extent.map(|extent| extent.location.object).filter(|object| lost.contains(object));
                for (object, span) in lifetime.iter().filter_map(|alive| object.zip(alive.intersect(span))) {
                    found.objects.insert(object);
                    let before = damaged.unwrap_or(span);
                    damaged = Span::new(before.start.min(span.start), before.end.max(span.end));
                }
            }
            let Some(span) = damaged else { continue };
            found.total += 1;
            if timeline.backup(file.0, span.end).is_none() && found.current.len() < DamagedFiles::CURRENT_MAX {
                found.current.push(file);
            }
            walks.extend((walks.len() < limit).then(|| PathWalk { set: file.0, span, at: file.1, path: Vec::new() }));
        }
        for _ in 0..DEPTH_MAX {
            if walks.iter().all(|walk| walk.at == Lin::ROOT) || !self.climb(&timeline, set, &mut walks).await? {
                break;
            }
        }
        found.files = walks.into_iter().filter_map(|walk| walk.finish(&timeline)).collect();
        Ok(found)
    }

    /// Extends the paths by at least one level, in one pass over the entries. Returns whether any advanced.
    async fn climb(&self, timeline: &Timeline<'_>, set: Option<SetId>, walks: &mut [PathWalk]) -> Result<bool> {
        let mut entries = self.versions::<EntryRow>(timeline, set).await?;
        let mut advanced = false;
        while let Some(Visible { row, span }) = entries.next_if(|_| true).await? {
            let child = row.entry.map(|entry| (row.set, entry.lin));
            for walk in walks.iter_mut().filter(|walk| Some((walk.set, walk.at)) == child) {
                if span.contains(walk.span.end - 1) {
                    walk.path = [b"/", row.name.as_bytes(), &walk.path].concat();
                    (walk.at, advanced) = (row.parent, true);
                }
            }
        }
        Ok(advanced)
    }

    async fn versions<'a, R: Version>(
        &self,
        timeline: &'a Timeline<'a>,
        set: Option<SetId>,
    ) -> Result<Versions<'a, R>> {
        let backups = self.backups();
        let is_needed = |run: &RunReference| backups.iter().any(|backup| run.is_needed_by(backup.set, backup.epoch));
        let key = Vec::from_iter(set.map(|set| set.0));
        Versions::new(Box::pin(self.runs.merge(&key, Access::Scan, &is_needed)).await?, timeline).await
    }
}

impl PathWalk {
    fn finish(self, timeline: &Timeline<'_>) -> Option<DamagedFile> {
        let first = timeline.backup(self.set, self.span.start)?;
        let last = timeline.backup(self.set, self.span.end - 1)?;
        let top = if self.at == Lin::ROOT { String::new() } else { format!("<inode {}>", self.at) };
        let path = [top.as_bytes(), &self.path].concat();
        Some(DamagedFile { path, policy: last.policy.clone(), first: first.epoch, last: last.epoch })
    }
}
