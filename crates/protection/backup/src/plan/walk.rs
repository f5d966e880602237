//! Walks subtrees in directory order: a directory's entries first, then its subdirectories.

use control::optional;
use namespace::View;
use types::{FileKind, Lin, Name};

use super::PlanError;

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
pub fn walk(
    view: &View,
    root: Lin,
    mut visit: impl FnMut(&View, &Visit) -> Result<Descent, PlanError>,
) -> Result<(), PlanError> {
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
