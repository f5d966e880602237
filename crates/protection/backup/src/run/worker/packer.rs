//! Fills upload objects with blocks and rows.
//!
//! A worker has one packer, so this stage is serial. It leaves encryption and checksums to [`Packed::seal`], which runs for several
//! objects at once.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is backed up")]

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use repo::{
    BlockIdentity, BlockRow, EntryRow, ExtentRecord, ExtentRow, InodeRow, Location, MemberCodec, ObjectNumber,
    ObjectOptions, ObjectWriter, RepoError, SealedObject, StoredBlock, Writer, WriterKeys,
};
use runtime::Seed;
use types::{Epoch, Extent, Lin, RepositoryId, SetId};

use super::diff::Difference;
use crate::plan::{Piece, UnitName};
use crate::sites::OpenRepository;

/// Files up to this length are bundled with their neighbours in directory order
/// (docs/protocols/protection-repository.md#bundles).
const BUNDLED_LENGTH_MAX: u64 = 128 << 10;
/// Maximum entries in the cache of already packed blocks: about 50 MiB.
const BLOCK_CACHE_MAX: usize = 1 << 18;

/// Maximum units and unreadable extents per object, which keeps its Raft report near 50 KiB. A large sparse file has
/// thousands of units without any data.
const REPORTED_MAX: usize = 1000;

/// The data of a piece.
#[derive(Clone, Debug)]
pub enum Content {
    /// The block's stored frames or its uncompressed data, verified against its digest.
    Verified(MemberCodec, Bytes),
    /// The repository already has the data.
    Duplicate(BlockRow),
    /// This object of an earlier attempt has the data.
    Resumed(Writer, BlockRow),
}

/// A difference with its data.
#[derive(Clone, Debug)]
pub struct Loaded {
    /// The difference.
    pub difference: Difference,
    /// `None` if the difference needs no block, or its block could not be read.
    pub content: Option<Content>,
}

/// Output that is ready to seal, upload and report.
#[derive(Debug, Default)]
pub struct Packed {
    /// The object, or `None` if the units contained no changes.
    object: Option<Box<ObjectWriter>>,
    /// The units that are complete once this object and all earlier ones are uploaded.
    pub units: Vec<UnitName>,
    /// Number of inode rows in the object.
    pub lins: u64,
    /// Extents that could not be read, by file and offset.
    pub unreadable: Vec<(Lin, u64)>,
}

impl Packed {
    /// Takes the object, if there is one, and encrypts it on other threads.
    pub async fn seal(&mut self) -> Result<Option<SealedObject>, RepoError> {
        let Some(object) = self.object.take() else { return Ok(None) };
        runtime::blocking(move || object.finish()).await.map(Some)
    }
}

/// Packs the units of one worker. Calls are CPU-bound and block.
pub struct Packer {
    repository: RepositoryId,
    keys: WriterKeys,
    set: SetId,
    epoch: Epoch,
    objects: ObjectOptions,
    seed: Seed,
    sequence: Arc<AtomicU64>,
    open: Option<ObjectWriter>,
    placed: Vec<(BlockIdentity, Location)>,
    block_cache: HashMap<BlockIdentity, (Writer, Location)>,
    /// The next output, whose object is still `open`.
    pending: Packed,
}

impl Packer {
    /// Creates a packer for the backup `epoch` of `set`. `sequence` is shared by the process, which keeps object names unique.
    pub fn new(
        to: &OpenRepository,
        set: SetId,
        epoch: Epoch,
        objects: ObjectOptions,
        seed: Seed,
        sequence: Arc<AtomicU64>,
    ) -> Self {
        Self {
            repository: to.record.repository,
            keys: to.keys.clone(),
            set,
            epoch,
            objects,
            seed,
            sequence,
            open: None,
            placed: Vec::new(),
            block_cache: HashMap::new(),
            pending: Packed::default(),
        }
    }

    /// Packs a difference. `writer` names the new object if none is open.
    pub fn add(&mut self, loaded: Loaded, writer: Writer) -> Result<(), RepoError> {
        let Self { set, epoch: from, .. } = *self;
        let seq = ObjectNumber::OWN;
        match loaded.difference {
            Difference::Inode { lin, record } => {
                self.pending.lins += 1;
                self.open(writer)?.add_inode(InodeRow { set, lin, from, seq, inode: record });
            }
            Difference::Entry { parent, name, record } => {
                self.open(writer)?.add_entry(EntryRow { set, parent, name, from, seq, entry: record });
            }
            Difference::PieceRemoved { lin, offset } => {
                self.open(writer)?.add_extent(ExtentRow { set, lin, offset, from, seq, extent: None });
            }
            Difference::Piece { lin, size, piece } => {
                let offset = piece.offset();
                let record = match (piece, loaded.content) {
                    (piece, Some(Content::Duplicate(block))) => Some(reference(&piece, block)),
                    (piece, Some(Content::Resumed(source, mut block))) => {
                        block.location.object = self.open(writer)?.reference(source);
                        Some(reference(&piece, block))
                    }
                    (Piece::Tail(tail), _) => Some(self.inline(&tail.bytes, writer)?),
                    (Piece::Block(extent), Some(Content::Verified(codec, bytes))) => {
                        Some(self.block(size, &extent, codec, &bytes, writer)?)
                    }
                    (Piece::Block(_), None) => None,
                };
                if record.is_none() {
                    // The row becomes a tombstone, so that no older extent shows through.
                    self.pending.unreadable.push((lin, offset));
                }
                self.open(writer)?.add_extent(ExtentRow { set, lin, offset, from, seq, extent: record });
            }
        }
        Ok(())
    }

    /// Marks a unit as fully packed, and returns the pending output if its report is full.
    pub fn complete_unit(&mut self, unit: UnitName) -> Option<Packed> {
        self.pending.units.push(unit);
        self.take_full(usize::MAX)
    }

    /// Returns the pending output if the object or its report is full, or the object has reached `length_max` bytes.
    pub fn take_full(&mut self, length_max: usize) -> Option<Packed> {
        let full = self.open.as_mut().is_some_and(|open| open.reaches(length_max))
            || self.pending.units.len() + self.pending.unreadable.len() >= REPORTED_MAX;
        if full { self.take() } else { None }
    }

    /// Returns the pending output, however small.
    pub fn take(&mut self) -> Option<Packed> {
        let mut object = self.open.take().map(Box::new);
        if let Some(object) = &mut object {
            object.flush();
            self.cache_blocks(object);
        }
        let packed = Packed { object, ..std::mem::take(&mut self.pending) };
        (packed.object.is_some() || !packed.units.is_empty()).then_some(packed)
    }

    fn open(&mut self, writer: Writer) -> Result<&mut ObjectWriter, RepoError> {
        if self.open.is_none() {
            let writer = writer.with_sequence(self.sequence.fetch_add(1, Ordering::Relaxed));
            self.open = Some(ObjectWriter::new(writer, self.repository, &self.keys, &self.seed, self.objects)?);
        }
        Ok(self.open.as_mut().expect("an object was just opened"))
    }

    fn inline(&mut self, plain: &Bytes, writer: Writer) -> Result<ExtentRecord, RepoError> {
        let length = u32::try_from(plain.len()).expect("inline data is small");
        let (digest, location) = self.open(writer)?.add_inline(plain)?;
        Ok(ExtentRecord { length, digest, block_offset: 0, location })
    }

    /// Packs a block, unless an earlier object of this worker holds it.
    fn block(
        &mut self,
        size: u64,
        extent: &Extent,
        codec: MemberCodec,
        bytes: &Bytes,
        writer: Writer,
    ) -> Result<ExtentRecord, RepoError> {
        let packed = StoredBlock::new(extent.digest, extent.block_length, bytes);
        let location = if let Some((source, location)) = self.block_cache.get(&packed.identity()).copied() {
            Location { object: self.open(writer)?.reference(source), ..location }
        } else {
            let open = self.open(writer)?;
            let location = match codec {
                MemberCodec::Plain => open.add_plain(extent.digest, bytes)?,
                MemberCodec::Frames => open.add_block(&packed, size <= BUNDLED_LENGTH_MAX)?,
            };
            self.placed.push((packed.identity(), location));
            location
        };
        let digest = self.keys.keyed(&extent.digest);
        Ok(ExtentRecord { length: extent.length, digest, block_offset: extent.block_offset, location })
    }

    /// Caches the locations of a flushed object's blocks, so that later objects can reference them.
    fn cache_blocks(&mut self, object: &ObjectWriter) {
        if self.block_cache.len() + self.placed.len() > BLOCK_CACHE_MAX {
            self.block_cache.clear();
        }
        let placed = self.placed.drain(..);
        self.block_cache
            .extend(placed.map(|(identity, location)| (identity, (object.writer(), object.locate(location)))));
    }
}

/// Returns the extent that maps a piece to a block of an earlier job.
const fn reference(piece: &Piece, BlockRow { digest, location }: BlockRow) -> ExtentRecord {
    let (length, block_offset) = match piece {
        Piece::Tail(_) => (location.plain_length, 0),
        Piece::Block(extent) => (extent.length, extent.block_offset),
    };
    ExtentRecord { length, digest, block_offset, location }
}
