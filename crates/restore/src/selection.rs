//! What of a backup is restored, and to where in the target.

use repo::Backup;
use types::{FileKind, Lin};

use crate::{RelativePath, RestoreError};

/// What of a backup is restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selection {
    /// All of it. Paths in the target are those that the cluster had, from its root.
    Everything,
    /// One directory or file, by the path that it had in the cluster. A directory becomes the target directory itself, a
    /// file goes into it.
    Path(Vec<u8>),
}

/// Where the top of the selection goes in the target.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Placement {
    /// The directory that becomes the target itself, metadata included.
    pub(crate) directory: Option<Lin>,
    /// The selected inode and its name, if it is not a directory.
    pub(crate) file: Option<(Lin, RelativePath)>,
    /// Whether every entry of the backup is selected.
    pub(crate) whole: bool,
}

impl Selection {
    /// Looks the selection up in a backup.
    ///
    /// # Errors
    /// The backup has no such path, or the repository cannot be read.
    pub(crate) async fn place(&self, backup: &Backup) -> Result<Placement, RestoreError> {
        let path = match self {
            Self::Everything => RelativePath::root(),
            Self::Path(path) => parse(path)?,
        };
        // Opens the inode table now, so that damage to it is found before anything is written.
        backup.inode(Lin::ROOT).await?;
        let Some((_, name)) = path.split() else {
            // The target keeps its own owner and mode unless the policy names `/` itself.
            let directory = backup.info().roots.iter().map(|root| root.lin).find(|lin| *lin == Lin::ROOT);
            return Ok(Placement { directory, file: None, whole: true });
        };
        let entry = backup.lookup(path.components().collect()).await?.ok_or_else(|| no_path(&path))?;
        Ok(match entry.kind {
            FileKind::Directory => Placement { directory: Some(entry.lin), ..Placement::default() },
            _ => Placement { file: Some((entry.lin, parse(name)?)), ..Placement::default() },
        })
    }
}

fn parse(path: &[u8]) -> Result<RelativePath, RestoreError> {
    let text = || String::from_utf8_lossy(path).into_owned();
    RelativePath::parse(path).map_err(|source| RestoreError::NotAPath { path: text(), source })
}

fn no_path(path: &RelativePath) -> RestoreError {
    RestoreError::NoPath { path: path.to_string() }
}
