//! Deduplication against the blocks of a site's earlier backups, of all policies
//! (docs/protocols/protection-repository.md#deduplication).
//!
//! The index is the repository's `blocks` table, of which each node keeps a copy on disk ([`cache`]). A worker looks a
//! digest up before it reads the block. A match is safe to reference because:
//!
//! - a node verified the digest when it uploaded that block;
//! - no prune commits while a job is packing, so every object in the table outlives the job;
//! - objects known to be lost are skipped, and each other object is confirmed at the site before its first use.
//!
//! Deduplication is only an optimization: after any failure other than an outage, the data is uploaded again.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is backed up")]

mod cache;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use control::StateError;
use repo::{
    BlockRow, CoalesceContext, Inventory, KeyedDigest, ObjectNumber, RepoError, Repository, Resumable, Writer,
    WriterKeys,
};
use types::{ErrorKind, Job, RepositoryId};

use self::cache::IndexWriter;
pub use self::cache::{IndexCache, IndexFile};
use super::worker::{Result, WorkerError};
use crate::BackupContext;
use crate::plan::Piece;
use crate::run::resumable;
use crate::sites::{OpenRepository, SiteHead, Verification};

/// Up to this many bytes of inline data are cheaper to upload than the index is to bring up to date.
const INLINE_LENGTH_MIN: usize = 256 << 10;
/// Maximum number of objects whose state a worker remembers: a few MiB.
const OBJECTS_MAX: usize = 1 << 16;

/// Finds the data of one worker that the repository already has.
pub struct Deduplicator {
    context: BackupContext,
    cache: IndexCache,
    repository: OpenRepository,
    index: IndexState,
}

enum IndexState {
    /// Not needed yet, after this many bytes of inline data.
    Unopened(usize),
    Open(Box<Index>),
    Unavailable,
}

struct Index {
    repository: RepositoryId,
    inventory: Inventory,
    /// Newest first, so that a block which was uploaded again hides its lost copy. `None` while lookups go to the site.
    files: Option<Arc<[IndexFile]>>,
    lost: BTreeSet<ObjectNumber>,
    /// Whether each object that was asked for exists at the site.
    confirmed: BTreeMap<ObjectNumber, bool>,
}

impl Deduplicator {
    /// Creates a deduplicator, which does no I/O until it is given data.
    pub const fn new(context: BackupContext, cache: IndexCache, repository: OpenRepository) -> Self {
        Self { context, cache, repository, index: IndexState::Unopened(0) }
    }

    /// Returns, for each piece, a block in the repository that holds its data.
    ///
    /// # Errors
    /// The site is unreachable.
    pub async fn find(&mut self, pieces: Vec<Option<Piece>>) -> Result<Vec<Option<BlockRow>>> {
        let nothing = vec![None; pieces.len()];
        match self.try_find(pieces).await {
            Ok(found) => Ok(found.unwrap_or(nothing)),
            Err(WorkerError::Pack(RepoError::Site(error))) if error.kind() == ErrorKind::Unavailable => {
                Err(error.into())
            }
            Err(error) => {
                tracing::warn!(site = %self.repository.record.id, %error, "continuing without deduplication");
                self.index = IndexState::Unavailable;
                Ok(nothing)
            }
        }
    }

    async fn try_find(&mut self, pieces: Vec<Option<Piece>>) -> Result<Option<Vec<Option<BlockRow>>>> {
        if let IndexState::Unopened(inline) = &mut self.index {
            for piece in pieces.iter().flatten() {
                *inline += if let Piece::Tail(tail) = piece { tail.bytes.len() } else { INLINE_LENGTH_MIN };
            }
            if *inline >= INLINE_LENGTH_MIN {
                self.index = self.open().await?;
            }
        }
        let IndexState::Open(index) = &mut self.index else { return Ok(None) };
        if index.files.is_none() {
            let wanted = pieces.iter().flatten().count();
            index.files = self.cache.update(index.repository, &index.inventory, wanted).await?.map(Into::into);
        }
        let mut rows = index.look_up(self.repository.keys.clone(), pieces).await?;
        for row in &mut rows {
            if let Some(object) = row.map(|row| row.location.object)
                && !index.is_usable(object).await?
            {
                *row = None;
            }
        }
        Ok(Some(rows))
    }

    async fn open(&self) -> Result<IndexState> {
        let OpenRepository { site, keys, .. } = &self.repository;
        let id = self.repository.record.id;
        let read = self.context.state.read(move |view| {
            let record = view.site(id)?;
            Ok::<_, StateError>((Verification::of(&view, &record)?.lost, record))
        });
        let (lost, record) = read.await?;
        let site_head = SiteHead::new(&*self.context.state, &record, site, keys);
        let head = site_head.read::<WorkerError>(record.state.head.as_ref()).await?;
        let Some(head) = head else { return Ok(IndexState::Unavailable) };
        let inventory = Inventory::at(Repository::with_keys(site, record.repository, keys), Some(head));
        let repository = record.repository;
        Ok(IndexState::Open(Box::new(Index { repository, inventory, files: None, lost, confirmed: BTreeMap::new() })))
    }
}

impl Index {
    async fn look_up(&self, keys: WriterKeys, pieces: Vec<Option<Piece>>) -> Result<Vec<Option<BlockRow>>, RepoError> {
        if let Some(files) = self.files.clone() {
            let find = move |piece: Option<Piece>| piece.map_or(Ok(None), |piece| look_up(&files, &keys, &piece));
            return runtime::blocking(move || pieces.into_iter().map(find).collect()).await;
        }
        let wanted: Vec<_> = pieces.iter().map(|piece| Some(identify(&keys, piece.as_ref()?))).collect();
        let digests = wanted.iter().flatten().map(|(digest, _)| *digest).collect();
        let found = Box::pin(self.inventory.find_blocks(&digests)).await?;
        let newest = |(digest, length): (KeyedDigest, usize)| {
            found.get(&digest)?.last().copied().filter(|row| row.location.plain_length as usize == length)
        };
        Ok(wanted.into_iter().map(|piece| piece.and_then(newest)).collect())
    }

    async fn is_usable(&mut self, object: ObjectNumber) -> Result<bool, RepoError> {
        if let Some(exists) = self.confirmed.get(&object) {
            return Ok(*exists);
        }
        let exists = !self.lost.contains(&object) && Box::pin(self.inventory.has_object(object)).await?;
        if self.confirmed.len() >= OBJECTS_MAX {
            self.confirmed.clear();
        }
        self.confirmed.insert(object, exists);
        Ok(exists)
    }
}

/// Returns the digest and the length in bytes of the block that would hold a piece.
fn identify(keys: &WriterKeys, piece: &Piece) -> (KeyedDigest, usize) {
    match piece {
        Piece::Tail(tail) => (keys.keyed(&block::digest(&tail.bytes)), tail.bytes.len()),
        Piece::Block(extent) => (keys.keyed(&extent.digest), extent.block_length as usize),
    }
}

fn look_up(files: &[IndexFile], keys: &WriterKeys, piece: &Piece) -> Result<Option<BlockRow>, RepoError> {
    let (digest, length) = identify(keys, piece);
    let found = files.iter().find_map(|file| file.find(&digest).transpose()).transpose()?;
    Ok(found.filter(|row| row.location.plain_length as usize == length))
}

/// Finds data in the objects of failed and cancelled jobs, and in those that a job itself has reported
/// (docs/protocols/protection-repository.md#resumed-backups).
///
/// No table lists their blocks, so each worker reads their footers into an index file of its own. Unlike deduplication,
/// this is not given up after an error: days of uploads may depend on it.
pub struct ResumedBlocks {
    objects: Resumable,
    file: IndexFile,
    keys: WriterKeys,
}

impl ResumedBlocks {
    /// Builds the index. Returns `None` if there is nothing to resume from.
    pub async fn load(context: &BackupContext, job: &Job, repository: &OpenRepository) -> Result<Option<Arc<Self>>> {
        let OpenRepository { record, site, keys, .. } = repository;
        let Some(objects) = resumable::<WorkerError>(context, job, None, site, keys).await? else { return Ok(None) };
        let BackupContext { seed, files, .. } = context;
        let dir = &context.dir.join(format!("resumed-{}", job.target()));
        let resources = CoalesceContext { site, repository: record.repository, keys, seed, files, dir };
        let file = Box::pin(index(resources, &objects)).await?;
        Ok(file.map(|file| Arc::new(Self { objects, file, keys: keys.clone() })))
    }

    /// Returns a block that holds a piece's data, and the object that it is in. Blocks.
    pub fn find(&self, piece: &Piece) -> Result<Option<(Writer, BlockRow)>, RepoError> {
        let row = look_up(std::slice::from_ref(&self.file), &self.keys, piece)?;
        Ok(row.and_then(|row| Some((self.objects.object(&row.location)?, row))))
    }
}

async fn index(context: CoalesceContext<'_>, objects: &Resumable) -> Result<Option<IndexFile>, RepoError> {
    let dir = context.dir.to_owned();
    // A stopped worker may still be writing its file.
    let path = dir.join(format!("{:016x}", u64::from_be_bytes(context.seed.bytes())));
    let files = context.files.clone();
    let cleared = dir.clone();
    runtime::blocking(move || files.remove_dir_all(&cleared).and_then(|()| files.create_dirs(&cleared))).await?;
    let spill = dir.join("sort");
    let sorted = objects.blocks(CoalesceContext { dir: &spill, ..context }).await?;
    let mut blocks = sorted.read().await?;
    let mut file = IndexWriter::create(context.files, &path).await?;
    while let Some((digest, location)) = blocks.next().await? {
        file.push(BlockRow { digest, location }).await?;
    }
    let file = file.finish().await?;
    // The open file stays readable.
    let files = context.files.clone();
    runtime::blocking(move || files.remove_dir_all(&dir)).await?;
    Ok(file)
}
