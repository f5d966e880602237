//! Compaction deletes sparse segments without losing or resurrecting blocks.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use blockstore::{BlockStore, BlockStoreError, DamagedRange, NewBlock};
use parking_lot::{Condvar, Mutex};
use runtime::{FileHook, FileOperation};
use types::{BlockId, PgId};

use crate::support::{
    Dir, EIO, EOPNOTSUPP, Failing, RECORD_HEADER_LENGTH, SEGMENT_BYTES, SEGMENT_HEADER_LENGTH, STEP_BYTES,
    assert_contains, close, compact, compact_once, flip, id, noisy_block, read_range,
};

/// Six blocks of this length fill a segment.
const LENGTH: usize = 10_000;
const PER_SEGMENT: u64 = 6;

fn blocks(range: Range<u64>) -> Vec<NewBlock> {
    range.map(|sequence| noisy_block(sequence, LENGTH)).collect()
}

async fn put(store: &BlockStore, range: Range<u64>) {
    for block in blocks(range) {
        store.put(vec![block]).await.unwrap();
    }
}

async fn remove(store: &BlockStore, sequences: impl IntoIterator<Item = u64>) {
    store.remove(sequences.into_iter().map(id).collect()).await.unwrap();
}

async fn live_ids(store: &BlockStore) -> Vec<BlockId> {
    store.ids(PgId(1), None, 10_000).await.unwrap()
}

/// Rebuilds the index, and asserts that recovery reports no loss.
async fn rebuilt(dir: &Dir) -> BlockStore {
    dir.delete_index();
    let store = dir.open().await;
    assert_eq!((store.recovery().truncated_bytes, &store.recovery().damaged[..]), (0, &[][..]));
    store
}

#[tokio::test]
async fn sparse_segments_are_compacted() {
    let dir = Dir::new();
    let store = dir.open().await;
    put(&store, 0..4 * PER_SEGMENT + 1).await;
    // Leave one live block in the first segment, five in the second and none in the third.
    remove(&store, (1..PER_SEGMENT).chain([PER_SEGMENT]).chain(2 * PER_SEGMENT..3 * PER_SEGMENT)).await;
    let before = (live_ids(&store).await, dir.segments(), store.usage().await.unwrap());

    assert_eq!(compact(&store).await, 2);
    assert_eq!(live_ids(&store).await, before.0);
    assert_eq!(dir.segments().len(), before.1.len() - 2);
    assert!(!before.1[0].exists() && before.1[1].exists() && !before.1[2].exists());
    let after = store.usage().await.unwrap();
    assert_eq!((after.blocks, after.live_bytes), (before.2.blocks, before.2.live_bytes));
    assert!(before.2.dead_bytes > after.dead_bytes + 10 * LENGTH as u64, "{after:?}");
    assert_eq!(compact(&store).await, 0, "no sparse segments remain");
    let expected: Vec<_> = blocks(0..25).into_iter().filter(|block| before.0.contains(&block.id)).collect();
    assert_contains(&store, &expected).await;
    close(store).await;

    let store = rebuilt(&dir).await;
    assert_eq!(live_ids(&store).await, before.0);
    assert_contains(&store, &expected).await;
    assert_eq!(store.usage().await.unwrap().live_bytes, after.live_bytes);
}

#[tokio::test]
async fn removed_block_stays_removed_when_tombstone_is_relocated() {
    let dir = Dir::new();
    let store = dir.open().await;
    // The first segment has one dead block. Its tombstone lands in the second, which becomes sparse.
    put(&store, 0..PER_SEGMENT + 1).await;
    remove(&store, [3]).await;
    put(&store, PER_SEGMENT + 1..3 * PER_SEGMENT).await;
    remove(&store, PER_SEGMENT..2 * PER_SEGMENT).await;
    let first = dir.segments()[0].clone();
    let second = dir.segments()[1].clone();
    let before = live_ids(&store).await;
    assert_eq!(compact(&store).await, 1);
    assert!(first.exists() && !second.exists());
    close(store).await;

    let store = rebuilt(&dir).await;
    assert_eq!(live_ids(&store).await, before);
    assert!(!store.contains(id(3)).await.unwrap());
    // Also when the tombstone is the only live record in the later segments.
    remove(&store, 2 * PER_SEGMENT..3 * PER_SEGMENT).await;
    put(&store, 100..100 + PER_SEGMENT).await;
    remove(&store, 100..100 + PER_SEGMENT).await;
    compact(&store).await;
    close(store).await;
    let store = rebuilt(&dir).await;
    assert_eq!(live_ids(&store).await, [0, 1, 2, 4, 5].map(id));
}

#[tokio::test]
async fn tombstones_are_dropped_with_last_dead_record() {
    let dir = Dir::new();
    let store = dir.open().await;
    for round in 0..4 {
        let begin = round * 100;
        put(&store, begin..begin + 3 * PER_SEGMENT).await;
        remove(&store, begin..begin + 3 * PER_SEGMENT).await;
        compact(&store).await;
    }
    put(&store, 1000..1000 + 2 * PER_SEGMENT).await;
    remove(&store, 1000..1000 + 2 * PER_SEGMENT).await;
    compact(&store).await;
    assert_eq!(dir.segments().len(), 1, "only the active segment remains");
    let usage = store.usage().await.unwrap();
    assert!(usage.dead_bytes <= SEGMENT_BYTES, "{usage:?}");
    close(store).await;
    assert!(live_ids(&rebuilt(&dir).await).await.is_empty());
}

#[tokio::test]
async fn reinserted_block_survives_compaction() {
    let dir = Dir::new();
    let store = dir.open().await;
    put(&store, 0..PER_SEGMENT).await;
    remove(&store, [0]).await;
    put(&store, 10..10 + PER_SEGMENT).await;
    put(&store, 0..1).await;
    put(&store, 20..20 + 2 * PER_SEGMENT).await;
    remove(&store, (10..10 + PER_SEGMENT).chain(20..20 + 2 * PER_SEGMENT)).await;
    put(&store, 40..40 + PER_SEGMENT).await;
    assert!(compact(&store).await >= 2);
    let before = live_ids(&store).await;
    assert!(before.contains(&id(0)));
    close(store).await;
    let store = rebuilt(&dir).await;
    assert_eq!(live_ids(&store).await, before);
    assert_contains(&store, &blocks(0..1)).await;
}

#[tokio::test]
async fn step_respects_byte_limit() {
    let dir = Dir::new();
    let store = dir.open().await;
    put(&store, 0..2 * PER_SEGMENT).await;
    remove(&store, 2..PER_SEGMENT).await;
    let mut cursor = None;
    let mut copied = Vec::new();
    loop {
        let step = store.compact(cursor, 1).await.unwrap();
        copied.push(step.copied_bytes);
        cursor = step.next;
        if cursor.is_none() {
            break;
        }
    }
    let record = (RECORD_HEADER_LENGTH + blocks(0..1)[0].stored.len() as u64).next_multiple_of(8);
    assert_eq!(copied.iter().filter(|bytes| **bytes > 0).collect::<Vec<_>>(), [&record, &record]);
    assert!(record < STEP_BYTES);
}

/// Creates a volume whose first segment has two live blocks out of six (2 and 4) and whose second is fully live.
async fn sparse(dir: &Dir) -> BlockStore {
    let store = dir.open().await;
    put(&store, 0..2 * PER_SEGMENT + 1).await;
    remove(&store, [0, 1, 3, 5]).await;
    store
}

fn offset_of(index: u64) -> u64 {
    let record = (RECORD_HEADER_LENGTH + blocks(0..1)[0].stored.len() as u64).next_multiple_of(8);
    SEGMENT_HEADER_LENGTH + index * record
}

#[tokio::test]
async fn damaged_block_pins_segment_until_rewritten() {
    // Corrupt the payload, or the header, which hides the record from scans.
    for offset in [RECORD_HEADER_LENGTH + 100, 30] {
        let dir = Dir::new();
        let store = sparse(&dir).await;
        let first = dir.segments()[0].clone();
        flip(&dir.files, &first, offset_of(2) + offset);
        assert_eq!(compact(&store).await, 0);
        assert!(first.exists());
        assert_contains(&store, &[noisy_block(4, LENGTH)]).await;
        let listed = store.scrub(None, 100).await.unwrap().bad;
        assert_eq!(listed.iter().map(|bad| bad.id).collect::<Vec<_>>(), [id(2)]);
        // This put is queued after the quarantine request.
        store.put(vec![noisy_block(99, 10)]).await.unwrap();
        assert_eq!(store.quarantined(None, 9).await.unwrap(), [id(2)]);
        assert!(matches!(store.get(id(2)).await, Err(BlockStoreError::Quarantined { .. })));
        assert_eq!(compact(&store).await, 0);

        store.put(vec![noisy_block(2, LENGTH)]).await.unwrap();
        assert_eq!(compact(&store).await, 1);
        assert!(!first.exists());
        let before = live_ids(&store).await;
        assert_contains(&store, &[noisy_block(2, LENGTH), noisy_block(4, LENGTH)]).await;
        close(store).await;
        assert_eq!(live_ids(&rebuilt(&dir).await).await, before);
    }
}

#[tokio::test]
async fn tombstone_with_damaged_header_is_preserved() {
    let dir = Dir::new();
    let store = dir.open().await;
    put(&store, 0..PER_SEGMENT + 1).await;
    remove(&store, [3]).await;
    let tombstone = dir.last_segment().metadata().unwrap().len() - RECORD_HEADER_LENGTH;
    put(&store, PER_SEGMENT + 1..3 * PER_SEGMENT).await;
    remove(&store, PER_SEGMENT..2 * PER_SEGMENT).await;
    flip(&dir.files, &dir.segments()[1], tombstone + 30);
    assert_eq!(compact(&store).await, 0, "the segment is deleted in the next pass");
    assert_eq!(compact(&store).await, 1);
    let before = live_ids(&store).await;
    close(store).await;
    let store = rebuilt(&dir).await;
    assert_eq!(live_ids(&store).await, before);
    assert!(!store.contains(id(3)).await.unwrap());
}

#[tokio::test]
async fn unreadable_block_pins_segment_without_quarantine() {
    let dir = Dir::new();
    close(sparse(&dir).await).await;
    // Unreadable headers scan as zeros, so compaction finds the blocks through the index.
    let disk = Arc::new(Failing::default());
    let store = dir.open_with_hook(disk.clone()).await;
    disk.set(Some((FileOperation::Read, EIO)));
    assert_eq!(compact(&store).await, 0);
    disk.set(None);
    assert!(store.quarantined(None, 9).await.unwrap().is_empty());
    assert_eq!(compact(&store).await, 1);
    assert_contains(&store, &[noisy_block(2, LENGTH), noisy_block(4, LENGTH)]).await;
}

#[tokio::test]
async fn compaction_reclaims_space_without_hole_punching() {
    let dir = Dir::new();
    let store = dir.open_with_hook(Arc::new(Failing::with(FileOperation::PunchHole, EOPNOTSUPP))).await;
    put(&store, 0..2 * PER_SEGMENT).await;
    let first = dir.segments()[0].clone();
    remove(&store, [0, 1, 3, 5]).await;
    assert_eq!(compact(&store).await, 1);
    assert!(!first.exists());
    assert_contains(&store, &[noisy_block(2, LENGTH), noisy_block(4, LENGTH)]).await;
    close(store).await;
    assert_eq!(live_ids(&rebuilt(&dir).await).await.len() as u64, 2 * PER_SEGMENT - 4);
}

#[tokio::test]
async fn read_only_volume_is_not_compacted() {
    let dir = Dir::new();
    close(sparse(&dir).await).await;
    let disk = Arc::new(Failing::default());
    let store = dir.open_with_hook(disk.clone()).await;
    disk.set(Some((FileOperation::Write, EIO)));
    assert!(matches!(compact_once(&store).await, Err(BlockStoreError::Unwritable { .. })));
    disk.set(None);
    assert!(matches!(compact_once(&store).await, Err(BlockStoreError::Unwritable { .. })));
    assert_contains(&store, &[noisy_block(2, LENGTH), noisy_block(4, LENGTH)]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_succeed_during_relocation() {
    let dir = Dir::new();
    let store = dir.open().await;
    put(&store, 0..PER_SEGMENT).await;
    remove(&store, 1..PER_SEGMENT).await;
    let end = Arc::new(AtomicBool::new(false));
    let reading = store.clone();
    let ended = Arc::clone(&end);
    let wanted = noisy_block(0, LENGTH);
    let reader = tokio::task::JoinSet::from_iter([async move {
        let mut reads = 0;
        while !ended.load(Ordering::Relaxed) {
            let found = reading.get(id(0)).await.expect("read failed").expect("block is missing");
            assert_eq!(found.stored, wanted.stored);
            assert_eq!(read_range(&reading, id(0), 0, 1).await.expect("range read").map(|part| part.len()), Some(1));
            reads += 1;
        }
        reads
    }]);
    for round in 1..=30 {
        put(&store, round * 100..round * 100 + PER_SEGMENT).await;
        remove(&store, round * 100..round * 100 + PER_SEGMENT).await;
        compact(&store).await;
    }
    end.store(true, Ordering::Relaxed);
    assert!(reader.join_all().await.iter().sum::<u64>() > 30);
    assert!(store.quarantined(None, 9).await.unwrap().is_empty());
    assert!(!dir.path().join("segments/0000000000000001.segment").exists());
}

/// Puts and removals race with compaction, between reading a block and appending its copy.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_writes_win_over_relocation() {
    let dir = Dir::new();
    let store = dir.open().await;
    let mut expected = BTreeSet::new();
    for round in 0..20 {
        let begin = round * 100;
        put(&store, begin..begin + 2 * PER_SEGMENT).await;
        remove(&store, begin..begin + PER_SEGMENT).await;
        expected.extend((begin + PER_SEGMENT..begin + 2 * PER_SEGMENT).map(id));
        let changing = async {
            for sequence in begin + PER_SEGMENT..begin + 2 * PER_SEGMENT - 2 {
                remove(&store, [sequence]).await;
                if sequence % 2 == 0 {
                    put(&store, sequence..sequence + 1).await;
                }
            }
        };
        expected.retain(|block| {
            let changed = (begin + PER_SEGMENT..begin + 2 * PER_SEGMENT - 2).contains(&block.sequence);
            !changed || block.sequence % 2 == 0
        });
        futures::future::join(changing, compact(&store)).await;
    }
    let expected: Vec<_> = expected.into_iter().collect();
    assert_eq!(live_ids(&store).await, expected);
    close(store).await;
    assert_eq!(live_ids(&rebuilt(&dir).await).await, expected);
}

/// Blocks a segment read until released.
#[derive(Default)]
struct ReadBarrier {
    /// Countdown to the read that blocks.
    left: Mutex<Option<u32>>,
    is_blocked: AtomicBool,
    changed: Condvar,
}

impl FileHook for ReadBarrier {
    fn before(&self, operation: FileOperation, path: &Path) -> io::Result<()> {
        let is_segment = path.extension().is_some_and(|extension| extension == "segment");
        if operation == FileOperation::Read && is_segment {
            let mut left = self.left.lock();
            if let Some(reads) = left.as_mut() {
                *reads = reads.saturating_sub(1);
                self.is_blocked.store(*reads == 0, Ordering::Relaxed);
                self.changed.wait_while(&mut left, |left| *left == Some(0));
            }
        }
        Ok(())
    }
}

#[tokio::test]
async fn block_removed_during_relocation_stays_removed() {
    let dir = Dir::new();
    let barrier = Arc::new(ReadBarrier::default());
    let store = dir.open_with_hook(barrier.clone()).await;
    put(&store, 0..PER_SEGMENT + 1).await;
    remove(&store, 1..PER_SEGMENT - 1).await;
    let cursor = store.compact(None, STEP_BYTES).await.unwrap().next;
    // Let the first block's header and payload through, and block on the next header.
    *barrier.left.lock() = Some(3);
    let removal = async {
        while !barrier.is_blocked.load(Ordering::Relaxed) {
            tokio::task::yield_now().await;
        }
        remove(&store, [0]).await;
        *barrier.left.lock() = None;
        barrier.changed.notify_all();
    };
    let (step, ()) = futures::future::join(store.compact(cursor, STEP_BYTES), removal).await;
    assert!(step.unwrap().copied_bytes > 0);
    assert!(!store.contains(id(0)).await.unwrap());
    assert_eq!(compact(&store).await, 1);
    assert_eq!(live_ids(&store).await, [PER_SEGMENT - 1, PER_SEGMENT].map(id));
    close(store).await;
    assert_eq!(live_ids(&rebuilt(&dir).await).await, [PER_SEGMENT - 1, PER_SEGMENT].map(id));
}

#[tokio::test]
async fn lost_segment_is_distinguished_from_retired_ones() {
    let dir = Dir::new();
    let store = sparse(&dir).await;
    put(&store, 20..20 + 2 * PER_SEGMENT).await;
    assert_eq!(compact(&store).await, 1);
    close(store).await;
    let segments = dir.segments();
    let length = segments[1].metadata().unwrap().len();
    dir.files.remove(&segments[1]).unwrap();
    dir.delete_index();
    let store = dir.open().await;
    assert_eq!(store.recovery().damaged, [DamagedRange { segment: 3, begin: 0, end: length }]);
}

#[tokio::test]
async fn lost_segment_does_not_block_compaction() {
    let dir = Dir::new();
    let store = sparse(&dir).await;
    remove(&store, PER_SEGMENT..2 * PER_SEGMENT - 1).await;
    close(store).await;
    let segments = dir.segments();
    dir.files.remove(&segments[0]).unwrap();
    let store = dir.open().await;
    assert_eq!(compact(&store).await, 1);
    assert!(!segments[1].exists());
    assert_contains(&store, &[noisy_block(2 * PER_SEGMENT - 1, LENGTH), noisy_block(2 * PER_SEGMENT, LENGTH)]).await;
    assert!(matches!(store.get(id(2)).await, Err(BlockStoreError::Quarantined { .. })), "loss is reported");
}

#[tokio::test]
async fn corrupt_retired_list_loses_no_blocks() {
    let dir = Dir::new();
    let store = sparse(&dir).await;
    assert_eq!(compact(&store).await, 1);
    let before = live_ids(&store).await;
    close(store).await;
    flip(&dir.files, &dir.path().join("gone"), 20);
    for delete_index in [false, true] {
        if delete_index {
            dir.delete_index();
        }
        let store = dir.open().await;
        assert_eq!(live_ids(&store).await, before);
        put(&store, 50..51).await;
        remove(&store, [50]).await;
        close(store).await;
    }
}

#[tokio::test]
async fn stale_index_is_rebuilt_after_compaction() {
    let dir = Dir::new();
    close(sparse(&dir).await).await;
    let earlier = dir.copy();
    let store = dir.open().await;
    assert_eq!(compact(&store).await, 1);
    let before = live_ids(&store).await;
    close(store).await;
    dir.restore_index_from(&earlier);
    let store = dir.open().await;
    assert_eq!(store.recovery().damaged, []);
    assert_eq!(live_ids(&store).await, before);
    assert_contains(&store, &[noisy_block(2, LENGTH), noisy_block(4, LENGTH)]).await;
}

/// Records renames, removals and directory syncs.
#[derive(Default)]
struct Order(Mutex<Vec<(FileOperation, String)>>);

impl FileHook for Order {
    fn before(&self, operation: FileOperation, path: &Path) -> io::Result<()> {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if matches!(operation, FileOperation::Rename | FileOperation::Remove | FileOperation::SyncDir) {
            self.0.lock().push((operation, name));
        }
        Ok(())
    }
}

#[tokio::test]
async fn segment_is_durably_retired_before_deletion() {
    let dir = Dir::new();
    close(sparse(&dir).await).await;
    let order = Arc::new(Order::default());
    let store = dir.open_with_hook(Arc::clone(&order) as Arc<dyn FileHook>).await;
    order.0.lock().clear();
    assert_eq!(compact(&store).await, 1);
    let operations: Vec<_> = order.0.lock().iter().map(|(operation, _)| *operation).collect();
    let expected = [FileOperation::Remove, FileOperation::Rename, FileOperation::SyncDir, FileOperation::Remove];
    assert_eq!(operations, [&expected[..], &[FileOperation::SyncDir]].concat());
    let removed = order.0.lock()[3].1.clone();
    assert_eq!(removed, "0000000000000001.segment");
}
