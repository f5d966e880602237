//! Lists the selected paths of a backup in bounded memory, and joins them with their inodes.
//!
//! The `entries` table is ordered by parent. One pass over it spills the entries and indexes the directories among
//! them; a second pass over the spill gives each entry its path and applies the filter.

use std::collections::BTreeSet;

use repo::sort::{Sortable, Sorted, SortedReader, Sorter, Workspace};
use repo::{Backup, EntryRecord, EntryRow, FileRows, InodeRecord};
use serde::{Deserialize, Serialize};
use types::{FileKind, Lin, Name};

use super::directories::{Directories, Link, PathError};
use crate::keyed::Keyed;
use crate::selection::ResolvedSelection;
use crate::{Matcher, RelativePath, Result};

/// Directories that are listed one by one. A larger selection is found by scanning the table.
const WALKED_MAX: usize = 1 << 18;

/// A selected path, ordered by inode.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Item {
    pub lin: Lin,
    pub role: Role,
    /// The path in the target; only the name if it is unreachable.
    pub path: RelativePath,
}

/// What the `entries` table says about a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Role {
    Directory,
    Other,
    Unreachable(PathError),
}

impl Sortable for Item {
    fn memory_size(&self) -> usize {
        size_of::<Self>() + self.path.as_bytes().len()
    }
}

/// The selected paths. A directory may occur more than once.
#[derive(Debug)]
pub struct Paths {
    pub by_inode: Sorted<Item>,
    /// The directories again, parents first.
    pub directories: Sorted<RelativePath>,
}

impl Paths {
    /// Lists the paths.
    pub async fn list(
        backup: &Backup,
        selection: &ResolvedSelection,
        matcher: &Matcher,
        space: &Workspace,
    ) -> Result<Self> {
        let empty = || Collector { entries: space.sorter(), directories: space.sorter() };
        let mut collector = empty();
        let is_walked = !selection.is_full && collector.walk(backup, selection.directory).await?;
        if !is_walked {
            collector = empty();
            collector.scan(backup).await?;
        }
        let top = selection.directory.unwrap_or(Lin::ROOT);
        let directories = Directories::new(top, &collector.directories.finish(), space).await?;
        let by_inode = space.sorter();
        let by_path = space.sorter();
        let mut resolver = Resolver { selection, matcher, directories, by_inode, by_path, last_parent: None };
        resolver.add_top().await?;
        let entries = collector.entries.finish();
        let mut entries = entries.read().await?;
        while let Some(Keyed { key: parent, value: (name, entry), .. }) = entries.next().await? {
            resolver.add(parent, &name, entry).await?;
        }
        Ok(Self { by_inode: resolver.by_inode.finish(), directories: resolver.by_path.finish() })
    }
}

/// Collects directory entries.
struct Collector {
    /// All entries, by parent.
    entries: Sorter<Keyed<Lin, (Name, EntryRecord)>>,
    directories: Sorter<Link>,
}

impl Collector {
    /// Adds every entry in the backup.
    async fn scan(&mut self, backup: &Backup) -> Result<()> {
        let mut entries = backup.entries().await?;
        while let Some(row) = entries.next().await? {
            self.add(row).await?;
        }
        Ok(())
    }

    /// Adds the entries under `top`, lowest directory first so that reads move forward through the table. Returns
    /// `false` if it gives up because there are too many directories.
    async fn walk(&mut self, backup: &Backup, top: Option<Lin>) -> Result<bool> {
        let mut seen = BTreeSet::from_iter(top);
        let mut pending = seen.clone();
        while let Some(directory) = pending.pop_first() {
            let mut entries = backup.directory(directory).await?;
            while let Some(row) = entries.next().await? {
                pending.extend(self.add(row).await?.filter(|lin| seen.insert(*lin)));
                if seen.len() > WALKED_MAX {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Adds an entry. Returns its LIN if it is a directory.
    async fn add(&mut self, EntryRow { parent, name, entry, .. }: EntryRow) -> Result<Option<Lin>> {
        let Some(entry) = entry else { return Ok(None) };
        let directory = (entry.kind == FileKind::Directory).then_some(entry.lin);
        if let Some(lin) = directory {
            self.directories.push(Link { lin, parent, name: name.clone(), start: 0, end: 1 }).await?;
        }
        self.entries.push(Keyed { key: parent, heap: name.as_bytes().len(), value: (name, entry) }).await?;
        Ok(directory)
    }
}

/// Turns entries into selected paths.
struct Resolver<'a> {
    selection: &'a ResolvedSelection,
    matcher: &'a Matcher,
    directories: Directories,
    by_inode: Sorter<Item>,
    by_path: Sorter<RelativePath>,
    /// The directory whose ancestors were added last.
    last_parent: Option<Lin>,
}

impl Resolver<'_> {
    /// Adds the selected directory or file itself.
    async fn add_top(&mut self) -> Result<()> {
        match (self.selection.directory, self.selection.file.clone()) {
            (Some(lin), _) => self.push(Item { lin, role: Role::Directory, path: RelativePath::root() }).await,
            (_, Some((lin, path))) if self.matcher.selects(&self.selection.base.concat(&path), false) => {
                self.push(Item { lin, role: Role::Other, path }).await
            }
            _ => Ok(()),
        }
    }

    async fn add(&mut self, parent: Lin, name: &Name, entry: EntryRecord) -> Result<()> {
        let lin = entry.lin;
        let is_directory = entry.kind == FileKind::Directory;
        let directory = match self.directories.resolve(parent, 0).await?.path {
            Ok(directory) => directory,
            Err(_) if !self.selection.is_full => return Ok(()),
            Err(error) => {
                let path = RelativePath::root().join(name);
                return self.push(Item { lin, role: Role::Unreachable(error), path }).await;
            }
        };
        let path = directory.join(name);
        if !self.matcher.selects(&self.selection.base.concat(&path), is_directory) {
            return Ok(());
        }
        if self.matcher.has_includes() && self.last_parent.replace(parent) != Some(parent) {
            self.add_ancestors(parent, directory).await?;
        }
        self.push(Item { lin, role: if is_directory { Role::Directory } else { Role::Other }, path }).await
    }

    /// Adds a directory and its ancestors, up to the first that the filter selects by itself.
    async fn add_ancestors(&mut self, mut lin: Lin, mut path: RelativePath) -> Result<()> {
        while !self.matcher.selects(&self.selection.base.concat(&path), true)
            && let Some(above) = path.split().map(|(above, _)| above)
            && let Some(link) = self.directories.link(lin, 0).await?
        {
            self.push(Item { lin, role: Role::Directory, path }).await?;
            (lin, path) = (link.parent, above);
        }
        Ok(())
    }

    async fn push(&mut self, item: Item) -> Result<()> {
        if item.role == Role::Directory {
            self.by_path.push(item.path.clone()).await?;
        }
        Ok(self.by_inode.push(item).await?)
    }
}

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
            Role::Unreachable(PathError::Detached) => Err("parent directory is missing"),
            Role::Unreachable(PathError::Cycle) => Err("directory cycle"),
            _ => match self.rows.inode(lin).await? {
                None => Err("inode is missing"),
                Some(inode) if (inode.kind == FileKind::Directory) == (role == Role::Directory) => Ok(inode),
                Some(_) => Err("only one of entry and inode is a directory"),
            },
        };
        Ok(Some(Selected { lin, paths, inode }))
    }
}
