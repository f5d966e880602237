use std::sync::Arc;

use blockstore::{BlockStore, BlockStoreError, NewBlock, Options};
use runtime::{FileOperation, Files};
use testkit::SmallDisk;
use types::ErrorKind;

use crate::support::{
    Dir, EIO, ENOSPC, EOPNOTSUPP, Failing, RECORD_HEADER_LENGTH, SEGMENT_BYTES, assert_contains, close, compact,
    compact_once, context, id, noisy_block,
};

#[tokio::test]
async fn puts_respect_reserve() {
    let dir = Dir::new();
    let greedy = Options { reserve_bytes: 1 << 60, ..dir.options() };
    let store = dir.open_with(greedy, Files::real()).await.unwrap();
    let rejected = store.put(vec![noisy_block(1, 1000)]).await.unwrap_err();
    assert!(matches!(rejected, BlockStoreError::NoSpace { .. }) && rejected.kind() == ErrorKind::NoSpace);
    close(store).await;
    let store = dir.open().await;
    store.put(vec![noisy_block(1, 1000)]).await.unwrap();
    close(store).await;

    let greedy = Options { reserve_bytes: 1 << 60, ..dir.options() };
    let store = dir.open_with(greedy, Files::real()).await.unwrap();
    store.remove(vec![id(1)]).await.unwrap();
    assert!(!store.contains(id(1)).await.unwrap());
}

#[tokio::test]
async fn capacity_limits_live_bytes() {
    let dir = Dir::new();
    let limited = Options { capacity_bytes: Some(100_000), ..dir.options() };
    let store = dir.open_with(limited, Files::real()).await.unwrap();
    let blocks: Vec<_> = (0..9).map(|sequence| noisy_block(sequence, 10_000)).collect();
    store.put(blocks.clone()).await.unwrap();
    let usage = store.usage().await.unwrap();
    assert_eq!((usage.capacity_bytes, usage.available_bytes()), (100_000, 100_000 - usage.live_bytes));

    let rejected = store.put(vec![noisy_block(9, 10_000)]).await.unwrap_err();
    assert!(matches!(rejected, BlockStoreError::NoSpace { .. }), "{rejected}");
    // Concurrent puts in the same batch count too.
    let small = (10..30).map(|sequence| store.put(vec![noisy_block(sequence, 2_000)]));
    let results = futures::future::join_all(small).await;
    assert!(results.iter().any(Result::is_ok) && results.iter().any(Result::is_err));
    assert!(store.usage().await.unwrap().live_bytes <= 100_000);
    assert_contains(&store, &blocks).await;

    store.remove(vec![id(0), id(1)]).await.unwrap();
    store.put(vec![noisy_block(9, 10_000)]).await.unwrap();
}

#[tokio::test]
async fn enospc_fails_only_the_current_write() {
    for failing in [FileOperation::Write, FileOperation::Open] {
        let dir = Dir::new();
        let disk = Arc::new(Failing::default());
        let store = dir.open_with_hook(disk.clone()).await;
        let first: Vec<_> = (0..5).map(|sequence| noisy_block(sequence, 10_000)).collect();
        store.put(first.clone()).await.unwrap();
        disk.set(Some((failing, ENOSPC)));
        let more: Vec<_> = (5..10).map(|sequence| noisy_block(sequence, 10_000)).collect();
        let rejected = store.put(more.clone()).await.unwrap_err();
        assert_eq!(rejected.kind(), ErrorKind::NoSpace, "{rejected}");
        disk.set(None);
        assert_contains(&store, &first).await;
        // Records before the failed segment creation were synced, and remain.
        assert_eq!(store.contains(id(5)).await.unwrap(), failing == FileOperation::Open);
        store.put(vec![noisy_block(20, 10)]).await.unwrap();
        disk.set(Some((FileOperation::Write, ENOSPC)));
        assert_eq!(store.remove(vec![id(20)]).await.unwrap_err().kind(), ErrorKind::NoSpace);
        disk.set(None);
        assert!(store.contains(id(20)).await.unwrap());
        store.put(more.clone()).await.unwrap();
        close(store).await;

        dir.delete_index();
        let store = dir.open().await;
        assert_eq!((store.recovery().truncated_bytes, store.recovery().damaged_bytes), (0, 0));
        assert_contains(&store, &[first, more, vec![noisy_block(20, 10)]].concat()).await;
    }
}

#[tokio::test]
async fn enospc_at_segment_boundary_keeps_index_consistent() {
    let dir = Dir::new();
    let disk = Arc::new(Failing::default());
    let store = dir.open_with_hook(disk.clone()).await;
    let first = noisy_block(1, 30_000);
    let head_length = first.stored.len() - 30_000;
    store.put(vec![first]).await.unwrap();
    let length = || dir.last_segment().metadata().unwrap().len();
    // Leave space for exactly one tombstone after the second block.
    let left = usize::try_from(SEGMENT_BYTES - length() - 2 * RECORD_HEADER_LENGTH).unwrap();
    store.put(vec![noisy_block(2, left - head_length)]).await.unwrap();
    assert_eq!(length(), SEGMENT_BYTES - RECORD_HEADER_LENGTH);

    disk.set(Some((FileOperation::Open, ENOSPC)));
    let rejected = store.remove(vec![id(1), id(2)]).await.unwrap_err();
    assert_eq!(rejected.kind(), ErrorKind::NoSpace, "{rejected}");
    disk.set(None);
    assert_eq!(store.all_ids(None, 9).await.unwrap(), [id(2)], "the first removal is durable");
    close(store).await;
    dir.delete_index();
    let store = dir.open().await;
    assert_eq!(store.all_ids(None, 9).await.unwrap(), [id(2)]);
    store.remove(vec![id(2)]).await.unwrap();
}

#[tokio::test]
async fn write_error_makes_volume_read_only() {
    for failing in [(FileOperation::Write, EIO), (FileOperation::Sync, EIO), (FileOperation::Sync, ENOSPC)] {
        let dir = Dir::new();
        let disk = Arc::new(Failing::default());
        let store = dir.open_with_hook(disk.clone()).await;
        store.put(vec![noisy_block(1, 1000)]).await.unwrap();
        disk.set(Some(failing));
        let rejected = store.put(vec![noisy_block(2, 1000)]).await.unwrap_err();
        assert!(matches!(rejected, BlockStoreError::Unwritable { .. }) && rejected.kind() == ErrorKind::Unavailable);
        disk.set(None);
        assert!(store.put(vec![noisy_block(3, 1000)]).await.is_err());
        assert!(store.remove(vec![id(1)]).await.is_err());
        store.remove(vec![id(2), id(3)]).await.expect("removing absent blocks needs no write");
        assert_contains(&store, &[noisy_block(1, 1000)]).await;
        assert!(!store.contains(id(2)).await.unwrap());
        close(store).await;

        let store = dir.open().await;
        store.put(vec![noisy_block(2, 1000), noisy_block(3, 1000)]).await.unwrap();
        assert_contains(&store, &[1, 2, 3].map(|sequence| noisy_block(sequence, 1000))).await;
    }
}

#[tokio::test]
async fn reopen_recovers_after_disk_recovers() {
    for failing in [(FileOperation::Write, EIO), (FileOperation::Sync, EIO), (FileOperation::Open, EIO)] {
        let dir = Dir::new();
        let disk = Arc::new(Failing::default());
        let store = dir.open_with_hook(disk.clone()).await;
        store.reopen().await.expect("no-op on a healthy volume");
        // The next put needs a new segment.
        let first: Vec<_> = (0..6).map(|sequence| noisy_block(sequence, 10_000)).collect();
        store.put(first.clone()).await.unwrap();
        disk.set(Some(failing));
        let failed = store.put(vec![noisy_block(7, 10_000)]).await.unwrap_err();
        assert!(matches!(failed, BlockStoreError::Unwritable { .. }), "{failing:?}: {failed}");
        // The disk is still failing, but reopening may have nothing to write.
        let reopened = store.reopen().await;
        assert!(reopened.is_err() || failing.0 == FileOperation::Write, "{failing:?}");
        assert!(store.put(vec![noisy_block(7, 10_000)]).await.is_err() && store.check_writable().is_err());
        assert!(store.remove(vec![id(0)]).await.is_err());

        disk.set(None);
        store.reopen().await.unwrap();
        store.check_writable().unwrap();
        assert_contains(&store, &first).await;
        store.put(vec![noisy_block(7, 10_000), noisy_block(8, 10)]).await.unwrap();
        store.remove(vec![id(0)]).await.unwrap();
        let expected = [&first[1..], &[noisy_block(7, 10_000), noisy_block(8, 10)]].concat();
        assert_contains(&store, &expected).await;
        close(store).await;

        dir.delete_index();
        let store = dir.open().await;
        assert_eq!((store.recovery().truncated_bytes, store.recovery().damaged_bytes), (0, 0), "{failing:?}");
        assert_contains(&store, &expected).await;
        assert!(!store.contains(id(0)).await.unwrap());
    }
}

/// Data left only in the page cache by a failed sync must be rewritten before it is indexed.
#[tokio::test]
async fn reopen_truncates_torn_record_after_failed_sync() {
    let dir = Dir::new();
    let disk = Arc::new(Failing::default());
    let store = dir.open_with_hook(disk.clone()).await;
    store.put(vec![noisy_block(1, 10_000)]).await.unwrap();
    let length = dir.last_segment().metadata().unwrap().len();
    disk.set(Some((FileOperation::Sync, EIO)));
    store.put(vec![noisy_block(2, 10_000)]).await.unwrap_err();
    assert!(!store.contains(id(2)).await.unwrap());
    // Simulate pages that never reached the disk.
    let file = dir.files.open_update(&dir.last_segment()).unwrap();
    file.write_all_at(length + 5000, &[0; 4000]).unwrap();
    disk.set(None);
    store.reopen().await.unwrap();
    assert!(!store.contains(id(2)).await.unwrap());
    assert_eq!(dir.last_segment().metadata().unwrap().len(), length);
    store.put(vec![noisy_block(2, 10_000)]).await.unwrap();
    assert_contains(&store, &[noisy_block(1, 10_000), noisy_block(2, 10_000)]).await;
}

#[tokio::test]
async fn reopen_clears_suspect_mark_of_replaced_record() {
    let dir = Dir::new();
    let disk = Arc::new(Failing::default());
    let store = dir.open_with_hook(disk.clone()).await;
    store.put(vec![noisy_block(1, 10_000), noisy_block(2, 10_000)]).await.unwrap();
    assert!(store.mark_suspect(id(1)).await.unwrap() && store.mark_suspect(id(2)).await.unwrap());
    disk.set(Some((FileOperation::Sync, EIO)));
    store.put(vec![noisy_block(1, 10_000)]).await.unwrap_err();
    disk.set(None);
    store.reopen().await.unwrap();
    assert_eq!(store.suspect_blocks(None, 9), [id(2)]);
    close(store).await;
}

/// Without hole punching only compaction frees space, and it needs space to run.
#[tokio::test]
async fn full_disk_is_compacted_using_reserve() {
    let dir = Dir::new();
    let Some(disk) = SmallDisk::mount(&dir.path().join("disk"), 24) else {
        return testkit::skip("cannot mount a small file system");
    };
    const RESERVE: u64 = 8 << 20;
    let options =
        Options { segment_bytes: 4 * SEGMENT_BYTES, reserve_bytes: RESERVE, ..Options::new(disk.path("volume")) };
    let files = Files::with_hook(Arc::new(Failing::with(FileOperation::PunchHole, EOPNOTSUPP)));
    let store = BlockStore::open(options, context(files, testkit::tasks())).await.unwrap();
    let mut blocks = Vec::new();
    let mut rejected = None;
    while rejected.is_none() {
        let block = noisy_block(blocks.len() as u64, 50_000);
        match store.put(vec![block.clone()]).await {
            Ok(()) => blocks.push(block),
            Err(error) => rejected = Some(error),
        }
    }
    assert!(matches!(rejected, Some(BlockStoreError::NoSpace { .. })), "{rejected:?}");
    let (kept, removed): (Vec<NewBlock>, _) = blocks.into_iter().partition(|block| block.id.sequence % 4 == 0);
    store.remove(removed.iter().map(|block| block.id).collect()).await.unwrap();
    let more = noisy_block(1_000_000, 50_000);
    store.put(vec![more.clone()]).await.expect_err("removal frees no space");

    // Another writer uses half of the reserve. Compaction must leave the rest for removals.
    disk.fill_until_free(RESERVE / 2);
    let too_full = compact_once(&store).await.unwrap_err();
    assert_eq!(too_full.kind(), ErrorKind::NoSpace, "{too_full}");
    store.remove(vec![kept[0].id]).await.expect("removals still succeed");
    assert_contains(&store, &kept[1..]).await;

    disk.remove_filler();
    let before = disk.free();
    store.put(vec![more.clone()]).await.expect_err("still full");
    assert!(compact(&store).await > 10);
    assert!(disk.free() > before + 6 * (1 << 20), "{before} bytes were free, {} are", disk.free());
    assert_contains(&store, &kept[1..]).await;
    store.put(vec![more.clone()]).await.unwrap();
    assert_contains(&store, &[more]).await;
    close(store).await;
}

/// After failing to create a file, RocksDB rejects writes until it is reopened.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reopen_recovers_failed_index() {
    let dir = Dir::new();
    let store = dir.open().await;
    let index = dir.path().join("index");
    let moved = dir.path().join("away");
    let mut stored = vec![noisy_block(0, 40_000)];
    store.put(stored.clone()).await.unwrap();
    dir.files.rename(&index, &moved).unwrap();
    // Every other put starts a new segment, and some segments flush the index.
    let failed = loop {
        let block = noisy_block(stored.len() as u64, 40_000);
        match store.put(vec![block.clone()]).await {
            Ok(()) => stored.push(block),
            Err(error) => break error,
        }
        assert!(stored.len() < 1000, "the index never failed");
    };
    assert!(matches!(failed, BlockStoreError::Unwritable { .. }), "{failed}");
    assert_contains(&store, &stored).await;
    dir.files.rename(&moved, &index).unwrap();

    let reads = async {
        for _ in 0..20 {
            assert_contains(&store, &stored).await;
        }
    };
    let (reopened, ()) = futures::join!(store.reopen(), reads);
    reopened.unwrap();
    store.check_writable().unwrap();
    let more = noisy_block(5000, 40_000);
    store.put(vec![more.clone()]).await.unwrap();
    stored.push(more);
    assert_contains(&store, &stored).await;
    close(store).await;
    assert_contains(&dir.open().await, &stored).await;
}
