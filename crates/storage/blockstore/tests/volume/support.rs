//! Volume fixtures and fault injection.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use blockstore::{BlockStore, BlockStoreError, BlockStoreMetrics, Context, NewBlock, Options};
use bytes::Bytes;
use parking_lot::Mutex;
use runtime::{FileError, FileHook, FileOperation, Files, Metrics, Seed, Tasks};
use tempfile::TempDir;
use testkit::noise;
use types::{BlockId, BlockPart, BlockRange, PgId, SessionId};

/// Small, so that tests span several segments.
pub const SEGMENT_BYTES: u64 = 64 << 10;
/// From `FORMAT.md`.
pub const SEGMENT_HEADER_LENGTH: u64 = 56;
/// From `FORMAT.md`.
pub const RECORD_HEADER_LENGTH: u64 = 88;

pub const EIO: i32 = 5;
pub const ENOSPC: i32 = 28;
pub const EOPNOTSUPP: i32 = 95;

/// Fails one kind of operation on segment files with the configured errno.
#[derive(Default)]
pub struct Failing(Mutex<Option<(FileOperation, i32)>>);

impl Failing {
    pub fn with(operation: FileOperation, error: i32) -> Self {
        Self(Mutex::new(Some((operation, error))))
    }

    pub fn set(&self, failure: Option<(FileOperation, i32)>) {
        *self.0.lock() = failure;
    }
}

impl FileHook for Failing {
    fn before(&self, operation: FileOperation, path: &Path) -> io::Result<()> {
        let is_segment = path.extension().is_some_and(|extension| extension == "segment");
        match *self.0.lock() {
            Some((failing, error)) if is_segment && failing == operation => Err(io::Error::from_raw_os_error(error)),
            _ => Ok(()),
        }
    }
}

/// A temporary volume directory.
pub struct Dir {
    dir: TempDir,
    pub files: Files,
}

impl Dir {
    pub fn new() -> Self {
        Self { dir: tempfile::tempdir().expect("create temporary directory"), files: Files::real() }
    }

    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    pub fn options(&self) -> Options {
        Options { segment_bytes: SEGMENT_BYTES, reserve_bytes: 0, ..Options::new(self.path()) }
    }

    pub async fn open(&self) -> BlockStore {
        self.open_with(self.options(), Files::real()).await.expect("open volume")
    }

    pub async fn open_with_hook(&self, hook: Arc<dyn FileHook>) -> BlockStore {
        self.open_with(self.options(), Files::with_hook(hook)).await.expect("open volume")
    }

    pub async fn open_with(&self, options: Options, files: Files) -> Result<BlockStore, BlockStoreError> {
        BlockStore::open(options, context(files, testkit::tasks())).await
    }

    pub fn segments(&self) -> Vec<PathBuf> {
        let entries = self.files.list(&self.path().join("segments")).unwrap();
        entries.into_iter().map(|entry| entry.path).collect()
    }

    pub fn last_segment(&self) -> PathBuf {
        self.segments().pop().expect("volume has a segment")
    }

    pub fn delete_index(&self) {
        self.files.remove_dir_all(&self.path().join("index")).unwrap();
    }

    /// Copies the volume to a new directory.
    pub fn copy(&self) -> Self {
        // RocksDB may compact in the background. Retry if its files changed during the copy.
        let index = || self.files.list(&self.path().join("index")).ok();
        loop {
            let before = index();
            let copy = Self::new();
            let copied = copy_tree(&self.files, self.path(), copy.path());
            if index() == before && !copied.as_ref().is_err_and(FileError::is_not_found) {
                return copied.map(|()| copy).unwrap();
            }
        }
    }

    /// Replaces the index with that of an earlier copy.
    pub fn restore_index_from(&self, earlier: &Self) {
        self.delete_index();
        copy_tree(&self.files, &earlier.path().join("index"), &self.path().join("index")).unwrap();
    }
}

pub fn context(files: Files, tasks: Tasks) -> Context {
    Context {
        files,
        tasks,
        seed: Seed::from_os(),
        metrics: BlockStoreMetrics::new(&Metrics::new()),
        cache: blockstore::Cache::default(),
    }
}

pub async fn close(store: BlockStore) {
    store.close().await;
    drop(store);
}

pub fn id(sequence: u64) -> BlockId {
    BlockId { session: SessionId(1), sequence }
}

/// Byte limit of a compaction step.
pub const STEP_BYTES: u64 = 16 << 10;

/// Runs one compaction pass and returns the number of deleted segments.
pub async fn compact_once(store: &BlockStore) -> Result<u64, BlockStoreError> {
    let mut cursor = None;
    let mut removed = 0;
    loop {
        let step = store.compact(cursor, STEP_BYTES).await?;
        removed += step.segments_removed;
        cursor = step.next;
        if cursor.is_none() {
            return Ok(removed);
        }
    }
}

/// Runs compaction passes until one deletes nothing.
pub async fn compact(store: &BlockStore) -> u64 {
    let mut removed = 0;
    loop {
        match compact_once(store).await.expect("compaction failed") {
            0 => return removed,
            more => removed += more,
        }
    }
}

/// Returns an incompressible block of `length` plain bytes.
pub fn noisy_block(sequence: u64, length: usize) -> NewBlock {
    block_of(sequence, &noise(sequence, length))
}

pub fn block_of(sequence: u64, plain: &[u8]) -> NewBlock {
    let encoded = block::encode(plain).expect("encode block");
    NewBlock { id: id(sequence), pg: PgId(1), digest: encoded.digest, stored: encoded.stored }
}

pub async fn assert_contains(store: &BlockStore, blocks: &[NewBlock]) {
    for block in blocks {
        let found = store.get(block.id).await.expect("read failed").expect("block is missing");
        assert_eq!((found.pg, found.digest, &found.stored), (block.pg, block.digest, &block.stored));
    }
}

/// Reads and decodes a range of a block.
pub async fn read_range(
    store: &BlockStore,
    id: BlockId,
    offset: u32,
    length: u32,
) -> Result<Option<Bytes>, BlockStoreError> {
    let found = store.get(BlockPart { id, range: Some(BlockRange { offset, length }) }).await?;
    Ok(found.map(|found| block::decode_excerpt(&found.stored, offset, length).expect("excerpt was verified")))
}

pub fn flip(files: &Files, path: &Path, offset: u64) {
    let file = files.open_update(path).unwrap();
    let byte = file.read_exact_at(offset, 1).unwrap()[0];
    file.write_all_at(offset, &[byte ^ 1]).unwrap();
}

fn copy_tree(files: &Files, from: &Path, to: &Path) -> Result<(), FileError> {
    files.create_dirs(to)?;
    files.list(from)?.into_iter().try_for_each(|entry| {
        let target = to.join(&entry.name);
        if entry.kind.is_dir() {
            copy_tree(files, &entry.path, &target)
        } else {
            files.create(&target)?.write_all_at(0, &files.read(&entry.path)?)
        }
    })
}
