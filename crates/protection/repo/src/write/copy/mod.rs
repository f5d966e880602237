//! Copies a backup from other repositories, as `restic copy` does
//! (docs/protocols/protection-backups.md#independent-copies).
//!
//! The copy is an ordinary backup of the target: upload objects under the target's keys, and the runs merged from their
//! footers. It holds what differs from the backup copied before it, and no block that the target already has. Every
//! block is verified against its digest. Nothing is visible until the caller commits the runs.

mod changes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use runtime::blocking;
use types::SetId;

use self::changes::{Changes, Target};
use super::coalesce::{ObjectList, coalesce_list};
use crate::tables::rows::BUNDLED_LENGTH_MAX;
use crate::{
    Backup, BlockReader, BlockRow, CoalesceContext, CoalesceOptions, Coalesced, EntryRow, ExtentRecord, ExtentRow,
    Fallback, InodeRow, Inventory, KeyedDigest, Location, ObjectNumber, ObjectOptions, ObjectSummary, ObjectWriter,
    ReadOptions, RepoError, Result, StoredBlock, Writer,
};

/// Extents per pass over the target's `blocks` table: about 20 MiB of rows.
const BATCH: usize = 1 << 16;
/// Uncompressed bytes of blocks that are read before they are added to objects.
const READ_LENGTH_MAX: u64 = 64 << 20;

/// Copies backups into one repository.
#[derive(Clone, Copy)]
pub struct BackupCopier<'a> {
    /// The target.
    pub context: CoalesceContext<'a>,
    /// What it holds.
    pub existing: &'a Inventory,
    /// Its objects that must not be referenced.
    pub lost: &'a BTreeSet<ObjectNumber>,
    /// Where to look for blocks that the source has lost.
    pub fallbacks: &'a [Fallback],
    /// The sizes of new objects.
    pub objects: ObjectOptions,
    /// Is told the bytes uploaded so far for the current backup.
    pub uploaded: &'a (dyn Fn(u64) + Sync),
}

/// Extents that wait for their block, by its digest in the target.
type Waiting = BTreeMap<KeyedDigest, Vec<ExtentRow>>;

/// A verified block, encoded for the target.
enum Block {
    Inline(Bytes),
    Encoded(block::Encoded),
}

/// The copy of one backup, in progress.
struct Upload<'a> {
    copier: BackupCopier<'a>,
    /// The name of the next object.
    writer: Writer,
    open: Option<ObjectWriter>,
    uploaded: Vec<ObjectSummary>,
}

impl BackupCopier<'_> {
    /// Uploads `source` as the backup `writer.epoch` of `set`, with names from `writer.sequence` on. `previous` is the
    /// source of the set's last backup; without it the set must be new.
    pub async fn copy(
        self,
        source: &Backup,
        previous: Option<&Backup>,
        set: SetId,
        writer: Writer,
    ) -> Result<Coalesced> {
        let to = Target { set, epoch: writer.epoch, keys: self.context.keys };
        let mut upload = Upload { copier: self, writer, open: None, uploaded: Vec::new() };
        let mut inodes = Changes::<InodeRow>::open(previous, source, to).await?;
        while let Some(row) = Box::pin(inodes.next()).await? {
            upload.object().await?.add_inode(row);
        }
        let mut entries = Changes::<EntryRow>::open(previous, source, to).await?;
        while let Some(row) = Box::pin(entries.next()).await? {
            upload.object().await?.add_entry(row);
        }
        let mut extents = Changes::<ExtentRow>::open(previous, source, to).await?;
        let mut waiting = Waiting::new();
        let mut count = 0_usize;
        while let Some(row) = Box::pin(extents.next()).await? {
            match row.extent {
                Some(extent) => waiting.entry(extent.digest).or_default().push(row),
                None => upload.object().await?.add_extent(row),
            }
            count += 1;
            if count.is_multiple_of(BATCH) {
                Box::pin(upload.add_extents(source, std::mem::take(&mut waiting))).await?;
            }
        }
        Box::pin(upload.add_extents(source, waiting)).await?;
        upload.flush().await?;
        let objects = ObjectList::new(writer.epoch, upload.uploaded)?;
        let options = CoalesceOptions::default();
        Box::pin(coalesce_list(self.context, self.context.site, upload.writer, 0, objects, options)).await
    }
}

impl Upload<'_> {
    /// Adds extents with their blocks, which come from the target itself, the source, or else a fallback.
    async fn add_extents(&mut self, source: &Backup, mut waiting: Waiting) -> Result<()> {
        let BackupCopier { context, existing, lost, fallbacks, .. } = self.copier;
        let digests: BTreeSet<_> = waiting.keys().copied().collect();
        for (digest, rows) in Box::pin(existing.find_blocks(&digests)).await? {
            let intact = rows.iter().rfind(|row| !lost.contains(&row.location.object)).map(|row| row.location);
            let Some(location) = intact else { continue };
            for row in waiting.remove(&digest).unwrap_or_default() {
                self.object().await?.add_extent(located(row, location));
            }
        }
        let mut blocks = Vec::new();
        for (digest, rows) in waiting {
            let Some(ExtentRecord { location, .. }) = rows.first().and_then(|row| row.extent) else { continue };
            blocks.push((BlockRow { digest: source.keys().keyed(&context.keys.unkeyed(&digest)), location }, rows));
        }
        blocks.sort_by_key(|(block, _)| block.location);
        let reader = BlockReader::new(source.clone(), fallbacks.to_vec(), ReadOptions::default());
        let mut batch = Vec::new();
        let mut length = 0;
        for (block, rows) in blocks {
            length += u64::from(block.location.plain_length);
            batch.push((block, rows));
            if length >= READ_LENGTH_MAX {
                self.add_blocks(&reader, std::mem::take(&mut batch)).await?;
                length = 0;
            }
        }
        self.add_blocks(&reader, batch).await
    }

    /// Adds blocks, each followed by the extents that wait for it. That compresses and encrypts, so it runs on a blocking thread.
    async fn add_blocks(&mut self, reader: &BlockReader, batch: Vec<(BlockRow, Vec<ExtentRow>)>) -> Result<()> {
        let (wanted, extents): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
        let (blocks, outcome) = Box::pin(reader.collect(wanted, |_, block| Block::of(block))).await?;
        if let Some((error, _)) = outcome.lost.into_iter().next() {
            return Err(error);
        }
        let mut blocks: VecDeque<_> =
            blocks.into_iter().zip(extents).filter_map(|(block, rows)| Some((block?, rows))).collect();
        while !blocks.is_empty() {
            let mut object = self.take_object().await?;
            let fill = move || {
                while let Some((block, rows)) = blocks.pop_front() {
                    let location = block.add_to(&mut object)?;
                    rows.into_iter().for_each(|row| object.add_extent(located(row, location)));
                    if object.is_full() {
                        break;
                    }
                }
                Ok::<_, RepoError>((object, blocks))
            };
            let (object, rest) = blocking(fill).await?;
            self.open = Some(object);
            blocks = rest;
        }
        Ok(())
    }

    /// Returns an object that has room, after uploading a full one.
    async fn object(&mut self) -> Result<&mut ObjectWriter> {
        let object = self.take_object().await?;
        Ok(self.open.insert(object))
    }

    /// Like [`Self::object`], but the caller puts it back.
    async fn take_object(&mut self) -> Result<ObjectWriter> {
        if self.open.as_ref().is_some_and(ObjectWriter::is_full) {
            self.flush().await?;
        }
        let BackupCopier { context, objects, .. } = self.copier;
        let start = || ObjectWriter::new(self.writer, context.repository, context.keys, context.seed, objects);
        self.open.take().map_or_else(start, Ok)
    }

    async fn flush(&mut self) -> Result<()> {
        let Some(open) = self.open.take() else { return Ok(()) };
        let object = blocking(move || open.finish()).await?;
        self.copier.context.site.put_same(&object.name, object.bytes.clone()).await?;
        self.writer.sequence += 1;
        self.uploaded.push(object.summary());
        (self.copier.uploaded)(self.uploaded.iter().map(|object| object.size).sum());
        Ok(())
    }
}

impl Block {
    fn of(block: &crate::Block) -> Self {
        let encoded = block.stored.as_ref().and_then(|_| block::encode(&block.plain).ok());
        encoded.map_or_else(|| Self::Inline(Bytes::copy_from_slice(&block.plain)), Self::Encoded)
    }

    fn add_to(&self, object: &mut ObjectWriter) -> Result<Location> {
        let encoded = match self {
            Self::Inline(plain) => return Ok(object.add_inline(plain)?.1),
            Self::Encoded(encoded) => encoded,
        };
        let stored = StoredBlock::new(encoded.digest, encoded.plain_length, &encoded.stored);
        object.add_block(&stored, encoded.plain_length as usize <= BUNDLED_LENGTH_MAX)
    }
}

fn located(row: ExtentRow, location: Location) -> ExtentRow {
    ExtentRow { extent: row.extent.map(|extent| ExtentRecord { location, ..extent }), ..row }
}
