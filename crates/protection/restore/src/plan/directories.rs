//! Maps directories to their paths, in bounded memory.
//!
//! A directory may have different paths in different backups. Backups are identified by their position in a list that
//! the caller keeps; a restore has only the position 0.

use std::collections::HashMap;

use repo::sort::{Index, Sortable, Sorted, Workspace};
use runtime::FileError;
use serde::{Deserialize, Serialize};
use types::{Lin, Name};

use crate::RelativePath;

/// A deeper path is treated as a cycle in damaged tables.
const DEPTH_MAX: usize = 1 << 16;

/// A directory entry, ordered by the inode that it names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Link {
    pub lin: Lin,
    pub parent: Lin,
    pub name: Name,
    /// The first backup that has the entry.
    pub start: usize,
    /// The first later backup that does not.
    pub end: usize,
}

impl Sortable for Link {
    fn memory_size(&self) -> usize {
        size_of::<Self>() + self.name.as_bytes().len()
    }
}

/// Why a directory has no path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PathError {
    /// It is not below the top directory, or an ancestor is missing.
    Detached,
    /// The ancestors form a cycle.
    Cycle,
}

/// The path of a directory in a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolved {
    pub path: Result<RelativePath, PathError>,
    /// The first later backup in which the path may differ.
    pub end: usize,
}

/// The directories below a top directory.
pub struct Directories {
    top: Lin,
    links: Index<Link>,
    /// Recent results, by directory and backup. Emptied when it reaches `memory_max`.
    cache: HashMap<(Lin, usize), Resolved>,
    memory_used: usize,
    memory_max: usize,
}

impl Directories {
    /// Indexes the entries of directories. Index and cache each take up to `space.memory` bytes.
    pub async fn new(top: Lin, links: &Sorted<Link>, space: &Workspace) -> Result<Self, FileError> {
        let links = Index::build(links, |link| link.lin.0, space).await?;
        Ok(Self { top, links, cache: HashMap::new(), memory_used: 0, memory_max: space.memory })
    }

    /// Returns the entry of a directory below the top.
    pub async fn link(&self, lin: Lin, backup: usize) -> Result<Option<Link>, FileError> {
        let links = self.links.get(lin.0).await?;
        Ok(links.into_iter().find(|link| lin != self.top && (link.start..link.end).contains(&backup)))
    }

    /// Returns a directory's path relative to the top.
    pub async fn resolve(&mut self, mut lin: Lin, backup: usize) -> Result<Resolved, FileError> {
        let failed = |error| Resolved { path: Err(error), end: backup + 1 };
        let mut descent = Vec::new();
        let mut resolved = loop {
            if lin == self.top {
                break Resolved { path: Ok(RelativePath::root()), end: usize::MAX };
            }
            if let Some(cached) = self.cache.get(&(lin, backup)) {
                break cached.clone();
            }
            if descent.len() >= DEPTH_MAX || descent.get(descent.len() / 2).is_some_and(|seen: &Link| seen.lin == lin) {
                break failed(PathError::Cycle);
            }
            let Some(link) = self.link(lin, backup).await? else { break failed(PathError::Detached) };
            lin = link.parent;
            descent.push(link);
        };
        for link in descent.iter().rev() {
            resolved =
                Resolved { path: resolved.path.map(|path| path.join(&link.name)), end: resolved.end.min(link.end) };
            self.remember((link.lin, backup), resolved.clone());
        }
        Ok(resolved)
    }

    fn remember(&mut self, key: (Lin, usize), resolved: Resolved) {
        if self.memory_used >= self.memory_max {
            self.cache.clear();
            self.memory_used = 0;
        }
        let heap = resolved.path.as_ref().map_or(0, |path| path.as_bytes().len());
        // A hash table may be half empty.
        self.memory_used += 2 * size_of::<((Lin, usize), Resolved)>() + heap;
        self.cache.insert(key, resolved);
    }
}
