//! The mark phase: which blocks retained backups use, and which objects are worth repacking.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use types::{Epoch, Lin, SetId};

use super::{Input, PruneOptions, PruneReport, Roots};
use crate::error::unless_damaged;
use crate::repository::backup::Access;
use crate::sort::{Sortable, Sorted, SortedReader, Sorter};
use crate::tables::history::Visible;
use crate::tables::merge::RowMerge;
use crate::tables::rows::{ExtentRow, InodeRow, KeyedDigest, Location, MemberCodec, ObjectNumber, ObjectRow, Table};
use crate::{ExtentRecord, Presence, RepoError, Result, RunReference, Writer};

/// Bytes of footer that count as live for each live block and object. Without them, an object of tiny files would be
/// repacked by every prune.
const BLOCK_OVERHEAD: u64 = 100;
const OBJECT_OVERHEAD: u64 = 1024;
/// Extents through which a block is looked for in the cluster. Deduplication can give it millions.
const REFERENCES_MAX: usize = 8;
/// One prune merges this many small objects, or a tenth of all objects if that is more. Merging all could take weeks, in which
/// no space would be freed.
const MERGED_MAX: usize = 10_000;

/// A version of an extent that a retained backup contains, or another root.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Reference {
    pub(super) location: Location,
    pub(super) digest: KeyedDigest,
    /// Whether it is absent from its set's newest backup, and so probably from the cluster.
    pub(super) is_superseded: bool,
    /// `None` for a root.
    pub(super) extent: Option<ExtentVersion>,
}

/// Identifies a row of `extents`: set, file, offset and epoch.
pub(super) type ExtentVersion = (SetId, Lin, u64, Epoch);

impl Sortable for Reference {}

/// The result of the mark phase.
pub(super) struct Marked {
    /// Sorted by location.
    pub(super) references: Sorted<Reference>,
    /// The objects that remain to be repacked, with their live bytes.
    pub(super) selected: BTreeMap<ObjectNumber, u64>,
    /// The objects that nothing uses.
    pub(super) unused: BTreeMap<Writer, ObjectNumber>,
    /// The runs of `objects`, without damaged ones that nothing needs.
    object_runs: Vec<RunReference>,
    pub(super) report: PruneReport,
}

/// A block that retained backups use.
pub(super) struct LiveBlock {
    pub(super) location: Location,
    pub(super) digest: KeyedDigest,
    is_superseded: bool,
    /// Some of its extents, by file and offset, current ones first.
    pub(super) extents: Vec<(Lin, u64)>,
}

/// An object's size and its live part, in bytes.
struct Usage {
    number: ObjectNumber,
    writer: Writer,
    size: u64,
    live: u64,
}

pub(super) async fn mark(input: &Input<'_>, roots: Roots) -> Result<Marked> {
    let mut references = references(input).await?;
    Box::pin(roots.mark(input, &mut references)).await?;
    let references = references.finish();
    let mut live = BTreeMap::<ObjectNumber, u64>::new();
    let mut reader = references.read().await?;
    while let Some((location, blocks)) = next_slot(&mut reader).await? {
        *live.entry(location.object).or_insert(OBJECT_OVERHEAD) += live_bytes(&location, &blocks);
    }
    let object_runs = object_runs(input, &live).await?;
    let report = PruneReport::default();
    let mut marked = Marked { references, selected: BTreeMap::new(), unused: BTreeMap::new(), object_runs, report };

    let mut used = Vec::new();
    let mut objects = marked.objects(input).await?;
    while let Some(ObjectRow { number, writer, size, .. }) = objects.next().await? {
        match live.remove(&number) {
            Some(live) => used.push(Usage { number, writer, size, live: live.min(size) }),
            None => {
                marked.report.unused.add(size);
                marked.unused.insert(writer, number);
            }
        }
    }
    // The format allows two rows to name the same object.
    for object in &used {
        marked.unused.remove(&object.writer);
    }
    // The sweep would delete an object that is in use but has no row.
    if let Some((number, _)) = live.pop_first() {
        return Err(RepoError::UnknownObject { name: Table::Extents.to_string(), number });
    }
    let may_repack = input.options.unused_percent_max.is_some() && input.options.repack_bytes_max > 0;
    let candidates = used.iter().filter(|_| may_repack).map(|object| (object.writer, object.size)).collect();
    marked.select(used, &Presence::of(input.context.site, candidates).await?.archived, &input.options);
    Ok(marked)
}

/// Joins extents with inodes, because deleting a file leaves no tombstones for its extents.
async fn references(input: &Input<'_>) -> Result<Sorter<Reference>> {
    let mut inodes = input.versions::<InodeRow>().await?;
    let mut extents = input.versions::<ExtentRow>().await?;
    let mut references = input.space.sorter();
    while let Some(file) = extents.peek().map(|row| (row.set, row.lin)) {
        let lifetime = inodes.lifetime(file).await?;
        while let Some(Visible { row, span }) = extents.next_if(|row| (row.set, row.lin) == file).await? {
            let last = lifetime.iter().rev().find_map(|alive| alive.intersect(span));
            let Some((ExtentRecord { location, digest, .. }, last)) = row.extent.zip(last) else { continue };
            let is_superseded = input.timeline.backup(row.set, last.end).is_some();
            let extent = Some((row.set, row.lin, row.offset, row.from));
            references.push(Reference { location, digest, is_superseded, extent }).await?;
        }
    }
    Ok(references)
}

/// Returns a location in the next slot, and that slot's live blocks in offset order.
pub(super) async fn next_slot(references: &mut SortedReader<Reference>) -> Result<Option<(Location, Vec<LiveBlock>)>> {
    let Some(first) = references.peek().map(|reference| reference.location) else { return Ok(None) };
    let is_in_slot = |next: &Reference| (next.location.object, next.location.slot) == (first.object, first.slot);
    let mut blocks: Vec<LiveBlock> = Vec::new();
    while let Some(Reference { location, digest, is_superseded, extent }) = references.next_if(is_in_slot).await? {
        let extent = extent.map(|(_, lin, offset, _)| (lin, offset));
        match blocks.last_mut().filter(|block| (block.location, block.digest) == (location, digest)) {
            Some(block) if block.extents.len() < REFERENCES_MAX => block.extents.extend(extent),
            Some(_) => {}
            None => blocks.push(LiveBlock { location, digest, is_superseded, extents: Vec::from_iter(extent) }),
        }
    }
    Ok(Some((first, blocks)))
}

/// Estimates the bytes that a slot's live blocks would take after repacking.
fn live_bytes(slot: &Location, blocks: &[LiveBlock]) -> u64 {
    let length = u64::from(slot.slot_length);
    let members: u64 = blocks.iter().map(|block| u64::from(block.location.stored_length)).sum();
    let data = match slot.codec {
        MemberCodec::Frames => members,
        // Members that are compressed together can only be copied together.
        MemberCodec::Plain if blocks.iter().any(|block| block.is_superseded) => length,
        MemberCodec::Plain => {
            // The last live member gives a lower bound on the uncompressed length.
            let end = |block: &LiveBlock| u64::from(block.location.offset) + u64::from(block.location.stored_length);
            members.min(length.saturating_mul(members) / blocks.last().map_or(1, end).max(1))
        }
    };
    data + BLOCK_OVERHEAD * blocks.len() as u64
}

async fn object_runs(input: &Input<'_>, live: &BTreeMap<ObjectNumber, u64>) -> Result<Vec<RunReference>> {
    let mut runs = Vec::new();
    for run in input.runs.references.iter().filter(|run| run.table == Table::Objects) {
        let ([first, ..], [last, ..]) = run.keys;
        let is_needed = live.range(ObjectNumber(first)..).next().is_some_and(|(number, _)| number.0 <= last);
        if is_needed || unless_damaged(input.runs.reader(run).await)?.is_some() {
            runs.push(*run);
        }
    }
    Ok(runs)
}

impl Marked {
    /// Scans the table `objects`.
    pub(super) async fn objects(&self, input: &Input<'_>) -> Result<RowMerge<ObjectRow>> {
        input.runs.merge(&[], Access::Scan, &|run| self.object_runs.contains(run)).await
    }

    /// Selects the damaged objects, the emptiest others until little enough space is unused, and the small ones. Archived
    /// objects cannot be read, and their data would cost more in a new object.
    fn select(&mut self, mut used: Vec<Usage>, archived: &BTreeSet<Writer>, options: &PruneOptions) {
        self.report.bytes_live = used.iter().map(|object| object.live).sum();
        self.report.objects_live = used.len() as u64;
        let merged_max = MERGED_MAX.max(used.len() / 10);
        let replaced: BTreeSet<_> = options.replacements.iter().flat_map(|new| &new.sources).collect();
        used.retain(|object| {
            let is_selected = replaced.contains(&object.number) || options.damaged.contains(&object.number);
            if is_selected {
                self.add(object);
            }
            !is_selected && !archived.contains(&object.writer)
        });
        self.selected.retain(|number, _| !replaced.contains(number));
        let Some(percent) = options.unused_percent_max else { return };
        let allowed = self.report.bytes_live / 100 * percent;
        let mut unused: u64 = used.iter().map(|object| object.size - object.live).sum();
        let small = used.iter().filter(|object| options.is_small(object.size)).count();
        let mut merges = if small < PruneOptions::MERGED_MIN { 0 } else { merged_max.saturating_sub(replaced.len()) };
        used.sort_by_key(|object| Reverse((object.size - object.live).saturating_mul(1000) / object.size.max(1)));
        for object in used {
            let is_merged = merges > 0 && options.is_small(object.size);
            let fits = self.report.bytes_uploaded + object.live <= options.repack_bytes_max;
            if fits && (is_merged || (unused > allowed && object.live < object.size)) {
                unused -= object.size - object.live;
                merges -= usize::from(is_merged);
                self.add(&object);
            }
        }
    }

    fn add(&mut self, object: &Usage) {
        self.selected.insert(object.number, object.live);
        self.report.repacked.add(object.size);
        self.report.bytes_uploaded += object.live;
    }
}
