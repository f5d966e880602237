//! The paths affected by the change of an inode between two snapshots.

use std::collections::BTreeSet;

use bytes::Bytes;
use types::{Attributes, FileKind, Lin, Name, OperationError};

use super::View;
use crate::error::Failure;

/// A path that was added (only `new`), removed (only `old`), modified (both equal) or renamed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PathChange {
    /// The path in the older snapshot.
    pub old: Option<Bytes>,
    /// The path in the newer snapshot.
    pub new: Option<Bytes>,
    /// The type of the inode.
    pub kind: FileKind,
}

type Link = (Lin, Name);

impl View {
    /// Describes by path how an inode that [`View::changed_since`] reported differs between this view and `newer`. As in
    /// `zfs diff`, a renamed directory is one change, whatever it contains.
    pub fn path_changes(&self, newer: &Self, lin: Lin) -> Result<Vec<PathChange>, Failure> {
        let (before, old_links) = self.with_links(lin)?;
        let (after, new_links) = newer.with_links(lin)?;
        let Some(kind) = before.as_ref().or(after.as_ref()).map(|attributes| attributes.kind) else {
            return Ok(Vec::new());
        };
        let mut removed = old_links.difference(&new_links).map(|link| self.path_of(link));
        let mut added = new_links.difference(&old_links).map(|link| newer.path_of(link));
        let mut changes = Vec::new();
        while let (old, new) = (removed.next().transpose()?, added.next().transpose()?)
            && (old.is_some() || new.is_some())
        {
            changes.push(PathChange { old, new, kind });
        }
        if let (Some(before), Some(after)) = (before, after)
            && (changes.is_empty() || self.differs_beyond_links(newer, &before, &after)?)
        {
            let root = (lin == Lin::ROOT).then(|| Ok(Bytes::from_static(b"/")));
            for path in new_links.iter().map(|link| newer.path_of(link)).chain(root) {
                let path = Some(path?);
                changes.push(PathChange { old: path.clone(), new: path, kind });
            }
        }
        Ok(changes)
    }

    /// Returns the path of an inode's first link, or `<inode N>` if it has none.
    pub(super) fn first_path(&self, lin: Lin) -> Result<Bytes, Failure> {
        self.links(lin)?.first().map_or_else(|| Ok(format!("<inode {lin}>").into()), |link| self.path_of(link))
    }

    fn with_links(&self, lin: Lin) -> Result<(Option<Attributes>, BTreeSet<Link>), Failure> {
        match self.attributes(lin) {
            Ok(attributes) => Ok((Some(attributes), self.links(lin)?.into_iter().collect())),
            Err(Failure::Rejected(OperationError::NoInode { .. })) => Ok((None, BTreeSet::new())),
            Err(error) => Err(error),
        }
    }

    /// Returns whether more has changed than a rename or link would change.
    fn differs_beyond_links(&self, newer: &Self, before: &Attributes, after: &Attributes) -> Result<bool, Failure> {
        let lin = before.lin;
        if *after != (Attributes { nlink: after.nlink, ctime: after.ctime, revision: after.revision, ..before.clone() })
            || self.content(lin)? != newer.content(lin)?
            || self.xattrs(lin)? != newer.xattrs(lin)?
        {
            return Ok(true);
        }
        // A program may have overwritten data and then reset the modification time.
        let mut offset = (before.kind == FileKind::File).then_some(0);
        while let Some(start) = offset {
            let old = self.list_extents(lin, start, 1024)?;
            let new = newer.list_extents(lin, start, 1024)?;
            if old.extents != new.extents {
                return Ok(true);
            }
            offset = old.next.or(new.next);
        }
        Ok(false)
    }

    /// Returns the path of a link. A directory whose path exceeds `PATH_MAX` is named by its inode number.
    fn path_of(&self, (parent, name): &Link) -> Result<Bytes, Failure> {
        let directory = self.directory_path(*parent)?.unwrap_or_else(|| format!("<inode {parent}>").into());
        Ok([directory.strip_suffix(b"/").unwrap_or(&directory), b"/", name.as_bytes()].concat().into())
    }
}
