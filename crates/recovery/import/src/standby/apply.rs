//! Applies a [`Difference`] to the head (docs/protocols/protection-standby.md#applying-a-difference).
//!
//! Each phase reads the head before it changes it, so the same difference can be applied again after any interruption.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is deleted")]

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use backup::{Item, Piece, Pieces};
use bytes::Bytes;
use control::optional;
use namespace::{StoredContent, View};
use parking_lot::Mutex;
use repo::sort::{Sortable, Sorted, SortedReader, SpillDir};
use repo::{Backup, BlockReader, InodeRecord, KeyedDigest, WriterKeys};
use restore::Keyed;
use runtime::FileError;
use types::problem::{Problem, Remedy, Span};
use types::{
    Anchor, Attributes, CloneRange, Content, ErrorKind, Extent, ExtentSource, FileKind, INLINE_LENGTH_MAX, ImportStep,
    Lin, Name, NewExtent, OperationError, SharedExtent, SnapshotId, StandbyStep, Tail, text,
};

use super::clones::{BlockIndex, FILE_LENGTH_MIN, Position, find_block};
use super::difference::{Difference, EntryChange, ExtentChange, FileChange, InodeChange, sorter};
use super::local::{has_attributes, is_same, piece_at, xattrs};
use crate::copy::fetch::{Payload, Wanted, fetch, read_options};
use crate::copy::session::{NewBlock, Publisher};
use crate::copy::{XATTRS_PER_STEP, new_inode, placement};
use crate::in_place::lookup;
use crate::job::{Job, PathFailure};
use crate::plan::{UNIT_BYTES, UNIT_ROWS};
use crate::{ImportContext, ImportError, Result, Unreadable};

/// Returns the steps that carry out one change, given the head and the salt of temporary names. Performs blocking I/O.
type Planner<T> = fn(&View, &T, u64) -> Result<Vec<ImportStep>>;

/// Makes the head equal to the target of `difference`, whose blocks `source` has. Returns the bytes that it has downloaded.
/// It clones the blocks that `index` finds in the cluster.
pub async fn run(
    context: &ImportContext,
    job: &Job,
    source: &Backup,
    difference: &Difference,
    index: &Arc<Mutex<BlockIndex>>,
) -> Result<u64> {
    let applier = Applier::open(context, job, &difference.spill).await?;
    let result = Box::pin(applier.apply(difference, source, index)).await;
    applier.session.close().await;
    result
}

/// Makes the head equal to one of its snapshots. It needs neither the repository nor space for data, apart from tails.
pub async fn revert(context: &ImportContext, job: &Job, snapshot: SnapshotId, spill: &Arc<SpillDir>) -> Result<()> {
    let head = context.view().await?;
    let dir = Arc::clone(spill);
    let compare = move || async move { Box::pin(Difference::of_snapshot(&head, snapshot, &dir)).await };
    let (difference, files) = runtime::blocking_future(compare).await?;
    let applier = Applier::open(context, job, spill).await?;
    let result = Box::pin(applier.revert(&difference, &files, snapshot)).await;
    applier.session.close().await;
    result
}

struct Applier<'a> {
    context: &'a ImportContext,
    spill: &'a Arc<SpillDir>,
    salt: u64,
    session: Publisher<'a>,
    /// The snapshot that clients read.
    served: Option<SnapshotId>,
}

/// The changes of a pass that the cluster has rejected.
struct Rejected<T> {
    changes: Sorted<T>,
    count: u64,
    first: OperationError,
}

/// An extent that a file lacks.
struct Missing {
    lin: Lin,
    offset: u64,
    /// The length of the file, in bytes.
    size: u64,
    key: placement::PlacementKey,
    wanted: Wanted,
}

/// The changes to the data of one file.
#[derive(Default)]
struct Write {
    dropped: Vec<u64>,
    inline: Option<Bytes>,
    extents: Vec<NewExtent>,
    shared: Vec<SharedExtent>,
}

type Writes = BTreeMap<Lin, Write>;

impl<'a> Applier<'a> {
    async fn open(context: &'a ImportContext, job: &'a Job, spill: &'a Arc<SpillDir>) -> Result<Self> {
        let salt = job.standby().map_or(0, |standby| standby.salt);
        let served = job.standby().and_then(|standby| standby.served.snapshot());
        Ok(Self { context, spill, salt, served, session: Publisher::open(context, job).await? })
    }

    /// Applies everything but the extents.
    async fn arrange(&self, difference: &Difference) -> Result<()> {
        self.repeat(&difference.entries, free_name).await?;
        self.repeat(&difference.inodes, place_inode).await?;
        self.repeat(&difference.entries, remove_name).await
    }

    async fn revert(&self, difference: &Difference, files: &Sorted<FileChange>, snapshot: SnapshotId) -> Result<()> {
        Box::pin(self.arrange(difference)).await?;
        let head = self.context.view().await?;
        let mut files = files.read().await?;
        let mut steps = Vec::new();
        while let Some(Keyed { key: lin, .. }) = files.next().await? {
            self.restore(Version { head: head.clone(), snapshot, source: lin }, lin, &mut steps).await?;
        }
        self.apply_all(vec![steps]).await
    }

    /// Gives the file `lin` the data of a version. The caller applies the last `steps`.
    async fn restore(&self, version: Version, lin: Lin, steps: &mut Vec<ImportStep>) -> Result<()> {
        let mut from = Some(0);
        while let Some(offset) = from {
            let version = version.clone();
            let page = runtime::blocking(move || SavedData::read(&version, lin, offset)).await?;
            from = page.next;
            steps.extend(page.steps);
            let extents = self.session.put(page.tails).await?;
            steps.extend((!extents.is_empty()).then(|| Write { extents, ..Write::default() }.into_step(lin)));
            if steps.len() >= UNIT_ROWS {
                self.apply_all(vec![std::mem::take(steps)]).await?;
            }
        }
        Ok(())
    }

    /// Fails if any step is rejected.
    async fn apply_all(&self, steps: Vec<Vec<ImportStep>>) -> Result<()> {
        let rejection = self.session.apply(steps).await?.into_iter().flatten().next();
        rejection.map_or(Ok(()), |rejection| Err(rejection.into()))
    }

    async fn apply(&self, difference: &Difference, source: &Backup, index: &Arc<Mutex<BlockIndex>>) -> Result<u64> {
        Box::pin(self.arrange(difference)).await?;
        if let Some(snapshot) = self.served.filter(|_| !difference.lag.versions.is_empty()) {
            let head = self.context.view().await?;
            let mut steps = Vec::new();
            for (&lin, &source) in &difference.lag.versions {
                Box::pin(self.restore(Version { head: head.clone(), snapshot, source }, lin, &mut steps)).await?;
            }
            self.apply_all(vec![steps]).await?;
        }
        let mut extents = difference.extents.read().await?;
        let mut fetched = 0;
        loop {
            let page = next_page(&mut extents, |change| change.value.map_or(0, |extent| extent.length.into())).await?;
            if page.is_empty() {
                return Ok(fetched);
            }
            fetched += Box::pin(self.write(page, source, index)).await?;
        }
    }

    /// Carries out changes, and repeats the rejected ones for as long as others succeed. That finds an order in which
    /// parents precede their entries, no move forms a cycle, and only empty directories are removed.
    async fn repeat<T: Sortable>(&self, changes: &Sorted<T>, plan: Planner<T>) -> Result<()> {
        let mut left = Box::pin(self.pass(changes, plan)).await?;
        while let Some(before) = left {
            left = Box::pin(self.pass(&before.changes, plan)).await?;
            if let Some(stuck) = left.as_ref().filter(|left| left.count == before.count) {
                return Err(stuck.first.clone().into());
            }
        }
        Ok(())
    }

    async fn pass<T: Sortable>(&self, changes: &Sorted<T>, plan: Planner<T>) -> Result<Option<Rejected<T>>> {
        let mut reader = changes.read().await?;
        let mut rejected = sorter(self.spill);
        let mut count = 0;
        let mut first = None;
        loop {
            let page = next_page(&mut reader, |change| change.memory_size() as u64).await?;
            if page.is_empty() {
                return Ok(first.map(|first| Rejected { changes: rejected.finish(), count, first }));
            }
            let view = self.context.view().await?;
            let salt = self.salt;
            let plan_all = move || {
                let steps = page.iter().map(|change| plan(&view, change, salt)).collect::<Result<Vec<_>, _>>();
                steps.map(|steps| (page, steps))
            };
            let (page, steps) = runtime::blocking(plan_all).await?;
            for (change, rejection) in page.into_iter().zip(self.session.apply(steps).await?) {
                let Some(error) = rejection else { continue };
                first.get_or_insert(error);
                count += 1;
                rejected.push(change).await?;
            }
        }
    }

    /// Applies some extents, and returns the bytes that it has downloaded.
    async fn write(&self, page: Vec<ExtentChange>, source: &Backup, index: &Arc<Mutex<BlockIndex>>) -> Result<u64> {
        let view = self.context.view().await?;
        let keys = source.keys().clone();
        let (index, served) = (Arc::clone(index), self.served);
        let compare = move || {
            let unreadable = Unreadable::recorded(&view)?;
            let (mut writes, missing) = compare_extents(&view, &page, &keys, &unreadable)?;
            let mut index = index.lock();
            let missing =
                Sources::new(&view, served, &page, &keys, &unreadable)?.share(missing, &mut index, &mut writes)?;
            Ok::<_, ImportError>((writes, missing))
        };
        let (mut writes, missing) = runtime::blocking(compare).await?;
        let reader = BlockReader::new(source.clone(), Vec::new(), read_options());
        let mut fetched = 0;
        let mut missing = missing.into_iter().peekable();
        // A page has few bytes in its extents, but their blocks may be far longer.
        while missing.peek().is_some() {
            let mut batch = Vec::new();
            let mut bytes = 0;
            while let Some(one) = missing.next_if(|_| bytes < UNIT_BYTES) {
                bytes += u64::from(one.wanted.extent.location.plain_length);
                batch.push(one);
            }
            fetched += Box::pin(self.download(&reader, batch, &mut writes)).await?;
        }
        let steps = writes.into_iter().map(|(lin, write)| vec![write.into_step(lin)]).collect();
        self.apply_all(steps).await.map(|()| fetched)
    }

    /// Stores the blocks of some extents, and adds those to `writes`. Returns the bytes that it has downloaded.
    async fn download(&self, reader: &BlockReader, missing: Vec<Missing>, writes: &mut Writes) -> Result<u64> {
        let (payloads, costs) = fetch(reader, missing.iter().map(|missing| missing.wanted.clone()).collect()).await?;
        let mut blocks = Vec::new();
        let mut owners = Vec::new();
        for (Missing { lin, offset, key, wanted, .. }, payload) in missing.into_iter().zip(payloads) {
            match payload.map_err(|failure| unreadable(lin, &failure))? {
                Payload::Inline(bytes) => writes.entry(lin).or_default().inline = Some(bytes),
                Payload::Block(encoded) => {
                    blocks.push(NewBlock { offset, used: wanted.used(), key, encoded });
                    owners.push(lin);
                }
            }
        }
        for (lin, extent) in owners.into_iter().zip(self.session.put(blocks).await?) {
            writes.entry(lin).or_default().extents.push(extent);
        }
        Ok(costs.bytes_fetched)
    }
}

/// The file `source` in a snapshot of `head`.
#[derive(Clone)]
struct Version {
    head: View,
    snapshot: SnapshotId,
    source: Lin,
}

/// Some of the data that a file has in a snapshot.
#[derive(Default)]
struct SavedData {
    /// The steps that give it back. Those of the first page empty the file first.
    steps: Vec<ImportStep>,
    /// The parts that have no block. Only a former primary has any.
    tails: Vec<NewBlock>,
    /// The offset of the next page.
    next: Option<u64>,
}

impl SavedData {
    /// Performs blocking I/O.
    fn read(version: &Version, lin: Lin, from: u64) -> Result<Self> {
        let &Version { ref head, snapshot, source } = version;
        let saved = &head.at(snapshot)?;
        let Attributes { size, atime, mtime, .. } = saved.attributes(source)?;
        let Attributes { mode, uid, gid, ctime, .. } = head.attributes(lin)?;
        let mut page = Self::default();
        if from == 0 {
            let resize =
                |size| ImportStep::Standby(StandbyStep::Update { lin, mode, uid, gid, size, atime, mtime, ctime });
            page.steps.extend([0, size].map(resize));
        }
        let mut pieces = Pieces::new(saved, Item { lin: source, from, until: None })?;
        for _ in 0..UNIT_ROWS {
            match pieces.take()? {
                None => return Ok(page),
                Some(Piece::Block(Extent { offset, length, .. })) if source != lin => {
                    let [from, to] = [source, lin].map(|lin| Position { lin, offset });
                    page.steps.push(clone_step(Some(snapshot), from, to, length));
                }
                Some(Piece::Block(Extent { offset, length, .. })) => {
                    page.steps.push(ImportStep::Standby(StandbyStep::RestoreExtent { lin, snapshot, offset, length }));
                }
                Some(Piece::Tail(Tail { offset: 0, bytes }))
                    if bytes.len() as u64 == size && bytes.len() <= INLINE_LENGTH_MAX =>
                {
                    page.steps.push(Write { inline: Some(bytes), ..Write::default() }.into_step(lin));
                }
                Some(Piece::Tail(Tail { offset, bytes })) => {
                    let encoded = block::encode(&bytes)
                        .map_err(|error| ImportError::rejected(ErrorKind::Internal, error.to_string()))?;
                    let used = 0..encoded.plain_length;
                    page.tails.push(NewBlock { offset, used, key: placement(lin, None, size, offset), encoded });
                }
            }
        }
        Ok(Self { next: pieces.peek()?.map(Piece::offset), ..page })
    }
}

impl Write {
    fn into_step(self, lin: Lin) -> ImportStep {
        let content = match self.inline {
            Some(bytes) => Content::Inline(bytes),
            None if self.extents.is_empty() => Content::Empty,
            None => Content::Extents(self.extents),
        };
        ImportStep::Standby(StandbyStep::Write { lin, dropped: self.dropped, content, shared: self.shared })
    }
}

async fn next_page<T: Sortable>(reader: &mut SortedReader<T>, size: impl Fn(&T) -> u64) -> Result<Vec<T>, FileError> {
    let mut page = Vec::new();
    let mut bytes = 0;
    while page.len() < UNIT_ROWS
        && bytes < UNIT_BYTES
        && let Some(change) = reader.next().await?
    {
        bytes += size(&change);
        page.push(change);
    }
    Ok(page)
}

/// Returns the name under which an inode waits after it has lost `name` to another.
fn temporary_name(name: &Name, salt: u64) -> Name {
    let hash = blake3::Hasher::new().update(&salt.to_be_bytes()).update(name.as_bytes()).finalize();
    Name::new(format!(".holdfast-standby-{}", hash.to_hex())).expect("hexadecimal digits make a valid name")
}

/// Renames an entry whose name another inode gets. It is not removed yet, because its inode may get another name.
fn free_name(view: &View, change: &EntryChange, salt: u64) -> Result<Vec<ImportStep>> {
    let Keyed { key: (Reverse(parent), name), value: Some(wanted), .. } = change else { return Ok(Vec::new()) };
    if lookup(view, *parent, name)?.is_none_or(|lin| lin == wanted.lin) {
        return Ok(Vec::new());
    }
    let rename = StandbyStep::Rename { parent: *parent, from: name.clone(), to: temporary_name(name, salt) };
    Ok(vec![ImportStep::Standby(rename)])
}

/// Removes an entry that is deleted, or that [`free_name`] has renamed.
fn remove_name(view: &View, change: &EntryChange, salt: u64) -> Result<Vec<ImportStep>> {
    let (Reverse(parent), name) = &change.key;
    let name = if change.value.is_some() { temporary_name(name, salt) } else { name.clone() };
    let exists = lookup(view, *parent, &name)?.is_some();
    Ok(Vec::from_iter(exists.then_some(ImportStep::Standby(StandbyStep::Remove { parent: *parent, name }))))
}

/// Creates or updates an inode, and gives it its new names.
fn place_inode(view: &View, change: &InodeChange, _: u64) -> Result<Vec<ImportStep>> {
    let (is_file, lin) = change.key;
    let record = change.value.record.as_ref();
    let mut links = change.value.links.iter();
    let mut steps = match (optional(view.file(lin))?, record) {
        (Some(local), Some(record)) => update(view, &local, record)?,
        (Some(_), None) => Vec::new(),
        (None, Some(record)) => create(lin, record, links.next().ok_or_else(|| inconsistent(lin, "has no name"))?),
        (None, None) => return Err(inconsistent(lin, "has no attributes")),
    };
    for (parent, name) in links.cloned() {
        if lookup(view, parent, &name)? == Some(lin) {
            continue;
        }
        steps.push(match is_file {
            true => ImportStep::Link { lin, size: record.map_or(0, |record| record.size), parent, name },
            false => ImportStep::Standby(StandbyStep::MoveDirectory { lin, parent, name }),
        });
    }
    Ok(steps)
}

/// A file starts as one hole.
fn create(lin: Lin, record: &InodeRecord, (parent, name): &(Lin, Name)) -> Vec<ImportStep> {
    let inode = new_inode(record, Content::Empty);
    let anchor = Anchor::Entry(*parent, name.clone());
    let create = ImportStep::Create { lin, inode, ctime: record.ctime, anchor, shared: Vec::new() };
    let rest = record.xattrs.chunks(XATTRS_PER_STEP).skip(1);
    std::iter::once(create).chain(rest.map(|xattrs| ImportStep::AddXattrs { lin, xattrs: xattrs.to_vec() })).collect()
}

fn update(view: &View, local: &namespace::File, record: &InodeRecord) -> Result<Vec<ImportStep>> {
    let lin = local.attributes.lin;
    let has_other_target = matches!(&local.content, StoredContent::Target(target) if *target != record.target);
    if local.attributes.kind != record.kind || has_other_target {
        let message = text!(
            "the primary has gone back in time, and has given inode {} to another file: follow \
             it with a new cluster; this one keeps its files and history",
            Span::value(lin)
        )
        .remedy(Remedy::show_status())
        .remedy(Remedy::promote_without_sites());
        return Err(ImportError::conflict(message));
    }
    let mut steps = Vec::new();
    if local.attributes.nlink == 0 || !has_attributes(&local.attributes, record) {
        let InodeRecord { mode, uid, gid, size, atime, mtime, ctime, .. } = *record;
        steps.push(StandbyStep::Update { lin, mode, uid, gid, size, atime, mtime, ctime });
    }
    let mut present = BTreeMap::from_iter(xattrs(view, &local.attributes)?);
    let differing = record.xattrs.iter().filter(|(name, value)| present.remove(name).as_ref() != Some(value));
    let set: Vec<_> = differing.map(|(name, value)| (name.clone(), Some(value.clone()))).collect();
    // Removals come first, because the number of attributes is limited.
    let changes: Vec<_> = present.into_keys().map(|name| (name, None)).chain(set).collect();
    steps.extend(changes.chunks(XATTRS_PER_STEP).map(|xattrs| StandbyStep::SetXattrs { lin, xattrs: xattrs.to_vec() }));
    Ok(steps.into_iter().map(ImportStep::Standby).collect())
}

/// Returns the extents to drop from each file, and those to download. Performs blocking I/O.
fn compare_extents(
    view: &View,
    page: &[ExtentChange],
    keys: &WriterKeys,
    unreadable: &Unreadable,
) -> Result<(Writes, Vec<Missing>)> {
    let mut writes = Writes::new();
    let mut missing = Vec::new();
    for &Keyed { key: (lin, offset), value, .. } in page {
        // The extents of a deleted file have no tombstones.
        let file = optional(view.attributes(lin))?.filter(|file| file.nlink > 0 && file.kind == FileKind::File);
        let Some(file) = file else { continue };
        match (piece_at(view, lin, offset)?, value) {
            (None, None) => {}
            (Some(_), None) => writes.entry(lin).or_default().dropped.push(offset),
            (Some(piece), Some(extent)) if is_same(&piece, &extent, keys) && !unreadable.contains(&piece)? => {}
            (_, Some(extent)) => {
                let parent = view.links_of(&file)?.first().map(|(parent, _)| *parent);
                let mut wanted = Wanted::whole(extent);
                wanted.is_inline = u64::from(extent.length) == file.size && extent.length as usize <= INLINE_LENGTH_MAX;
                let size = file.size;
                missing.push(Missing { lin, offset, size, key: placement(lin, parent, size, offset), wanted });
            }
        }
    }
    Ok((writes, missing))
}

/// The extents whose blocks those of one page may share. Its methods perform blocking I/O.
struct Sources<'a> {
    head: &'a View,
    served: Option<(SnapshotId, View)>,
    keys: &'a WriterKeys,
    unreadable: &'a Unreadable,
    /// The files that the page changes, and its first extent.
    changing: BTreeSet<Lin>,
    first: Option<(Lin, u64)>,
    /// The blocks that the page downloads.
    downloads: BTreeMap<KeyedDigest, Position>,
}

impl<'a> Sources<'a> {
    fn new(
        head: &'a View,
        served: Option<SnapshotId>,
        page: &[ExtentChange],
        keys: &'a WriterKeys,
        unreadable: &'a Unreadable,
    ) -> Result<Self> {
        let served = served.map(|snapshot| head.at(snapshot).map(|view| (snapshot, view))).transpose()?;
        let changing = page.iter().map(|change| change.key.0).collect();
        let first = page.first().map(|change| change.key);
        Ok(Self { head, served, keys, unreadable, changing, first, downloads: BTreeMap::new() })
    }

    /// Adds to `writes` the extents whose blocks the cluster has, or gets with an earlier one. Returns the others.
    fn share(mut self, missing: Vec<Missing>, index: &mut BlockIndex, writes: &mut Writes) -> Result<Vec<Missing>> {
        let mut remaining = Vec::new();
        for one in missing {
            let (extent, to) = (one.wanted.extent, Position { lin: one.lin, offset: one.offset });
            let is_small = one.size < FILE_LENGTH_MIN && extent.length == extent.location.plain_length;
            if is_small || one.wanted.is_inline {
                remaining.push(one);
                continue;
            }
            index.scan(self.served.as_ref().map_or(self.head, |(_, view)| view), self.keys)?;
            if let Some(source) = self.find(&extent.digest, to, index)? {
                index.last_source = Some(source.lin).filter(|lin| *lin != to.lin).or(index.last_source);
                let (length, block_offset, digest) =
                    (extent.length, extent.block_offset, self.keys.unkeyed(&extent.digest));
                let shared = SharedExtent { offset: to.offset, length, block_offset, digest, source };
                writes.entry(to.lin).or_default().shared.push(shared);
            } else {
                index.add_download(extent.digest, to);
                self.downloads.insert(extent.digest, to);
                remaining.push(one);
            }
        }
        Ok(remaining)
    }

    /// Returns an extent that will have a block when the extent at `to` is written, and is in the same pool.
    fn find(&self, keyed: &KeyedDigest, to: Position, index: &BlockIndex) -> Result<Option<ExtentSource>> {
        let is_in_pool =
            |lin: Lin| Ok::<_, ImportError>(lin == to.lin || self.head.pool_for(lin)? == self.head.pool_for(to.lin)?);
        let source = |snapshot, Position { lin, offset }| ExtentSource { lin, snapshot, offset };
        if let Some(&from) = self.downloads.get(keyed)
            && is_in_pool(from.lin)?
        {
            return Ok(Some(source(None, from)));
        }
        let digest = self.keys.unkeyed(keyed);
        for candidate in index.candidates(keyed, to) {
            let mut found = None;
            if let Some((snapshot, view)) = &self.served {
                found =
                    find_block(view, candidate, &digest, self.unreadable)?.map(|from| source(Some(*snapshot), from));
            }
            if found.is_none() {
                let from = find_block(self.head, candidate, &digest, self.unreadable)?;
                found = from.filter(|from| self.is_stable(*from)).map(|from| source(None, from));
            }
            if found.is_some() && is_in_pool(candidate.lin)? {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// The page may overwrite any other extent of the head before it is shared.
    fn is_stable(&self, at: Position) -> bool {
        !self.changing.contains(&at.lin) || self.first.is_some_and(|first| (at.lin, at.offset) < first)
    }
}

fn clone_step(snapshot: Option<SnapshotId>, from: Position, to: Position, length: u32) -> ImportStep {
    let (from_offset, to_offset, length) = (from.offset, to.offset, length.into());
    let clone = CloneRange { from: from.lin, snapshot, from_offset, to: to.lin, to_offset, length, mtime: None };
    ImportStep::Standby(StandbyStep::CloneExtent(clone))
}

fn inconsistent(lin: Lin, what: &str) -> ImportError {
    ImportError::rejected(ErrorKind::Corrupt, format!("the new inode {lin} {what} in the repository"))
}

fn unreadable(lin: Lin, failure: &PathFailure) -> ImportError {
    let context = text!("cannot read the data of inode {}", Span::value(lin));
    let (kind, reason) = match failure {
        PathFailure::Damaged(reason) => (ErrorKind::Corrupt, reason.as_str()),
        PathFailure::Unreadable => (ErrorKind::Corrupt, "the backup lacks it"),
        PathFailure::Archived => (ErrorKind::Unavailable, "its object is archived, and must be thawed"),
        PathFailure::Rejected(kind, reason) => return ImportError::rejected(*kind, reason.clone().context(context)),
    };
    ImportError::rejected(kind, Problem::opaque(reason).context(context))
}
