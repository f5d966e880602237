//! Translation between paths and inodes in a snapshot.

use control::optional;
use namespace::{Failure, View};
use types::{FileKind, Lin, Name};

use super::PlanError;

/// A policy's root path, resolved in one snapshot.
pub(crate) struct Root {
    pub(crate) path: String,
    pub(crate) lin: Lin,
    pub(crate) kind: FileKind,
}

/// Resolves absolute paths. Does not follow symbolic links, since any user could create one to redirect the backup.
pub(crate) fn resolve_roots(view: &View, paths: &[String]) -> Result<Vec<Root>, PlanError> {
    paths.iter().map(|path| resolve(view, path)).collect()
}

fn resolve(view: &View, path: &str) -> Result<Root, PlanError> {
    let mut at = Root { path: String::new(), lin: Lin::ROOT, kind: FileKind::Directory };
    let missing = |reason| PlanError::MissingRoot { path: path.to_owned(), reason };
    for component in types::path_components(path.as_bytes()) {
        match at.kind {
            FileKind::Directory => {}
            FileKind::Symlink => return Err(missing(format!("{} is a symbolic link", at.path))),
            _ => return Err(missing(format!("{} is not a directory", at.path))),
        }
        let name = Name::new(component.to_vec()).map_err(|error| missing(error.to_string()))?;
        let next = format!("{}/{name}", at.path);
        let entry = optional(view.lookup(at.lin, &name))?.ok_or_else(|| missing(format!("{next} does not exist")))?;
        at = Root { path: next, lin: entry.lin, kind: entry.kind };
    }
    Ok(Root { path: path.to_owned(), ..at })
}

/// Returns a file's first path, for messages.
pub(crate) fn path_of(view: &View, lin: Lin) -> Result<String, Failure> {
    let mut path = String::new();
    let mut at = lin;
    while let Some((parent, name)) = view.links(at)?.into_iter().next() {
        path = format!("/{name}{path}");
        at = parent;
    }
    Ok(path)
}

/// Returns whether an inode is `ancestor` or has a name below it.
pub(crate) fn is_within(view: &View, lin: Lin, ancestor: Lin) -> Result<bool, Failure> {
    let mut pending = vec![lin];
    while let Some(lin) = pending.pop() {
        if lin == ancestor {
            return Ok(true);
        }
        pending.extend(optional(view.links(lin))?.into_iter().flatten().map(|(parent, _)| parent));
    }
    Ok(false)
}
