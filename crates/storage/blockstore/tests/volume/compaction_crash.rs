//! Crashes and I/O errors at every step of a compaction.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use blockstore::{BlockStore, NewBlock};
use parking_lot::Mutex;
use runtime::{FileHook, FileOperation, Files, Seed};
use types::PgId;

use crate::support::{Dir, assert_contains, close, compact, compact_once, id, noisy_block};

const LENGTH: usize = 10_000;

/// Creates one segment of each kind: mostly live, sparse with a tombstone for the first, and entirely dead.
async fn prepare(store: &BlockStore) {
    put(store, 0..7).await;
    remove(store, 3..4).await;
    put(store, 7..25).await;
    remove(store, 6..10).await;
    remove(store, 12..23).await;
}

/// Returns the blocks left by [`prepare`].
fn expected() -> Vec<NewBlock> {
    let is_live = |sequence: &u64| !(*sequence == 3 || (6..10).contains(sequence) || (12..23).contains(sequence));
    (0..25).filter(is_live).map(|sequence| noisy_block(sequence, LENGTH)).collect()
}

async fn put(store: &BlockStore, range: Range<u64>) {
    for sequence in range {
        store.put(vec![noisy_block(sequence, LENGTH)]).await.unwrap();
    }
}

async fn remove(store: &BlockStore, range: Range<u64>) {
    store.remove(range.map(id).collect()).await.unwrap();
}

/// Checks that the volume opens undamaged with and without its index, has the expected blocks, and can be compacted.
async fn check(dir: &Dir, what: &str) {
    for delete_index in [false, true] {
        if delete_index {
            dir.delete_index();
        }
        let store = dir.open().await;
        check_contents(&store, &format!("{what}, index lost: {delete_index}")).await;
        if delete_index {
            compact(&store).await;
            check_contents(&store, &format!("{what}, and compacted")).await;
        }
        close(store).await;
    }
}

async fn check_contents(store: &BlockStore, what: &str) {
    assert_eq!(store.recovery().damaged, [], "{what}");
    let ids: Vec<_> = expected().iter().map(|block| block.id).collect();
    assert_eq!(store.ids(PgId(1), None, 100).await.unwrap(), ids, "{what}");
    assert_contains(store, &expected()).await;
    assert!(store.quarantined(None, 9).await.unwrap().is_empty(), "{what}");
}

const NEVER: u64 = u64::MAX;

/// Fails the nth mutating file operation, and optionally all later ones.
struct FailsAt {
    left: AtomicU64,
    is_permanent: bool,
}

impl FileHook for FailsAt {
    fn before(&self, operation: FileOperation, _path: &Path) -> io::Result<()> {
        if !is_mutation(operation) {
            return Ok(());
        }
        let left = self.left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| Some(left.saturating_sub(1)));
        match left {
            Ok(1) => Err(io::ErrorKind::Other.into()),
            Ok(0) if self.is_permanent => Err(io::ErrorKind::Other.into()),
            _ => Ok(()),
        }
    }
}

const fn is_mutation(operation: FileOperation) -> bool {
    !matches!(operation, FileOperation::Read | FileOperation::Inspect | FileOperation::FreeSpace | FileOperation::List)
}

#[tokio::test]
async fn io_error_at_any_step_loses_nothing() {
    let prepared = Dir::new();
    let store = prepared.open().await;
    prepare(&store).await;
    close(store).await;
    for is_permanent in [false, true] {
        for operation in 1_u64.. {
            let dir = prepared.copy();
            let disk = Arc::new(FailsAt { left: AtomicU64::new(NEVER), is_permanent });
            let store = dir.open_with_hook(Arc::clone(&disk) as Arc<dyn FileHook>).await;
            disk.left.store(operation, Ordering::Relaxed);
            let mut failed = false;
            for _ in 0..4 {
                failed |= compact_once(&store).await.is_err();
            }
            let completed = disk.left.load(Ordering::Relaxed) > 0;
            close(store).await;
            check(&dir, &format!("operation {operation} failed, compaction: {failed}")).await;
            if completed {
                assert!(operation > 10, "too few operations were exercised");
                break;
            }
        }
    }
}

type Image = BTreeMap<PathBuf, Vec<u8>>;

/// Captures the disk images that a power loss could leave.
struct Power {
    dir: PathBuf,
    seed: Seed,
    state: Mutex<Option<State>>,
}

struct State {
    /// Durable file contents, by relative path.
    durable: Image,
    /// The last operation started. It has completed by the time the next one starts.
    pending: Option<(FileOperation, PathBuf)>,
    images: Vec<(String, Image)>,
}

impl Power {
    fn begin(&self) {
        *self.state.lock() = Some(State { durable: self.current(), pending: None, images: Vec::new() });
    }

    fn end(&self) -> Vec<(String, Image)> {
        self.state.lock().take().unwrap().images
    }

    /// Returns the current files, excluding the index.
    fn current(&self) -> Image {
        let files = Files::real();
        let segments = files.list(&self.dir.join("segments")).unwrap().into_iter();
        let others = files.list(&self.dir).unwrap().into_iter();
        segments
            .chain(others)
            .filter(|entry| entry.path.is_file() && entry.name != "lock")
            .map(|entry| (entry.path.strip_prefix(&self.dir).unwrap().to_owned(), files.read(&entry.path).unwrap()))
            .collect()
    }

    /// Picks the durable or current version of each file at random, and tears appended data.
    fn mixed(&self, durable: &Image, current: &Image) -> Image {
        let mut mixed = Image::new();
        for path in durable.keys().chain(current.keys()).collect::<BTreeSet<_>>() {
            let chosen = if self.seed.below(2) == 0 { durable.get(path) } else { current.get(path) };
            let Some(bytes) = chosen else { continue };
            let synced = durable.get(path).map_or(0, Vec::len);
            let mut bytes = bytes.clone();
            if bytes.len() > synced {
                bytes.truncate(synced + usize::try_from(self.seed.below((bytes.len() - synced) as u64)).unwrap());
            }
            mixed.insert(path.clone(), bytes);
        }
        mixed
    }
}

impl State {
    /// Applies the effect of the pending operation.
    fn settle(&mut self, current: &Image, dir: &Path) {
        match self.pending.take() {
            Some((FileOperation::Sync, path)) => {
                let path = path.strip_prefix(dir).unwrap().to_owned();
                if let Some(bytes) = current.get(&path) {
                    self.durable.insert(path, bytes.clone());
                }
            }
            Some((FileOperation::SyncDir, path)) => {
                let inside = path.strip_prefix(dir).unwrap();
                self.durable.retain(|path, _| path.parent() != Some(inside) || current.contains_key(path));
                let here = current.iter().filter(|(path, _)| path.parent() == Some(inside));
                for (path, bytes) in here {
                    // Renamed files were synced under their temporary names.
                    let is_segment = path.extension().is_some_and(|extension| extension == "segment");
                    if !is_segment || !self.durable.contains_key(path) {
                        self.durable.insert(path.clone(), bytes.clone());
                    }
                }
            }
            _ => {}
        }
    }
}

impl FileHook for Power {
    fn before(&self, operation: FileOperation, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        let Some(state) = state.as_mut().filter(|_| is_mutation(operation)) else { return Ok(()) };
        let current = self.current();
        state.settle(&current, &self.dir);
        let name = format!("before {operation} {}", path.file_name().unwrap_or_default().display());
        let mixed = self.mixed(&state.durable, &current);
        state.images.extend([
            (format!("{name}, no unsynced writes"), state.durable.clone()),
            (format!("{name}, some unsynced writes"), mixed),
            (format!("{name}, all unsynced writes"), current),
        ]);
        state.pending = Some((operation, path.to_owned()));
        Ok(())
    }
}

/// Every image must recover to the same blocks, from a stale index or by a rebuild.
#[tokio::test]
async fn power_loss_at_any_step_loses_nothing() {
    let dir = Dir::new();
    let store = dir.open().await;
    prepare(&store).await;
    close(store).await;
    let earlier = dir.copy();
    let seed = testkit::seed();
    let disk = Arc::new(Power { dir: dir.path().to_owned(), seed, state: Mutex::default() });
    let store = dir.open_with_hook(Arc::clone(&disk) as Arc<dyn FileHook>).await;
    disk.begin();
    assert!(compact(&store).await >= 2);
    let mut images = disk.end();
    close(store).await;

    assert!(images.len() >= 60, "{}", images.len());
    images.dedup_by(|one, other| one.1 == other.1);
    for (what, image) in images {
        let crashed = Dir::new();
        crashed.files.create_dirs(&crashed.path().join("segments")).unwrap();
        for (path, bytes) in image {
            crashed.files.create(&crashed.path().join(path)).unwrap().write_all_at(0, &bytes).unwrap();
        }
        crashed.restore_index_from(&earlier);
        check(&crashed, &what).await;
    }
}

/// Copies the volume just before a segment is deleted.
struct CopyBeforeDelete {
    dir: Mutex<Option<Dir>>,
    copy: Mutex<Option<Dir>>,
}

impl FileHook for CopyBeforeDelete {
    fn before(&self, operation: FileOperation, path: &Path) -> io::Result<()> {
        if operation == FileOperation::Remove && path.extension().is_some_and(|extension| extension == "segment") {
            let dir = self.dir.lock();
            *self.copy.lock() = dir.as_ref().map(Dir::copy);
        }
        Ok(())
    }
}

#[tokio::test]
async fn index_is_flushed_before_segment_deletion() {
    let dir = Dir::new();
    let store = dir.open().await;
    put(&store, 0..7).await;
    remove(&store, 1..6).await;
    close(store).await;
    let options = dir.options();
    let disk = Arc::new(CopyBeforeDelete { dir: Mutex::default(), copy: Mutex::default() });
    *disk.dir.lock() = Some(dir);
    let store = Dir::new().open_with(options, Files::with_hook(Arc::clone(&disk) as Arc<dyn FileHook>)).await.unwrap();
    assert_eq!(compact(&store).await, 1);
    close(store).await;

    let crashed = disk.copy.lock().take().expect("a segment was removed");
    for is_removed in [false, true] {
        let crashed = crashed.copy();
        if is_removed {
            crashed.files.remove(&crashed.segments()[0]).unwrap();
        }
        let store = crashed.open().await;
        assert_eq!((store.recovery().replayed_records, store.recovery().damaged_bytes), (0, 0));
        assert_contains(&store, &[noisy_block(0, LENGTH), noisy_block(6, LENGTH)]).await;
        assert!(!crashed.path().join("segments/0000000000000001.segment").exists());
        assert_eq!(store.usage().await.unwrap().segments, 1);
        close(store).await;
    }
}
