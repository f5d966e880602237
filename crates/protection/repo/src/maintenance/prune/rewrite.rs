//! Writes the tables again, with only the rows of retained backups and with the blocks' new locations.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};

use super::mark::{ExtentVersion, Marked};
use super::{Amount, Input, Prune, PruneReport, Replacement, Rewritten};
use crate::format::object::FooterCursor;
use crate::sort::{Sortable, Sorted};
use crate::tables::history::Visible;
use crate::tables::rows::{
    BlockRow, EntryRow, ExtentRecord, ExtentRow, InodeRow, KeyedDigest, Location, ObjectNumber, Row, Version,
};
use crate::tables::run::TableWriter;
use crate::{ObjectReader, RepoError, Result, RunReference, Writer};

/// Footers of replacements that are read concurrently.
const FOOTERS_MAX: usize = 16;
/// Bytes per read of a footer; enough for that of an object of large files.
const FOOTER_READ_AHEAD: u64 = 64 << 10;

/// Where the block of a live extent is after repacking.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Placement {
    extent: ExtentVersion,
    location: Location,
}

impl Sortable for Placement {}
impl Sortable for (KeyedDigest, Location) {}

/// What retained backups use after repacking, in the order of each table.
struct Live {
    extents: Sorted<Placement>,
    blocks: Sorted<(KeyedDigest, Location)>,
    objects: BTreeSet<ObjectNumber>,
    /// The objects that some block has left.
    left: BTreeSet<ObjectNumber>,
}

/// Writes versions, without the tombstones that have nothing left to hide.
struct VersionWriter<'a, R: Row> {
    table: TableWriter<'a, R>,
    /// The key of the last row written, unless that was a tombstone.
    present: Option<R::Key>,
}

pub(super) async fn rewrite(prune: Prune<'_>, mut replacements: Vec<Replacement>, writer: Writer) -> Result<Rewritten> {
    let input @ Input { manifest, options, .. } = &prune.input;
    let marked = prune.marked;
    number(&mut replacements, manifest.last_repacked, writer)?;
    let live = Box::pin(relocate(input, &marked, &replacements)).await?;
    replacements.retain(|replacement| live.objects.contains(&replacement.object.number));
    let mut result = Rewritten {
        runs: manifest.runs.clone(),
        last_repacked: replacements.last().map_or(manifest.last_repacked, |last| last.object.number),
        keys: Vec::new(),
        report: PruneReport { repacked: Amount::default(), bytes_uploaded: 0, ..marked.report },
    };
    if options.unused_percent_max.is_none() && replacements.is_empty() && options.damaged.is_subset(&live.objects) {
        // Nothing could be healed. The next verification tries again, and must not cost new tables each time.
        return Ok(result);
    }
    let mut objects = TableWriter::new(&input.context, writer, options.runs);
    let mut rows = marked.objects(input).await?;
    while let Some(row) = rows.next().await? {
        if live.objects.contains(&row.number) {
            objects.push(row).await?;
        } else if live.left.contains(&row.number) {
            result.report.repacked.add(row.size);
        }
    }
    for replacement in replacements {
        result.report.bytes_uploaded += replacement.object.size;
        result.report.bytes_downloaded += replacement.bytes_downloaded;
        result.keys.extend(replacement.keys);
        objects.push(replacement.object).await?;
    }
    drop(marked);
    let tables = [
        objects.finish().await?,
        Box::pin(copy::<InodeRow>(input, writer)).await?,
        Box::pin(copy::<EntryRow>(input, writer)).await?,
        Box::pin(extents(input, &live, writer)).await?,
        Box::pin(blocks(input, &live, writer)).await?,
    ];
    Ok(Rewritten { runs: tables.concat(), ..result })
}

/// Sorts the replacements by their first source, and gives them the numbers after `last`.
fn number(replacements: &mut [Replacement], mut last: ObjectNumber, writer: Writer) -> Result<()> {
    replacements.sort_by_key(|replacement| replacement.sources.first().copied());
    for replacement in replacements {
        let limit = || RepoError::limit(writer, "at most 2^23 objects repacked per backup");
        last = last.next_repacked(writer.epoch).ok_or_else(limit)?;
        replacement.object.number = last;
    }
    Ok(())
}

/// Reads the blocks of a replacement from its footer. Returns none if it has been lost or archived since its upload.
async fn blocks_of(input: &Input<'_>, new: &Replacement) -> Result<BTreeMap<KeyedDigest, Location>> {
    let context = input.context;
    let row = &new.object;
    let read = async {
        let open = ObjectReader::open_sized(context.site, row.writer, context.repository, row.size, FOOTER_READ_AHEAD);
        let reader = open.await?;
        let directory = reader.directory(context.keys).await?;
        let mut rows = FooterCursor::<BlockRow>::new(reader, context.keys, &directory, FOOTER_READ_AHEAD);
        let mut blocks = BTreeMap::new();
        while let Some(BlockRow { digest, location }) = rows.next().await? {
            // Of two copies, a tiered block needs the one that the cluster can decrypt.
            if !(new.keyless_slots.contains(&location.slot) && blocks.contains_key(&digest)) {
                blocks.insert(digest, Location { object: row.number, ..location });
            }
        }
        Ok::<_, RepoError>(blocks)
    };
    match read.await {
        Err(error) if error.is_damage() || error.archived_object().is_some() => Ok(BTreeMap::new()),
        result => result,
    }
}

/// Moves each referenced block to its object's replacement, if that has it. A block that was dead when its object was repacked
/// therefore stays, and keeps that object.
async fn relocate(input: &Input<'_>, marked: &Marked, replacements: &[Replacement]) -> Result<Live> {
    let mut references = marked.references.read().await?;
    let footers: Vec<_> = replacements.iter().map(|new| blocks_of(input, new).boxed()).collect();
    let mut footers = stream::iter(footers).buffered(FOOTERS_MAX);
    let mut replacements = replacements.iter().peekable();
    // The blocks of the replacements that the join has reached, for each source that it has not passed.
    let mut moved = BTreeMap::<ObjectNumber, Arc<BTreeMap<KeyedDigest, Location>>>::new();
    let mut extents = input.space.sorter();
    let mut blocks = input.space.sorter();
    let mut objects = BTreeSet::new();
    let mut left = BTreeSet::new();
    while let Some(old) = references.peek().map(|reference| (reference.location, reference.digest)) {
        let source = old.0.object;
        while let Some(new) = replacements.next_if(|new| new.sources.first() <= Some(&source)) {
            let footer = Arc::new(footers.try_next().await?.unwrap_or_default());
            moved = moved.split_off(&source);
            moved.extend(new.sources.iter().map(|source| (*source, Arc::clone(&footer))));
        }
        let new = moved.get(&source).and_then(|footer| footer.get(&old.1)).copied();
        left.extend(new.map(|_| source));
        let location = new.unwrap_or(old.0);
        objects.insert(location.object);
        blocks.push((old.1, location)).await?;
        while let Some(reference) = references.next_if(|next| (next.location, next.digest) == old).await? {
            let Some(extent) = reference.extent else { continue };
            extents.push(Placement { extent, location }).await?;
        }
    }
    Ok(Live { extents: extents.finish(), blocks: blocks.finish(), objects, left })
}

async fn copy<R: Version>(input: &Input<'_>, writer: Writer) -> Result<Vec<RunReference>> {
    let mut versions = input.versions::<R>().await?;
    let mut output = VersionWriter::new(input, writer);
    while let Some(Visible { row, .. }) = versions.next_if(|_| true).await? {
        output.push(row).await?;
    }
    output.table.finish().await
}

async fn extents(input: &Input<'_>, live: &Live, writer: Writer) -> Result<Vec<RunReference>> {
    let mut versions = input.versions::<ExtentRow>().await?;
    let mut output = VersionWriter::new(input, writer);
    let mut placements = live.extents.read().await?;
    while let Some(Visible { mut row, .. }) = versions.next_if(|_| true).await? {
        if let Some(record) = row.extent {
            let extent = (row.set, row.lin, row.offset, row.from);
            // An extent without a placement belongs to a deleted file.
            let Some(placement) = placements.next_if(|placement| placement.extent == extent).await? else { continue };
            row.extent = Some(ExtentRecord { location: placement.location, ..record });
        }
        output.push(row).await?;
    }
    output.table.finish().await
}

async fn blocks(input: &Input<'_>, live: &Live, writer: Writer) -> Result<Vec<RunReference>> {
    let mut blocks = live.blocks.read().await?;
    let mut output = TableWriter::new(&input.context, writer, input.options.runs);
    while let Some((digest, location)) = blocks.next().await? {
        // Repacking stores equal blocks from different objects once.
        if blocks.peek() != Some(&(digest, location)) {
            output.push(BlockRow { digest, location }).await?;
        }
    }
    output.finish().await
}

impl<'a, R: Version> VersionWriter<'a, R> {
    fn new(input: &Input<'a>, writer: Writer) -> Self {
        Self { table: TableWriter::new(&input.context, writer, input.options.runs), present: None }
    }

    async fn push(&mut self, row: R) -> Result<()> {
        let previous = std::mem::replace(&mut self.present, (!row.is_removal()).then(|| row.key()));
        if row.is_removal() && previous != Some(row.key()) { Ok(()) } else { self.table.push(row).await }
    }
}
