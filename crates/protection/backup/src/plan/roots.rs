//! Translation between paths and inodes in a snapshot.

use control::optional;
use namespace::{Failure, View};
use repo::RootRecord;
use types::{FileKind, Lin, Name};

use super::PlanError;

/// Resolves absolute paths. Does not follow symbolic links, since any user could create one to redirect the backup.
pub(crate) fn resolve_roots(view: &View, paths: &[String]) -> Result<Vec<RootRecord>, PlanError> {
    paths.iter().map(|path| resolve(view, path)).collect()
}

fn resolve(view: &View, path: &str) -> Result<RootRecord, PlanError> {
    let (mut lin, mut kind) = (Lin::ROOT, FileKind::Directory);
    let mut at = String::new();
    let missing = |reason| PlanError::MissingRoot { path: path.to_owned(), reason };
    for component in types::path_components(path.as_bytes()) {
        match kind {
            FileKind::Directory => {}
            FileKind::Symlink => return Err(missing(format!("{at} is a symbolic link"))),
            _ => return Err(missing(format!("{at} is not a directory"))),
        }
        let name = Name::new(component.to_vec()).map_err(|error| missing(error.to_string()))?;
        at = format!("{at}/{name}");
        let entry = optional(view.lookup(lin, &name))?.ok_or_else(|| missing(format!("{at} does not exist")))?;
        (lin, kind) = (entry.lin, entry.kind);
    }
    Ok(RootRecord { lin, path: path.to_owned().into() })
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
