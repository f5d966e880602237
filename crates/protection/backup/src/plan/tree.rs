//! Translation between paths and inodes in a snapshot.
//!
//! A walk visits a subtree in directory order: a directory's entries first, then its subdirectories.

use control::optional;
use namespace::{Failure, View};
use repo::RootRecord;
use types::{FileKind, Lin, Name};

use super::{PlanError, Result};

/// Resolves absolute paths. Does not follow symbolic links, since any user could create one to redirect the backup.
pub fn resolve_roots(view: &View, paths: &[String]) -> Result<Vec<RootRecord>> {
    paths.iter().map(|path| resolve_root(view, path)).collect()
}

fn resolve_root(view: &View, path: &str) -> Result<RootRecord> {
    let (mut lin, mut kind) = (Lin::ROOT, FileKind::Directory);
    let mut at = String::new();
    let missing = |reason| PlanError::MissingRoot { path: path.to_owned(), reason };
    for component in types::path_components(path.as_bytes()) {
        match kind {
            FileKind::Directory => {}
            FileKind::Symlink => return Err(missing(format!("{at} is a symbolic link"))),
            FileKind::File | FileKind::Pipe | FileKind::Socket | FileKind::CharDevice | FileKind::BlockDevice => {
                return Err(missing(format!("{at} is not a directory")));
            }
        }
        let name = Name::new(component.to_vec()).map_err(|error| missing(error.to_string()))?;
        at = format!("{at}/{name}");
        let entry = optional(view.lookup(lin, &name))?.ok_or_else(|| missing(format!("{at} does not exist")))?;
        (lin, kind) = (entry.lin, entry.kind);
    }
    Ok(RootRecord { lin, path: path.to_owned().into() })
}

/// Resolves a path without following symbolic links.
pub fn resolve(view: &View, path: &[Name]) -> Result<Option<Lin>, Failure> {
    resolve_if(view, path, |_, _, _| Ok(true))
}

/// Like [`resolve`], through the entries that `accept` admits.
pub fn resolve_if(
    view: &View,
    path: &[Name],
    mut accept: impl FnMut(Lin, &Name, Lin) -> Result<bool, Failure>,
) -> Result<Option<Lin>, Failure> {
    let mut lin = Lin::ROOT;
    let mut kind = FileKind::Directory;
    for name in path {
        let entry = if kind == FileKind::Directory { optional(view.lookup(lin, name))? } else { None };
        match entry {
            Some(entry) if accept(lin, name, entry.lin)? => (lin, kind) = (entry.lin, entry.kind),
            _ => return Ok(None),
        }
    }
    Ok(Some(lin))
}

/// Returns a file's first path, for messages.
pub fn path_of(view: &View, lin: Lin) -> Result<String, Failure> {
    let mut path = String::new();
    let mut at = lin;
    while let Some((parent, name)) = view.links(at)?.into_iter().next() {
        path = format!("/{name}{path}");
        at = parent;
    }
    Ok(path)
}

/// Returns whether an inode is `ancestor` or has a name below it.
pub fn is_within(view: &View, lin: Lin, ancestor: Lin) -> Result<bool, Failure> {
    let mut pending = vec![lin];
    while let Some(lin) = pending.pop() {
        if lin == ancestor {
            return Ok(true);
        }
        pending.extend(optional(view.links(lin))?.into_iter().flatten().map(|(parent, _)| parent));
    }
    Ok(false)
}

/// Entries read per page.
const PAGE: usize = 1024;

/// An inode reached by a walk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Visit {
    /// The inode.
    pub lin: Lin,
    /// Its kind.
    pub kind: FileKind,
    /// The parent and name through which it was reached; `None` for the root of the walk.
    pub link: Option<(Lin, Name)>,
}

/// Whether to descend into a visited directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Descent {
    /// Visit its entries.
    Into,
    /// Skip its entries.
    Skip,
}

/// Calls `visit` for `root` and its descendants, once per hard link. It gets a view with read-ahead for the entries nearby.
pub fn walk(view: &View, root: Lin, mut visit: impl FnMut(&View, &Visit) -> Result<Descent>) -> Result<()> {
    let Some(attributes) = optional(view.attributes(root))? else { return Ok(()) };
    let mut directories = Vec::new();
    let found = Visit { lin: root, kind: attributes.kind, link: None };
    if visit(view, &found)? == Descent::Into && found.kind == FileKind::Directory {
        directories.push(root);
    }
    while let Some(directory) = directories.pop() {
        let mut below = Vec::new();
        let mut after: Option<Name> = None;
        loop {
            let page = view.read_directory(directory, after.as_ref(), PAGE)?;
            after = page.get(PAGE - 1).map(|last| last.name.clone());
            let ahead = view.with_read_ahead(page.iter().map(|entry| entry.lin));
            for entry in page {
                let found = Visit { lin: entry.lin, kind: entry.kind, link: Some((directory, entry.name)) };
                if visit(&ahead, &found)? == Descent::Into && found.kind == FileKind::Directory {
                    below.push(found.lin);
                }
            }
            if after.is_none() {
                break;
            }
        }
        directories.extend(below.into_iter().rev());
    }
    Ok(())
}
