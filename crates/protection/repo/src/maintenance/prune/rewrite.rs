//! Writes the tables again, with only the rows of retained backups and with the blocks' new locations.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::Input;
use super::mark::{ExtentVersion, Marked, Reference};
use super::repack::Repacked;
use crate::sort::{Sortable, Sorted};
use crate::tables::history::Visible;
use crate::tables::rows::{
    BlockRow, EntryRow, ExtentRecord, ExtentRow, InodeRow, KeyedDigest, Location, ObjectNumber, Row, Version,
};
use crate::tables::run::TableWriter;
use crate::{RepoError, RunReference, Writer};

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
}

/// Writes versions, without the tombstones that have nothing left to hide.
struct VersionWriter<'a, R: Row> {
    table: TableWriter<'a, R>,
    /// The key of the last row written, unless that was a tombstone.
    present: Option<R::Key>,
}

pub(super) async fn rewrite(
    input: &Input<'_>,
    marked: Marked,
    repacked: Repacked,
    writer: Writer,
) -> Result<Vec<RunReference>, RepoError> {
    let live = relocate(input, &marked, &repacked).await?;
    let options = &input.options;
    if options.unused_percent_max.is_none() && repacked.objects.is_empty() && options.damaged.is_subset(&live.objects) {
        // Nothing could be healed. The next verification tries again, and must not cost new tables each time.
        return Ok(input.manifest.runs.clone());
    }
    let mut objects = TableWriter::new(&input.context, writer, input.options.runs);
    let mut rows = marked.objects(input).await?;
    while let Some(row) = rows.next().await? {
        if live.objects.contains(&row.number) {
            objects.push(row).await?;
        }
    }
    for row in repacked.objects {
        objects.push(row).await?;
    }
    drop((marked, repacked.relocations));
    let tables = [
        objects.finish().await?,
        Box::pin(copy::<InodeRow>(input, writer)).await?,
        Box::pin(copy::<EntryRow>(input, writer)).await?,
        Box::pin(extents(input, &live.extents, writer)).await?,
        Box::pin(blocks(input, &live.blocks, writer)).await?,
    ];
    Ok(tables.concat())
}

/// Joins the references with the relocations. Both are sorted by old location.
async fn relocate(input: &Input<'_>, marked: &Marked, repacked: &Repacked) -> Result<Live, RepoError> {
    let mut references = marked.references.read().await?;
    let mut relocations = repacked.relocations.read().await?;
    let mut extents = input.sorter();
    let mut blocks = input.sorter();
    let mut objects = BTreeSet::new();
    while let Some(old) = references.peek().map(|reference| (reference.location, reference.digest)) {
        let relocation = relocations.next_if(|relocation| relocation.old == old).await?;
        let location = relocation.map_or(old.0, |relocation| relocation.new);
        objects.insert(location.object);
        blocks.push((old.1, location)).await?;
        while let Some(Reference { extent, .. }) =
            references.next_if(|next| (next.location, next.digest) == old).await?
        {
            let Some(extent) = extent else { continue };
            extents.push(Placement { extent, location }).await?;
        }
    }
    Ok(Live { extents: extents.finish(), blocks: blocks.finish(), objects })
}

async fn copy<R: Version>(input: &Input<'_>, writer: Writer) -> Result<Vec<RunReference>, RepoError> {
    let mut versions = input.versions::<R>().await?;
    let mut output = VersionWriter::new(input, writer);
    while let Some(Visible { row, .. }) = versions.next_if(|_| true).await? {
        output.push(row).await?;
    }
    output.table.finish().await
}

async fn extents(input: &Input<'_>, live: &Sorted<Placement>, writer: Writer) -> Result<Vec<RunReference>, RepoError> {
    let mut versions = input.versions::<ExtentRow>().await?;
    let mut output = VersionWriter::new(input, writer);
    let mut placements = live.read().await?;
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

async fn blocks(
    input: &Input<'_>,
    live: &Sorted<(KeyedDigest, Location)>,
    writer: Writer,
) -> Result<Vec<RunReference>, RepoError> {
    let mut blocks = live.read().await?;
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

    async fn push(&mut self, row: R) -> Result<(), RepoError> {
        let previous = std::mem::replace(&mut self.present, (!row.is_removal()).then(|| row.key()));
        if row.is_removal() && previous != Some(row.key()) { Ok(()) } else { self.table.push(row).await }
    }
}
