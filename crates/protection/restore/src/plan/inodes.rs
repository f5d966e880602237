//! Joins the selected paths with their inodes and extents.

use repo::sort::SortedReader;
use repo::{FileRows, InodeRecord};
use types::{FileKind, Lin};

use super::paths::{Item, Role};
use crate::{RelativePath, Result};

/// An inode with its selected paths.
pub struct Selected {
    pub lin: Lin,
    /// At least one path.
    pub paths: Vec<RelativePath>,
    /// The error says how the tables are inconsistent.
    pub inode: Result<InodeRecord, &'static str>,
}

/// Iterates over the selected inodes in LIN order.
pub struct Inodes {
    pub(super) items: SortedReader<Item>,
    /// Supplies the extents of the current inode, too.
    pub rows: FileRows,
}

impl Inodes {
    pub async fn next(&mut self) -> Result<Option<Selected>> {
        let Some(Item { lin, role, path }) = self.items.next().await? else { return Ok(None) };
        let mut paths = vec![path];
        while let Some(item) = self.items.next_if(|item| (item.lin, item.role) == (lin, role)).await? {
            if paths.last() != Some(&item.path) {
                paths.push(item.path);
            }
        }
        let inode = match role {
            Role::Unreachable(error) => Err(error.reason()),
            _ => match self.rows.inode(lin).await? {
                None => Err("inode is missing"),
                Some(inode) if (inode.kind == FileKind::Directory) == (role == Role::Directory) => Ok(inode),
                Some(_) => Err("only one of entry and inode is a directory"),
            },
        };
        Ok(Some(Selected { lin, paths, inode }))
    }
}
