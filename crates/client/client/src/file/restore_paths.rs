//! Resolves the source and the destination of a restore from a snapshot.
//!
//! An administrator restores into directories that users control, so no symbolic link is followed. Each component is
//! looked up once and then addressed by its LIN, so replacing it with a link meanwhile has no effect.

use types::problem::{Remedy, Span};
use types::{Attributes, ErrorKind, FileKind, Lin, Name, SnapshotId, text};
use wire::{ErrorCode, Failure};

use crate::{Client, ClientError, FilePath, PathError, Result};

/// A real entry of this name would hide the directory's snapshots from mounts.
const SNAPSHOT_DIRECTORY: &str = ".snapshot";

impl FilePath {
    /// Splits the destination of a restore into the components of its directory and its final name.
    ///
    /// # Errors
    /// The path is the root, or contains `..` or `.snapshot`.
    pub fn split_destination(&self) -> Result<(Vec<Name>, Name), PathError> {
        let mut names = names(self)?;
        if names.iter().any(|name| name.as_bytes() == SNAPSHOT_DIRECTORY.as_bytes()) {
            return Err(PathError::Reserved { path: self.to_string(), name: SNAPSHOT_DIRECTORY.to_owned() });
        }
        let name = names.pop().ok_or_else(|| PathError::Root { path: self.to_string() })?;
        Ok((names, name))
    }

    /// Fails unless `kind`, the type of the inode at component number `index` (from 0), is a directory. The error names
    /// that component.
    pub fn check_directory(&self, index: usize, kind: FileKind) -> Result<(), PathError> {
        let prefix = || self.prefixes().get(index).map(Self::to_string).unwrap_or_default();
        match kind {
            FileKind::Directory => Ok(()),
            FileKind::Symlink => Err(PathError::SymbolicLink { path: self.to_string(), link: prefix() }),
            _ => Err(PathError::NotDirectory { path: self.to_string(), name: prefix() }),
        }
    }
}

impl Client {
    /// Returns the attributes of the entry `name` of the directory `parent`, or `None` if there is none. Reads `snapshot`
    /// if one is given, and otherwise the live file system.
    pub async fn find_entry(
        &self,
        parent: Lin,
        name: &Name,
        snapshot: Option<SnapshotId>,
    ) -> Result<Option<Attributes>> {
        match self.lookup(parent, std::slice::from_ref(name), snapshot).await {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            // The first result is the starting directory.
            steps => Ok(steps?.into_iter().nth(1)),
        }
    }

    /// Returns the inode at `path` in a snapshot. Only the final component may be a symbolic link.
    pub async fn find_in_snapshot(&self, path: &FilePath, snapshot: SnapshotId) -> Result<Lin> {
        let names = names(path)?;
        let mut lin = self.root_directory();
        for (index, name) in names.iter().enumerate() {
            let found = self.find_entry(lin, name, Some(snapshot)).await?;
            let found =
                found.ok_or_else(|| PathError::NotFound { path: path.to_string(), missing: name.to_string() })?;
            if index + 1 < names.len() || path.has_trailing_slash() {
                path.check_directory(index, found.kind)?;
            }
            lin = found.lin;
        }
        Ok(lin)
    }
}

/// Fails if `path` exists, or could not be created.
pub(crate) async fn check_destination(client: &Client, path: &FilePath) -> Result<()> {
    let (names, name) = path.split_destination()?;
    let mut parent = client.root_directory();
    for (index, name) in names.iter().enumerate() {
        let Some(found) = client.find_entry(parent, name, None).await? else { return Ok(()) };
        path.check_directory(index, found.kind)?;
        parent = found.lin;
    }
    if client.find_entry(parent, &name, None).await?.is_none() {
        return Ok(());
    }
    let message = text!("{} already exists: restore to a new path", Span::path(path)).remedy(Remedy::roll_back_path());
    Err(ClientError::rejected("restore", Failure::explained(ErrorKind::AlreadyExists, ErrorCode::Exists, message)))
}

fn names(path: &FilePath) -> Result<Vec<Name>, PathError> {
    let names: Option<_> = path.prefixes().iter().map(|prefix| prefix.last().cloned()).collect();
    names.ok_or_else(|| PathError::Reserved { path: path.to_string(), name: "..".to_owned() })
}
