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

mod cache;
mod file;
mod resumed;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use control::StateError;
use repo::{BlockRow, Inventory, KeyedDigest, ObjectNumber, RepoError, Repository, WriterKeys};
use site::Site;
use types::{ErrorKind, Job, RepositoryId, SiteId};

pub use self::cache::IndexCache;
pub use self::file::IndexFile;
pub use self::resumed::ResumedBlocks;
use super::worker::WorkerError;
use crate::BackupContext;
use crate::plan::Piece;
use crate::sites::{SiteHead, Verification};

/// Up to this many bytes of inline data are cheaper to upload than the index is to bring up to date.
const INLINE_LENGTH_MIN: usize = 256 << 10;
/// Maximum number of objects whose state a worker remembers: a few MiB.
const OBJECTS_MAX: usize = 1 << 16;

/// Finds the data of one worker that the repository already has.
pub struct Deduplicator {
    context: BackupContext,
    cache: IndexCache,
    site_id: SiteId,
    site: Site,
    keys: WriterKeys,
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
    pub const fn new(context: BackupContext, cache: IndexCache, job: &Job, site: Site, keys: WriterKeys) -> Self {
        Self { context, cache, site_id: job.site, site, keys, index: IndexState::Unopened(0) }
    }

    /// Returns, for each piece, a block in the repository that holds its data.
    ///
    /// # Errors
    /// The site is unreachable.
    pub async fn find(&mut self, pieces: Vec<Option<Piece>>) -> Result<Vec<Option<BlockRow>>, WorkerError> {
        let nothing = vec![None; pieces.len()];
        match self.try_find(pieces).await {
            Ok(found) => Ok(found.unwrap_or(nothing)),
            Err(WorkerError::Pack(RepoError::Site(error))) if error.kind() == ErrorKind::Unavailable => {
                Err(error.into())
            }
            Err(error) => {
                tracing::warn!(site = %self.site_id, %error, "continuing without deduplication");
                self.index = IndexState::Unavailable;
                Ok(nothing)
            }
        }
    }

    async fn try_find(&mut self, pieces: Vec<Option<Piece>>) -> Result<Option<Vec<Option<BlockRow>>>, WorkerError> {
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
        let mut rows = index.look_up(self.keys.clone(), pieces).await?;
        for row in &mut rows {
            if let Some(object) = row.map(|row| row.location.object)
                && !index.is_usable(object).await?
            {
                *row = None;
            }
        }
        Ok(Some(rows))
    }

    async fn open(&self) -> Result<IndexState, WorkerError> {
        let id = self.site_id;
        let read = self.context.state.read(move |view| {
            let record = view.site(id)?;
            Ok::<_, StateError>((Verification::of(&view, &record)?.lost, record))
        });
        let (lost, record) = read.await?;
        let site_head = SiteHead::new(&*self.context.state, &record, &self.site, &self.keys);
        let Some(head) = site_head.read::<WorkerError>(record.state.head.as_ref()).await? else {
            return Ok(IndexState::Unavailable);
        };
        let inventory = Inventory::at(Repository::with_keys(&self.site, record.repository, &self.keys), Some(head));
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
