//! Walks a backup level by level, and merges it with the newer backups that were restored before it.
//!
//! Each level, and then the files, are sorted by LIN, so that the tables are read in order. Where policies overlap, the
//! newer backup wins. An older one adds only what no newer one would have selected, so deleted files stay deleted.

use std::collections::BTreeSet;
use std::sync::Arc;

use repo::sort::{Sortable, Sorter, SpillDir};
use repo::{Backup, EntryRecord, FileRows, InodeRecord, RepoError};
use restore::Keyed;
use serde::{Deserialize, Serialize};
use types::{ErrorKind, FileKind, Lin, Name};

use super::coverage::Candidate;
use super::existing::{ContentHash, Existing, Place};
use super::later::{Destination, Later};
use super::newer::{Newer, Origin};
use super::{Data, Item, Originals, Plan, Seen, UNIT_BYTES, UNIT_ROWS, UnitWriter, Versions, components};
use crate::job::{PathRestore, Scope};
use crate::space::stored_bytes;
use crate::standby::clones::Position;
use crate::{ImportError, Result};

/// Memory of each of the three sorters that exist at a time.
const SORT_BYTES: usize = 24 << 20;

/// The most originals that an item lists.
const ORIGINALS_MAX: usize = 8;

/// A path for warnings stops growing at this length in bytes.
const PATH_LENGTH_MAX: usize = 1024;

/// A name of an inode in the backup.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Link {
    source: Lin,
    /// The directory in the plan and the name; `None` for the root directory.
    entry: Option<(Lin, Name)>,
    /// The last ancestor whose depth is a power of two. A cycle in a forged backup returns to it (Brent's algorithm).
    ancestor: Option<Lin>,
    /// That of the directory, if this is a subdirectory and there are newer backups.
    origin: Option<Box<Origin>>,
    /// Its path in the cluster, in an overwrite.
    place: Option<Box<Place>>,
    /// The start of its path in the cluster, for warnings about permissions.
    path: String,
}

impl Sortable for Link {
    fn memory_size(&self) -> usize {
        let origin = self.origin.as_ref().map_or(0, |origin| 2 * origin.path.len() + size_of_val(&*origin.moved));
        let place = self.place.as_deref().map_or(0, Place::memory_size);
        let name = self.entry.as_ref().map_or(0, |(_, name)| name.as_bytes().len());
        size_of::<Self>() + origin + place + self.path.len() + name
    }
}

/// Where a directory's entries go.
enum Target {
    New,
    Existing(Lin, Origin),
    Nowhere,
}

/// The state of a walk. It blocks between its reads of the repository.
pub struct Walk {
    backup: Backup,
    pub newer: Option<Newer>,
    pub existing: Option<Existing>,
    pub later: Option<Later>,
    spill: Arc<SpillDir>,
    units: UnitWriter,
    /// The names of non-directories.
    files: Sorter<Link>,
    /// Inodes planned so far.
    count: u64,
    is_exact: bool,
    originals: Originals,
}

impl Walk {
    pub(super) fn new(backup: Backup, spill: Arc<SpillDir>, units: UnitWriter) -> Self {
        Self {
            backup,
            newer: None,
            existing: None,
            later: None,
            files: Sorter::new(&spill, SORT_BYTES),
            spill,
            units,
            count: 0,
            is_exact: true,
            originals: Originals::default(),
        }
    }

    pub async fn run(mut self) -> Result<Plan> {
        self.backup.prefetch().await?;
        let mut level = Sorter::new(&self.spill, SORT_BYTES);
        match self.top().await? {
            (link, kind) if self.skips(&link, kind)? => {
                // Of the two kinds, only a directory is entered if the destination is one.
                if kind == FileKind::Directory || !self.skips(&link, FileKind::Directory)? {
                    let message =
                        "only one of the source and the destination is a directory: give the whole path of the copy";
                    return Err(ImportError::rejected(ErrorKind::InvalidRequest, message));
                }
            }
            (link, FileKind::Directory) => level.push(link).await?,
            (link, _) => self.files.push(link).await?,
        }
        // Users can nest directories to any depth, by moving them.
        let mut depth = 0_u64;
        while !level.is_empty() {
            depth += 1;
            let directories = std::mem::replace(&mut level, Sorter::new(&self.spill, SORT_BYTES)).finish();
            let mut reader = directories.read().await?;
            while let Some(mut link) = reader.next().await? {
                if reader.peek().is_some_and(|next| next.source == link.source) {
                    return Err(self.damaged("a directory has two names"));
                }
                if link.ancestor == Some(link.source) {
                    return Err(self.damaged("its directories form a cycle"));
                }
                if depth.is_power_of_two() {
                    link.ancestor = Some(link.source);
                }
                self.plan_directory(link, &mut level).await?;
            }
        }
        self.units.end_directories()?;
        self.plan_files().await?;
        let changes = self.existing.map(|existing| existing.findings);
        let warnings = self.later.as_ref().map(Later::warnings).unwrap_or_default();
        Ok(Plan { changes, warnings, originals: self.originals.finish(), ..self.units.finish(self.is_exact)? })
    }

    async fn top(&mut self) -> Result<(Link, FileKind)> {
        let Scope::Path(PathRestore { path, names, .. }) = &self.units.scope else {
            return Ok((Link { source: Lin::ROOT, ..Link::default() }, FileKind::Directory));
        };
        let entry = self.backup.lookup(components(path)).await?.ok_or_else(|| self.damaged("the path has vanished"))?;
        if names.is_empty() && entry.kind != FileKind::Directory {
            return Err(ImportError::rejected(ErrorKind::InvalidRequest, "a file cannot replace the root directory"));
        }
        let place = self.existing.as_mut().map(|existing| existing.destination(names)).transpose()?.map(Box::new);
        let name = names.last().map(|name| (Item::DESTINATION, name.clone()));
        let path = names.iter().fold(String::new(), |above, name| self.join(&above, name));
        Ok((Link { source: entry.lin, entry: name, ancestor: None, origin: None, place, path }, entry.kind))
    }

    async fn plan_directory(&mut self, link: Link, next_level: &mut Sorter<Link>) -> Result<()> {
        let Link { source, ancestor, .. } = link;
        let (lin, origin, is_new) = match self.target(&link).await? {
            Target::Nowhere => return Ok(()),
            Target::Existing(lin, origin) => (lin, Some(origin), false),
            Target::New => {
                let lin = self.add_directory(&link).await?;
                (lin, link.origin.zip(link.entry).map(|(origin, (_, name))| origin.kept(&name, lin)), true)
            }
        };
        let existing = self.existing.as_ref().zip(link.place);
        let overwritten = existing.map(|(existing, place)| existing.enter(*place)).transpose()?;
        let mut entries = self.backup.directory(source).await?;
        while let Some(row) = entries.next().await? {
            let (Some(entry), mut parent) = (row.entry, lin) else { continue };
            if let Some(origin) = origin.as_ref().filter(|_| !is_new)
                && self.is_superseded(lin, &row.name, entry).await?
            {
                self.is_exact = false;
                if !self.may_have_stayed(origin, &row.name, entry).await? {
                    continue;
                }
                self.units.plan.summary.left_behind += 1;
                parent = self.recreate(origin).await?;
            }
            let existing = self.existing.as_ref().zip(overwritten.as_ref());
            let place = existing.map(|(existing, parent)| existing.entry(parent, &row.name)).transpose()?.map(Box::new);
            let path = self.join(&link.path, &row.name);
            let link = Link { source: entry.lin, entry: Some((parent, row.name)), ancestor, origin: None, place, path };
            match entry.kind {
                kind if self.skips(&link, kind)? => {}
                FileKind::Directory => next_level.push(Link { origin: origin.clone().map(Box::new), ..link }).await?,
                _ => self.files.push(link).await?,
            }
        }
        Ok(())
    }

    fn skips(&self, link: &Link, kind: FileKind) -> Result<bool> {
        let existing = self.existing.as_ref().zip(link.place.as_deref());
        existing.map_or(Ok(false), |(existing, place)| existing.skips(place, kind))
    }

    fn join(&self, above: &str, name: &Name) -> String {
        if self.later.is_none() || above.len() >= PATH_LENGTH_MAX {
            return above.to_owned();
        }
        format!("{above}/{}", String::from_utf8_lossy(name.as_bytes()))
    }

    /// Applies later permissions to an item. They depend on accounts and snapshots that may change during the job, so they must
    /// not decide which items a plan has.
    async fn narrow(&mut self, item: &mut Item, source: Lin, path: &str, replaced: &[Lin]) -> Result<()> {
        let Some(later) = &mut self.later else { return Ok(()) };
        let to = Destination { source, path, entries: &item.links, replaced };
        self.is_exact &= !later.narrow(&mut item.inode, &to).await?;
        Ok(())
    }

    /// Plans a new directory, or the update of one that is overwritten. Returns its LIN in the plan.
    async fn add_directory(&mut self, link: &Link) -> Result<Lin> {
        let mut item = self.item(link.entry.iter().cloned().collect(), self.inode(link.source).await?, true)?;
        let existing = self.existing.as_mut().zip(link.place.as_deref());
        let kept = existing.map_or(Ok(None), |(existing, place)| existing.keep_directory(place, &item.inode))?;
        let lin = kept.map_or_else(|| self.new_lin(link.source, &item.inode), |(lin, _)| Ok(Item::of_existing(lin)))?;
        if kept.is_none_or(|(_, differs)| differs) {
            let replaced = link.place.as_ref().and_then(|place| place.inode);
            self.narrow(&mut item, link.source, &link.path, replaced.as_slice()).await?;
            self.units.push(Item { lin, ..item })?;
        }
        Ok(lin)
    }

    /// Returns whether a newer backup has replaced or deleted an entry of an existing directory.
    async fn is_superseded(&self, directory: Lin, name: &Name, entry: EntryRecord) -> Result<bool> {
        let Some(newer) = &self.newer else { return Ok(false) };
        let named = newer.entry(directory, name)?;
        // A directory is merged with one of its name, or else where it has moved to.
        if entry.kind == FileKind::Directory
            && (matches!(named, Some((_, FileKind::Directory))) || newer.has_inode(entry.lin)?)
        {
            return Ok(false);
        }
        // In a repeated recovery, the name may also come from this backup or an older one.
        if named.is_some() && newer.attempts.is_empty() {
            return Ok(true);
        }
        if newer.coverage.is_empty() {
            return Ok(false);
        }
        let path = [newer.path(directory)?.as_slice(), name.as_bytes()].join(&b'/');
        let tag = Name::new("CACHEDIR.TAG").expect("the constant is a valid name");
        let size = self.inode(entry.lin).await?.size;
        let is_in_cache = newer.entry(directory, &tag)?.is_some();
        Ok(newer.selects(&Candidate { path: &path, kind: entry.kind, size, is_in_cache }))
    }

    /// Returns whether a superseded entry may have stayed behind when its directory moved.
    async fn may_have_stayed(&self, origin: &Origin, name: &Name, entry: EntryRecord) -> Result<bool> {
        let Some(newer) = self.newer.as_ref().filter(|_| !origin.moved.is_empty()) else { return Ok(false) };
        if newer.has_inode(entry.lin)? {
            return Ok(false);
        }
        let path = origin.path_of(name);
        let size = self.inode(entry.lin).await?.size;
        Ok(!newer.selects(&Candidate { path: &path, kind: entry.kind, size, is_in_cache: false }))
    }

    /// Creates the missing directories of a former path, and returns the last.
    async fn recreate(&mut self, origin: &Origin) -> Result<Lin> {
        let mut parent = origin.anchor;
        for (source, name) in &origin.moved {
            let inode = self.inode(*source).await?;
            let Some(newer) = &mut self.newer else { break };
            if let Some(lin) = newer.recreated.get(source) {
                parent = *lin;
                continue;
            }
            let lin = newer.spare_lin()?;
            newer.recreated.insert(*source, lin);
            self.units.push(Item::new(lin, vec![(parent, name.clone())], inode))?;
            parent = lin;
        }
        Ok(parent)
    }

    async fn inode(&self, lin: Lin) -> Result<InodeRecord> {
        self.backup.inode(lin).await?.and_then(|row| row.inode).ok_or_else(|| self.damaged("an entry has no inode"))
    }

    /// Finds a directory among those already restored: by name, or by LIN if it has been moved since.
    async fn target(&mut self, link: &Link) -> Result<Target> {
        let Some(newer) = &self.newer else { return Ok(Target::New) };
        let named = match &link.entry {
            Some((parent, name)) => newer.entry(*parent, name)?.filter(|(_, kind)| *kind == FileKind::Directory),
            None => Some((Lin::ROOT, FileKind::Directory)),
        };
        let moved = newer.has_inode(link.source)?.then_some(link.source);
        let Some(lin) = named.map(|(lin, _)| lin).or(moved) else { return Ok(Target::New) };
        let saved = self.inode(link.source).await?;
        if named.is_none() && newer.may_have_reused(lin, saved.ctime)? {
            return Ok(Target::New);
        }
        let origin = match link.origin.as_ref().zip(link.entry.as_ref()) {
            Some((above, (_, name))) if named.is_some() && above.moved.is_empty() => above.kept(name, lin),
            Some((above, (_, name))) => above.left(name, link.source),
            None => Origin::ROOT,
        };
        let is_complete = newer.selects_all(&newer.path(lin)?);
        let found = newer.view.attributes(lin)?;
        let has_same_access = (saved.mode, saved.uid, saved.gid) == (found.mode, found.uid, found.gid)
            && saved.xattrs == newer.view.xattrs(lin)?;
        // Sets may share the ancestors of their roots, whose other entries are in neither.
        let is_root = self.backup.info().roots.iter().any(|root| root.lin == link.source);
        self.is_exact &= !is_complete && !is_root && named.is_some() && lin == link.source && has_same_access;
        Ok(if is_complete && newer.selects_all(&origin.path) { Target::Nowhere } else { Target::Existing(lin, origin) })
    }

    async fn plan_files(&mut self) -> Result<()> {
        let links = std::mem::replace(&mut self.files, Sorter::new(&self.spill, SORT_BYTES)).finish();
        let mut reader = links.read().await?;
        let mut items = Sorter::new(&self.spill, SORT_BYTES);
        let mut rows = match self.units.scope {
            Scope::Cluster(_) | Scope::Standby(_) => FileRows::scan(&self.backup).await?,
            Scope::Path(_) => FileRows::lookup(&self.backup),
        };
        while let Some(Link { source, entry, place, path, .. }) = reader.next().await? {
            let mut names = Vec::from_iter(entry);
            let mut places = Vec::from_iter(place.map(|place| *place));
            while let Some(link) = reader.next_if(|next| next.source == source).await? {
                names.extend(link.entry);
                places.extend(link.place.map(|place| *place));
            }
            // Such a file keeps its newer content, and only gains these names.
            if let Some(newer) = &self.newer {
                self.is_exact &= !newer.has_inode(source)?;
            }
            let inode = rows.inode(source).await?.ok_or_else(|| self.damaged("an entry has no inode"))?;
            let mut item = self.item(names, inode, false)?;
            if let Some(newer) = &self.newer
                && let Some(restored) = newer.restored_version(source)?
            {
                let named = item.links.first().map(|(parent, name)| newer.entry(*parent, name)).transpose()?.flatten();
                let ctime = item.inode.ctime;
                if restored < ctime || (named.is_none() && newer.may_have_reused(source, ctime)?) {
                    self.units.push(Item { lin: source, data: Data::Outdated, ..item })?;
                }
                continue;
            }
            let content = self.add_data(&mut item, source, &mut rows).await?;
            if let Some(existing) = &mut self.existing
                && existing.keep_file(&places, source, &item.inode, content.as_ref())?
            {
                // Another plan of this job may find the file unreadable. The later files must have the same LINs in both,
                // or one of them would be taken for a file that the other plan has restored.
                let skipped = u64::from(existing.unreadable.is_some());
                self.count += skipped;
                self.units.plan.skipped_lins += skipped;
                continue;
            }
            let overwritten = Vec::from_iter(places.iter().filter_map(|place| place.inode));
            self.narrow(&mut item, source, &path, &overwritten).await?;
            item.lin = self.new_lin(source, &item.inode)?;
            let replaced = places.first().and_then(|place| place.inode);
            item.versions = Versions { original: self.units.scope.is_to_own_path().then_some(source), replaced };
            let generation = self.originals.assign_generation(item.lin, &item.originals);
            if self.units.scope.is_instant() && generation == 0 {
                self.units.push(item)?;
            } else {
                let heap = item.memory_size() - size_of::<Item>();
                items.push(Keyed { key: (generation, item.position, item.lin), value: item, heap }).await?;
            }
        }
        let items = items.finish();
        let mut reader = items.read().await?;
        let mut current = 0;
        while let Some(Keyed { key: (generation, ..), value: item, .. }) = reader.next().await? {
            if std::mem::replace(&mut current, generation) != generation {
                self.units.add_barrier()?;
            }
            self.units.push(item)?;
        }
        Ok(())
    }

    /// Returns an item whose LIN is still to be assigned.
    fn item(&self, links: Vec<(Lin, Name)>, inode: InodeRecord, is_directory: bool) -> Result<Item> {
        if (inode.kind == FileKind::Directory) != is_directory {
            return Err(self.damaged("an entry differs in type from its inode"));
        }
        Ok(Item::new(Item::DESTINATION, links, inode))
    }

    fn new_lin(&mut self, source: Lin, inode: &InodeRecord) -> Result<Lin> {
        self.count += 1;
        if let Some(newer) = &mut self.newer
            && newer.may_have_reused(source, inode.ctime)?
        {
            self.is_exact = false;
            return newer.spare_lin();
        }
        Ok(if self.units.scope.is_recovery() { source } else { Lin(self.count) })
    }

    /// In an overwrite, returns the hash of the data, unless the backup lacks that.
    async fn add_data(&mut self, item: &mut Item, source: Lin, rows: &mut FileRows) -> Result<Option<ContentHash>> {
        if self.backup.info().unreadable.contains(&source) {
            item.data = Data::Unreadable;
            return Ok(None);
        }
        let mut hash = self.existing.is_some().then(ContentHash::default);
        // The LIN that the item will probably get. A wrong one only keeps its clones from sharing.
        let lin = if self.units.scope.is_recovery() { source } else { Lin(self.count + 1) };
        let mut listed = BTreeSet::new();
        let mut downloaded = 0;
        while item.inode.kind == FileKind::File
            && let Some((offset, extent)) = rows.extent(source).await?
        {
            if let Some(hash) = &mut hash {
                hash.add(offset, extent.length.into(), &extent.digest, extent.block_offset);
            }
            match self.originals.add(&item.inode, Position { lin, offset }, &extent) {
                Seen::InOther(original) if item.originals.contains(&original) => {}
                Seen::InOther(original) => {
                    item.originals.extend((item.originals.len() < ORIGINALS_MAX).then_some(original))
                }
                Seen::Nowhere | Seen::InSameFile => {
                    item.stored_bytes = item.stored_bytes.saturating_add(stored_bytes(&item.inode, &extent));
                }
            }
            if item.bytes == 0 {
                item.position = (extent.location.object, extent.location.slot_offset);
            }
            item.bytes = item.bytes.saturating_add(extent.length.into());
            if matches!(item.data, Data::Listed(_)) && listed.insert(extent.digest) {
                downloaded += self.units.scope.download_length(&extent);
            }
            match &mut item.data {
                Data::Listed(extents) if extents.len() < UNIT_ROWS && downloaded <= UNIT_BYTES => {
                    extents.push((offset, extent));
                }
                data => *data = Data::Large(source),
            }
        }
        Ok(hash)
    }

    fn damaged(&self, reason: &'static str) -> ImportError {
        RepoError::Damaged { name: format!("backup {}", self.backup.info().epoch), reason }.into()
    }
}
