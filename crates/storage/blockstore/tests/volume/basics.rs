use blockstore::{BlockStore, BlockStoreError, FoundVolume, NewBlock, Options, Recovery};
use runtime::{Files, LockError};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;
use testkit::noise;
use types::{Digest, ErrorKind, PgId, VolumeId};

use crate::support::{Dir, assert_contains, block_of, close, context, id, noisy_block, read_range};

#[tokio::test]
async fn blocks_survive_reopen() {
    let dir = Dir::new();
    let store = dir.open().await;
    let blocks: Vec<_> = (0..20).map(|sequence| noisy_block(sequence, 20_000)).collect();
    store.put(blocks.clone()).await.unwrap();
    assert_contains(&store, &blocks).await;
    let volume = store.volume();
    close(store).await;
    assert!(dir.segments().len() > 5);

    let store = dir.open().await;
    assert_eq!(store.volume(), volume);
    assert_eq!(store.recovery(), &Recovery::default());
    assert_contains(&store, &blocks).await;
    assert_eq!(store.get(id(99)).await.unwrap(), None);
    assert!(store.contains(id(7)).await.unwrap() && !store.contains(id(99)).await.unwrap());
}

#[tokio::test]
async fn block_may_exceed_segment_size() {
    let dir = Dir::new();
    let store = dir.open().await;
    let blocks = [noisy_block(1, 1 << 20), noisy_block(2, 10), noisy_block(3, 4 << 20)];
    store.put(blocks.to_vec()).await.unwrap();
    assert_contains(&store, &blocks).await;
}

/// A block ID has one digest (docs/protocols/storage-data.md#group-versions).
#[tokio::test]
async fn put_is_idempotent_and_rejects_digest_mismatch() {
    let dir = Dir::new();
    let store = dir.open().await;
    let block = block_of(1, b"one");
    let other = block_of(1, b"other");
    store.put(vec![block.clone(), block.clone()]).await.unwrap();
    store.put(vec![block.clone()]).await.unwrap();
    assert_eq!(store.usage().await.unwrap().blocks, 1);
    assert_eq!(store.usage().await.unwrap().dead_bytes, 0);

    let rejected = store.put(vec![block_of(2, b"two"), other]).await.unwrap_err();
    assert!(matches!(rejected, BlockStoreError::DigestMismatch { .. }) && rejected.kind() == ErrorKind::Conflict);
    let rejected = store.put(vec![block_of(3, b"three"), block_of(3, b"another three")]).await.unwrap_err();
    assert_eq!(rejected.kind(), ErrorKind::Conflict);
    assert!(!store.contains(id(2)).await.unwrap() && !store.contains(id(3)).await.unwrap());
    assert_contains(&store, &[block]).await;
}

#[tokio::test]
async fn put_to_another_group_cannot_replace_a_block_with_other_content() {
    let dir = Dir::new();
    let store = dir.open().await;
    let block = block_of(1, b"one");
    store.put(vec![block.clone()]).await.unwrap();
    let forged = NewBlock { pg: PgId(2), digest: block.digest, ..block_of(1, b"other") };
    assert!(matches!(store.put(vec![forged]).await, Err(BlockStoreError::BadBlock { .. })));
    assert_contains(&store, &[block]).await;
}

#[tokio::test]
async fn put_rejects_invalid_block() {
    let dir = Dir::new();
    let store = dir.open().await;
    let mut bad = block_of(1, b"bytes").stored.to_vec();
    *bad.last_mut().unwrap() ^= 1;
    let block = NewBlock { id: id(1), pg: PgId(1), digest: Digest::default(), stored: bad.into() };
    let rejected = store.put(vec![block]).await.unwrap_err();
    assert!(matches!(rejected, BlockStoreError::BadBlock { .. }) && rejected.kind() == ErrorKind::Corrupt);
    assert!(!store.contains(id(1)).await.unwrap());
}

#[tokio::test]
async fn lists_placement_group_in_pages() {
    let dir = Dir::new();
    let store = dir.open().await;
    let of_group = |sequence: u64| NewBlock { pg: PgId((sequence % 2) as u32), ..block_of(sequence, b"same") };
    store.put((0..10).map(of_group).collect()).await.unwrap();
    let first = store.ids(PgId(1), None, 3).await.unwrap();
    assert_eq!(first, [1, 3, 5].map(id));
    assert_eq!(store.ids(PgId(1), first.last().copied(), 3).await.unwrap(), [7, 9].map(id));
    assert_eq!(store.ids(PgId(0), None, 99).await.unwrap(), [0, 2, 4, 6, 8].map(id));
    assert!(store.ids(PgId(2), None, 99).await.unwrap().is_empty());
}

#[tokio::test]
async fn put_moves_block_to_new_placement_group() {
    let dir = Dir::new();
    let store = dir.open().await;
    let block = noisy_block(1, 20_000);
    store.put(vec![block.clone()]).await.unwrap();
    let moved = NewBlock { pg: PgId(2), ..block };
    store.put(vec![moved.clone()]).await.unwrap();
    close(store).await;
    assert!(bytes_on_disk(&dir) < 32_000);
    for lose in [|_: &Dir| (), Dir::delete_index] {
        lose(&dir);
        let store = dir.open().await;
        assert_eq!(store.ids(PgId(2), None, 9).await.unwrap(), [id(1)]);
        assert!(store.ids(PgId(1), None, 9).await.unwrap().is_empty());
        assert_eq!(store.usage().await.unwrap().blocks, 1);
        assert_contains(&store, std::slice::from_ref(&moved)).await;
        close(store).await;
    }
}

#[tokio::test]
async fn range_reads_return_slices_and_reject_out_of_bounds() {
    let dir = Dir::new();
    let store = dir.open().await;
    let plain = [noise(1, 100_000), vec![0; 100_000]].concat();
    store.put(vec![block_of(1, &plain)]).await.unwrap();
    for (offset, length) in [(0, 10), (65_530, 12), (99_000, 101_000), (0, 200_000), (200_000, 0)] {
        let range = read_range(&store, id(1), offset, length).await.unwrap().unwrap();
        assert_eq!(range, plain[offset as usize..(offset + length) as usize]);
    }
    let rejected = read_range(&store, id(1), 199_999, 2).await.unwrap_err();
    assert_eq!(rejected.kind(), ErrorKind::InvalidRequest);
    assert!(store.contains(id(1)).await.unwrap());
    assert_eq!(read_range(&store, id(2), 0, 1).await.unwrap(), None);
}

#[tokio::test]
async fn removal_is_durable_and_reclaims_space() {
    let dir = Dir::new();
    let store = dir.open().await;
    let blocks: Vec<_> = (0..6).map(|sequence| noisy_block(sequence, 50_000)).collect();
    store.put(blocks.clone()).await.unwrap();
    let before = bytes_on_disk(&dir);
    store.remove(vec![id(1), id(3), id(99)]).await.unwrap();
    assert!(bytes_on_disk(&dir) + 80_000 < before);
    let usage = store.usage().await.unwrap();
    assert_eq!(usage.blocks, 4);
    assert!(usage.dead_bytes > 100_000 && usage.live_bytes > 200_000);
    close(store).await;

    dir.delete_index();
    let store = dir.open().await;
    assert_eq!(store.ids(PgId(1), None, 9).await.unwrap(), [0, 2, 4, 5].map(id));
    assert_eq!(store.get(id(1)).await.unwrap(), None);
    assert_contains(&store, &[blocks[0].clone(), blocks[2].clone()]).await;
    store.put(vec![blocks[1].clone()]).await.unwrap();
    close(store).await;
    dir.delete_index();
    assert_contains(&dir.open().await, &blocks[..3]).await;
}

fn bytes_on_disk(dir: &Dir) -> u64 {
    dir.segments().iter().map(|path| path.metadata().unwrap().blocks() * 512).sum()
}

#[tokio::test]
async fn usage_counts_live_blocks() {
    let dir = Dir::new();
    let store = dir.open().await;
    assert_eq!(store.usage().await.unwrap().blocks, 0);
    let blocks = [noisy_block(1, 1000), noisy_block(2, 2000)];
    store.put(blocks.to_vec()).await.unwrap();
    let usage = store.usage().await.unwrap();
    let records = blocks.iter().map(|block| (88 + block.stored.len() as u64).next_multiple_of(8)).sum::<u64>();
    assert_eq!((usage.blocks, usage.live_bytes, usage.dead_bytes, usage.segments), (2, records, 0, 1));
    assert!(usage.free_bytes <= usage.capacity_bytes);
    close(store).await;
    dir.delete_index();
    assert_eq!(dir.open().await.usage().await.unwrap().live_bytes, records);
}

#[tokio::test]
async fn volume_is_locked_while_open() {
    let dir = Dir::new();
    let store = dir.open().await;
    let second = dir.open_with(dir.options(), Files::real()).await.unwrap_err();
    assert!(matches!(second, BlockStoreError::Lock(LockError::Held { .. })), "{second}");
    close(store).await;
    close(dir.open().await).await;
}

/// Volumes are identified by UUID (docs/protocols/storage-cluster.md#node-identity).
#[tokio::test]
async fn open_rejects_unexpected_volume() {
    let dir = Dir::new();
    let volume = close_and_get_id(dir.open().await).await;
    let expecting = |expected| Options { expected: Some(expected), ..dir.options() };
    let other = "00000000-0000-4000-8000-000000000000".parse().unwrap();
    let rejected = dir.open_with(expecting(other), Files::real()).await.unwrap_err();
    assert!(matches!(rejected, BlockStoreError::VolumeMismatch { .. }), "{rejected}");
    close(dir.open_with(expecting(volume), Files::real()).await.unwrap()).await;

    dir.files.remove(&dir.path().join("volume")).unwrap();
    let rejected = dir.open_with(dir.options(), Files::real()).await.unwrap_err();
    assert!(matches!(rejected, BlockStoreError::NoIdentity { .. }), "{rejected}");
}

/// The mount point of an unmounted disk must stay empty.
#[tokio::test]
async fn open_creates_nothing_if_expected_volume_is_missing() {
    let dir = Dir::new();
    let expected = Some("00000000-0000-4000-8000-000000000000".parse().unwrap());
    let absent = dir.path().join("absent");
    for path in [dir.path(), &absent] {
        let options = Options { expected, dir: path.to_owned(), ..dir.options() };
        let rejected = dir.open_with(options, Files::real()).await.unwrap_err();
        assert!(matches!(rejected, BlockStoreError::VolumeMismatch { found: FoundVolume::Nothing, .. }), "{rejected}");
        assert!(rejected.is_disk_fault());
        assert!(dir.files.list(dir.path()).unwrap().is_empty());
    }
}

async fn close_and_get_id(store: BlockStore) -> VolumeId {
    let volume = store.volume();
    close(store).await;
    volume
}

#[tokio::test]
async fn shutdown_closes_volume() {
    let dir = Dir::new();
    let tasks = testkit::tasks();
    let store = BlockStore::open(dir.options(), context(Files::real(), tasks.clone())).await.unwrap();
    store.put(vec![block_of(1, b"one")]).await.unwrap();
    assert_eq!(tasks.close(Duration::from_secs(10)).await, Ok(()));
    let rejected = store.put(vec![block_of(2, b"two")]).await.unwrap_err();
    assert_eq!(rejected.kind(), ErrorKind::Unavailable);
    assert!(store.contains(id(1)).await.unwrap());
}

#[tokio::test]
async fn shutdown_interrupts_index_rebuild() {
    let dir = Dir::new();
    let store = dir.open().await;
    let block = block_of(1, b"one");
    store.put(vec![block.clone()]).await.unwrap();
    close(store).await;
    dir.delete_index();

    let tasks = testkit::tasks();
    tasks.shutdown().cancel();
    let stopped = BlockStore::open(dir.options(), context(Files::real(), tasks)).await.unwrap_err();
    assert!(matches!(stopped, BlockStoreError::Closed { .. }), "{stopped}");
    assert_contains(&dir.open().await, &[block]).await;
}

/// Records the writes of at least 1 MiB, and whether direct I/O could take each.
#[derive(Default)]
struct LargeWrites(parking_lot::Mutex<Vec<bool>>);

impl runtime::FileHook for LargeWrites {
    fn before(&self, _: runtime::FileOperation, _: &std::path::Path) -> std::io::Result<()> {
        Ok(())
    }

    fn after(&self, change: runtime::FileChange<'_>) {
        if let runtime::FileChange::Wrote { offset, bytes, .. } = change
            && bytes.len() >= 1 << 20
        {
            let distance = offset.wrapping_sub(bytes.as_ptr().addr() as u64);
            self.0.lock().push(distance.is_multiple_of(runtime::File::PAGE_LENGTH as u64));
        }
    }
}

#[tokio::test]
async fn large_puts_are_aligned_for_direct_io() {
    let dir = tempfile::tempdir().unwrap();
    let writes = std::sync::Arc::new(LargeWrites::default());
    let options = Options { reserve_bytes: 0, ..Options::new(dir.path()) };
    let store =
        BlockStore::open(options.clone(), context(Files::with_hook(writes.clone()), testkit::tasks())).await.unwrap();
    let lengths = [1001, (4 << 20) - 9000, 4 << 20, 77, 1_234_567];
    let blocks: Vec<_> = (0..).zip(lengths).map(|(sequence, length)| noisy_block(sequence, length)).collect();
    for put in [&blocks[..1], &blocks[1..4], &blocks[4..]] {
        store.put(put.to_vec()).await.unwrap();
    }
    // The second put fills the write buffer twice.
    assert_eq!(*writes.0.lock(), [true, true, true]);
    assert_contains(&store, &blocks).await;
    close(store).await;
    assert_contains(&BlockStore::open(options, context(Files::real(), testkit::tasks())).await.unwrap(), &blocks).await;
}
