//! The index is RocksDB's, and so is what becomes of its files: whatever that is, the segments have all.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use blockstore::{BlockStore, BlockStoreError, NewBlock, Options};
use lossyfs::Mount;
use runtime::{FileOperation, Files, Seed, Watch};
use testkit::power::{Disk, Recorder};
use types::BlockId;

use crate::support::{
    Dir, EIO, Failing, SEGMENT_BYTES, assert_holds, block_of, close, compact, flip, id, noise, noisy_block, outside,
};

const DISK_BYTES: u64 = 1 << 30;
const STEPS: u64 = 60;
const IDS: u64 = 12;

/// They fill several pages of the index, and no segment.
fn many_blocks() -> Vec<NewBlock> {
    (0..300).map(|sequence| noisy_block(sequence, 10)).collect()
}

/// A volume that has them, and is closed.
async fn filled() -> (Dir, Vec<NewBlock>) {
    let dir = Dir::new();
    let store = dir.open().await;
    let all = many_blocks();
    store.put(all.clone()).await.unwrap();
    close(store).await;
    (dir, all)
}

/// The files of the index as the volume's directory has them, with their lengths, the longest first.
fn index_files(dir: &Dir) -> Vec<(u64, PathBuf)> {
    let entries = dir.files.list(&dir.path().join("index")).unwrap().into_iter();
    let mut found: Vec<_> =
        entries.map(|entry| (entry.path.metadata().unwrap().len(), Path::new("index").join(entry.name))).collect();
    found.sort_by(|one, other| other.cmp(one));
    found
}

fn longest_table(dir: &Dir) -> (u64, PathBuf) {
    let is_table = |path: &Path| path.extension().is_some_and(|ending| ending == "sst");
    index_files(dir).into_iter().find(|(_, path)| is_table(path)).unwrap()
}

#[tokio::test]
async fn a_volume_opens_wherever_a_table_of_its_index_is_damaged() {
    let (whole, all) = filled().await;
    let (length, table) = longest_table(&whole);
    for offset in (0..length).step_by(1500) {
        let dir = whole.copy();
        flip(&dir.files, &dir.path().join(&table), offset);
        let store = dir.open().await;
        // Whether RocksDB has come upon it by now is a matter of its compactions.
        if store.all_ids(None, 999).await.is_err() {
            store.reopen().await.unwrap();
        }
        assert_holds(&store, &all).await;
        close(store).await;
    }
}

#[tokio::test]
async fn an_index_that_is_damaged_while_it_is_in_use_is_shown_and_rebuilt() {
    let (dir, disk, all) = (Dir::new(), Arc::new(Failing::default()), many_blocks());
    let store = dir.open_watched(disk.clone()).await;
    store.put(all.clone()).await.unwrap();
    // A reopening waits until the index is in a table.
    disk.set(Some((FileOperation::Write, EIO)));
    store.put(vec![noisy_block(999, 10)]).await.unwrap_err();
    disk.set(None);
    store.reopen().await.unwrap();
    flip(&dir.files, &dir.path().join(longest_table(&dir).1), 100);

    store.get(id(0)).await.unwrap_err();
    assert!(matches!(store.takes_writes(), Err(BlockStoreError::IndexDamaged { .. })));
    store.reopen().await.unwrap();
    assert!(store.takes_writes().is_ok() && !store.is_reconciled().await.unwrap());
    assert_holds(&store, &all).await;
    store.put(vec![noisy_block(999, 10)]).await.unwrap();
    close(store).await;
}

/// So it is, too, when the power goes while an index is thrown away.
#[tokio::test]
async fn an_index_that_lacks_one_of_its_files_costs_no_block() {
    let (whole, all) = filled().await;
    for (_, file) in index_files(&whole) {
        println!("without {}", file.display());
        let dir = whole.copy();
        dir.files.remove(&dir.path().join(file)).unwrap();
        let store = dir.open().await;
        assert_holds(&store, &all).await;
        close(store).await;
    }
}

/// What a volume holds.
type Held = BTreeMap<BlockId, NewBlock>;

/// A mounted disk, and how it was before each change that the volume made. RocksDB flushes in between.
struct Filmed {
    mount: Mount,
    disks: Mutex<Vec<Disk>>,
}

impl Filmed {
    /// How it was since this was asked last.
    fn take(&self) -> Vec<Disk> {
        std::mem::take(&mut self.disks.lock().unwrap())
    }
}

impl Watch for Filmed {
    fn before(&self, operation: FileOperation, _path: &Path) -> io::Result<()> {
        if matches!(operation, FileOperation::Sync | FileOperation::PunchHole | FileOperation::Remove) {
            self.disks.lock().unwrap().push(self.mount.disk());
        }
        Ok(())
    }
}

async fn open(files: Files, root: &Path) -> BlockStore {
    let options = Options { segment_bytes: SEGMENT_BYTES, reserve_bytes: 0, ..Options::new(root.join("volume")) };
    BlockStore::open(options, outside(files, testkit::tasks())).await.unwrap()
}

/// Puts a block, or removes it if it is there.
async fn change(store: &BlockStore, held: &mut Held, seed: &Seed) {
    let sequence = seed.below(IDS);
    if held.remove(&id(sequence)).is_some() {
        return store.remove(vec![id(sequence)]).await.unwrap();
    }
    let block = block_of(sequence, &noise(seed.u64(), 20_000));
    store.put(vec![block.clone()]).await.unwrap();
    held.insert(block.id, block);
}

/// What is held after a disk has lost its power, and whether the index knew of some of it.
async fn left_of(disk: &Disk, seed: &Seed) -> (Held, bool) {
    let place = testkit::power::dir();
    drop(Recorder::lay_out(place.path(), disk.after_power_loss(seed)).unwrap());
    let store = open(Files::real(), place.path()).await;
    assert_eq!(store.recovery().damaged, [], "nothing is damaged");
    let mut held = Held::new();
    for id in store.all_ids(None, 999).await.unwrap() {
        let found = store.get(id).await.unwrap().unwrap();
        held.insert(id, NewBlock { id, pg: found.pg, digest: found.digest, stored: found.stored });
    }
    let knew = store.recovery().replayed_records < held.len() as u64;
    close(store).await;
    (held, knew)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_loss_of_power_leaves_of_the_index_agrees_with_the_segments() {
    let (seed, root) = (testkit::seed(), tempfile::tempdir().unwrap());
    let mount = match Mount::new(Disk::new(DISK_BYTES), root.path()) {
        Err(error) if error.is_unavailable() => return testkit::skip(&error.to_string()),
        mount => mount.unwrap(),
    };
    let filmed = Arc::new(Filmed { mount, disks: Mutex::default() });
    let store = open(Files::watched(filmed.clone()), root.path()).await;
    let (mut held, mut compacted, mut with_index) = (Held::new(), 0, 0);
    for step in 0..STEPS * testkit::rounds(1) {
        let (before, losses) = (held.clone(), seed.child(&format!("step {step}")));
        change(&store, &mut held, &seed).await;
        let unanswered = filmed.take();
        compacted += compact(&store).await;
        for disk in filmed.take().into_iter().chain([filmed.mount.disk()]) {
            let (left, knew) = left_of(&disk, &losses).await;
            assert!(left == held, "after step {step}: {:?} and not {:?}", left.keys(), held.keys());
            with_index += u64::from(knew);
        }
        for disk in unanswered {
            let (left, _) = left_of(&disk, &losses).await;
            assert!(left == before || left == held, "in step {step}: {:?} from {:?}", left.keys(), before.keys());
        }
    }
    close(store).await;
    assert!(compacted > 0 && with_index > 0, "{compacted} segments were compacted, {with_index} losses left an index");
}
