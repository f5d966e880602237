//! Creates or updates directories in the cluster.

use std::path::{Path, PathBuf};

use client::{Inheritance, Parts, Session, metadata_changes};
use types::{AttributeChanges, Change, Create, ErrorKind, FileKind, Lin, Name, NewInode, Outcome};

use super::tally::Tally;
use crate::Result;

/// A directory that exists in the cluster and has yet to be filled.
pub struct Directory {
    pub path: PathBuf,
    pub lin: Lin,
    /// The times, and a mode that would have kept entries out, to set once all entries exist.
    pub times: AttributeChanges,
    /// What its new entries inherit.
    pub inheritance: Inheritance,
}

/// A directory to create.
pub struct NewDirectory {
    pub path: PathBuf,
    pub parent: Lin,
    pub name: Name,
    pub inode: NewInode,
    /// What it inherits from its parent.
    pub inheritance: Inheritance,
}

/// Creates directories in one request. Existing directories are reused and their metadata is updated.
pub async fn create_all(session: &Session, new: Vec<NewDirectory>, tally: &mut Tally) -> Result<Vec<Directory>> {
    // Without privileges, a directory must stay writable until it is filled.
    let owner_bits = if is_unprivileged(session) { 0o700 } else { 0 };
    let create = |NewDirectory { parent, name, inode, inheritance, .. }: &NewDirectory| {
        let mut inode = inode.clone();
        inheritance.apply_to_copy(&mut inode);
        inode.mode |= owner_bits;
        Change::Create(Create::new(*parent, name.clone(), inode))
    };
    let results = session.execute(new.iter().map(create).collect()).await?;
    let mut created = Vec::new();
    for (mut new, result) in new.into_iter().zip(results) {
        let found = match result {
            Ok(Outcome::Inode(attributes)) => Some((attributes.lin, new.inheritance.apply_to_copy(&mut new.inode))),
            Err(failure) if failure.kind == ErrorKind::AlreadyExists => reuse(session, &new, tally).await?,
            Ok(_) => None,
            Err(failure) => {
                tally.rejected(&new.path, &failure);
                None
            }
        };
        let Some((lin, inheritance)) = found else { continue };
        tally.created(FileKind::Directory, 0);
        let mode = Some(new.inode.mode).filter(|mode| mode & owner_bits != owner_bits);
        let times = AttributeChanges { mode, ..times_of(&new.inode) };
        created.push(Directory { times, path: new.path, lin, inheritance });
    }
    Ok(created)
}

/// Returns whether the cluster checks permissions and keeps the caller from giving files away.
pub fn is_unprivileged(session: &Session) -> bool {
    session.client().credentials().is_some_and(|who| !who.is_root())
}

/// Reuses the existing directory with this name. Returns `None` if the name belongs to another type of file.
async fn reuse(session: &Session, new: &NewDirectory, tally: &mut Tally) -> Result<Option<(Lin, Inheritance)>> {
    let NewDirectory { path, parent, name, inode, .. } = new;
    let steps = session.client().lookup(*parent, std::slice::from_ref(name), None).await?;
    let Some(found) = steps.last().filter(|found| found.kind == FileKind::Directory && found.lin != *parent) else {
        tally.failed(&format!("{}: the destination exists and is not a directory", path.display()));
        return Ok(None);
    };
    Ok(Some((found.lin, update_metadata(session, path, found.lin, inode, tally).await?)))
}

/// Updates the metadata of an existing directory, except its times. Returns what its new entries inherit.
///
/// A directory with a default ACL stays as it is, unless the source has an ACL too: a copy must not open a share to everyone.
pub async fn update_metadata(
    session: &Session,
    path: &Path,
    lin: Lin,
    inode: &NewInode,
    tally: &mut Tally,
) -> Result<Inheritance> {
    let parts = Parts { xattrs: true, content: false };
    let current = session.client().describe(lin, parts, None).await?;
    let inheritance = Inheritance::of(&current);
    if inheritance.applies_to_copy(inode) {
        return Ok(inheritance);
    }
    let mut wanted = inode.clone();
    if is_unprivileged(session) {
        (wanted.uid, wanted.gid) = (current.attributes.uid, current.attributes.gid);
    }
    let changes = metadata_changes(&current.attributes, &current.xattrs, &wanted);
    for failure in session.execute(changes).await?.into_iter().filter_map(Result::err) {
        tally.rejected(path, &failure);
    }
    Ok(Inheritance::default())
}

/// Sets directory times, which were changed by creating entries.
pub async fn set_times(session: &Session, times: Vec<(Lin, AttributeChanges)>, tally: &mut Tally) -> Result<()> {
    let set = |(lin, changes): &(Lin, AttributeChanges)| Change::SetAttributes { lin: *lin, changes: changes.clone() };
    let results = session.execute(times.iter().map(set).collect()).await?;
    for ((lin, _), result) in times.iter().zip(results) {
        if let Err(failure) = result {
            tally.failed(&format!("cannot set the times of directory {lin}: {failure}"));
        }
    }
    Ok(())
}

/// Returns the change that sets the times of `inode`.
pub fn times_of(inode: &NewInode) -> AttributeChanges {
    AttributeChanges { atime: inode.atime, mtime: inode.mtime, ..AttributeChanges::default() }
}
