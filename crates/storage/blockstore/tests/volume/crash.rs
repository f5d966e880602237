use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use blockstore::{DamagedRange, NewBlock};
use parking_lot::Mutex;
use runtime::{FileHook, FileOperation, Files, Seed};
use types::{BlockId, PgId};

use crate::support::{
    Dir, RECORD_HEADER_LENGTH, SEGMENT_BYTES, SEGMENT_HEADER_LENGTH, assert_contains, block_of, close, flip, id,
    noisy_block,
};

fn blocks(range: std::ops::Range<u64>) -> Vec<NewBlock> {
    range.map(|sequence| noisy_block(sequence, 10_000)).collect()
}

#[tokio::test]
async fn missing_index_is_rebuilt() {
    let dir = Dir::new();
    let store = dir.open().await;
    let all = blocks(0..40);
    store.put(all.clone()).await.unwrap();
    store.remove(vec![id(5)]).await.unwrap();
    close(store).await;
    dir.delete_index();
    let store = dir.open().await;
    assert_eq!(store.recovery().replayed_records, 41);
    assert_eq!(store.ids(PgId(1), None, 99).await.unwrap().len(), 39);
    assert_contains(&store, &all[6..]).await;
}

#[tokio::test]
async fn corrupt_index_is_rebuilt() {
    let dir = Dir::new();
    let store = dir.open().await;
    let all = blocks(0..10);
    store.put(all.clone()).await.unwrap();
    close(store).await;
    let current = dir.path().join("index/CURRENT");
    dir.files.write_atomic(&current, b"no manifest\n", 0o600).unwrap();
    assert_contains(&dir.open().await, &all).await;
}

#[tokio::test]
async fn stale_index_catches_up() {
    let dir = Dir::new();
    let store = dir.open().await;
    let all = blocks(0..30);
    store.put(all[..10].to_vec()).await.unwrap();
    close(store).await;
    let earlier = dir.copy();
    let store = dir.open().await;
    store.put(all[10..].to_vec()).await.unwrap();
    store.remove(vec![id(0)]).await.unwrap();
    close(store).await;
    dir.restore_index_from(&earlier);
    let store = dir.open().await;
    assert_eq!(store.recovery().replayed_records, 21);
    assert_contains(&store, &all[1..]).await;
    assert!(!store.contains(id(0)).await.unwrap());
}

#[tokio::test]
async fn truncated_active_segment_is_reported_once_and_repairable() {
    let dir = Dir::new();
    let store = dir.open().await;
    let all = blocks(0..3);
    store.put(all.clone()).await.unwrap();
    close(store).await;
    let path = dir.last_segment();
    let length = path.metadata().unwrap().len();
    dir.files.open_update(&path).unwrap().set_len(length - 100).unwrap();
    let store = dir.open().await;
    let lost = DamagedRange { segment: 1, begin: length - 100, end: length };
    assert_eq!(store.recovery().damaged, [lost]);
    assert_contains(&store, &all[..2]).await;
    assert!(!store.contains(id(2)).await.unwrap());
    assert_eq!(store.quarantined(None, 9).await.unwrap(), [id(2)], "the lost block is quarantined");

    store.put(all.clone()).await.unwrap();
    close(store).await;
    let store = dir.open().await;
    assert_eq!(store.recovery().damaged, []);
    assert_contains(&store, &all).await;
    close(store).await;
    dir.delete_index();
    assert_contains(&dir.open().await, &all).await;
}

/// Tears the last record at each kind of boundary.
#[tokio::test]
async fn torn_tail_is_truncated() {
    let dir = Dir::new();
    let store = dir.open().await;
    store.put(blocks(0..3)).await.unwrap();
    close(store).await;
    let begin = dir.last_segment().metadata().unwrap().len();
    let earlier = dir.copy();
    let store = dir.open().await;
    store.put(vec![block_of(3, b"the last one, whose length is no multiple of eight")]).await.unwrap();
    close(store).await;
    dir.restore_index_from(&earlier);
    let end = dir.last_segment().metadata().unwrap().len();

    let header = begin + RECORD_HEADER_LENGTH;
    for cut in [begin, begin + 1, begin + 8, header - 1, header, header + 1, end - 9, end - 8, end - 1] {
        let crashed = dir.copy();
        crashed.files.open_update(&crashed.last_segment()).unwrap().set_len(cut).unwrap();
        assert_last_block_truncated(&crashed, cut - begin).await;
    }
    for zeroed_from in [begin, begin + 40, header, header + 20] {
        let crashed = dir.copy();
        let zeros = vec![0; usize::try_from(end - zeroed_from).unwrap()];
        let file = crashed.files.open_update(&crashed.last_segment()).unwrap();
        file.write_all_at(zeroed_from, &zeros).unwrap();
        assert_last_block_truncated(&crashed, end - begin).await;
    }
    assert!(dir.open().await.contains(id(3)).await.unwrap());
}

/// Records segment writes, segment syncs and directory syncs.
#[derive(Default)]
struct Writes(Mutex<Vec<FileOperation>>);

impl FileHook for Writes {
    fn before(&self, operation: FileOperation, path: &Path) -> io::Result<()> {
        let of_segment = path.extension().is_some_and(|extension| extension == "segment")
            && matches!(operation, FileOperation::Write | FileOperation::Sync);
        if of_segment || (operation == FileOperation::SyncDir && path.ends_with("segments")) {
            self.0.lock().push(operation);
        }
        Ok(())
    }
}

/// After a kill between write and sync, data may exist only in the page cache. After a failed sync, later syncs skip
/// it.
#[tokio::test]
async fn recovery_rewrites_and_syncs_last_batch() {
    let dir = Dir::new();
    close(dir.open().await).await;
    let earlier = dir.copy();
    let store = dir.open().await;
    store.put(blocks(0..3)).await.unwrap();
    store.put(blocks(3..5)).await.unwrap();
    close(store).await;
    dir.restore_index_from(&earlier);
    let before = dir.files.read(&dir.last_segment()).unwrap();

    let writes = Arc::new(Writes::default());
    let store = dir.open_with_hook(Arc::clone(&writes) as Arc<dyn FileHook>).await;
    let seen = writes.0.lock().clone();
    let [header, batch] = [FileOperation::Write; 2];
    assert_eq!(seen, [header, batch, FileOperation::Sync, FileOperation::SyncDir]);
    assert_eq!(dir.files.read(&dir.last_segment()).unwrap(), before, "content is unchanged");
    assert_eq!(store.recovery().replayed_records, 5);
    assert_contains(&store, &blocks(0..5)).await;
}

async fn assert_last_block_truncated(crashed: &Dir, truncated_bytes: u64) {
    let store = crashed.open().await;
    assert_eq!((store.recovery().truncated_bytes, store.recovery().damaged_bytes), (truncated_bytes, 0));
    assert_contains(&store, &blocks(0..3)).await;
    assert!(!store.contains(id(3)).await.unwrap());
    store.put(blocks(3..5)).await.unwrap();
    close(store).await;
    crashed.delete_index();
    let store = crashed.open().await;
    assert_eq!((store.recovery().truncated_bytes, store.recovery().damaged_bytes), (0, 0));
    assert_contains(&store, &blocks(0..5)).await;
}

/// The disk may persist the writes of a batch out of order.
#[tokio::test]
async fn unsynced_batch_is_truncated_at_first_bad_record() {
    let dir = Dir::new();
    close(dir.open().await).await;
    let earlier = dir.copy();
    let store = dir.open().await;
    store.put(blocks(0..4)).await.unwrap();
    close(store).await;
    dir.restore_index_from(&earlier);
    let second = SEGMENT_HEADER_LENGTH + record_length(&blocks(0..1)[0]);
    flip(&dir.files, &dir.last_segment(), second + 30);
    let store = dir.open().await;
    assert_eq!(store.recovery().damaged_bytes, 0);
    assert_eq!(store.recovery().truncated_bytes, 3 * record_length(&blocks(0..1)[0]));
    assert_eq!(store.ids(PgId(1), None, 9).await.unwrap(), [id(0)]);
}

#[tokio::test]
async fn damaged_synced_record_is_reported_not_truncated() {
    let dir = Dir::new();
    let store = dir.open().await;
    for block in blocks(0..4) {
        store.put(vec![block]).await.unwrap();
    }
    close(store).await;
    dir.delete_index();
    let length = record_length(&blocks(0..1)[0]);
    let second = SEGMENT_HEADER_LENGTH + length;
    flip(&dir.files, &dir.last_segment(), second + 30);
    let store = dir.open().await;
    let damaged = DamagedRange { segment: 1, begin: second, end: second + length };
    assert_eq!((store.recovery().truncated_bytes, &store.recovery().damaged[..]), (0, &[damaged][..]));
    assert_eq!(store.ids(PgId(1), None, 9).await.unwrap(), [0, 2, 3].map(id));
    store.put(blocks(1..2)).await.unwrap();
    assert_contains(&store, &blocks(0..4)).await;
}

#[tokio::test]
async fn truncated_or_missing_segment_is_reported() {
    let dir = Dir::new();
    let store = dir.open().await;
    store.put(blocks(0..20)).await.unwrap();
    close(store).await;
    let segments = dir.segments();
    let second = segments[1].metadata().unwrap().len();
    dir.delete_index();

    let cut = dir.copy();
    cut.files.open_update(&cut.segments()[1]).unwrap().set_len(second - 8).unwrap();
    let store = cut.open().await;
    let begin = second - record_length(&blocks(0..1)[0]);
    let record = DamagedRange { segment: 2, begin, end: second - 8 };
    let end = DamagedRange { segment: 2, begin: second - 8, end: second };
    assert_eq!(store.recovery().damaged, [record, end]);

    dir.files.remove(&segments[1]).unwrap();
    let store = dir.open().await;
    assert_eq!(store.recovery().damaged, [DamagedRange { segment: 2, begin: 0, end: second }]);
    assert!(store.contains(id(0)).await.unwrap() && store.contains(id(19)).await.unwrap());
}

#[tokio::test]
async fn incomplete_segment_is_deleted() {
    let dir = Dir::new();
    let store = dir.open().await;
    store.put(blocks(0..2)).await.unwrap();
    close(store).await;
    let incomplete = dir.path().join("segments/0000000000000002.segment");
    for length in [0, 1, 55, 56] {
        dir.files.open_write(&incomplete).unwrap().set_len(length).unwrap();
        let store = dir.open().await;
        assert!(!dir.files.exists(&incomplete).unwrap());
        assert_contains(&store, &blocks(0..2)).await;
        close(store).await;
    }
}

/// A segment stored as file data must not be parsed as records when the enclosing header is corrupt.
#[tokio::test]
async fn records_inside_payload_are_ignored() {
    let dir = Dir::new();
    let store = dir.open().await;
    store.put(blocks(0..2)).await.unwrap();
    let segment = dir.files.read(&dir.last_segment()).unwrap();
    let begin = segment.len() as u64;
    store.put(vec![block_of(10, &segment)]).await.unwrap();
    store.remove(vec![id(0), id(1)]).await.unwrap();
    close(store).await;
    dir.delete_index();
    flip(&dir.files, &dir.last_segment(), begin + 30);
    let store = dir.open().await;
    assert!(store.recovery().damaged_bytes > segment.len() as u64);
    assert!(store.ids(PgId(1), None, 9).await.unwrap().is_empty());
}

/// Captures a crash image before each sync: all synced data and a random prefix of the rest.
struct CrashImages {
    dir: std::path::PathBuf,
    acknowledged: Mutex<BTreeSet<BlockId>>,
    images: Mutex<Vec<Image>>,
    seed: Seed,
}

struct Image {
    segments: Vec<(std::ffi::OsString, Vec<u8>)>,
    acknowledged: BTreeSet<BlockId>,
}

impl CrashImages {
    fn take(&self) -> Image {
        // Read the acknowledged set first: later acknowledgements may be missing from the image.
        let acknowledged = self.acknowledged.lock().clone();
        let files = Files::real();
        let entries = files.list(&self.dir.join("segments")).unwrap();
        let segments = entries.into_iter().map(|entry| (entry.name, files.read(&entry.path).unwrap())).collect();
        Image { segments, acknowledged }
    }
}

impl FileHook for CrashImages {
    fn before(&self, operation: FileOperation, path: &Path) -> io::Result<()> {
        if operation == FileOperation::Sync && path.extension().is_some_and(|extension| extension == "segment") {
            let mut image = self.take();
            let mut images = self.images.lock();
            let synced = images.last().and_then(|before| before.segments.last().cloned());
            let (name, bytes) = image.segments.last_mut().unwrap();
            let synced = synced.filter(|(before, _)| before == name).map_or(0, |(_, bytes)| bytes.len());
            let unsynced = bytes.len().saturating_sub(synced);
            images.push(self.take());
            bytes.truncate(synced + usize::try_from(self.seed.below(unsynced as u64 + 1)).unwrap());
            let last = images.len() - 1;
            images.insert(last, image);
        }
        Ok(())
    }
}

/// Acknowledged writes survive power loss.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_puts_survive_power_loss_at_any_sync() {
    let dir = Dir::new();
    close(dir.open().await).await;
    let capture = Arc::new(CrashImages {
        dir: dir.path().to_owned(),
        acknowledged: Mutex::default(),
        images: Mutex::default(),
        seed: testkit::seed(),
    });
    let store = dir.open_with_hook(capture.clone()).await;
    let writers = (0..4).map(|writer| {
        let store = store.clone();
        let capture = Arc::clone(&capture);
        async move {
            for sequence in (writer * 100)..(writer * 100 + 12) {
                store.put(vec![noisy_block(sequence, 3000)]).await.unwrap();
                capture.acknowledged.lock().insert(id(sequence));
            }
        }
    });
    let mut running = tokio::task::JoinSet::new();
    writers.for_each(|writer| drop(running.spawn(writer)));
    running.join_all().await;
    close(store).await;

    let images = std::mem::take(&mut *capture.images.lock());
    assert!(images.len() >= 20);
    for image in images {
        let crashed = Dir::new();
        crashed.files.create_dirs(&crashed.path().join("segments")).unwrap();
        let identity = dir.files.read(&dir.path().join("volume")).unwrap();
        crashed.files.write_atomic(&crashed.path().join("volume"), &identity, 0o600).unwrap();
        for (name, bytes) in image.segments {
            crashed.files.create(&crashed.path().join("segments").join(name)).unwrap().write_all_at(0, &bytes).unwrap();
        }
        let store = crashed.open().await;
        assert_eq!(store.recovery().damaged_bytes, 0);
        for block in image.acknowledged {
            assert_contains(&store, &[noisy_block(block.sequence, 3000)]).await;
        }
        close(store).await;
    }
}

fn record_length(block: &NewBlock) -> u64 {
    (RECORD_HEADER_LENGTH + block.stored.len() as u64).next_multiple_of(8)
}

#[test]
fn test_blocks_span_several_segments() {
    assert!(20 * record_length(&blocks(0..1)[0]) > 3 * SEGMENT_BYTES);
}
