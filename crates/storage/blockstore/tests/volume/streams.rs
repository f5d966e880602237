//! The requests that streams, hot blocks, stamps and removals cost a disk.

use std::io;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use blockstore::volumes::{Opener, Volumes};
use blockstore::{Cache, Context, NewBlock, Options};
use futures::FutureExt as _;
use parking_lot::Mutex;
use runtime::{Clock, FileChange, FileHook, FileOperation, Files};
use tokio::sync::Notify;
use types::{BlockPart, BlockRange, Revision, VolumeId};

use crate::support::{Dir, SEGMENT_HEADER_LENGTH, close, context, flip, id, noisy_block};

/// Records operations, and can hold one back.
#[derive(Default)]
struct Disk {
    operations: Mutex<Vec<FileOperation>>,
    gate: Mutex<Option<(FileOperation, mpsc::Receiver<()>)>>,
    reached: Notify,
}

impl Disk {
    /// Returns how often an operation has run since the last call.
    fn take(&self, wanted: FileOperation) -> usize {
        self.operations.lock().drain(..).filter(|operation| *operation == wanted).count()
    }

    /// Blocks the next such operation until the result is dropped.
    fn hold(&self, operation: FileOperation) -> mpsc::SyncSender<()> {
        let (sender, receiver) = mpsc::sync_channel(0);
        *self.gate.lock() = Some((operation, receiver));
        sender
    }
}

impl FileHook for Disk {
    fn before(&self, operation: FileOperation, _: &Path) -> io::Result<()> {
        self.operations.lock().push(operation);
        let gate = self.gate.lock().take_if(|(held, _)| *held == operation);
        if let Some((_, released)) = gate {
            self.reached.notify_one();
            let _ = released.recv();
        }
        Ok(())
    }
}

/// A volume with ten long blocks, and memory to read eight ahead.
struct Filled {
    volumes: Volumes,
    volume: VolumeId,
    disk: Arc<Disk>,
    blocks: Vec<NewBlock>,
    opener: Opener,
    dir: Dir,
}

impl Filled {
    async fn new() -> Self {
        let dir = Dir::new();
        let disk = Arc::new(Disk::default());
        let context =
            Context { cache: Cache::new(256 << 20), ..context(Files::with_hook(disk.clone()), testkit::tasks()) };
        let opener =
            Opener { clock: Clock::real(), segment_bytes: 1 << 30, reserve_bytes: 0, capacity_bytes: None, context };
        let volumes = opener.create(&[dir.path().to_owned()]).await.unwrap();
        let volume = volumes.ids()[0];
        let blocks: Vec<_> = (0..10).map(|sequence| noisy_block(sequence, 300_000)).collect();
        volumes.put(volume, blocks.clone()).await.unwrap();
        disk.take(FileOperation::Read);
        Self { volumes, volume, disk, blocks, opener, dir }
    }

    /// Announces and reads the first blocks, and returns the number of requests to the disk.
    async fn stream(&self, count: usize) -> usize {
        self.volumes.read_ahead(self.volume, &Vec::from_iter((0..count as u64).map(id)));
        for block in self.blocks[..count].iter().rev() {
            assert!(self.volumes.get(block.id).await.unwrap().unwrap().stored == block.stored);
        }
        self.disk.take(FileOperation::Read)
    }

    fn damage_first_block(&self) {
        flip(&self.dir.files, &self.dir.last_segment(), SEGMENT_HEADER_LENGTH + 10_000);
    }
}

#[tokio::test]
async fn announced_blocks_share_a_request_as_far_as_memory_allows() {
    let filled = Filled::new().await;
    assert_eq!(filled.stream(10).await, 1 + 2);
    filled.volumes.close().await;
}

#[tokio::test]
async fn block_that_is_kept_counts_with_the_buffer_of_its_request() {
    let filled = Filled::new().await;
    let blocks = (10..19).map(|sequence| noisy_block(sequence, 3 << 20)).collect();
    filled.volumes.put(filled.volume, blocks).await.unwrap();
    filled.disk.take(FileOperation::Read);
    let mut kept = Vec::new();
    let mut requests = Vec::new();
    for first in [10, 13, 16] {
        let ids = [first, first + 1, first + 2].map(id);
        filled.volumes.read_ahead(filled.volume, &ids);
        kept.push(filled.volumes.get(ids[0]).await.unwrap().unwrap());
        for id in &ids[1..] {
            filled.volumes.get(*id).await.unwrap().unwrap();
        }
        requests.push(filled.disk.take(FileOperation::Read));
    }
    // Two blocks of 3 MiB hold 20 of the 32 MiB, which leaves too little for another request.
    assert_eq!(requests, [1, 1, 3]);
    drop(kept);
    assert_eq!(filled.stream(8).await, 1);
    filled.volumes.close().await;
}

#[tokio::test]
async fn read_ahead_leaves_damage_to_the_ordinary_read() {
    let filled = Filled::new().await;
    filled.damage_first_block();
    filled.volumes.read_ahead(filled.volume, &[id(0), id(1), id(99)]);
    assert!(filled.volumes.get(id(0)).await.is_err());
    assert!(filled.volumes.get(id(1)).await.unwrap().is_some());
    assert!(filled.volumes.get(id(99)).await.unwrap().is_none());
    filled.volumes.close().await;
}

#[tokio::test]
async fn hot_block_is_cached_until_it_is_damaged_or_removed() {
    let filled = Filled::new().await;
    assert_eq!([filled.stream(4).await, filled.stream(4).await, filled.stream(4).await], [1, 1, 0]);
    filled.damage_first_block();
    assert_eq!(filled.volumes.scrub(filled.volume, None, 10).await.unwrap().bad.len(), 1);
    filled.volumes.remove_from_volume(filled.volume, &[id(1)]).await.unwrap();
    assert!(filled.volumes.get(id(0)).await.is_err());
    assert!(filled.volumes.get(id(1)).await.unwrap().is_none());
    filled.volumes.close().await;
}

#[tokio::test]
async fn repair_checks_a_hot_block_on_the_disk() {
    let filled = Filled::new().await;
    assert_eq!([filled.stream(4).await, filled.stream(4).await], [1, 1]);
    filled.damage_first_block();
    assert!(filled.volumes.get_from_volume(filled.volume, id(0)).await.is_err());
    filled.volumes.close().await;
}

#[tokio::test]
async fn outdated_page_between_two_records_is_not_damage() {
    let filled = Filled::new().await;
    let segment = filled.dir.last_segment();
    let digest = filled.blocks[1].digest.0;
    let header = filled.dir.files.read(&segment).unwrap().windows(32).position(|bytes| bytes == digest).unwrap();
    for block in &filled.blocks[..2] {
        flip(&filled.dir.files, &segment, header as u64);
        assert!(filled.volumes.get(block.id).await.unwrap().unwrap().stored == block.stored);
    }
    filled.volumes.close().await;
}

#[tokio::test]
async fn abandoned_read_ahead_gives_way() {
    let filled = Filled::new().await;
    filled.volumes.read_ahead(filled.volume, &Vec::from_iter((100..108).map(id)));
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(6)).await;
    tokio::time::resume();
    assert_eq!(filled.stream(8).await, 1);
    filled.volumes.close().await;
}

#[tokio::test]
async fn short_read_of_a_known_block_is_one_request() {
    let filled = Filled::new().await;
    let part = BlockPart { id: id(3), range: Some(BlockRange { offset: 200_000, length: 4096 }) };
    let found = filled.volumes.get(part).await.unwrap().unwrap();
    assert_eq!(found.stored, block::excerpt(&filled.blocks[3].stored, 200_000, 4096).unwrap());
    assert_eq!(filled.disk.take(FileOperation::Read), 1);
    filled.volumes.close().await;
}

#[tokio::test]
async fn stamps_alternate_in_place_so_that_a_torn_one_leaves_the_last() {
    let Filled { volumes, volume, disk, opener, dir, .. } = Filled::new().await;
    for revision in 1..=4 {
        volumes.record_revision(volume, Revision(revision)).await.unwrap();
    }
    assert_eq!(disk.take(FileOperation::Rename), 1);
    volumes.close().await;
    drop(volumes);
    for (torn, left) in [(24, 4), (4096 + 24, 3)] {
        flip(&dir.files, &dir.path().join("revision"), torn);
        let volumes = opener.open(&[dir.path().to_owned()], &[volume]).await.unwrap();
        assert_eq!(volumes.recorded_revision(volume).unwrap(), Revision(left));
        volumes.close().await;
        flip(&dir.files, &dir.path().join("revision"), torn);
    }
}

#[tokio::test]
async fn puts_do_not_wait_for_holes_which_outlast_their_caller() {
    let Filled { volumes, volume, disk, dir: _dir, .. } = Filled::new().await;
    let held = disk.hold(FileOperation::PunchHole);
    assert!(volumes.remove(vec![id(1), id(2)]).now_or_never().is_none());
    disk.reached.notified().await;
    volumes.put(volume, vec![noisy_block(1, 300_000)]).await.unwrap();
    drop(held);
    volumes.reopen(volume).await.unwrap();
    assert_eq!(disk.take(FileOperation::PunchHole), 2);
    assert!(volumes.get(id(1)).await.unwrap().is_some());
    volumes.close().await;
}

#[tokio::test]
async fn puts_that_arrive_during_a_batch_join_it_in_order() {
    let dir = Dir::new();
    let disk = Arc::new(Disk::default());
    let store = dir.open_with_hook(disk.clone()).await;
    disk.take(FileOperation::Sync);
    let held = disk.hold(FileOperation::FreeSpace);
    let queue = |sequence| assert!(store.put(vec![noisy_block(sequence, 100)]).now_or_never().is_none());
    queue(1);
    disk.reached.notified().await;
    queue(3);
    queue(2);
    drop(held);
    close(store).await;
    assert_eq!(disk.take(FileOperation::Sync), 1);
    let segment = dir.files.read(&dir.last_segment()).unwrap();
    let digests = [1, 2, 3].map(|sequence| noisy_block(sequence, 100).digest.0);
    assert!(digests.map(|digest| segment.windows(32).position(|bytes| bytes == digest).unwrap()).is_sorted());
}

/// Records the offset at which each write to a segment ends.
#[derive(Default)]
struct WriteEnds(Mutex<Vec<u64>>);

impl FileHook for WriteEnds {
    fn before(&self, _: FileOperation, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn after(&self, change: FileChange<'_>) {
        if let FileChange::Wrote { path, offset, bytes } = change
            && path.extension().is_some_and(|extension| extension == "segment")
        {
            self.0.lock().push(offset + bytes.len() as u64);
        }
    }
}

#[tokio::test]
async fn long_batch_is_written_in_whole_pages_across_its_records() {
    let dir = Dir::new();
    let ends = Arc::new(WriteEnds::default());
    let options = Options { segment_bytes: 1 << 30, ..dir.options() };
    let store = dir.open_with(options, Files::with_hook(ends.clone())).await.unwrap();
    let blocks: Vec<_> = (0..3).map(|sequence| noisy_block(sequence, 3_000_001)).collect();
    store.put(blocks.clone()).await.unwrap();
    close(store).await;
    let length = dir.files.read(&dir.last_segment()).unwrap().len() as u64;
    assert_eq!(*ends.0.lock(), [SEGMENT_HEADER_LENGTH, 4 << 20, 8 << 20, length]);

    // Rebuilding the index parses every record.
    dir.delete_index();
    let store = dir.open().await;
    for block in blocks {
        assert!(store.get(block.id).await.unwrap().unwrap().stored == block.stored);
    }
    close(store).await;
}
