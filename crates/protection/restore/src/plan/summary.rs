//! What a restore would do.

use std::collections::BTreeSet;

use repo::{Backup, BlockRow, ObjectNumber, ReadOptions, RepoError};

use super::{Part, Plan, Windows};
use crate::archive::Objects;
use crate::target::Partial;
use crate::{Counts, Found, LocalTarget, RelativePath, Result};

/// Totals of a plan, as for a dry run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// What would be restored, except for hard links.
    pub restored: Counts,
    /// Files with more than one hard link.
    pub link_groups: u64,
    /// Range requests needed for the content.
    pub requests: u64,
    /// Total size of those requests, in bytes.
    pub bytes_fetched: u64,
    /// The objects that they read.
    pub objects: Objects,
    /// Selected paths whose content a partial backup lacks.
    pub unreadable: Vec<RelativePath>,
}

impl Summary {
    /// Adds the requests and objects that reading some blocks together takes.
    #[runtime::boxed]
    pub async fn add_read(
        &mut self,
        backup: &Backup,
        blocks: &[BlockRow],
        options: &ReadOptions,
    ) -> Result<(), RepoError> {
        for length in options.requests(blocks) {
            self.requests += 1;
            self.bytes_fetched += length;
        }
        let objects = blocks.iter().map(|block| block.location.object).collect();
        self.objects.extend(load_objects(backup, objects).await?);
        Ok(())
    }
}

/// Looks objects up, so that the backup has them in its cache, and returns their names and sizes.
pub(crate) async fn load_objects(backup: &Backup, objects: BTreeSet<ObjectNumber>) -> Result<Objects, RepoError> {
    let mut found = Objects::new();
    for object in objects {
        match backup.object(object).await {
            Ok(row) => _ = found.insert(row.name(), row.size),
            // Damage fails only the files that need the object, once they read it.
            Err(error) if error.is_damage() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

impl Plan {
    /// Computes the totals of a restore into an empty directory. Reads the same tables as that would, but no file data.
    pub async fn summary(&self) -> Result<Summary> {
        self.summary_over(None).await
    }

    /// Like [`Self::summary`], but leaves out the content that `target` already has. Blocks while it reads those files.
    pub async fn summary_over(&self, target: Option<&LocalTarget>) -> Result<Summary> {
        let mut summary = Summary::default();
        let mut windows = Windows::of(self).await?;
        while let Some(mut window) = windows.next().await? {
            summary.unreadable.append(&mut window.unreadable);
            summary.restored.directories += window.directories.len() as u64;
            window.others.iter().for_each(|(_, inode)| summary.restored.add_inode(inode.kind));
            for part in &mut window.parts {
                if let Some(target) = target {
                    self.drop_present(part, target);
                }
                let is_first = u64::from(part.is_first);
                summary.restored.files += is_first;
                summary.link_groups += if part.file.paths.len() > 1 { is_first } else { 0 };
                summary.restored.bytes += part.extents.iter().map(|(_, extent)| u64::from(extent.length)).sum::<u64>();
            }
            let extents = window.parts.iter().flat_map(|part| &part.extents);
            let blocks: Vec<_> = extents.map(|(_, extent)| extent.into()).collect();
            summary.add_read(&self.backup, &blocks, &self.options.reads).await?;
        }
        Ok(summary)
    }

    /// Removes the extents that the existing file or a partial one contains.
    fn drop_present(&self, part: &mut Part, target: &LocalTarget) {
        if let Some(mut partial) = Partial::of(&self.backup, self.options.naming_keys.as_ref(), &part.file)
            && let Some(file) = partial.open(target)
        {
            part.extents.retain(|(offset, extent)| !partial.contains(&file, *offset, extent, self.backup.keys()));
        }
        let found = part.file.paths.first().and_then(|path| target.find_file(path, &[]).ok());
        if let Some(Found::Own(old) | Found::Foreign(old)) = found {
            part.extents
                .retain(|(offset, extent)| !matches!(old.read_block(*offset, extent, self.backup.keys()), Ok(Some(_))));
        }
    }
}
