use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use blockstore::{BlockStore, BlockStoreError, Damage, NewBlock, ReconcileEvent, ScrubCursor, ScrubProgress};
use runtime::{FileHook, FileOperation, Files};
use testkit::noise;
use types::{Digest, ErrorKind, PgId};

use crate::support::{
    Dir, RECORD_HEADER_LENGTH, SEGMENT_HEADER_LENGTH, assert_contains, block_of, close, flip, id, noisy_block,
    read_range,
};

const FIRST_PAYLOAD: u64 = SEGMENT_HEADER_LENGTH + RECORD_HEADER_LENGTH;

#[tokio::test]
async fn damaged_block_is_quarantined_until_rewritten() {
    let dir = Dir::new();
    let store = dir.open().await;
    let all = [noisy_block(1, 10_000), noisy_block(2, 10_000)];
    store.put(all.to_vec()).await.unwrap();
    flip(&dir.files, &dir.last_segment(), FIRST_PAYLOAD + 5_000);

    let error = store.get(id(1)).await.unwrap_err();
    assert!(matches!(error, BlockStoreError::Damaged { source: Damage::Payload { .. }, .. }), "{error}");
    assert_eq!(error.kind(), ErrorKind::Corrupt);
    // This put is queued after the quarantine request.
    store.put(vec![noisy_block(3, 10)]).await.unwrap();
    assert!(matches!(store.get(id(1)).await, Err(BlockStoreError::Quarantined { .. })));
    assert!(!store.contains(id(1)).await.unwrap());
    assert_eq!(store.quarantined(None, 9).await.unwrap(), [id(1)]);
    assert_eq!(store.ids(PgId(1), None, 9).await.unwrap(), [2, 3].map(id));
    assert_eq!(store.usage().await.unwrap().blocks, 2);

    let rejected = store.put(vec![block_of(1, b"something else")]).await.unwrap_err();
    assert!(matches!(rejected, BlockStoreError::DigestMismatch { .. }), "{rejected}");
    store.put(all.to_vec()).await.unwrap();
    assert_contains(&store, &all).await;
    assert!(store.quarantined(None, 9).await.unwrap().is_empty());
    assert_eq!(store.usage().await.unwrap().blocks, 3);
    close(store).await;

    dir.delete_index();
    assert_contains(&dir.open().await, &all).await;
}

#[tokio::test]
async fn quarantine_survives_reopen_and_ends_on_removal() {
    let dir = Dir::new();
    let store = dir.open().await;
    store.put(vec![noisy_block(1, 1000)]).await.unwrap();
    flip(&dir.files, &dir.last_segment(), FIRST_PAYLOAD);
    assert!(store.get(id(1)).await.is_err());
    close(store).await;
    let store = dir.open().await;
    assert_eq!(store.quarantined(None, 9).await.unwrap(), [id(1)]);
    store.remove(vec![id(1)]).await.unwrap();
    assert!(store.quarantined(None, 9).await.unwrap().is_empty());
    assert_eq!(store.get(id(1)).await.unwrap(), None);
}

#[tokio::test]
async fn detects_corrupt_header_and_truncation() {
    let dir = Dir::new();
    let store = dir.open().await;
    store.put(vec![noisy_block(1, 1000), noisy_block(2, 1000)]).await.unwrap();
    flip(&dir.files, &dir.last_segment(), SEGMENT_HEADER_LENGTH + 20);
    let error = store.get(id(1)).await.unwrap_err();
    assert!(matches!(error, BlockStoreError::Damaged { source: Damage::Header, .. }), "{error}");
    let length = dir.last_segment().metadata().unwrap().len();
    dir.files.open_update(&dir.last_segment()).unwrap().set_len(length - 100).unwrap();
    let error = store.get(id(2)).await.unwrap_err();
    assert!(matches!(error, BlockStoreError::Damaged { source: Damage::Missing(_), .. }), "{error}");
}

#[tokio::test]
async fn range_read_verifies_only_its_own_frames() {
    let dir = Dir::new();
    let store = dir.open().await;
    let plain = noise(1, 200_000);
    store.put(vec![block_of(1, &plain)]).await.unwrap();
    flip(&dir.files, &dir.last_segment(), FIRST_PAYLOAD + 150_000);
    assert_eq!(read_range(&store, id(1), 5, 100).await.unwrap().unwrap(), plain[5..105]);
    let error = read_range(&store, id(1), 150_000, 1).await.unwrap_err();
    assert!(matches!(error, BlockStoreError::Damaged { source: Damage::Block(_), .. }), "{error}");
}

#[tokio::test]
async fn scrub_lists_damaged_blocks() {
    let dir = Dir::new();
    let store = dir.open().await;
    let all: Vec<_> = (1..=10).map(|sequence| noisy_block(sequence, 1000)).collect();
    store.put(all.clone()).await.unwrap();
    flip(&dir.files, &dir.last_segment(), FIRST_PAYLOAD + 10);

    let mut after = None;
    let mut blocks = 0;
    let mut bad = Vec::new();
    loop {
        let step = store.scrub(after, 3).await.unwrap();
        blocks += step.blocks;
        bad.extend(step.bad.into_iter().map(|bad| (bad.id, bad.pg)));
        after = step.next;
        if after.is_none() {
            break;
        }
    }
    assert_eq!((blocks, bad), (9, vec![(id(1), Some(PgId(1)))]));
}

#[tokio::test]
async fn scrub_reads_each_block_once_in_disk_order() {
    let dir = Dir::new();
    let store = dir.open().await;
    // The lengths tell the blocks apart. They fill several segments.
    let sequences = [9, 2, 7, 4, 5, 6, 3, 8, 1];
    let blocks = sequences.map(|sequence| noisy_block(sequence, 20_000 + 100 * sequence as usize));
    store.put(blocks.to_vec()).await.unwrap();
    store.remove(vec![id(7)]).await.unwrap();
    store.put(vec![NewBlock { pg: PgId(2), ..blocks[0].clone() }]).await.unwrap();

    let mut step = store.scrub(None, 1).await.unwrap();
    let mut lengths = Vec::new();
    while step.next.is_some() {
        lengths.push(step.bytes);
        step = store.scrub(step.next, 1).await.unwrap();
    }
    assert_eq!(lengths, [1, 3, 4, 5, 6, 7, 8, 0].map(|index| blocks[index].stored.len() as u64));
}

#[tokio::test]
async fn scrub_finds_a_block_whose_record_header_is_damaged() {
    let dir = Dir::new();
    let store = dir.open().await;
    store.put((1..=3).map(|sequence| noisy_block(sequence, 1000)).collect()).await.unwrap();
    flip(&dir.files, &dir.last_segment(), FIRST_PAYLOAD - 10);
    let scrubbed = store.scrub(None, 9).await.unwrap();
    assert_eq!((scrubbed.blocks, Vec::from_iter(scrubbed.bad.iter().map(|bad| bad.id))), (2, vec![id(1)]));
}

#[tokio::test]
async fn scrub_detects_wrong_digest() {
    let dir = Dir::new();
    let store = dir.open().await;
    let wrong = NewBlock { digest: Digest([7; 32]), ..noisy_block(1, 1000) };
    store.put(vec![wrong, noisy_block(2, 1000)]).await.unwrap();
    let deep = store.scrub(None, 9).await.unwrap();
    assert_eq!(deep.bad.iter().map(|bad| bad.id).collect::<Vec<_>>(), [id(1)]);
}

async fn four_segments() -> (Dir, BlockStore, Vec<NewBlock>) {
    let dir = Dir::new();
    let store = dir.open().await;
    let all: Vec<_> = (0..20).map(|sequence| noisy_block(sequence, 10_000)).collect();
    store.put(all.clone()).await.unwrap();
    assert_eq!(dir.segments().len(), 4);
    (dir, store, all)
}

/// Creates a volume of four segments and deletes one of them.
async fn with_a_lost_segment(lost: usize) -> (Dir, Vec<NewBlock>) {
    let (dir, store, all) = four_segments().await;
    close(store).await;
    dir.files.remove(&dir.segments()[lost]).unwrap();
    (dir, all)
}

/// Truncates a segment by 100 bytes, which damages its last block.
fn truncate_segment(dir: &Dir, segment: usize) {
    let path = dir.segments().remove(segment);
    let length = path.metadata().unwrap().len();
    dir.files.open_update(&path).unwrap().set_len(length - 100).unwrap();
}

#[tokio::test]
async fn truncated_closed_segment_is_reported_once() {
    let (dir, store, all) = four_segments().await;
    close(store).await;
    truncate_segment(&dir, 1);
    let store = dir.open().await;
    let lost = store.quarantined(None, 99).await.unwrap();
    assert_eq!((lost.len(), store.recovery().damaged_bytes), (1, 100));
    assert!(!store.is_reconciled().await.unwrap());
    let live: Vec<_> = all.into_iter().filter(|block| !lost.contains(&block.id)).collect();
    assert_contains(&store, &live).await;
    close(store).await;
    assert_eq!(dir.open().await.recovery().damaged_bytes, 0);
}

#[tokio::test]
async fn segment_loss_is_detected_while_open() {
    let (dir, store, all) = four_segments().await;
    store.record_reconciliation(ReconcileEvent::Started).await.unwrap();
    store.record_reconciliation(ReconcileEvent::Completed(7)).await.unwrap();
    store.detect_lost_segments().await.unwrap();
    assert!(store.is_reconciled().await.unwrap() && store.quarantined(None, 99).await.unwrap().is_empty());
    truncate_segment(&dir, 0);
    dir.files.remove(&dir.segments()[1]).unwrap();
    store.detect_lost_segments().await.unwrap();
    let lost = store.quarantined(None, 99).await.unwrap();
    assert!(lost.len() > 4 && !store.is_reconciled().await.unwrap(), "{lost:?}");
    store.put(all.clone()).await.unwrap();
    assert_contains(&store, &all).await;
}

#[tokio::test]
async fn writes_move_off_lost_active_segment() {
    let (dir, store, all) = four_segments().await;
    dir.files.remove(&dir.last_segment()).unwrap();
    store.detect_lost_segments().await.unwrap();
    let more = [noisy_block(99, 100)];
    store.put(more.to_vec()).await.unwrap();
    assert_contains(&store, &more).await;
    store.put(all.clone()).await.unwrap();
    close(store).await;
    assert_contains(&dir.open().await, &[&all[..], &more].concat()).await;
}

#[tokio::test]
async fn blocks_of_lost_segment_are_repairable() {
    let (dir, all) = with_a_lost_segment(1).await;
    let store = dir.open().await;
    let bad = store.scrub(None, 99).await.unwrap().bad;
    assert!(bad.len() > 3 && bad.iter().all(|bad| bad.error.kind() == ErrorKind::Corrupt));
    store.put(all.clone()).await.unwrap();
    assert_contains(&store, &all).await;
}

#[tokio::test]
async fn blocks_of_lost_segment_are_quarantined_at_open() {
    let (dir, all) = with_a_lost_segment(1).await;
    let store = dir.open().await;
    let lost = store.quarantined(None, 99).await.unwrap();
    assert!(lost.len() > 3 && store.recovery().damaged_bytes > 30_000, "{:?}", store.recovery());
    for block in &all {
        assert_eq!(store.contains(block.id).await.unwrap(), !lost.contains(&block.id));
    }
    store.put(all.clone()).await.unwrap();
    assert_contains(&store, &all).await;
    close(store).await;
    let store = dir.open().await;
    assert_eq!(store.recovery().damaged_bytes, 0, "loss is reported once");
    assert_contains(&store, &all).await;
}

#[tokio::test]
async fn only_blocks_of_lost_segments_are_quarantined() {
    let (dir, all) = with_a_lost_segment(2).await;
    dir.files.remove(&dir.segments()[0]).unwrap();
    let store = dir.open().await;
    assert_eq!(store.recovery().damaged.iter().map(|range| range.segment).collect::<Vec<_>>(), [1, 3]);
    let lost = store.quarantined(None, 99).await.unwrap();
    assert!(lost.contains(&all[0].id) && !lost.contains(&all[19].id), "{lost:?}");
    let live: Vec<_> = all.into_iter().filter(|block| !lost.contains(&block.id)).collect();
    assert_eq!((lost.len() + live.len(), store.ids(PgId(1), None, 99).await.unwrap().len()), (20, live.len()));
    assert_contains(&store, &live).await;
}

#[tokio::test]
async fn blocks_of_lost_active_segment_are_quarantined() {
    let (dir, all) = with_a_lost_segment(3).await;
    let store = dir.open().await;
    assert_eq!(store.quarantined(None, 99).await.unwrap(), [18, 19].map(id));
    assert_eq!(store.recovery().damaged.iter().map(|range| range.segment).collect::<Vec<_>>(), [4]);
    store.put(all.clone()).await.unwrap();
    close(store).await;
    let store = dir.open().await;
    assert_eq!(store.recovery().damaged, []);
    assert_contains(&store, &all).await;
    close(store).await;
    dir.delete_index();
    let store = dir.open().await;
    assert_eq!(store.recovery().damaged.iter().map(|range| range.segment).collect::<Vec<_>>(), [4]);
    assert_contains(&store, &all).await;
}

/// Fails the nth segment read and its immediate retry.
struct BadSector {
    read: u64,
    reads: AtomicU64,
}

impl FileHook for BadSector {
    fn before(&self, operation: FileOperation, path: &Path) -> io::Result<()> {
        let is_segment = path.extension().is_some_and(|extension| extension == "segment");
        if !is_segment || operation != FileOperation::Read {
            return Ok(());
        }
        let read = self.reads.fetch_add(1, Ordering::Relaxed);
        if (self.read..self.read + 2).contains(&read) { Err(io::Error::from_raw_os_error(5)) } else { Ok(()) }
    }
}

#[tokio::test]
async fn bad_sector_loses_at_most_one_block_in_rebuild() {
    let dir = Dir::new();
    let store = dir.open().await;
    for sequence in 1..=4 {
        store.put(vec![noisy_block(sequence, 1000)]).await.unwrap();
    }
    close(store).await;
    let mut lost = 0;
    let mut rejected = 0;
    for read in 0..20 {
        let copy = dir.copy();
        copy.delete_index();
        let disk = Arc::new(BadSector { read, reads: AtomicU64::default() });
        match copy.open_with(copy.options(), Files::with_hook(disk)).await {
            Ok(store) => {
                let live = store.ids(PgId(1), None, 9).await.unwrap().len();
                assert!(live >= 3, "read {read}: {live}");
                assert_eq!((live == 4, store.recovery().truncated_bytes), (store.recovery().damaged_bytes < 1000, 0));
                lost += 4 - live;
                close(store).await;
            }
            Err(BlockStoreError::File(error)) if error.is_eio() => rejected += 1,
            Err(error) => panic!("read {read}: {error}"),
        }
        // Unreadable data must not be truncated.
        assert_eq!(copy.last_segment().metadata().unwrap().len(), dir.last_segment().metadata().unwrap().len());
    }
    assert!(lost >= 4 && (1..=4).contains(&rejected), "{lost} {rejected}");
}

/// Fails all segment reads while enabled.
#[derive(Default)]
struct ReadErrors {
    enabled: AtomicBool,
}

impl FileHook for ReadErrors {
    fn before(&self, operation: FileOperation, path: &Path) -> io::Result<()> {
        let is_read =
            operation == FileOperation::Read && path.extension().is_some_and(|extension| extension == "segment");
        if is_read && self.enabled.load(Ordering::Relaxed) {
            return Err(io::Error::from_raw_os_error(5));
        }
        Ok(())
    }
}

#[tokio::test]
async fn transient_read_error_does_not_quarantine() {
    let dir = Dir::new();
    let errors = Arc::new(ReadErrors::default());
    let store = dir.open_with_hook(errors.clone()).await;
    let all = [noisy_block(1, 10_000), noisy_block(2, 10_000)];
    store.put(all.to_vec()).await.unwrap();

    errors.enabled.store(true, Ordering::Relaxed);
    let full = store.get(id(1)).await.unwrap_err();
    let part = read_range(&store, id(1), 5, 100).await.unwrap_err();
    for error in [full, part] {
        assert!(matches!(&error, BlockStoreError::Unreadable { id: found, .. } if *found == id(1)), "{error}");
        assert_eq!(error.kind(), ErrorKind::Unavailable);
    }
    let scrubbed = store.scrub(None, 9).await.unwrap();
    assert_eq!((scrubbed.blocks, scrubbed.bad.iter().map(|bad| bad.id).collect::<Vec<_>>()), (0, vec![id(1), id(2)]));

    errors.enabled.store(false, Ordering::Relaxed);
    // This put is queued after any quarantine request.
    store.put(vec![noisy_block(3, 10)]).await.unwrap();
    assert!(store.quarantined(None, 9).await.unwrap().is_empty());
    assert_contains(&store, &all).await;
}

/// Fails all reads of one segment.
struct BadSectors(PathBuf);

impl FileHook for BadSectors {
    fn before(&self, operation: FileOperation, path: &Path) -> io::Result<()> {
        if operation == FileOperation::Read && path == self.0 {
            return Err(io::Error::from_raw_os_error(5));
        }
        Ok(())
    }
}

#[tokio::test]
async fn unreadable_block_counts_as_missing_until_rewritten() {
    let dir = Dir::new();
    let store = dir.open().await;
    let all = [1, 2, 3].map(|sequence| noisy_block(sequence, 40_000));
    store.put(all.to_vec()).await.unwrap();
    close(store).await;
    let first = dir.segments().remove(0);
    let store = dir.open_with_hook(Arc::new(BadSectors(first))).await;
    assert!(store.contains(id(1)).await.unwrap(), "not read yet");
    let before = store.usage().await.unwrap();

    let error = store.get(id(1)).await.unwrap_err();
    assert!(matches!(error, BlockStoreError::Unreadable { .. }), "{error}");
    assert!(!store.contains(id(1)).await.unwrap());
    assert_eq!(store.ids(PgId(1), None, 2).await.unwrap(), [2, 3].map(id), "the page is full");
    assert_eq!(store.existing(vec![id(1)]).await.unwrap(), [id(1)], "still indexed");

    store.put(all.to_vec()).await.unwrap();
    assert_contains(&store, &all).await;
    assert!(store.contains(id(1)).await.unwrap());
    assert_eq!(store.ids(PgId(1), None, 9).await.unwrap(), [1, 2, 3].map(id));
    let after = store.usage().await.unwrap();
    let one_record = after.dead_bytes - before.dead_bytes;
    assert!((40_000..80_000).contains(&one_record), "expected one rewritten record, got {one_record} dead bytes");
    assert_eq!((after.blocks, after.live_bytes), (before.blocks, before.live_bytes));
}

#[tokio::test]
async fn successful_reread_clears_suspect_mark() {
    let dir = Dir::new();
    let errors = Arc::new(ReadErrors::default());
    let store = dir.open_with_hook(errors.clone()).await;
    let block = noisy_block(1, 10_000);
    store.put(vec![block.clone()]).await.unwrap();
    errors.enabled.store(true, Ordering::Relaxed);
    store.get(id(1)).await.unwrap_err();
    assert!(!store.contains(id(1)).await.unwrap());
    errors.enabled.store(false, Ordering::Relaxed);

    assert!(store.contains(id(1)).await.unwrap());
    store.put(vec![block.clone()]).await.unwrap();
    assert_eq!(store.usage().await.unwrap().dead_bytes, 0);
    assert_contains(&store, &[block]).await;
}

#[tokio::test]
async fn intact_block_is_released_from_quarantine() {
    let dir = Dir::new();
    let store = dir.open().await;
    let all = [noisy_block(1, 10_000), noisy_block(2, 10_000)];
    store.put(all.to_vec()).await.unwrap();
    let offset = FIRST_PAYLOAD + 5_000;

    flip(&dir.files, &dir.last_segment(), offset);
    assert_eq!(store.scrub(None, 9).await.unwrap().bad.len(), 1);
    store.put(vec![noisy_block(3, 10)]).await.unwrap();
    assert_eq!(store.scrub(None, 9).await.unwrap().bad.len(), 1, "still damaged");
    assert_eq!(store.quarantined(None, 9).await.unwrap(), [id(1)]);
    flip(&dir.files, &dir.last_segment(), offset);
    assert!(store.scrub(None, 9).await.unwrap().bad.is_empty());
    store.put(vec![noisy_block(4, 10)]).await.unwrap();
    assert!(store.quarantined(None, 9).await.unwrap().is_empty());
    assert_eq!((store.contains(id(1)).await.unwrap(), store.usage().await.unwrap().blocks), (true, 4));

    flip(&dir.files, &dir.last_segment(), offset);
    assert!(store.get(id(1)).await.is_err());
    close(store).await;
    flip(&dir.files, &dir.last_segment(), offset);
    let store = dir.open().await;
    assert!(!store.contains(id(1)).await.unwrap());
    assert_contains(&store, &all).await;
    close(store).await;
    assert!(dir.open().await.contains(id(1)).await.unwrap());
}

#[tokio::test]
async fn range_read_of_quarantined_block_verifies_entire_block() {
    let dir = Dir::new();
    let store = dir.open().await;
    let plain = noise(1, 200_000);
    store.put(vec![block_of(1, &plain)]).await.unwrap();
    let segment = dir.last_segment();
    flip(&dir.files, &segment, FIRST_PAYLOAD + 150_000);
    store.get(id(1)).await.unwrap_err();
    store.put(vec![noisy_block(2, 10)]).await.unwrap();
    let error = read_range(&store, id(1), 5, 100).await.unwrap_err();
    assert!(matches!(error, BlockStoreError::Quarantined { .. }), "{error}");
    flip(&dir.files, &segment, FIRST_PAYLOAD + 150_000);
    assert_eq!(read_range(&store, id(1), 5, 100).await.unwrap().unwrap(), plain[5..105]);
}

#[tokio::test]
async fn block_with_wrong_digest_stays_quarantined() {
    let dir = Dir::new();
    let store = dir.open().await;
    let wrong = NewBlock { digest: Digest([7; 32]), ..noisy_block(1, 1000) };
    store.put(vec![wrong]).await.unwrap();
    assert_eq!(store.scrub(None, 9).await.unwrap().bad.len(), 1);
    store.put(vec![noisy_block(2, 10)]).await.unwrap();
    // The checksums are valid but the digest is not.
    assert!(matches!(store.get(id(1)).await, Err(BlockStoreError::Quarantined { .. })));
    assert_eq!(store.scrub(None, 9).await.unwrap().bad.len(), 1);
}

/// A read that races with hole punching must not report damage.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_removal_is_not_reported_as_damage() {
    let dir = Dir::new();
    let store = dir.open().await;
    let block = noisy_block(1, 40_000);
    let reading = store.clone();
    let wanted = block.stored.clone();
    let reader = tokio::task::JoinSet::from_iter([async move {
        for _ in 0..400 {
            let found = reading.get(id(1)).await.expect("block must be intact or absent");
            assert!(found.is_none_or(|found| found.stored == wanted));
        }
    }]);
    for _ in 0..40 {
        store.put(vec![block.clone()]).await.unwrap();
        store.remove(vec![id(1)]).await.unwrap();
    }
    reader.join_all().await;
    assert!(store.quarantined(None, 9).await.unwrap().is_empty());
}

#[tokio::test]
async fn scrub_progress_survives_index_loss() {
    let dir = Dir::new();
    let store = dir.open().await;
    assert_eq!(store.scrub_progress().await.unwrap(), None);
    let progress = ScrubProgress {
        after: Some(ScrubCursor { segment: 6, offset: 7 }),
        bytes: 8,
        started_seconds: 9,
        completed_seconds: Some(10),
    };
    store.save_scrub_progress(progress).await.unwrap();
    close(store).await;
    dir.delete_index();
    let store = dir.open().await;
    assert_eq!(store.scrub_progress().await.unwrap(), Some(progress));
    flip(&dir.files, &dir.path().join("scrub"), 30);
    assert_eq!(store.scrub_progress().await.unwrap(), None);
}
