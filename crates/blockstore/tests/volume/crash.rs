use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use blockstore::{DamagedRange, NewBlock};
use runtime::{FileOperation, Files, Seed, Watch};
use types::{BlockId, PgId};

use crate::support::{
    Dir, RECORD_HEADER_LENGTH, SEGMENT_BYTES, SEGMENT_HEADER_LENGTH, assert_holds, block_of, close, flip, id,
    noisy_block,
};

fn blocks(range: std::ops::Range<u64>) -> Vec<NewBlock> {
    range.map(|sequence| noisy_block(sequence, 10_000)).collect()
}

#[tokio::test]
async fn all_is_there_when_the_index_is_lost() {
    let dir = Dir::new();
    let store = dir.open().await;
    let all = blocks(0..40);
    store.put(all.clone()).await.unwrap();
    store.remove(vec![id(5)]).await.unwrap();
    close(store).await;
    dir.lose_index();
    let store = dir.open().await;
    assert_eq!(store.recovery().replayed_records, 41);
    assert_eq!(store.ids(PgId(1), None, 99).await.unwrap().len(), 39);
    assert_holds(&store, &all[6..]).await;
}

#[tokio::test]
async fn all_is_there_when_the_index_is_damaged() {
    let dir = Dir::new();
    let store = dir.open().await;
    let all = blocks(0..10);
    store.put(all.clone()).await.unwrap();
    close(store).await;
    let current = dir.path().join("index/CURRENT");
    dir.files.write_atomic(&current, b"no manifest\n", 0o600).unwrap();
    assert_holds(&dir.open().await, &all).await;
}

#[tokio::test]
async fn an_index_that_is_behind_catches_up() {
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
    dir.put_back_index_of(&earlier);
    let store = dir.open().await;
    assert_eq!(store.recovery().replayed_records, 21);
    assert_holds(&store, &all[1..]).await;
    assert!(!store.holds(id(0)).await.unwrap());
}

#[tokio::test]
async fn what_the_newest_segment_has_lost_at_its_end_is_told_once_and_can_be_put_again() {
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
    assert_holds(&store, &all[..2]).await;
    assert!(!store.holds(id(2)).await.unwrap());
    assert_eq!(store.quarantined(None, 9).await.unwrap(), [id(2)], "somebody has to know that it is missing");

    store.put(all.clone()).await.unwrap();
    close(store).await;
    let store = dir.open().await;
    assert_eq!(store.recovery().damaged, []);
    assert_holds(&store, &all).await;
    close(store).await;
    dir.lose_index();
    assert_holds(&dir.open().await, &all).await;
}

/// Every kind of place where the medium may have stopped within the last record.
#[tokio::test]
async fn a_tail_that_was_cut_anywhere_is_removed_and_the_rest_stays() {
    let dir = Dir::new();
    let store = dir.open().await;
    store.put(blocks(0..3)).await.unwrap();
    close(store).await;
    let begin = dir.last_segment().metadata().unwrap().len();
    let earlier = dir.copy();
    let store = dir.open().await;
    store.put(vec![block_of(3, b"the last one, whose length is no multiple of eight")]).await.unwrap();
    close(store).await;
    dir.put_back_index_of(&earlier);
    let end = dir.last_segment().metadata().unwrap().len();

    let header = begin + RECORD_HEADER_LENGTH;
    for cut in [begin, begin + 1, begin + 8, header - 1, header, header + 1, end - 9, end - 8, end - 1] {
        let crashed = dir.copy();
        crashed.files.open_update(&crashed.last_segment()).unwrap().set_len(cut).unwrap();
        check_that_the_last_one_is_gone(&crashed, cut - begin).await;
    }
    for zeroed_from in [begin, begin + 40, header, header + 20] {
        let crashed = dir.copy();
        let zeros = vec![0; usize::try_from(end - zeroed_from).unwrap()];
        let file = crashed.files.open_update(&crashed.last_segment()).unwrap();
        file.write_all_at(zeroed_from, &zeros).unwrap();
        check_that_the_last_one_is_gone(&crashed, end - begin).await;
    }
    assert!(dir.open().await.holds(id(3)).await.unwrap());
}

/// Notes writes to segments, their syncs, and those of directories.
#[derive(Default)]
struct Writes(Mutex<Vec<FileOperation>>);

impl Watch for Writes {
    fn before(&self, operation: FileOperation, path: &Path) -> io::Result<()> {
        let of_segment = path.extension().is_some_and(|ending| ending == "segment")
            && matches!(operation, FileOperation::Write | FileOperation::Sync);
        if of_segment || (operation == FileOperation::SyncDir && path.ends_with("segments")) {
            self.0.lock().unwrap().push(operation);
        }
        Ok(())
    }
}

/// A process that was killed between its write and its sync leaves bytes that only the page cache may have; a sync that
/// failed leaves pages that no later sync writes.
#[tokio::test]
async fn the_last_batch_is_written_and_synced_again_before_the_index_learns_of_it() {
    let dir = Dir::new();
    close(dir.open().await).await;
    let earlier = dir.copy();
    let store = dir.open().await;
    store.put(blocks(0..3)).await.unwrap();
    store.put(blocks(3..5)).await.unwrap();
    close(store).await;
    dir.put_back_index_of(&earlier);
    let before = dir.files.read(&dir.last_segment()).unwrap();

    let writes = Arc::new(Writes::default());
    let store = dir.open_watched(Arc::clone(&writes) as Arc<dyn Watch>).await;
    let seen = writes.0.lock().unwrap().clone();
    let [header, batch] = [FileOperation::Write; 2];
    assert_eq!(seen, [header, batch, FileOperation::Sync, FileOperation::SyncDir]);
    assert_eq!(dir.files.read(&dir.last_segment()).unwrap(), before, "the same bytes");
    assert_eq!(store.recovery().replayed_records, 5);
    assert_holds(&store, &blocks(0..5)).await;
}

async fn check_that_the_last_one_is_gone(crashed: &Dir, cut_bytes: u64) {
    let store = crashed.open().await;
    assert_eq!((store.recovery().cut_bytes, store.recovery().damaged_bytes), (cut_bytes, 0));
    assert_holds(&store, &blocks(0..3)).await;
    assert!(!store.holds(id(3)).await.unwrap());
    store.put(blocks(3..5)).await.unwrap();
    close(store).await;
    crashed.lose_index();
    let store = crashed.open().await;
    assert_eq!((store.recovery().cut_bytes, store.recovery().damaged_bytes), (0, 0));
    assert_holds(&store, &blocks(0..5)).await;
}

/// The medium may write a later part of a batch and not an earlier one.
#[tokio::test]
async fn what_lies_behind_the_first_hole_of_an_unsynced_batch_is_cut_too() {
    let dir = Dir::new();
    close(dir.open().await).await;
    let earlier = dir.copy();
    let store = dir.open().await;
    store.put(blocks(0..4)).await.unwrap();
    close(store).await;
    dir.put_back_index_of(&earlier);
    let second = SEGMENT_HEADER_LENGTH + record_length(&blocks(0..1)[0]);
    flip(&dir.files, &dir.last_segment(), second + 30);
    let store = dir.open().await;
    assert_eq!(store.recovery().damaged_bytes, 0);
    assert_eq!(store.recovery().cut_bytes, 3 * record_length(&blocks(0..1)[0]));
    assert_eq!(store.ids(PgId(1), None, 9).await.unwrap(), [id(0)]);
}

#[tokio::test]
async fn a_bad_record_among_synced_ones_is_told_and_not_cut() {
    let dir = Dir::new();
    let store = dir.open().await;
    for block in blocks(0..4) {
        store.put(vec![block]).await.unwrap();
    }
    close(store).await;
    dir.lose_index();
    let length = record_length(&blocks(0..1)[0]);
    let second = SEGMENT_HEADER_LENGTH + length;
    flip(&dir.files, &dir.last_segment(), second + 30);
    let store = dir.open().await;
    let damaged = DamagedRange { segment: 1, begin: second, end: second + length };
    assert_eq!((store.recovery().cut_bytes, &store.recovery().damaged[..]), (0, &[damaged][..]));
    assert_eq!(store.ids(PgId(1), None, 9).await.unwrap(), [0, 2, 3].map(id));
    store.put(blocks(1..2)).await.unwrap();
    assert_holds(&store, &blocks(0..4)).await;
}

#[tokio::test]
async fn a_segment_that_lost_its_end_or_its_name_is_told() {
    let dir = Dir::new();
    let store = dir.open().await;
    store.put(blocks(0..20)).await.unwrap();
    close(store).await;
    let segments = dir.segments();
    let second = segments[1].metadata().unwrap().len();
    dir.lose_index();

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
    assert!(store.holds(id(0)).await.unwrap() && store.holds(id(19)).await.unwrap());
}

#[tokio::test]
async fn a_segment_that_was_being_made_is_made_again() {
    let dir = Dir::new();
    let store = dir.open().await;
    store.put(blocks(0..2)).await.unwrap();
    close(store).await;
    let unborn = dir.path().join("segments/0000000000000002.segment");
    for length in [0, 1, 55, 56] {
        dir.files.open_write(&unborn).unwrap().set_len(length).unwrap();
        let store = dir.open().await;
        assert!(!dir.files.exists(&unborn).unwrap());
        assert_holds(&store, &blocks(0..2)).await;
        close(store).await;
    }
}

/// Somebody stores a segment file as a file of theirs; damage before it must not bring its records to life.
#[tokio::test]
async fn records_within_a_payload_are_none() {
    let dir = Dir::new();
    let store = dir.open().await;
    store.put(blocks(0..2)).await.unwrap();
    let segment = dir.files.read(&dir.last_segment()).unwrap();
    let begin = segment.len() as u64;
    store.put(vec![block_of(10, &segment)]).await.unwrap();
    store.remove(vec![id(0), id(1)]).await.unwrap();
    close(store).await;
    dir.lose_index();
    flip(&dir.files, &dir.last_segment(), begin + 30);
    let store = dir.open().await;
    assert!(store.recovery().damaged_bytes > segment.len() as u64);
    assert!(store.ids(PgId(1), None, 9).await.unwrap().is_empty());
}

/// Takes a picture of the segments before each sync: all that was synced, and a random part of what was not.
struct Camera {
    dir: std::path::PathBuf,
    answered: Mutex<BTreeSet<BlockId>>,
    pictures: Mutex<Vec<Picture>>,
    seed: Seed,
}

struct Picture {
    segments: Vec<(std::ffi::OsString, Vec<u8>)>,
    answered: BTreeSet<BlockId>,
}

impl Camera {
    fn take(&self) -> Picture {
        // First those who were answered: who comes later may or may not be in the picture.
        let answered = self.answered.lock().unwrap().clone();
        let files = Files::real();
        let entries = files.list(&self.dir.join("segments")).unwrap();
        let segments = entries.into_iter().map(|entry| (entry.name, files.read(&entry.path).unwrap())).collect();
        Picture { segments, answered }
    }
}

impl Watch for Camera {
    fn before(&self, operation: FileOperation, path: &Path) -> io::Result<()> {
        if operation == FileOperation::Sync && path.extension().is_some_and(|ending| ending == "segment") {
            let mut picture = self.take();
            let mut pictures = self.pictures.lock().unwrap();
            let synced = pictures.last().and_then(|before| before.segments.last().cloned());
            let (name, bytes) = picture.segments.last_mut().unwrap();
            let synced = synced.filter(|(before, _)| before == name).map_or(0, |(_, bytes)| bytes.len());
            let unsynced = bytes.len().saturating_sub(synced);
            pictures.push(self.take());
            bytes.truncate(synced + usize::try_from(self.seed.below(unsynced as u64 + 1)).unwrap());
            let whole = pictures.len() - 1;
            pictures.insert(whole, picture);
        }
        Ok(())
    }
}

/// Law 1: what was answered survives the loss of power at any sync.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_answered_survives_the_loss_of_power_at_any_sync() {
    let dir = Dir::new();
    close(dir.open().await).await;
    let camera = Arc::new(Camera {
        dir: dir.path().to_owned(),
        answered: Mutex::default(),
        pictures: Mutex::default(),
        seed: testkit::seed(),
    });
    let store = dir.open_watched(camera.clone()).await;
    let writers = (0..4).map(|writer| {
        let (store, camera) = (store.clone(), Arc::clone(&camera));
        async move {
            for sequence in (writer * 100)..(writer * 100 + 12) {
                store.put(vec![noisy_block(sequence, 3000)]).await.unwrap();
                camera.answered.lock().unwrap().insert(id(sequence));
            }
        }
    });
    let mut running = tokio::task::JoinSet::new();
    writers.for_each(|writer| drop(running.spawn(writer)));
    running.join_all().await;
    close(store).await;

    let pictures = std::mem::take(&mut *camera.pictures.lock().unwrap());
    assert!(pictures.len() >= 20);
    for picture in pictures {
        let crashed = Dir::new();
        crashed.files.create_dirs(&crashed.path().join("segments")).unwrap();
        let identity = dir.files.read(&dir.path().join("volume")).unwrap();
        crashed.files.write_atomic(&crashed.path().join("volume"), &identity, 0o600).unwrap();
        for (name, bytes) in picture.segments {
            crashed.files.create(&crashed.path().join("segments").join(name)).unwrap().write_all_at(0, &bytes).unwrap();
        }
        let store = crashed.open().await;
        assert_eq!(store.recovery().damaged_bytes, 0);
        for block in picture.answered {
            assert_holds(&store, &[noisy_block(block.sequence, 3000)]).await;
        }
        close(store).await;
    }
}

fn record_length(block: &NewBlock) -> u64 {
    (RECORD_HEADER_LENGTH + block.stored.len() as u64).next_multiple_of(8)
}

#[test]
fn the_tests_cross_segments() {
    assert!(20 * record_length(&blocks(0..1)[0]) > 3 * SEGMENT_BYTES);
}
