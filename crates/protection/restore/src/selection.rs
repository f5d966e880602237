//! Selecting what to restore.

use repo::Backup;
use types::{FileKind, Lin};

use crate::{RelativePath, RestoreError, Result};

/// The part of a backup to restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selection {
    /// The entire backup, under its full paths in the cluster.
    Everything,
    /// One directory or file, by its path in the cluster. A directory becomes the target itself; a file is placed in
    /// it.
    Path(Vec<u8>),
}

/// A selection resolved against a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ResolvedSelection {
    /// The path in the cluster that corresponds to the target.
    pub(crate) base: RelativePath,
    /// The directory that becomes the target itself, metadata included.
    pub(crate) directory: Option<Lin>,
    /// The selected inode and its name, if it is not a directory.
    pub(crate) file: Option<(Lin, RelativePath)>,
    /// Whether every entry of the backup is selected.
    pub(crate) is_full: bool,
}

impl Selection {
    /// Resolves the selection.
    ///
    /// # Errors
    /// The backup has no such path, or the repository cannot be read.
    pub(crate) async fn resolve(&self, backup: &Backup) -> Result<ResolvedSelection> {
        let path = match self {
            Self::Everything => RelativePath::root(),
            Self::Path(path) => parse(path)?,
        };
        // Opens the inode table now, so that damage to it is found before anything is written.
        backup.inode(Lin::ROOT).await?;
        let Some((parent, name)) = path.split() else {
            // The target keeps its own owner and mode unless the policy names `/` itself.
            let directory = backup.info().roots.iter().map(|root| root.lin).find(|lin| *lin == Lin::ROOT);
            return Ok(ResolvedSelection { base: RelativePath::root(), directory, file: None, is_full: true });
        };
        let entry = backup.lookup(path.components().collect()).await?;
        let entry = entry.ok_or_else(|| RestoreError::NoPath { path: path.to_string() })?;
        let (base, directory, file) = match entry.kind {
            FileKind::Directory => (path.clone(), Some(entry.lin), None),
            _ => (parent, None, Some((entry.lin, parse(name)?))),
        };
        Ok(ResolvedSelection { base, directory, file, is_full: false })
    }
}

fn parse(path: &[u8]) -> Result<RelativePath> {
    let text = || String::from_utf8_lossy(path).into_owned();
    RelativePath::parse(path).map_err(|source| RestoreError::InvalidPath { path: text(), source })
}
