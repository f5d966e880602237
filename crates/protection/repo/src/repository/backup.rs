//! Reading the rows and blocks of one backup.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use types::{Epoch, FileKind, Lin, Name, SetId};

use super::rebuild::LocalRuns;
use super::stream::{RowStream, Visibility};
use super::{LostBackup, Repository, Shared};
use crate::error::unless_damaged;
use crate::format::object::{ObjectKey, OpenedSlot};
use crate::journal::Overlay;
use crate::requests::{REQUESTS_MAX, confirming_damage, try_all};
use crate::tables::merge::{RowMerge, RowSource};
use crate::tables::rows::{
    EntryRecord, EntryRow, ExtentRow, InodeRow, KeyedDigest, Location, ObjectNumber, ObjectRow, Row, Table, Version,
};
use crate::tables::run::{RunCursor, RunReader, RunReference};
use crate::{BackupInfo, BlockRow, Interval, RepoError, Result};

/// Capacity of the object row and key cache. A restore reads objects mostly in order.
const OBJECTS_MAX: usize = 4096;

/// A read-only view of one backup, through the runs of the newest commit. Clones share caches.
#[derive(Clone, derive_more::Debug)]
#[debug("Backup({} of set {})", visibility.epoch, visibility.set)]
pub struct Backup {
    runs: Arc<RunSet>,
    info: Arc<BackupInfo>,
    visibility: Visibility,
}

/// A commit's runs, opened on first use.
pub(crate) struct RunSet {
    pub shared: Arc<Shared>,
    pub references: Vec<RunReference>,
    /// Rebuilt runs, which are read from local disk.
    local: Option<Arc<LocalRuns>>,
    /// The runs of a replayed journal, which are local too.
    overlay: Option<Arc<Overlay>>,
    readers: Mutex<BTreeMap<RunKey, ReaderSlot>>,
    objects: Mutex<BTreeMap<ObjectNumber, CachedObject>>,
}

type RunKey = crate::names::Name;
type RunFilter<'a> = &'a (dyn Fn(&RunReference) -> bool + Sync);
/// Locked while the run is being opened, so that concurrent lookups share one request.
type ReaderSlot = Arc<futures::lock::Mutex<Option<Arc<RunReader>>>>;

#[derive(Clone)]
struct CachedObject {
    row: Arc<ObjectRow>,
    key: Option<Arc<ObjectKey>>,
}

impl RunSet {
    pub fn new(shared: &Arc<Shared>, references: Vec<RunReference>) -> Self {
        let shared = Arc::clone(shared);
        Self { shared, references, local: None, overlay: None, readers: Mutex::default(), objects: Mutex::default() }
    }

    /// Returns only the runs of an overlay.
    pub fn of_overlay(shared: &Arc<Shared>, overlay: Overlay) -> Self {
        let runs = Self::new(shared, overlay.runs.clone());
        Self { overlay: Some(Arc::new(overlay)), ..runs }
    }

    /// Returns the reader for a run, opening it on first use.
    pub async fn reader(&self, reference: &RunReference) -> Result<Arc<RunReader>> {
        let slot = Arc::clone(self.readers.lock().entry(reference.name()).or_default());
        let mut slot = slot.lock().await;
        if let Some(reader) = &*slot {
            return Ok(Arc::clone(reader));
        }
        let local = self.local.as_ref().and_then(|local| local.site_of(reference));
        let overlay = self.overlay.as_deref().filter(|overlay| overlay.runs.contains(reference));
        let local = local.or(overlay.map(|overlay| &overlay.site));
        let open = RunReader::open(local.unwrap_or(&self.shared.site), reference, &self.shared);
        Ok(Arc::clone(slot.insert(Arc::new(Box::pin(open).await?))))
    }

    /// Merges all rows of a table.
    pub async fn scan<R: Row>(&self) -> Result<RowMerge<R>> {
        self.merge(&[], Access::Scan, &|_| true).await
    }

    /// Looks up an upload object's row.
    pub async fn object(&self, number: ObjectNumber) -> Result<Option<ObjectRow>> {
        self.merge(&[number.0], Access::Lookup, &|_| true).await?.next().await
    }

    /// Merges the rows of a table that match a key prefix, from the runs that `filter` accepts.
    pub async fn merge<R: Row>(&self, key: &[u64], access: Access, filter: RunFilter<'_>) -> Result<RowMerge<R>> {
        let readers = self.open_runs(R::TABLE, key, filter).await?;
        let cache = (access == Access::Lookup).then_some(&self.shared.groups);
        let sources =
            readers.into_iter().map(|reader| RowSource::Run(RunCursor::new(reader, key, cache.cloned()))).collect();
        RowMerge::new(sources).await
    }

    async fn open_runs(&self, table: Table, key: &[u64], filter: RunFilter<'_>) -> Result<Vec<Arc<RunReader>>> {
        let runs = self.references.iter().filter(|run| run.table == table && run.may_contain(key) && filter(run));
        try_all(runs.map(|run| self.reader(run)).collect()).await
    }
}

/// Access pattern, which determines whether row groups are cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// One sequential pass; bypasses the cache.
    Scan,
    /// Point lookups with locality.
    Lookup,
}

impl Repository {
    /// Opens a backup.
    ///
    /// # Errors
    /// [`RepoError::NoBackup`] or [`RepoError::LostBackup`].
    pub fn at(&self, set: SetId, epoch: Epoch) -> Result<Backup> {
        let Some(info) = self.backups().iter().find(|backup| backup.set == set && backup.epoch == epoch) else {
            let lost = self.lost().iter().find(|lost| lost.epoch == epoch);
            return Err(lost.map_or(RepoError::NoBackup { epoch, set }, LostBackup::error));
        };
        let manifest = self.manifest();
        let local = self.state.local.clone();
        // Runs with only later epochs or other sets are never opened, so damage to them cannot affect this backup.
        let runs = local.as_ref().map_or(&manifest.runs, |local| &local.runs);
        let overlay = self.state.overlays.get(&epoch).cloned();
        let choice = overlay.as_ref().and_then(|overlay| overlay.choice.get().cloned());
        let replayed = overlay.iter().flat_map(|overlay| overlay.runs.iter().chain(&overlay.former_objects));
        let runs = runs.iter().filter(|run| run.is_needed_by(set, epoch)).chain(replayed).copied().collect();
        let runs = RunSet { local, overlay, ..RunSet::new(&self.shared, runs) };
        let visibility = Visibility { set, epoch, voids: manifest.voids.as_slice().into(), choice };
        Ok(Backup { runs: Arc::new(runs), info: Arc::new(info.clone()), visibility })
    }
}

impl Backup {
    /// Returns a view of only the rows of an overlay.
    pub(crate) fn of_overlay(shared: &Arc<Shared>, overlay: Overlay, info: BackupInfo) -> Self {
        let visibility = Visibility { set: info.set, epoch: info.epoch, voids: [].into(), choice: None };
        Self { runs: Arc::new(RunSet::of_overlay(shared, overlay)), info: Arc::new(info), visibility }
    }

    /// Returns the backup's summary.
    pub fn info(&self) -> &BackupInfo {
        &self.info
    }

    /// Returns the interval up to which a journal has been replayed over the backup, if any.
    pub fn interval(&self) -> Option<Interval> {
        self.runs.overlay.as_ref().and_then(|overlay| overlay.interval)
    }

    /// Returns the site that it is read from.
    pub fn site(&self) -> &site::Site {
        &self.runs.shared.site
    }

    /// Returns the writer keys of its repository.
    pub fn keys(&self) -> &crate::WriterKeys {
        &self.runs.shared.keys
    }

    /// Opens the runs of the tables that a restore reads, concurrently, instead of table by table on first use.
    ///
    /// # Errors
    /// A site request failed. A damaged run fails only the reads that need it.
    #[runtime::boxed]
    pub async fn prefetch(&self) -> Result<()> {
        let runs = self.runs.references.iter().filter(|run| run.table != Table::Blocks);
        // Only very large tables have more runs than that, and a lookup needs few of those.
        let open = |run| async move { unless_damaged(self.runs.reader(run).await) };
        try_all(runs.take(REQUESTS_MAX).map(open).collect()).await.map(drop)
    }

    /// Scans all inodes in LIN order.
    pub async fn inodes(&self) -> Result<RowStream<InodeRow>> {
        self.rows(&[], Access::Scan).await
    }

    /// Scans all directory entries, ordered by directory and name.
    pub async fn entries(&self) -> Result<RowStream<EntryRow>> {
        self.rows(&[], Access::Scan).await
    }

    /// Scans all extents, ordered by LIN and offset. Callers must ignore extents whose inode is not in this backup.
    pub async fn extents(&self) -> Result<RowStream<ExtentRow>> {
        self.rows(&[], Access::Scan).await
    }

    /// Returns the inodes whose attributes, entries or extents have a version after the backup `earlier` of the same set, or
    /// `None` if there are more than `limit`. It reads only runs that have such versions. The result is complete if the
    /// repository still has that backup.
    pub async fn changed_after(&self, earlier: Epoch, limit: usize) -> Result<Option<BTreeSet<Lin>>> {
        let mut lins = BTreeSet::new();
        self.add_changed::<InodeRow>(earlier, limit, &mut lins).await?;
        self.add_changed::<EntryRow>(earlier, limit, &mut lins).await?;
        self.add_changed::<ExtentRow>(earlier, limit, &mut lins).await?;
        Ok((lins.len() <= limit).then_some(lins))
    }

    async fn add_changed<R: Version>(&self, earlier: Epoch, limit: usize, lins: &mut BTreeSet<Lin>) -> Result<()> {
        let Visibility { set, epoch, .. } = self.visibility;
        let is_later = |run: &RunReference| run.epochs.1 > earlier && earlier < epoch;
        let mut rows = self.runs.merge::<R>(&[set.0], Access::Scan, &is_later).await?;
        while lins.len() <= limit
            && let Some(row) = rows.next().await?
        {
            if Row::from(&row) > earlier && Row::from(&row) <= epoch {
                lins.insert(Lin(row.key_numbers()[1]));
            }
        }
        Ok(())
    }

    /// Looks up an inode.
    #[runtime::boxed]
    pub async fn inode(&self, lin: Lin) -> Result<Option<InodeRow>> {
        self.rows(&[lin.0], Access::Lookup).await?.next().await
    }

    /// Returns the [versions](RowStream::next_versions) of an inode up to this backup.
    #[runtime::boxed]
    pub async fn inode_versions(&self, lin: Lin) -> Result<Vec<InodeRow>> {
        Ok(self.rows(&[lin.0], Access::Lookup).await?.next_versions().await?.unwrap_or_default())
    }

    /// Lists a directory in name order.
    pub async fn directory(&self, directory: Lin) -> Result<RowStream<EntryRow>> {
        self.rows(&[directory.0], Access::Lookup).await
    }

    /// Lists a directory in name order, from the first name that is not below `from`. The earlier entries are not read.
    #[runtime::boxed]
    pub async fn directory_from(&self, directory: Lin, from: &[u8]) -> Result<RowStream<EntryRow>> {
        let key = [self.visibility.set.0, directory.0];
        let readers = self.runs.open_runs(Table::Entries, &key, &|_| true).await?;
        let mut sources = Vec::new();
        for reader in readers {
            let cursor = RunCursor::<EntryRow>::new(reader, &key, Some(Arc::clone(&self.runs.shared.groups)));
            sources.push(RowSource::Run(cursor.starting_at(from)));
        }
        Ok(RowStream { merge: RowMerge::new(sources).await?, visibility: self.visibility.clone() })
    }

    /// Looks up a directory entry.
    #[runtime::boxed]
    pub async fn entry(&self, directory: Lin, name: &Name) -> Result<Option<EntryRow>> {
        let mut entries = self.directory_from(directory, name.as_bytes()).await?;
        Ok(entries.next().await?.filter(|entry| entry.name == *name))
    }

    /// Resolves the components of an absolute path, without following symbolic links.
    pub async fn lookup(&self, components: Vec<&[u8]>) -> Result<Option<EntryRecord>> {
        let mut found = Some(EntryRecord { lin: Lin::ROOT, kind: FileKind::Directory });
        for component in components {
            let (Some(parent), Ok(name)) = (found, Name::new(component.to_vec())) else { return Ok(None) };
            found = self.entry(parent.lin, &name).await?.and_then(|row| row.entry);
        }
        Ok(found)
    }

    /// Lists a file's extents in offset order.
    #[runtime::boxed]
    pub async fn extents_of(&self, lin: Lin) -> Result<RowStream<ExtentRow>> {
        self.rows(&[lin.0], Access::Lookup).await
    }

    pub(crate) async fn rows<R: Version>(&self, key: &[u64], access: Access) -> Result<RowStream<R>> {
        let key: Vec<u64> = std::iter::once(self.visibility.set.0).chain(key.iter().copied()).collect();
        Ok(RowStream { merge: self.runs.merge(&key, access, &|_| true).await?, visibility: self.visibility.clone() })
    }

    /// Looks up an upload object's row.
    ///
    /// # Errors
    /// [`RepoError::UnknownObject`], or as for [`Backup::inodes`].
    #[runtime::boxed]
    pub async fn object(&self, number: ObjectNumber) -> Result<Arc<ObjectRow>> {
        Ok(self.cached(number).await?.row)
    }

    async fn cached(&self, number: ObjectNumber) -> Result<CachedObject> {
        if let Some(cached) = self.runs.objects.lock().get(&number) {
            return Ok(cached.clone());
        }
        let unknown = || RepoError::UnknownObject { name: self.info.commit.clone(), number };
        let row = self.runs.object(number).await?.ok_or_else(unknown)?;
        let Shared { private, id, .. } = &*self.runs.shared;
        let key = private.as_ref().map(|private| ObjectKey::unwrap(&row, *id, private)).transpose()?;
        let cached = CachedObject { row: Arc::new(row), key: key.map(Arc::new) };
        let mut objects = self.runs.objects.lock();
        if objects.len() >= OBJECTS_MAX {
            objects.pop_first();
        }
        objects.insert(number, cached.clone());
        Ok(cached)
    }

    /// Reads a byte range of an upload object, covering one or more sealed slots.
    pub async fn fetch(&self, object: ObjectNumber, range: Range<u64>) -> Result<Bytes> {
        let row = self.object(object).await?;
        self.site().get_range(&row.name(), range).await.map_err(|error| RepoError::missing(error, &self.info.commit))
    }

    /// Fetches and decrypts the slot that holds a block.
    ///
    /// # Errors
    /// [`RepoError::NeedsPrivateKey`], or as for [`Backup::fetch`].
    pub async fn slot(&self, location: &Location) -> Result<OpenedSlot> {
        if !location.is_within_limits() {
            let reason = "a row references a block larger than the format allows";
            return Err(RepoError::damaged(&self.info.commit, reason));
        }
        let read = || async move {
            let sealed = self.fetch(location.object, location.slot_range()).await?;
            self.key(location.object).await?.open(location.slot, &sealed)
        };
        Box::pin(confirming_damage(self.site(), read)).await
    }

    /// Extracts a block from an opened slot and verifies its digest.
    ///
    /// # Errors
    /// [`RepoError::Damaged`] or [`RepoError::NeedsPrivateKey`].
    #[runtime::boxed]
    pub async fn member(&self, slot: &OpenedSlot, location: &Location, digest: &KeyedDigest) -> Result<Bytes> {
        self.key(location.object).await?.member(slot, &BlockRow { digest: *digest, location: *location }, self.keys())
    }

    /// Fetches, decrypts and verifies one block. A [`crate::BlockReader`] reads many with fewer requests.
    #[runtime::boxed]
    pub async fn block(&self, location: &Location, digest: &KeyedDigest) -> Result<Bytes> {
        self.member(&self.slot(location).await?, location, digest).await
    }

    pub(crate) async fn key(&self, object: ObjectNumber) -> Result<Arc<ObjectKey>> {
        let CachedObject { row, key } = self.cached(object).await?;
        key.ok_or_else(|| RepoError::NeedsPrivateKey { name: row.name() })
    }
}
