//! Finds or creates the directory into which a path is restored.

use control::optional;
use repo::{Backup, InodeRecord, RepoError};
use types::{Change, Create, ErrorKind, FileKind, Lin, Name, NewInode, Operation, Outcome, XattrMode};

use crate::copy::XATTRS_PER_STEP;
use crate::plan::components;
use crate::{ImportContext, ImportError, Result};

/// Returns the directory of the destination whose components are `names`, or `None` if it is missing.
pub async fn find(context: &ImportContext, names: &[Name]) -> Result<Option<Lin>> {
    let mut parent = Lin::ROOT;
    let mut path = Vec::new();
    for name in above(names) {
        let Some(lin) = descend(context, parent, name, &mut path).await? else { return Ok(None) };
        parent = lin;
    }
    Ok(Some(parent))
}

/// Like `mkdir -p` for that directory, but does not follow symbolic links. A missing directory gets the owner, mode and extended
/// attributes of the one at the same path in the backup, if there is one. `source` is the path that is restored.
pub async fn create(context: &ImportContext, names: &[Name], backup: &Backup, source: &[u8]) -> Result<Lin> {
    let mut parent = Lin::ROOT;
    let mut path = Vec::new();
    for name in above(names) {
        parent = match descend(context, parent, name, &mut path).await? {
            Some(lin) => lin,
            None => {
                let inode = new_directory(backup, &path, source).await?;
                create_directory(context, Create::new(parent, name.clone(), inode)).await?
            }
        };
    }
    Ok(parent)
}

fn above(names: &[Name]) -> &[Name] {
    names.split_last().map_or(&[], |(_, above)| above)
}

/// Looks up a subdirectory, and appends its name to `path`.
async fn descend(context: &ImportContext, parent: Lin, name: &Name, path: &mut Vec<u8>) -> Result<Option<Lin>> {
    path.push(b'/');
    path.extend_from_slice(name.as_bytes());
    let name = name.clone();
    match context.state.read(move |view| optional(view.lookup(parent, &name))).await? {
        Some(entry) if entry.kind != FileKind::Directory => Err(not_directory(path, entry.kind)),
        found => Ok(found.map(|entry| entry.lin)),
    }
}

async fn new_directory(backup: &Backup, path: &[u8], source: &[u8]) -> Result<NewInode, RepoError> {
    let saved = match backup.lookup(components(path)).await? {
        Some(entry) if entry.kind == FileKind::Directory => backup.inode(entry.lin).await?.and_then(|row| row.inode),
        _ => None,
    };
    if let Some(InodeRecord { mode, uid, gid, xattrs, .. }) = saved {
        return Ok(NewInode { uid, gid, xattrs, ..NewInode::new(FileKind::Directory, mode) });
    }
    // Such a parent of the source may have been private, but is only in the journal, which the job replays later.
    let is_in_journal = components(source).split_last().is_some_and(|(_, above)| above.starts_with(&components(path)));
    Ok(NewInode::new(FileKind::Directory, if is_in_journal { 0o700 } else { 0o755 }))
}

async fn create_directory(context: &ImportContext, mut create: Create) -> Result<Lin> {
    // The ACLs must be among the attributes that fit in the first operation.
    let xattrs = &mut create.inode.xattrs;
    xattrs.sort_by_key(|(name, _)| !name.starts_with(b"system."));
    let rest = xattrs.split_off(xattrs.len().min(XATTRS_PER_STEP));
    let lin = match context.state.propose(Operation::Change(Change::Create(create))).await? {
        Outcome::Inode(created) => created.lin,
        other => return Err(cluster::ClusterError::unexpected("Create", &other).into()),
    };
    for (name, value) in rest {
        context.state.propose(Operation::Change(Change::SetXattr { lin, name, value, mode: XattrMode::Any })).await?;
    }
    Ok(lin)
}

fn not_directory(path: &[u8], kind: FileKind) -> ImportError {
    let problem = match kind {
        FileKind::Symlink => "is a symbolic link, which a restore does not follow",
        _ => "is not a directory",
    };
    let message = format!("{} {problem}: choose another destination", String::from_utf8_lossy(path));
    ImportError::rejected(ErrorKind::InvalidRequest, message)
}
