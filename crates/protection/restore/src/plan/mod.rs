//! Restore planning.
//!
//! Planning lists the selected [paths] and sorts them by LIN, because the repository orders entries by parent but
//! inodes and extents by LIN. Files are then produced in windows, in LIN order, which approximates the order in which
//! they were created and packed. A window's metadata fits in memory, and it reads each object range once.

mod directories;
mod paths;
mod summary;
mod window;

pub(crate) use directories::{Directories, Link};
pub(crate) use paths::{Inodes, Selected};
pub use summary::Summary;
pub(crate) use summary::load_objects;
pub(crate) use window::{Extent, Part, PlannedFile, Window, Windows, metadata};

use repo::sort::Workspace;
use repo::{Backup, FileRows, Repository};
use runtime::Files;
use types::{Epoch, SetId};

use self::paths::Paths;
use crate::selection::ResolvedSelection;
use crate::{RelativePath, RestoreOptions, Result, Selection};

/// The backup to restore from.
#[derive(Clone, Debug)]
pub struct Source {
    /// The repository.
    pub repository: Repository,
    /// The backup set.
    pub set: SetId,
    /// The backup.
    pub epoch: Epoch,
}

/// A resolved selection, ready to be summarized or [run](crate::run()).
#[derive(Debug)]
pub struct Plan {
    pub(crate) backup: Backup,
    pub(crate) options: RestoreOptions,
    pub(crate) selection: ResolvedSelection,
    pub(crate) paths: Paths,
    pub(crate) space: Workspace,
}

impl Plan {
    /// Resolves a selection. A full restore scans the `entries` table; a partial one reads only the row groups it
    /// needs.
    #[runtime::boxed]
    pub async fn build(source: &Source, selection: &Selection, files: &Files, options: RestoreOptions) -> Result<Self> {
        let backup = source.repository.at(source.set, source.epoch)?;
        backup.prefetch().await?;
        let selection = selection.resolve(&backup).await?;
        let roots = backup.info().roots.iter().filter_map(|root| RelativePath::parse(&root.path).ok());
        let matcher = options.filter.compile(&roots.chain([selection.base.clone()]).collect::<Vec<_>>())?;
        let space = options.workspace(files);
        let paths = Box::pin(Paths::list(&backup, &selection, &matcher, &space)).await?;
        Ok(Self { backup, options, selection, paths, space })
    }

    pub(crate) async fn inodes(&self) -> Result<Inodes> {
        let rows =
            if self.selection.is_full { FileRows::scan(&self.backup).await? } else { FileRows::lookup(&self.backup) };
        Ok(Inodes { items: self.paths.by_inode.read().await?, rows })
    }
}
