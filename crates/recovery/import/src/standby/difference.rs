//! The rows in which a recovery point differs from the head, sorted for [`apply`](super::apply), in bounded memory.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use backup::{Item, Piece, Pieces, inode_record};
use control::optional;
use namespace::{ChangeFlags, Failure, GivenUpSearch, View};
use repo::sort::{Sortable, Sorted, Sorter, SpillDir};
use repo::{Backup, EntryRecord, EntryRow, ExtentRecord, ExtentRow, InodeRecord, RowStream};
use restore::Keyed;
use runtime::FileError;
use serde::{Deserialize, Serialize};
use types::{FileKind, Lin, Name, SnapshotId};

use super::Base;
use super::lagging::Lag;
use super::local::{LocalEntries, PAGE, has_attributes, is_same, piece_at, xattrs};
use crate::in_place::lookup;
use crate::{Result, Unreadable};

/// Memory of each of the four sorters.
const SORT_BYTES: usize = 16 << 20;
/// A lookup of an inode costs about as much as scanning this many.
const ROWS_PER_LOOKUP: u64 = 4;
/// The most changed inodes that are kept in memory, at about 16 bytes each.
const CHANGED_MAX: usize = 4 << 20;

/// An entry, by directory and name. New directories tend to be deeper, and their entries must be removed first.
pub type EntryChange = Keyed<(Reverse<Lin>, Name), Option<EntryRecord>>;
/// An extent, by file and offset.
pub type ExtentChange = Keyed<(Lin, u64), Option<ExtentRecord>>;
/// A file whose data changes.
pub type FileChange = Keyed<Lin, ()>;
/// An inode, by whether it is not a directory, and by LIN.
pub type InodeChange = Keyed<(bool, Lin), Inode>;

/// What changes of an inode. One that is deleted only loses its entries.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Inode {
    /// Its attributes, if they change.
    pub record: Option<InodeRecord>,
    /// The names that it gains.
    pub links: Vec<(Lin, Name)>,
}

/// Returns an empty sorter for changes.
pub fn sorter<T: Sortable>(spill: &Arc<SpillDir>) -> Sorter<T> {
    Sorter::new(spill, SORT_BYTES)
}

/// All changes from the head to a recovery point.
pub struct Difference {
    pub entries: Sorted<EntryChange>,
    pub inodes: Sorted<InodeChange>,
    pub extents: Sorted<ExtentChange>,
    pub lag: Lag,
    /// Where they have spilled to, and further sorts of the step may.
    pub spill: Arc<SpillDir>,
}

/// A snapshot that equals an earlier backup of the same set.
pub struct Earlier {
    pub view: View,
    pub base: Base,
    /// Whether the repository still has that backup. Otherwise a compaction may have dropped the tombstones after it.
    pub is_retained: bool,
}

impl Earlier {
    /// Returns the inodes that have changed since this backup in `backup` or in `head`, or whose entries have. Returns `None`
    /// if they are unknown, or so many that a scan is faster than lookups. Performs blocking I/O between its reads of
    /// the repository.
    async fn changed(&self, backup: &Backup, head: &View) -> Result<Option<Vec<Lin>>> {
        let limit =
            usize::try_from(head.usage().inodes / ROWS_PER_LOOKUP).unwrap_or(usize::MAX).clamp(PAGE, CHANGED_MAX);
        if !self.is_retained || !backup.info().unreadable.is_empty() {
            return Ok(None);
        }
        let Some(mut lins) = backup.changed_after(self.base.epoch, limit).await? else { return Ok(None) };
        let mut after = None;
        while lins.len() <= limit {
            let page = head.changed_after(self.base.snapshot, after, PAGE)?;
            lins.extend(page.changes.iter().map(|change| change.lin));
            after = page.next;
            if after.is_none() {
                return Ok(Some(Vec::from_iter(lins)));
            }
        }
        Ok(None)
    }
}

impl Difference {
    /// Collects the rows of some entries of a journal. Performs blocking I/O between its reads of the repository.
    pub async fn of_journal(rows: &Backup, lag: Lag, spill: &Arc<SpillDir>) -> Result<Self> {
        let mut builder = Builder::new(spill, lag);
        let mut inodes = rows.inodes().await?;
        while let Some(mut versions) = inodes.next_versions().await? {
            if let Some((lin, record)) = versions.pop().and_then(|row| Some((row.lin, row.inode?))) {
                builder.inode(lin, record).await?;
            }
        }
        let mut entries = rows.entries().await?;
        while let Some(mut versions) = entries.next_versions().await? {
            if let Some(row) = versions.pop() {
                builder.entry(row.parent, row.name, row.entry).await?;
            }
        }
        let mut extents = rows.extents().await?;
        while let Some(mut versions) = extents.next_versions().await? {
            if let Some(row) = versions.pop() {
                builder.extent(row.lin, row.offset, row.extent).await?;
            }
        }
        builder.finish(spill).await
    }

    /// Compares some files of a backup with `view`, and gives them all their names. `lins` must be sorted. Performs blocking
    /// I/O between its reads of the repository.
    pub async fn of_files(backup: &Backup, view: &View, lins: &[Lin], spill: &Arc<SpillDir>) -> Result<Self> {
        let mut comparison =
            Comparison { backup, view, earlier: None, unreadable: None, builder: Builder::new(spill, Lag::default()) };
        Box::pin(comparison.only(lins)).await?;
        let mut entries = backup.entries().await?;
        while let Some(row) = entries.next().await? {
            if row.entry.is_some_and(|entry| lins.binary_search(&entry.lin).is_ok()) {
                comparison.builder.entry(row.parent, row.name, row.entry).await?;
            }
        }
        comparison.builder.finish(spill).await
    }

    /// Compares `head` with one of its snapshots. The result has no extents, and comes with the files whose data
    /// differs. Performs blocking I/O.
    pub async fn of_snapshot(
        head: &View,
        snapshot: SnapshotId,
        spill: &Arc<SpillDir>,
    ) -> Result<(Self, Sorted<FileChange>)> {
        let saved = head.at(snapshot)?;
        let mut builder = Builder::new(spill, Lag::default());
        let mut files = sorter(spill);
        let mut after = None;
        loop {
            let page = head.changed_after(snapshot, after, PAGE)?;
            for namespace::Change { lin, flags } in page.changes {
                builder.entries_between(head, &saved, lin).await?;
                let Some(file) = optional(saved.file(lin))?.filter(|file| file.attributes.nlink > 0) else { continue };
                let is_linked = optional(head.attributes(lin))?.is_some_and(|local| local.nlink > 0);
                let has_same_data =
                    is_linked && !flags.contains(ChangeFlags::CONTENT) && !flags.contains(ChangeFlags::CREATED);
                if file.attributes.kind == FileKind::File && !has_same_data {
                    files.push(Keyed { key: lin, value: (), heap: 0 }).await?;
                }
                builder.inode(lin, inode_record(&file, xattrs(&saved, &file.attributes)?)).await?;
            }
            after = page.next;
            if after.is_none() {
                return Ok((builder.finish(spill).await?, files.finish()));
            }
        }
    }

    /// Compares a backup with `view`, if possible only where either has changed since `earlier`. Performs blocking I/O
    /// between its reads of the repository.
    pub async fn of_backup(
        backup: &Backup,
        view: &View,
        earlier: Option<&Earlier>,
        lag: Lag,
        given_up: &GivenUpSearch,
        spill: &Arc<SpillDir>,
    ) -> Result<Self> {
        let unreadable = Unreadable::recorded(view)?;
        let unreadable = unreadable.exists(given_up)?.then_some(&unreadable);
        // No index leads from a lost block to its files, so all of them are compared.
        let changed = match earlier.filter(|_| unreadable.is_none()) {
            Some(earlier) => Box::pin(earlier.changed(backup, view)).await?,
            None => None,
        };
        let mut comparison = Comparison { backup, view, earlier, unreadable, builder: Builder::new(spill, lag) };
        if let Some(lins) = changed {
            Box::pin(comparison.only(&lins)).await?;
        } else {
            backup.prefetch().await?;
            Box::pin(comparison.all_inodes()).await?;
            comparison.entries(backup.entries().await?, LocalEntries::all(view)).await?;
        }
        comparison.builder.finish(spill).await
    }
}

struct Builder {
    entries: Sorter<EntryChange>,
    /// An inode has one item for its attributes, and one for each name.
    inodes: Sorter<InodeChange>,
    extents: Sorter<ExtentChange>,
    lag: Lag,
    /// The new rows of the lagging files.
    lagging: BTreeMap<Lin, InodeRecord>,
}

impl Builder {
    fn new(spill: &Arc<SpillDir>, lag: Lag) -> Self {
        Self { entries: sorter(spill), inodes: sorter(spill), extents: sorter(spill), lag, lagging: BTreeMap::new() }
    }

    async fn inode(&mut self, lin: Lin, record: InodeRecord) -> Result<(), FileError> {
        if self.lag.files.contains(&lin) {
            self.lagging.insert(lin, record);
            return Ok(());
        }
        let key = (record.kind != FileKind::Directory, lin);
        let heap = record.variable_length();
        self.inodes.push(Keyed { key, value: Inode { record: Some(record), links: Vec::new() }, heap }).await
    }

    async fn entry(&mut self, parent: Lin, name: Name, entry: Option<EntryRecord>) -> Result<()> {
        let may_link = entry.map_or(Ok(false), |entry| self.lag.may_link(entry.lin, parent, &name))?;
        let entry = entry.filter(|_| may_link);
        let heap = size_of::<(Lin, Name)>() + name.as_bytes().len();
        if let Some(EntryRecord { lin, kind }) = entry {
            let value = Inode { record: None, links: vec![(parent, name.clone())] };
            self.inodes.push(Keyed { key: (kind != FileKind::Directory, lin), value, heap }).await?;
        }
        Ok(self.entries.push(Keyed { key: (Reverse(parent), name), value: entry, heap }).await?)
    }

    /// Adds the entries in which a directory differs between two views. It may be missing in either, or be a file.
    /// Performs blocking I/O.
    async fn entries_between(&mut self, from: &View, to: &View, lin: Lin) -> Result<()> {
        let mut wanted = LocalEntries::of(to, lin)?;
        while let Some((_, entry)) = wanted.next_if(|_, _| true)? {
            if lookup(from, lin, &entry.name)? != Some(entry.lin) {
                self.entry(lin, entry.name, Some(EntryRecord { lin: entry.lin, kind: entry.kind })).await?;
            }
        }
        let mut present = LocalEntries::of(from, lin)?;
        while let Some((_, entry)) = present.next_if(|_, _| true)? {
            if lookup(to, lin, &entry.name)?.is_none() {
                self.entry(lin, entry.name, None).await?;
            }
        }
        Ok(())
    }

    async fn extent(&mut self, lin: Lin, offset: u64, extent: Option<ExtentRecord>) -> Result<(), FileError> {
        if self.lag.files.contains(&lin) {
            return Ok(());
        }
        self.extents.push(Keyed { key: (lin, offset), value: extent, heap: 0 }).await
    }

    async fn finish(mut self, spill: &Arc<SpillDir>) -> Result<Difference> {
        let lag = std::mem::take(&mut self.lag);
        for &lin in &lag.files {
            if let Some(record) = lag.record(lin, self.lagging.remove(&lin))? {
                self.inode(lin, record).await?;
            }
        }
        let parts = self.inodes.finish();
        let mut parts = parts.read().await?;
        let mut inodes = sorter(spill);
        while let Some(mut inode) = parts.next().await? {
            while let Some(Keyed { value, heap, .. }) = parts.next_if(|next| next.key == inode.key).await? {
                inode.value.record = inode.value.record.or(value.record);
                inode.value.links.extend(value.links);
                inode.heap += heap;
            }
            inodes.push(inode).await?;
        }
        let entries = self.entries.finish();
        let extents = self.extents.finish();
        Ok(Difference { entries, inodes: inodes.finish(), extents, lag, spill: Arc::clone(spill) })
    }
}

struct Comparison<'a> {
    backup: &'a Backup,
    view: &'a View,
    earlier: Option<&'a Earlier>,
    /// The blocks that must be downloaded again, if there are any.
    unreadable: Option<&'a Unreadable>,
    builder: Builder,
}

type Extents = RowStream<ExtentRow>;

impl Comparison<'_> {
    /// Compares some inodes, with their extents or entries.
    async fn only(&mut self, lins: &[Lin]) -> Result<()> {
        for page in lins.chunks(PAGE) {
            let view = self.view.with_read_ahead(page.iter().copied());
            for &lin in page {
                let record = self.backup.inode(lin).await?.and_then(|row| row.inode);
                let local = LocalEntries::of(&view, lin)?;
                if local.has_directory() || record.as_ref().is_some_and(|record| record.kind == FileKind::Directory) {
                    self.entries(self.backup.directory(lin).await?, local).await?;
                }
                if let Some(record) = record {
                    self.inode(&view, lin, record, &mut self.backup.extents_of(lin).await?).await?;
                }
            }
        }
        Ok(())
    }

    async fn all_inodes(&mut self) -> Result<()> {
        let mut inodes = self.backup.inodes().await?;
        let mut extents = self.backup.extents().await?;
        loop {
            let mut page = Vec::new();
            let mut bytes = 0;
            while page.len() < PAGE
                && bytes < SORT_BYTES
                && let Some(row) = inodes.next().await?
            {
                bytes += row.inode.as_ref().map_or(0, InodeRecord::variable_length);
                page.extend(row.inode.map(|record| (row.lin, record)));
            }
            if page.is_empty() {
                return Ok(());
            }
            let view = self.view.with_read_ahead(page.iter().map(|(lin, _)| *lin));
            for (lin, record) in page {
                self.inode(&view, lin, record, &mut extents).await?;
            }
        }
    }

    async fn inode(&mut self, view: &View, lin: Lin, record: InodeRecord, extents: &mut Extents) -> Result<()> {
        let local = optional(view.file(lin))?.filter(|local| local.attributes.nlink > 0);
        if record.kind == FileKind::File {
            let content = local.as_ref().map(|local| local.content.clone());
            let pieces = content.map(|content| Pieces::of_content(view, Item::whole(lin), content));
            self.extents(lin, pieces.unwrap_or_else(|| Pieces::none(view, lin)), extents).await?;
        }
        let is_equal = match local.map(|local| local.attributes) {
            Some(local) => has_attributes(&local, &record) && xattrs(view, &local)? == record.xattrs,
            None => false,
        };
        if !is_equal || self.builder.lag.files.contains(&lin) {
            self.builder.inode(lin, record).await?;
        }
        Ok(())
    }

    async fn extents(&mut self, lin: Lin, mut local: Pieces, saved: &mut Extents) -> Result<()> {
        loop {
            let row = saved.next_of(lin).await?;
            let until = row.as_ref().map_or(u64::MAX, |row| row.offset);
            while let Some(offset) = local.peek()?.map(Piece::offset).filter(|offset| *offset < until) {
                local.take()?;
                self.builder.extent(lin, offset, None).await?;
            }
            let Some(row) = row else { return Ok(()) };
            let piece = if local.peek()?.map(Piece::offset) == Some(row.offset) { local.take()? } else { None };
            if !piece.map_or(Ok(false), |piece| self.holds(&piece, &row))? {
                self.builder.extent(lin, row.offset, row.extent).await?;
            }
        }
    }

    /// Release 0.4.0 imported a part of a block as a block of its own, whose digest differs. It is still right if neither the
    /// row nor the piece has changed since an earlier backup.
    fn holds(&self, piece: &Piece, row: &ExtentRow) -> Result<bool, Failure> {
        if self.unreadable.map_or(Ok(false), |unreadable| unreadable.contains(piece))? {
            return Ok(false);
        }
        if row.extent.is_some_and(|extent| is_same(piece, &extent, self.backup.keys())) {
            return Ok(true);
        }
        let Some(earlier) = self.earlier.filter(|earlier| row.from <= earlier.base.epoch) else { return Ok(false) };
        Ok(piece_at(&earlier.view, row.lin, row.offset)?.as_ref() == Some(piece))
    }

    async fn entries(&mut self, mut saved: RowStream<EntryRow>, mut local: LocalEntries<'_>) -> Result<()> {
        loop {
            let row = saved.next().await?;
            let mut is_equal = false;
            let is_due =
                |parent: Lin, name: &Name| row.as_ref().is_none_or(|row| (parent, name) <= (row.parent, &row.name));
            while let Some((parent, entry)) = local.next_if(is_due)? {
                match row.as_ref().filter(|row| (row.parent, &row.name) == (parent, &entry.name)) {
                    Some(row) => is_equal = row.entry == Some(EntryRecord { lin: entry.lin, kind: entry.kind }),
                    None => self.builder.entry(parent, entry.name, None).await?,
                }
            }
            let Some(row) = row else { return Ok(()) };
            if !is_equal || row.entry.is_some_and(|entry| self.builder.lag.files.contains(&entry.lin)) {
                self.builder.entry(row.parent, row.name, row.entry).await?;
            }
        }
    }
}
