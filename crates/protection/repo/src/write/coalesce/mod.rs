//! Coalescing: merges the footers of a backup's upload objects into sorted runs.
//!
//! Each footer must be sorted and the object list final (Raft fixes it when the job is sealed). Object numbers depend
//! only on that list, so a successor coordinator produces the same rows.
//!
//! An object of an earlier epoch is *resumed* from a failed job, and contributes only its blocks
//! (docs/protocols/protection-repository.md#resumed-backups).
//!
//! Memory use does not grow with the number of objects. If all objects can be open together they are merged directly,
//! one table at a time, holding one page and a read-ahead buffer per footer, two row groups and one encoded run.
//! Otherwise they are merged in batches into temporary files ([`spool`]), in as many passes as needed. A crash leaves
//! only unreferenced runs, and temporary files that the next merge in that directory removes.

mod spool;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use futures::future::try_join;
use runtime::{Files, Seed};
use site::Site;
use types::{Epoch, ObjectReport, RepositoryId};

use self::spool::Spool;
use super::checkpoint::{Checkpoint, Footers};
use crate::format::object::{Directory, FooterCursor, ObjectReader};
use crate::names::{Name, Writer};
use crate::repository::{Repository, Shared};
use crate::requests::try_all;
use crate::sort::SpillDir;
use crate::tables::merge::{NumberedFooter, RowMerge, RowSource};
use crate::tables::rows::{BlockRow, EntryRow, ExtentRow, InodeRow, ObjectNumber, ObjectRow, Row, Table};
use crate::tables::run::{FinishedRun, RunOptions, RunReference, RunWriter};
use crate::{CommitTotals, ObjectSummary, RepoError, Result, WriterKeys};

/// Bytes fetched along with an object's trailer; enough for the footer of a few thousand files.
const FOOTER_READ_AHEAD: u64 = 512 << 10;
/// Finished runs are buffered up to this many bytes, so that small ones are uploaded concurrently.
const PENDING_LENGTH_MAX: usize = 16 << 20;
/// Bytes of rows that are merged ahead of the encoder.
const MERGED_AHEAD_LENGTH_MAX: usize = 4 << 20;
/// Minimum merge fan-in, regardless of page size. With fewer inputs a pass would make no progress.
const FAN_IN_MIN: usize = 2;

/// The resources that [`coalesce`] uses.
#[derive(Clone, Copy, Debug)]
pub struct CoalesceContext<'a> {
    /// Site holding the upload objects.
    pub site: &'a Site,
    /// Repository ID.
    pub repository: RepositoryId,
    /// Keys for reading footers and encrypting runs.
    pub keys: &'a WriterKeys,
    /// Source of the runs' salts.
    pub seed: &'a Seed,
    /// Local file system.
    pub files: &'a Files,
    /// Scratch directory, used if the objects cannot all be open together. Its contents are deleted.
    pub dir: &'a Path,
}

impl CoalesceContext<'_> {
    /// Opens the repository for reading, with caches and a damage log of its own.
    pub(crate) fn shared(&self) -> Arc<Shared> {
        Repository::with_keys(self.site, self.repository, self.keys).shared
    }
}

/// Memory limits for [`coalesce`].
#[derive(Clone, Copy, Debug)]
pub struct CoalesceOptions {
    /// Size limits of the output runs.
    pub runs: RunOptions,
    /// Total read-ahead across all inputs, in bytes.
    pub read_ahead: u64,
    /// Maximum merge fan-in (objects or spilled runs). Each input needs about 10 KiB plus one page.
    pub inputs_max: usize,
    /// Limit on the sum of each input's largest decompressed page, in bytes. Only an inode with large extended
    /// attributes makes a page exceed 64 KiB.
    pub pages_length: u64,
}

impl Default for CoalesceOptions {
    fn default() -> Self {
        Self { runs: RunOptions::default(), read_ahead: 256 << 20, inputs_max: 1024, pages_length: 512 << 20 }
    }
}

impl CoalesceOptions {
    /// Returns how many inputs can be merged together, given each one's largest page in bytes.
    fn fan_in(&self, lengths: impl Iterator<Item = u64>) -> usize {
        let mut total = 0_u64;
        let within = |length: &u64| {
            total = total.saturating_add(*length);
            total <= self.pages_length
        };
        lengths.take(self.inputs_max).take_while(within).count().max(FAN_IN_MIN)
    }
}

/// The result of [`coalesce`].
#[derive(Clone, Debug, Default)]
pub struct Coalesced {
    /// The uploaded runs.
    pub runs: Vec<RunReference>,
    /// Totals for the commit. `bytes_plain` is summed from the object reports.
    pub totals: CommitTotals,
    /// The largest fan-in of any pass.
    pub open_max: usize,
}

/// State of one epoch's merge.
struct EpochMerge<'a> {
    context: CoalesceContext<'a>,
    /// Destination of the runs.
    to: &'a Site,
    options: CoalesceOptions,
    writer: Writer,
    /// The level of the runs. Above 0, the rows get the epoch of `writer`.
    level: u8,
    coalesced: Coalesced,
    /// Runs not yet uploaded.
    pending: Vec<FinishedRun>,
}

/// The objects to merge, in the order that determines their numbers. Rows of later objects win.
#[derive(Default)]
pub(crate) struct ObjectList {
    objects: Vec<ObjectSummary>,
    numbers: BTreeMap<Writer, ObjectNumber>,
    /// Objects of earlier epochs are resumed. `None` for a journal, whose objects have the epoch of its anchor.
    resumed_before: Option<Epoch>,
    /// Further objects that contribute only their blocks.
    pub(crate) referenced: BTreeSet<Writer>,
    /// The footers that need not be read from the objects.
    pub(crate) footers: Footers,
    /// The rows that checkpoints have besides those of their objects.
    pub(crate) checkpoints: Vec<Checkpoint>,
}

struct OpenObject {
    reader: ObjectReader,
    directory: Directory,
    row: ObjectRow,
    references: Vec<ObjectNumber>,
}

/// Sorted merge inputs for each table, in object order.
#[derive(Default)]
struct Sources {
    inodes: Vec<RowSource<InodeRow>>,
    entries: Vec<RowSource<EntryRow>>,
    extents: Vec<RowSource<ExtentRow>>,
    blocks: Vec<RowSource<BlockRow>>,
    objects: Vec<RowSource<ObjectRow>>,
}

/// Merges the footers of an epoch's objects and uploads the resulting runs, numbered from `writer.sequence`.
///
/// A retry must start at an unused sequence number: salts are random, so the same name would get different bytes.
#[runtime::boxed]
pub async fn coalesce<'a>(
    context: CoalesceContext<'a>,
    writer: Writer,
    objects: &'a [ObjectReport],
    options: CoalesceOptions,
) -> Result<Coalesced> {
    coalesce_list(context, context.site, writer, 0, ObjectList::new(writer.epoch, summaries(objects)?)?, options).await
}

pub(super) fn summaries(reports: &[ObjectReport]) -> Result<Vec<ObjectSummary>> {
    let misnamed = |report: &ObjectReport| RepoError::damaged(&report.name, "not an upload object name");
    reports.iter().map(|report| ObjectSummary::of(report).ok_or_else(|| misnamed(report))).collect()
}

/// Merges the footers of `listed` into runs of `level` at the site `to`.
pub(crate) async fn coalesce_list(
    context: CoalesceContext<'_>,
    to: &Site,
    writer: Writer,
    level: u8,
    listed: ObjectList,
    options: CoalesceOptions,
) -> Result<Coalesced> {
    let mut epoch =
        EpochMerge { context, to, options, writer, level, coalesced: Coalesced::default(), pending: Vec::new() };
    let totals = &mut epoch.coalesced.totals;
    totals.bytes_plain = listed.objects.iter().map(|object| object.bytes_plain).sum();
    totals.bytes_uploaded = listed.objects.iter().map(|object| object.size).sum();
    totals.objects = listed.objects.len() as u64;
    let mut spool = Spool::new(SpillDir::cleared(context.files, context.dir).await?);
    for batch in listed.objects.chunks(options.inputs_max.max(FAN_IN_MIN)) {
        let mut opened = epoch.open(&listed, batch).await?;
        while !opened.is_empty() {
            let fan_in = options.fan_in(opened.iter().map(OpenObject::largest_page)).min(opened.len());
            let rest = opened.split_off(fan_in);
            epoch.record_fan_in(opened.len());
            let sources = epoch.footers(&opened);
            if opened.len() == listed.objects.len() {
                return epoch.write(sources, listed.checkpoints).await;
            }
            spool.add(sources).await?;
            opened = rest;
        }
    }
    loop {
        let fan_in = options.fan_in(spool.largest_rows.iter().copied()).min(spool.batches());
        epoch.record_fan_in(fan_in);
        if fan_in == spool.batches() {
            return epoch.write(spool.sources(0..fan_in, options.read_ahead), listed.checkpoints).await;
        }
        spool = spool.reduce(&options, |open| epoch.record_fan_in(open)).await?;
    }
}

impl ObjectList {
    /// Numbers the objects of a backup in name order.
    pub(crate) fn new(epoch: Epoch, objects: Vec<ObjectSummary>) -> Result<Self> {
        let by_writer: BTreeMap<_, _> = objects.into_iter().map(|object| (object.writer, object)).collect();
        Ok(Self { resumed_before: Some(epoch), ..Self::in_order(epoch, by_writer.into_values().collect())? })
    }

    pub(crate) fn in_order(epoch: Epoch, objects: Vec<ObjectSummary>) -> Result<Self> {
        let mut numbers = BTreeMap::new();
        for (ordinal, object) in objects.iter().enumerate() {
            let limit = || RepoError::limit(object.name(), "at most 2^23 objects per backup");
            numbers.insert(object.writer, ObjectNumber::new(epoch, ordinal).ok_or_else(limit)?);
        }
        Ok(Self { objects, numbers, ..Self::default() })
    }

    fn number_of(&self, object: Writer, needed_by: Writer) -> Result<ObjectNumber> {
        let name = |writer| Name::Object(writer).to_string();
        let unknown = || RepoError::Missing { name: name(object), needed_by: name(needed_by) };
        self.numbers.get(&object).copied().ok_or_else(unknown)
    }
}

/// Returns the next `rows_max` rows, or fewer if they are large or the last.
async fn next_rows<R: Row>(merge: &mut RowMerge<R>, rows_max: usize) -> Result<Vec<R>> {
    let mut rows = Vec::new();
    let mut length = 0;
    while let Some(row) = merge.next_deduplicated().await? {
        length += row.memory_size();
        rows.push(row);
        if rows.len() >= rows_max || length >= MERGED_AHEAD_LENGTH_MAX {
            break;
        }
    }
    Ok(rows)
}

impl OpenObject {
    fn largest_page(&self) -> u64 {
        self.directory.pages.iter().map(|page| u64::from(page.plain_length)).max().unwrap_or(0)
    }

    fn footer<R: Row>(&self, keys: &WriterKeys, read_ahead: u64, from: Option<Epoch>) -> RowSource<R> {
        let cursor = FooterCursor::new(self.reader.clone(), keys, &self.directory, read_ahead);
        let references = self.references.clone();
        RowSource::Footer(Box::new(NumberedFooter { cursor, number: self.row.number, references, from }))
    }
}

impl EpochMerge<'_> {
    /// Opens a batch of objects concurrently, preserving their order.
    async fn open(&self, listed: &ObjectList, batch: &[ObjectSummary]) -> Result<Vec<OpenObject>> {
        let read_ahead = FOOTER_READ_AHEAD.min(self.options.read_ahead / 4 / batch.len() as u64);
        let opened = batch.iter().map(|&object| async move {
            let ObjectSummary { writer, hash, .. } = object;
            let (reader, mut directory) = listed.footers.open(self.context, object, read_ahead).await?;
            if Some(writer.epoch) < listed.resumed_before || listed.referenced.contains(&writer) {
                directory.keep_only_blocks();
            }
            let references = directory.references.iter().map(|object| listed.number_of(*object, writer));
            let references = references.collect::<Result<_, _>>()?;
            let row = reader.row(listed.number_of(writer, writer)?, hash);
            Ok(OpenObject { reader, directory, row, references })
        });
        try_all(opened.collect()).await
    }

    fn record_fan_in(&mut self, inputs: usize) {
        self.coalesced.open_max = self.coalesced.open_max.max(inputs);
    }

    fn footers(&self, objects: &[OpenObject]) -> Sources {
        let keys = self.context.keys;
        let read_ahead = self.options.read_ahead / (objects.len().max(1) as u64);
        let rows: Vec<ObjectRow> = objects.iter().map(|object| object.row.clone()).collect();
        let from = (self.level > 0).then_some(self.writer.epoch);
        Sources {
            inodes: objects.iter().map(|object| object.footer(keys, read_ahead, from)).collect(),
            entries: objects.iter().map(|object| object.footer(keys, read_ahead, from)).collect(),
            extents: objects.iter().map(|object| object.footer(keys, read_ahead, from)).collect(),
            blocks: objects.iter().map(|object| object.footer(keys, read_ahead, from)).collect(),
            objects: vec![RowSource::Memory(rows.into_iter())],
        }
    }

    /// Merges all tables into runs.
    async fn write(mut self, mut sources: Sources, checkpoints: Vec<Checkpoint>) -> Result<Coalesced> {
        for checkpoint in checkpoints {
            sources.inodes.push(RowSource::Memory(checkpoint.inodes.into_iter()));
            sources.entries.push(RowSource::Memory(checkpoint.entries.into_iter()));
        }
        self.write_table(sources.inodes).await?;
        self.write_table(sources.entries).await?;
        self.write_table(sources.extents).await?;
        self.write_table(sources.blocks).await?;
        self.write_table(sources.objects).await?;
        self.flush().await?;
        Ok(self.coalesced)
    }

    async fn write_table<R: Row>(&mut self, sources: Vec<RowSource<R>>) -> Result<()> {
        let mut merge = RowMerge::new(sources).await?;
        let mut runs = RunWriter::new(self.writer, self.level, self.context.keys, self.context.seed, self.options.runs);
        let rows_max = self.options.runs.rows_per_group;
        let mut rows = next_rows(&mut merge, rows_max).await?;
        while !rows.is_empty() {
            // The next rows are merged while another thread encodes these.
            rows = try_join(self.write_rows(&mut runs, rows), next_rows(&mut merge, rows_max)).await?.1;
        }
        if let Some(run) = runs.finish().await? {
            self.put(run).await?;
        }
        Ok(())
    }

    async fn write_rows<R: Row>(&mut self, runs: &mut RunWriter<'_, R>, rows: Vec<R>) -> Result<()> {
        for row in rows {
            if let Some(run) = runs.push(row).await? {
                self.put(run).await?;
            }
        }
        Ok(())
    }

    async fn put(&mut self, run: FinishedRun) -> Result<()> {
        let index = Table::ALL.iter().position(|table| *table == run.reference.table);
        if let Some(rows) = index.and_then(|index| self.coalesced.totals.rows.get_mut(index)) {
            *rows += run.reference.rows;
        }
        self.writer = self.writer.with_sequence(run.reference.writer.sequence + 1);
        self.coalesced.runs.push(run.reference);
        self.pending.push(run);
        if self.pending.iter().map(|run| run.bytes.len()).sum::<usize>() > PENDING_LENGTH_MAX {
            self.flush().await?;
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<()> {
        try_all(self.pending.drain(..).map(|run| run.upload(self.to)).collect()).await.map(drop)
    }
}
