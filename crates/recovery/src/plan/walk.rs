//! Walks a backup level by level, and merges it with the newer backups that were restored before it.
//!
//! Each level, and then the files, are sorted by LIN, so that the tables are read in order. Where policies overlap, the
//! newer backup wins. An older one adds only what no newer one would have selected, so deleted files stay deleted.

use std::sync::Arc;

use namespace::View;
use repo::sort::{Sortable, Sorter, SpillDir};
use repo::{Backup, EntryRecord, InodeRecord, RepoError};
use serde::{Deserialize, Serialize};
use types::{FileKind, Lin, Name};

use super::coverage::{Candidate, Coverage};
use super::{Data, Item, Plan, UNIT_BYTES, UNIT_ROWS, UnitWriter, components};
use crate::RecoveryError;
use crate::context::optional;
use crate::job::Scope;

/// Memory of each of the three sorters that exist at a time.
const SORT_BYTES: usize = 24 << 20;
/// Ends the walk of a forged backup that has a cycle.
const DEPTH_MAX: usize = 1 << 16;

/// The backups that were restored first, and the snapshot taken after the last of them.
pub struct Newer {
    pub view: View,
    pub coverage: Vec<Coverage>,
}

impl Newer {
    /// Returns a directory's path without a trailing slash. One that is too long counts as outside every root but `/`.
    fn path(&self, directory: Lin) -> Result<Vec<u8>, RecoveryError> {
        let path = self.view.directory_path(directory)?.unwrap_or_else(|| "/...".into());
        Ok(path.strip_suffix(b"/").unwrap_or(&path).to_vec())
    }

    fn has_entry(&self, directory: Lin, name: &Name) -> Result<bool, RecoveryError> {
        Ok(optional(self.view.lookup(directory, name))?.is_some())
    }
}

/// A name of an inode in the backup.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Link {
    source: Lin,
    /// The directory in the plan and the name; `None` for the root directory.
    entry: Option<(Lin, Name)>,
}

impl Sortable for Link {
    fn memory_size(&self) -> usize {
        size_of::<Self>() + self.entry.as_ref().map_or(0, |(_, name)| name.as_bytes().len())
    }
}

/// Where a directory's entries go.
enum Target {
    New,
    Existing(Lin),
    Nowhere,
}

/// The state of a walk. It blocks between its reads of the repository.
pub struct Walk {
    backup: Backup,
    scope: Scope,
    newer: Option<Newer>,
    spill: Arc<SpillDir>,
    units: UnitWriter,
    /// The names of non-directories.
    files: Sorter<Link>,
    /// Inodes planned so far.
    count: u64,
    is_exact: bool,
}

impl Walk {
    pub(super) fn new(
        backup: Backup,
        scope: Scope,
        newer: Option<Newer>,
        spill: Arc<SpillDir>,
        units: UnitWriter,
    ) -> Self {
        Self { backup, scope, newer, files: Sorter::new(&spill, SORT_BYTES), spill, units, count: 0, is_exact: true }
    }

    pub async fn run(mut self) -> Result<Plan, RecoveryError> {
        let mut level = Sorter::new(&self.spill, SORT_BYTES);
        match self.top().await? {
            (link, FileKind::Directory) => level.push(link).await?,
            (link, _) => self.files.push(link).await?,
        }
        for _ in 0..DEPTH_MAX {
            if level.is_empty() {
                self.units.end_directories()?;
                self.plan_files().await?;
                return Ok(self.units.finish(self.is_exact)?);
            }
            let directories = std::mem::replace(&mut level, Sorter::new(&self.spill, SORT_BYTES)).finish();
            let mut reader = directories.read().await?;
            while let Some(link) = reader.next().await? {
                if reader.peek().is_some_and(|next| next.source == link.source) {
                    return Err(self.damaged("a directory has two names"));
                }
                self.plan_directory(link, &mut level).await?;
            }
        }
        Err(self.damaged("its directories form a cycle"))
    }

    async fn top(&self) -> Result<(Link, FileKind), RecoveryError> {
        let Scope::Path { path, name, .. } = &self.scope else {
            return Ok((Link { source: Lin::ROOT, entry: None }, FileKind::Directory));
        };
        let entry = self.backup.lookup(components(path)).await?.ok_or_else(|| self.damaged("the path has vanished"))?;
        Ok((Link { source: entry.lin, entry: Some((Item::DESTINATION, name.clone())) }, entry.kind))
    }

    async fn plan_directory(&mut self, link: Link, next_level: &mut Sorter<Link>) -> Result<(), RecoveryError> {
        let source = link.source;
        let (lin, is_new) = match self.target(&link).await? {
            Target::Nowhere => return Ok(()),
            Target::Existing(lin) => (lin, false),
            Target::New => {
                let item = self.item(source, link.entry.into_iter().collect(), true).await?;
                let lin = item.lin;
                self.units.push(item)?;
                (lin, true)
            }
        };
        let mut entries = self.backup.directory(source).await?;
        while let Some(row) = entries.next().await? {
            let Some(entry) = row.entry else { continue };
            let is_directory = entry.kind == FileKind::Directory;
            if !is_new && self.is_superseded(lin, &row.name, entry).await? {
                self.is_exact = false;
                continue;
            }
            let sorter = if is_directory { &mut *next_level } else { &mut self.files };
            sorter.push(Link { source: entry.lin, entry: Some((lin, row.name)) }).await?;
        }
        Ok(())
    }

    /// Returns whether a newer backup has replaced or deleted an entry of an existing directory.
    async fn is_superseded(&self, directory: Lin, name: &Name, entry: EntryRecord) -> Result<bool, RecoveryError> {
        let Some(newer) = &self.newer else { return Ok(false) };
        let is_directory = entry.kind == FileKind::Directory;
        if newer.has_entry(directory, name)? {
            return Ok(!is_directory);
        }
        // A directory that was moved is merged where it is now.
        if is_directory && optional(newer.view.attributes(entry.lin))?.is_some() {
            return Ok(false);
        }
        let path = [newer.path(directory)?.as_slice(), name.as_bytes()].join(&b'/');
        let tag = Name::new("CACHEDIR.TAG").expect("the constant is a valid name");
        let (size, is_in_cache) = (self.inode(entry.lin).await?.size, newer.has_entry(directory, &tag)?);
        let candidate = Candidate { path: &path, kind: entry.kind, size, is_in_cache };
        Ok(newer.coverage.iter().any(|coverage| coverage.selects(&candidate)))
    }

    async fn inode(&self, lin: Lin) -> Result<InodeRecord, RecoveryError> {
        self.backup.inode(lin).await?.and_then(|row| row.inode).ok_or_else(|| self.damaged("an entry has no inode"))
    }

    /// Finds a directory among those already restored: by name, or by LIN if it has been moved since.
    async fn target(&mut self, link: &Link) -> Result<Target, RecoveryError> {
        let Some(newer) = &self.newer else { return Ok(Target::New) };
        let named = match &link.entry {
            Some((parent, name)) => optional(newer.view.lookup(*parent, name))?.map(|entry| (entry.lin, entry.kind)),
            None => Some((Lin::ROOT, FileKind::Directory)),
        };
        let moved = optional(newer.view.attributes(link.source))?.map(|found| (found.lin, found.kind));
        let Some((lin, kind)) = named.or(moved) else { return Ok(Target::New) };
        if kind != FileKind::Directory {
            self.is_exact = false;
            return Ok(Target::Nowhere);
        }
        let path = newer.path(lin)?;
        let is_complete = newer.coverage.iter().any(|coverage| coverage.selects_all(&path));
        let (saved, found) = (self.inode(link.source).await?, newer.view.attributes(lin)?);
        let has_same_access = (saved.mode, saved.uid, saved.gid) == (found.mode, found.uid, found.gid)
            && saved.xattrs == newer.view.xattrs(lin)?;
        // Sets may share the ancestors of their roots, whose other entries are in neither.
        let is_root = self.backup.info().roots.iter().any(|root| root.lin == link.source);
        self.is_exact &= !is_complete && !is_root && named.is_some() && lin == link.source && has_same_access;
        Ok(if is_complete { Target::Nowhere } else { Target::Existing(lin) })
    }

    async fn plan_files(&mut self) -> Result<(), RecoveryError> {
        let links = std::mem::replace(&mut self.files, Sorter::new(&self.spill, SORT_BYTES)).finish();
        let (mut reader, mut items) = (links.read().await?, Sorter::new(&self.spill, SORT_BYTES));
        while let Some(Link { source, entry }) = reader.next().await? {
            let mut names = Vec::from_iter(entry);
            while let Some(link) = reader.next_if(|next| next.source == source).await? {
                names.extend(link.entry);
            }
            // Such a file keeps its newer content, and only gains these names.
            if let Some(newer) = &self.newer {
                self.is_exact &= optional(newer.view.attributes(source))?.is_none();
            }
            items.push(self.item(source, names, false).await?).await?;
        }
        let items = items.finish();
        let mut reader = items.read().await?;
        while let Some(item) = reader.next().await? {
            self.units.push(item)?;
        }
        Ok(())
    }

    async fn item(&mut self, source: Lin, links: Vec<(Lin, Name)>, is_directory: bool) -> Result<Item, RecoveryError> {
        let inode = self.inode(source).await?;
        if (inode.kind == FileKind::Directory) != is_directory {
            return Err(self.damaged("an entry differs in type from its inode"));
        }
        self.count += 1;
        let lin = if matches!(self.scope, Scope::Cluster { .. }) { source } else { Lin(self.count) };
        let mut item =
            Item { position: Default::default(), lin, links, inode, data: Data::Listed(Vec::new()), bytes: 0 };
        if self.backup.info().unreadable.contains(&source) {
            item.data = Data::Unreadable;
        } else if item.inode.kind == FileKind::File {
            self.add_extents(&mut item, source).await?;
        }
        Ok(item)
    }

    async fn add_extents(&self, item: &mut Item, source: Lin) -> Result<(), RepoError> {
        let mut rows = self.backup.extents_of(source).await?;
        while let Some(row) = rows.next().await? {
            let Some(extent) = row.extent else { continue };
            if item.bytes == 0 {
                item.position = (extent.location.object, extent.location.slot_offset);
            }
            item.bytes = item.bytes.saturating_add(extent.length.into());
            match &mut item.data {
                Data::Listed(extents) if extents.len() < UNIT_ROWS && item.bytes <= UNIT_BYTES => {
                    extents.push((row.offset, extent));
                }
                data => *data = Data::Large(source),
            }
        }
        Ok(())
    }

    fn damaged(&self, reason: &'static str) -> RecoveryError {
        RepoError::Damaged { name: format!("backup {}", self.backup.info().epoch), reason }.into()
    }
}
