//! Resolves the source and the destination of a restore from a snapshot.
//!
//! An administrator restores into directories that users control, so no symbolic link is followed. Each component is
//! looked up once and then addressed by its LIN, so replacing it with a link meanwhile has no effect.

use types::{Attributes, Change, Create, ErrorKind, FileKind, Lin, Name, NewInode, SnapshotId};
use wire::{ErrorCode, Failure};

use crate::{Client, ClientError, FilePath, Inode, Parts, PathError, Session};

/// A real entry of this name would hide the directory's snapshots from mounts.
const SNAPSHOT_DIRECTORY: &str = ".snapshot";

/// Returns the components of a destination's directory, and its final name.
pub(super) fn split_destination(path: &FilePath) -> Result<(Vec<Name>, Name), PathError> {
    let mut names = names(path)?;
    if names.iter().any(|name| name.as_bytes() == SNAPSHOT_DIRECTORY.as_bytes()) {
        return Err(PathError::Reserved { path: path.to_string(), name: SNAPSHOT_DIRECTORY.to_owned() });
    }
    let name = names.pop().ok_or_else(|| PathError::Root { path: path.to_string() })?;
    Ok((names, name))
}

impl Client {
    /// Returns the inode at `path` in a snapshot. Only the final component may be a symbolic link.
    pub async fn find_in_snapshot(&self, path: &FilePath, snapshot: SnapshotId) -> Result<Lin, ClientError> {
        let names = names(path)?;
        let mut lin = self.root_directory();
        for (index, name) in names.iter().enumerate() {
            let found = entry(self, lin, name, Some(snapshot)).await?;
            let found =
                found.ok_or_else(|| PathError::NotFound { path: path.to_string(), missing: name.to_string() })?;
            if index + 1 < names.len() || path.has_trailing_slash() {
                check_directory(path, index, found.kind)?;
            }
            lin = found.lin;
        }
        Ok(lin)
    }
}

/// Fails if `path` exists, or could not be created.
pub(crate) async fn check_destination(client: &Client, path: &FilePath) -> Result<(), ClientError> {
    let (names, name) = split_destination(path)?;
    let mut parent = client.root_directory();
    for (index, name) in names.iter().enumerate() {
        let Some(found) = entry(client, parent, name, None).await? else { return Ok(()) };
        check_directory(path, index, found.kind)?;
        parent = found.lin;
    }
    if entry(client, parent, &name, None).await?.is_none() {
        return Ok(());
    }
    let message =
        format!("{path} already exists: restore to a new path, or replace it with `holdfast snapshot rollback`");
    Err(ClientError::Rejected {
        action: "restore",
        failure: Failure::new(ErrorKind::AlreadyExists, ErrorCode::Exists, message),
    })
}

/// Like `mkdir -p` for `names`, the directory of `path`, which it returns. A missing directory gets the owner, mode and
/// extended attributes of the one at the same path in the snapshot, if there is one.
pub(super) async fn create_parents(
    session: &Session,
    path: &FilePath,
    names: &[Name],
    snapshot: SnapshotId,
) -> Result<Lin, ClientError> {
    let client = session.client();
    let mut parent = client.root_directory();
    let mut saved = Some(client.root_directory());
    for (index, name) in names.iter().enumerate() {
        if let Some(above) = saved {
            let found = entry(client, above, name, Some(snapshot)).await?;
            saved = found.filter(|found| found.kind == FileKind::Directory).map(|found| found.lin);
        }
        if let Some(found) = entry(client, parent, name, None).await? {
            check_directory(path, index, found.kind)?;
            parent = found.lin;
            continue;
        }
        let create = Create::new(parent, name.clone(), new_directory(client, saved, snapshot).await?);
        parent = session.execute_on_inode("create the directory", Change::Create(create)).await?.lin;
    }
    Ok(parent)
}

async fn new_directory(client: &Client, saved: Option<Lin>, snapshot: SnapshotId) -> Result<NewInode, ClientError> {
    let Some(lin) = saved else { return Ok(NewInode::new(FileKind::Directory, 0o755)) };
    let Inode { attributes: Attributes { mode, uid, gid, .. }, xattrs, .. } =
        client.describe(lin, Parts { xattrs: true, content: false }, Some(snapshot)).await?;
    Ok(NewInode { uid, gid, xattrs, ..NewInode::new(FileKind::Directory, mode) })
}

fn names(path: &FilePath) -> Result<Vec<Name>, PathError> {
    let names: Option<_> = path.prefixes().iter().map(|prefix| prefix.last().cloned()).collect();
    names.ok_or_else(|| PathError::Reserved { path: path.to_string(), name: "..".to_owned() })
}

pub(super) async fn entry(
    client: &Client,
    parent: Lin,
    name: &Name,
    snapshot: Option<SnapshotId>,
) -> Result<Option<Attributes>, ClientError> {
    match client.lookup(parent, std::slice::from_ref(name), snapshot).await {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        // The first result is the starting directory.
        steps => Ok(steps?.into_iter().nth(1)),
    }
}

/// Fails unless component number `index` of `path`, which is of this kind, is a directory.
fn check_directory(path: &FilePath, index: usize, kind: FileKind) -> Result<(), PathError> {
    let prefix = || path.prefixes().get(index).map(FilePath::to_string).unwrap_or_default();
    match kind {
        FileKind::Directory => Ok(()),
        FileKind::Symlink => Err(PathError::SymbolicLink { path: path.to_string(), link: prefix() }),
        _ => Err(PathError::NotDirectory { path: path.to_string(), name: prefix() }),
    }
}
