//! Damage to the index's RocksDB files never loses blocks.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use blockstore::{BlockStore, BlockStoreError, NewBlock, Options};
use lossyfs::Mount;
use parking_lot::Mutex;
use runtime::{FileHook, FileOperation, Files, Seed};
use testkit::noise;
use testkit::power::{Disk, Recorder};
use types::BlockId;

use crate::support::{
    Dir, EIO, Failing, SEGMENT_BYTES, assert_contains, block_of, close, compact, context, flip, id, noisy_block,
};

const DISK_BYTES: u64 = 1 << 30;
const STEPS: u64 = 40;
const IDS: u64 = 12;

/// Returns blocks that span several RocksDB data blocks but fit into one segment.
fn many_blocks() -> Vec<NewBlock> {
    (0..300).map(|sequence| noisy_block(sequence, 10)).collect()
}

/// Creates a closed volume containing [`many_blocks`].
async fn filled() -> (Dir, Vec<NewBlock>) {
    let dir = Dir::new();
    let store = dir.open().await;
    let all = many_blocks();
    store.put(all.clone()).await.unwrap();
    close(store).await;
    (dir, all)
}

/// Returns the lengths and relative paths of the index files, longest first.
fn index_files(dir: &Dir) -> Vec<(u64, PathBuf)> {
    let entries = dir.files.list(&dir.path().join("index")).unwrap().into_iter();
    let mut found: Vec<_> =
        entries.map(|entry| (entry.path.metadata().unwrap().len(), Path::new("index").join(entry.name))).collect();
    found.sort_by(|one, other| other.cmp(one));
    found
}

fn longest_table(dir: &Dir) -> (u64, PathBuf) {
    let is_table = |path: &Path| path.extension().is_some_and(|extension| extension == "sst");
    index_files(dir).into_iter().find(|(_, path)| is_table(path)).unwrap()
}

#[tokio::test]
async fn volume_opens_with_corrupt_sst() {
    let (intact, all) = filled().await;
    let (length, table) = longest_table(&intact);
    for offset in (0..length).step_by(1500) {
        let dir = intact.copy();
        flip(&dir.files, &dir.path().join(&table), offset);
        let store = dir.open().await;
        // Whether RocksDB has noticed yet depends on its background compactions.
        if store.all_ids(None, 999).await.is_err() {
            store.reopen().await.unwrap();
        }
        assert_contains(&store, &all).await;
        close(store).await;
    }
}

#[tokio::test]
async fn online_index_corruption_is_reported_and_repaired() {
    let dir = Dir::new();
    let disk = Arc::new(Failing::default());
    let all = many_blocks();
    let store = dir.open_with_hook(disk.clone()).await;
    store.put(all.clone()).await.unwrap();
    // Force a reopen, which flushes the index to an SST file.
    disk.set(Some((FileOperation::Write, EIO)));
    store.put(vec![noisy_block(999, 10)]).await.unwrap_err();
    disk.set(None);
    store.reopen().await.unwrap();
    flip(&dir.files, &dir.path().join(longest_table(&dir).1), 100);

    store.get(id(0)).await.unwrap_err();
    assert!(matches!(store.check_writable(), Err(BlockStoreError::IndexDamaged { .. })));
    store.reopen().await.unwrap();
    assert!(store.check_writable().is_ok() && !store.is_reconciled().await.unwrap());
    assert_contains(&store, &all).await;
    store.put(vec![noisy_block(999, 10)]).await.unwrap();
    close(store).await;
}

/// A power loss while the index is being deleted also causes this.
#[tokio::test]
async fn missing_index_file_loses_no_blocks() {
    let (intact, all) = filled().await;
    for (_, file) in index_files(&intact) {
        println!("without {}", file.display());
        let dir = intact.copy();
        dir.files.remove(&dir.path().join(file)).unwrap();
        let store = dir.open().await;
        assert_contains(&store, &all).await;
        close(store).await;
    }
}

type Contents = BTreeMap<BlockId, NewBlock>;

/// A mounted lossy disk, captured before each sync, hole punch and removal. RocksDB flushes in between.
struct CapturedDisk {
    mount: Mount,
    disks: Mutex<Vec<Disk>>,
}

impl CapturedDisk {
    /// Returns and clears the captured states.
    fn take(&self) -> Vec<Disk> {
        std::mem::take(&mut self.disks.lock())
    }
}

impl FileHook for CapturedDisk {
    fn before(&self, operation: FileOperation, _path: &Path) -> io::Result<()> {
        if matches!(operation, FileOperation::Sync | FileOperation::PunchHole | FileOperation::Remove) {
            self.disks.lock().push(self.mount.disk());
        }
        Ok(())
    }
}

async fn open(files: Files, root: &Path) -> BlockStore {
    let options = Options { segment_bytes: SEGMENT_BYTES, reserve_bytes: 0, ..Options::new(root.join("volume")) };
    BlockStore::open(options, context(files, testkit::tasks())).await.unwrap()
}

/// Removes a random block if it exists, and stores it otherwise.
async fn change(store: &BlockStore, contents: &mut Contents, seed: &Seed) {
    let sequence = seed.below(IDS);
    if contents.remove(&id(sequence)).is_some() {
        return store.remove(vec![id(sequence)]).await.unwrap();
    }
    let block = block_of(sequence, &noise(seed.u64(), 20_000));
    store.put(vec![block.clone()]).await.unwrap();
    contents.insert(block.id, block);
}

/// Recovers `disk` after a power loss. Returns its blocks, and whether the surviving index covered any of them.
async fn recover_after_power_loss(disk: &Disk, seed: &Seed) -> (Contents, bool) {
    let root = testkit::power::dir();
    drop(Recorder::materialize(root.path(), disk.after_power_loss(seed)).unwrap());
    let store = open(Files::real(), root.path()).await;
    assert_eq!(store.recovery().damaged, [], "unexpected damage");
    let mut contents = Contents::new();
    for id in store.all_ids(None, 999).await.unwrap() {
        let found = store.get(id).await.unwrap().unwrap();
        contents.insert(id, NewBlock { id, pg: found.pg, digest: found.digest, stored: found.stored });
    }
    let index_survived = store.recovery().replayed_records < contents.len() as u64;
    close(store).await;
    (contents, index_survived)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn index_agrees_with_segments_after_power_loss() {
    let seed = testkit::seed();
    let root = tempfile::tempdir().unwrap();
    let mount = match Mount::new(Disk::new(DISK_BYTES), root.path()) {
        Err(error) if error.is_unavailable() => return testkit::skip(&error.to_string()),
        mount => mount.unwrap(),
    };
    let captured = Arc::new(CapturedDisk { mount, disks: Mutex::default() });
    let store = open(Files::with_hook(captured.clone()), root.path()).await;
    let mut contents = Contents::new();
    let mut compacted = 0;
    let mut with_index = 0;
    for step in 0..STEPS * testkit::rounds(1) {
        let before = contents.clone();
        let losses = seed.child(&format!("step {step}"));
        change(&store, &mut contents, &seed).await;
        let in_flight = captured.take();
        compacted += compact(&store).await;
        for disk in captured.take().into_iter().chain([captured.mount.disk()]) {
            let (left, index_survived) = recover_after_power_loss(&disk, &losses).await;
            assert!(left == contents, "after step {step}: found {:?}, expected {:?}", left.keys(), contents.keys());
            with_index += u64::from(index_survived);
        }
        for disk in in_flight {
            let (left, _) = recover_after_power_loss(&disk, &losses).await;
            assert!(left == before || left == contents, "in step {step}: {:?} from {:?}", left.keys(), before.keys());
        }
    }
    close(store).await;
    assert!(
        compacted > 0 && with_index > 0,
        "compacted {compacted} segments; the index survived {with_index} power losses"
    );
}
