//! Walks subtrees in directory order: a directory's entries first, then its subdirectories.

use namespace::{DirectoryEntry, View};
use types::{FileKind, Lin, Name};

use super::{PlanError, optional};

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

/// Calls `visit` for `root` and its descendants, once per hard link.
pub fn walk(
    view: &View,
    root: Lin,
    mut visit: impl FnMut(&Visit) -> Result<Descent, PlanError>,
) -> Result<(), PlanError> {
    let Some(attributes) = optional(view.attributes(root))? else { return Ok(()) };
    let mut directories = Vec::new();
    let found = Visit { lin: root, kind: attributes.kind, link: None };
    if visit(&found)? == Descent::Into && found.kind == FileKind::Directory {
        directories.push(root);
    }
    while let Some(directory) = directories.pop() {
        let mut below = Vec::new();
        each_entry(view, directory, |entry| {
            let found = Visit { lin: entry.lin, kind: entry.kind, link: Some((directory, entry.name)) };
            if visit(&found)? == Descent::Into && found.kind == FileKind::Directory {
                below.push(found.lin);
            }
            Ok(())
        })?;
        directories.extend(below.into_iter().rev());
    }
    Ok(())
}

fn each_entry(
    view: &View,
    directory: Lin,
    mut visit: impl FnMut(DirectoryEntry) -> Result<(), PlanError>,
) -> Result<(), PlanError> {
    let mut after: Option<Name> = None;
    loop {
        let page = view.read_directory(directory, after.as_ref(), PAGE)?;
        let last = page.len() < PAGE;
        after = page.last().map(|entry| entry.name.clone());
        page.into_iter().try_for_each(&mut visit)?;
        if last {
            return Ok(());
        }
    }
}
