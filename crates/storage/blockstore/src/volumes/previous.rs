//! *Previous volumes*: the volumes of a lost cluster, whose blocks a recovery reuses
//! (docs/protocols/storage-cluster.md#returning-volumes).
//!
//! The files of such a volume move to `previous/<UUID>` in its directory, where neither garbage collection nor a read by
//! ID sees them. The identity file moves last, so a subdirectory without one marks a move that must be resumed. The
//! index by digest is rebuilt at every start. A previous volume is renamed before it is deleted.
//!
//! These blocks only save downloads, so a read that fails or hangs counts as a miss.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use block::erasure::{HEADER, Shard};
use runtime::{FileError, Files, blocking};
use types::{BlockId, BlockPart, Digest, VolumeId};

use super::{CLOSE_TIMEOUT, Opener, READ_TIMEOUT, Result, Volumes, WRITE_TIMEOUT, metadata};
use crate::format::identity;
use crate::index::{DigestEntry, DigestIndex, Row};
use crate::read::Reader;
use crate::{BlockStore, BlockStoreError, StoredBlock};

const DIRECTORY: &str = "previous";
/// The name of a previous volume while it is being deleted.
const DELETED: &str = "deleted";
/// The files of a volume, without extensions.
const FILES: [&str; 8] = ["segments", "index", "gone", "scrub", "owner", "revision", metadata::DIRECTORY, IDENTITY];
const IDENTITY: &str = "volume";
/// Blocks that are indexed at a time.
const PAGE: usize = 1000;
/// Bounds the response for one digest to 16 MiB.
const COPIES_MAX: usize = 4;

/// The previous volumes of a node.
#[derive(Default)]
pub(super) struct PreviousVolumes {
    open: Vec<Arc<Previous>>,
    is_indexing: bool,
    /// The directories that could not be opened, each with the reason.
    failed: Vec<(PathBuf, String)>,
}

struct Previous {
    store: BlockStore,
    digests: Arc<DigestIndex>,
}

/// Moves the closed volume in `dir` into a subdirectory.
pub(super) fn set_aside(files: &Files, dir: &Path, volume: VolumeId) -> Result<(), BlockStoreError> {
    let _lock = files.lock(&dir.join("lock"))?;
    let target = dir.join(DIRECTORY).join(volume.to_string());
    files.create_dirs(&target)?;
    let mut entries = files.list(dir)?;
    entries.retain(|entry| FILES.iter().any(|name| entry.path.file_stem().is_some_and(|stem| stem == *name)));
    entries.sort_by_key(|entry| entry.name == IDENTITY);
    for entry in entries {
        files.rename(&entry.path, &target.join(&entry.name))?;
        files.sync_dir(&target)?;
        files.sync_dir(dir)?;
    }
    Ok(())
}

/// Completes a call of [`set_aside`] that a crash has interrupted.
pub(super) fn resume_setting_aside(files: &Files, dir: &Path) -> Result<(), BlockStoreError> {
    for (volume, path) in list(files, dir)? {
        if !identity::exists(files, &path)? && identity::is_in(files, dir, volume) {
            set_aside(files, dir, volume)?;
        }
    }
    Ok(())
}

/// Returns the previous volumes in a directory, after completing an interrupted deletion.
fn list(files: &Files, dir: &Path) -> Result<Vec<(VolumeId, PathBuf)>, FileError> {
    let parent = dir.join(DIRECTORY);
    if !files.exists(&parent)? {
        return Ok(Vec::new());
    }
    files.remove_dir_all(&parent.join(DELETED))?;
    let entries = files.list(&parent)?.into_iter();
    Ok(entries.filter_map(|entry| Some((entry.name.to_str()?.parse::<VolumeId>().ok()?, entry.path))).collect())
}

fn delete(files: &Files, path: &Path) -> Result<(), FileError> {
    let Some(parent) = path.parent() else { return Ok(()) };
    files.rename(path, &parent.join(DELETED))?;
    files.sync_dir(parent)?;
    files.remove_dir_all(&parent.join(DELETED))?;
    if files.list(parent)?.is_empty() { files.remove_dir_all(parent) } else { Ok(()) }
}

impl Previous {
    async fn open(opener: &Opener, volume: VolumeId, path: &Path) -> Result<Self, BlockStoreError> {
        let files = opener.context.files.clone();
        let index_path = path.join("digests");
        let digests = Arc::new(blocking(move || DigestIndex::create(&files, &index_path)).await?);
        let previous = Self { store: opener.open_store(path, Some(volume)).await?, digests };
        if let Err(error) = previous.index().await {
            previous.store.close().await;
            return Err(error);
        }
        Ok(previous)
    }

    async fn index(&self) -> Result<(), BlockStoreError> {
        let mut after = None;
        loop {
            let rows = self.store.read(move |reader| rows_after(reader, after)).await?;
            let Some((last, _)) = rows.last() else { return Ok(()) };
            after = Some(*last);
            let mut entries = Vec::new();
            for (id, row) in rows {
                entries.push(DigestEntry { digest: row.digest, id });
                // A shard is never compressed, and only its header says which block it belongs to.
                if id.as_shard().is_some() && row.payload_length > row.plain_length {
                    let digest = self.stripe_digest(id).await;
                    entries.extend(digest.map(|digest| DigestEntry { digest, id }));
                }
            }
            self.with_digests(move |index| index.insert(&entries)).await?;
        }
    }

    async fn stripe_digest(&self, id: BlockId) -> Option<Digest> {
        let excerpt = self.store.get(BlockPart { id, range: Some(HEADER) }).await.ok()??.stored;
        let header = block::decode_excerpt(&excerpt, HEADER.offset, HEADER.length).ok()?;
        Some(Shard::recognize(&header)?.stripe.digest)
    }

    async fn with_digests<T: Send + 'static>(&self, work: impl FnOnce(&DigestIndex) -> T + Send + 'static) -> T {
        let index = Arc::clone(&self.digests);
        blocking(move || work(&index)).await
    }

    /// Returns for each digest the bytes that [`Self::remove`] would free.
    async fn find(&self, digests: Vec<Digest>) -> Vec<u64> {
        let index = Arc::clone(&self.digests);
        let length = move |reader: &Reader, digest| {
            let id = index.find(digest, 1).ok()?.pop()?;
            Some(reader.index.row(id).ok()??.record_length())
        };
        let find =
            move |reader: &Reader| Ok(digests.iter().map(|digest| length(reader, *digest).unwrap_or(0)).collect());
        self.store.read(find).await.unwrap_or_default()
    }

    /// Returns shards of a block, up to the first whole copy of it.
    async fn read(&self, digest: Digest) -> Vec<StoredBlock> {
        let mut copies = Vec::new();
        let ids = self.with_digests(move |index| index.find(digest, COPIES_MAX)).await;
        for id in ids.unwrap_or_default() {
            let Ok(Some(copy)) = self.store.get(id).await else { continue };
            let is_whole = copy.digest == digest;
            copies.push(copy);
            if is_whole {
                break;
            }
        }
        copies
    }

    async fn remove(&self, digests: Vec<Digest>) -> Result<(), BlockStoreError> {
        let take = move |index: &DigestIndex| -> Result<Vec<BlockId>, BlockStoreError> {
            digests.into_iter().filter_map(|digest| index.take(digest).transpose()).collect()
        };
        let ids = self.with_digests(take).await?;
        if ids.is_empty() { Ok(()) } else { self.store.remove(ids).await }
    }
}

fn rows_after(reader: &Reader, after: Option<BlockId>) -> Result<Vec<(BlockId, Row)>, BlockStoreError> {
    let mut rows = Vec::new();
    for id in reader.index.ids_within(&crate::unchecked::ALL, after, PAGE)? {
        rows.extend(reader.index.row(id)?.map(|row| (id, row)));
    }
    Ok(rows)
}

impl Volumes {
    /// Opens and indexes the previous volumes, which can take hours. Skips those that fail, which
    /// [`Self::previous_failure`] reports. Call it once.
    pub async fn open_previous(&self) {
        for (_, dir) in self.dirs() {
            let files = self.opener.context.files.clone();
            let parent = dir.join(DIRECTORY);
            let listing = self.opener.clock.timeout(WRITE_TIMEOUT, blocking(move || list(&files, &dir))).await;
            let listing = listing.map_or(Err("timed out".into()), |listed| listed.map_err(|error| error.to_string()));
            if let Err(reason) = &listing {
                self.skip_previous(parent, reason);
            }
            for (volume, path) in listing.unwrap_or_default() {
                self.previous.write().is_indexing = true;
                match Previous::open(&self.opener, volume, &path).await {
                    Ok(previous) => self.previous.write().open.push(Arc::new(previous)),
                    Err(error) => self.skip_previous(path, &error.to_string()),
                }
            }
        }
        self.previous.write().is_indexing = false;
    }

    fn skip_previous(&self, path: PathBuf, reason: &str) {
        tracing::warn!(path = %path.display(), error = reason, "cannot reuse a previous volume");
        self.previous.write().failed.push((path, reason.to_owned()));
    }

    /// Describes a previous volume that could not be opened, until its directory is gone or its disk fails.
    pub async fn previous_failure(&self) -> Option<String> {
        loop {
            let (path, reason) = self.previous.read().failed.last().cloned()?;
            let message = format!(
                "cannot reuse the blocks in {}: {reason}; restart the node to try again, or delete the directory",
                path.display()
            );
            let files = self.opener.context.files.clone();
            let exists = self.opener.clock.timeout(READ_TIMEOUT, blocking(move || files.exists(&path))).await;
            if matches!(exists, Ok(Ok(true))) {
                return Some(message);
            }
            self.previous.write().failed.pop();
        }
    }

    fn all_previous(&self) -> Vec<Arc<Previous>> {
        self.previous.read().open.clone()
    }

    /// Returns whether a previous volume is open.
    pub fn has_previous(&self) -> bool {
        !self.previous.read().open.is_empty()
    }

    /// Returns for each digest the bytes that [`Self::remove_previous`] would free, which are 0 unless a previous volume has
    /// the block or a shard of it; `None` while they are indexed.
    pub async fn find_previous(&self, digests: &[Digest]) -> Option<Vec<u64>> {
        if self.previous.read().is_indexing {
            return None;
        }
        let mut found = vec![0_u64; digests.len()];
        for previous in self.all_previous() {
            let here = self.opener.clock.timeout(READ_TIMEOUT, previous.find(digests.to_vec())).await;
            found.iter_mut().zip(here.unwrap_or_default()).for_each(|(found, here)| *found += here);
        }
        Some(found)
    }

    /// Returns copies or shards of a block from the previous volumes. The caller must verify them against the digest.
    pub async fn read_previous(&self, digest: Digest) -> Vec<StoredBlock> {
        let mut copies = Vec::new();
        for previous in self.all_previous() {
            copies.extend(self.opener.clock.timeout(READ_TIMEOUT, previous.read(digest)).await.unwrap_or_default());
        }
        copies.truncate(COPIES_MAX);
        copies
    }

    /// Removes one copy or shard for each digest from each previous volume. Further copies may serve other files.
    pub async fn remove_previous(&self, digests: &[Digest]) {
        for previous in self.all_previous() {
            let removed = self.opener.clock.timeout(WRITE_TIMEOUT, previous.remove(digests.to_vec())).await;
            if let Ok(Err(error)) = removed {
                tracing::warn!(%error, "failed to remove reused blocks from a previous volume");
            }
        }
    }

    /// Returns the bytes of the blocks on the previous volumes, which a recovery frees as it proceeds.
    pub async fn previous_bytes(&self) -> u64 {
        let mut bytes = 0;
        for previous in self.all_previous() {
            let usage = self.opener.clock.timeout(READ_TIMEOUT, previous.store.usage()).await;
            bytes += usage.ok().and_then(Result::ok).map_or(0, |usage| usage.live_bytes);
        }
        bytes
    }

    /// Returns the directories of the open previous volumes that are not known to be empty.
    pub async fn previous_with_blocks(&self) -> BTreeMap<VolumeId, PathBuf> {
        let mut dirs = BTreeMap::new();
        for previous in self.all_previous() {
            let first = self.opener.clock.timeout(READ_TIMEOUT, previous.store.all_ids(None, 1)).await;
            if !matches!(first, Ok(Ok(ids)) if ids.is_empty()) {
                let (_, dir) = previous.store.files_and_dir();
                dirs.insert(previous.store.volume(), dir);
            }
        }
        dirs
    }

    /// Deletes the open previous volumes.
    ///
    /// # Errors
    /// A disk failed. The next start opens what is left.
    pub async fn delete_previous(&self) -> Result<()> {
        for previous in self.all_previous() {
            self.previous.write().open.retain(|other| !Arc::ptr_eq(other, &previous));
            previous.store.close().await;
            let (files, path) = previous.store.files_and_dir();
            tracing::info!(path = %path.display(), "deleting a previous volume");
            drop(previous);
            blocking(move || delete(&files, &path)).await.map_err(BlockStoreError::from)?;
        }
        Ok(())
    }

    pub(super) async fn close_previous(&self) {
        let open = std::mem::take(&mut self.previous.write().open);
        for previous in open {
            if self.opener.clock.timeout(CLOSE_TIMEOUT, previous.store.close()).await.is_err() {
                tracing::warn!(volume = %previous.store.volume(), "timed out closing a previous volume");
            }
        }
    }
}
