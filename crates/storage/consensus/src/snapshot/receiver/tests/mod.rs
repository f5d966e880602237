mod installing;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft::storage::RaftStateMachine;
use runtime::{FileHook, FileOperation, Seed};
use tempfile::TempDir;
use testkit::SmallDisk;
use types::{Batch, Change, Content, Create, FileKind, Lin, Name, NewInode, Operation, Request, Timestamp};

use super::*;
use crate::apply::StateMachine;
use crate::metrics::Metrics;
use crate::raft::position::{self, Position};
use crate::snapshot::{SnapshotCache, bare};

/// A node with a state store.
struct Side {
    store: StateStore,
    dir: TempDir,
    entries: u64,
}

impl Side {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = StateStore::open(&Files::real(), &dir.path().join("state")).unwrap();
        Self { store, dir, entries: 0 }
    }

    /// Creates `files` small files and flushes, which adds an SST.
    fn fill(&mut self, seed: &Seed, files: u64) {
        self.entries += 1;
        let requests = (0..files).map(|number| create(&format!("{} {number}", self.entries), seed)).collect();
        let batch = Some(Batch { proposed_at: Timestamp { seconds: 1, nanoseconds: 0 }, requests });
        let position = position::encode(&Position { term: 1, leader: 1, index: self.entries }).into();
        let entry = namespace::Entry { index: self.entries, position, membership: None, batch };
        let results = self.store.current().apply(&[entry]).unwrap();
        assert!(results.iter().flatten().all(Result::is_ok), "{results:?}");
        self.store.flush().unwrap();
    }

    fn digest(&self) -> [u8; 32] {
        self.store.view().unwrap().dump_digest().unwrap()
    }

    fn receiver(&self) -> SnapshotReceiver {
        SnapshotReceiver::new(Files::real(), self.store.clone(), Clock::real(), 0)
    }

    fn restart(self) -> Self {
        let Self { store, dir, entries } = self;
        drop(store);
        let store = StateStore::open(&Files::real(), &dir.path().join("state")).unwrap();
        Self { store, dir, entries }
    }

    fn parts(&self) -> Vec<PathBuf> {
        let files = Files::real();
        let dir = self.store.parts_dir();
        if !files.exists(&dir).unwrap() {
            return Vec::new();
        }
        files.list(&dir).unwrap().into_iter().map(|entry| entry.path).collect()
    }
}

/// A file can be damaged after the leader has verified it.
#[test]
fn snapshot_with_a_damaged_table_is_discarded() {
    let mut leader = Side::new();
    leader.fill(&testkit::seed(), 3);
    let snapshot = leader.store.checkpoint().unwrap();
    let files = Files::real();
    let is_table = |path: &PathBuf| path.extension().is_some_and(|kind| kind == "sst");
    let table = files.list(&snapshot.dir).unwrap().into_iter().map(|entry| entry.path).rfind(is_table).unwrap();
    let flipped = files.read(&table).unwrap()[10] ^ 1;
    files.open_update(&table).unwrap().write_all_at(10, &[flipped]).unwrap();

    let follower = Side::new();
    let receiver = follower.receiver();
    assert!(bare::send(&snapshot, &receiver, 1 << 20, u64::MAX).unwrap().1.is_some(), "the digests match");
    assert!(receiver.finish_verified(1).unwrap_err().damage().is_some());
    assert!(receiver.finish(1).unwrap().is_none());
    assert_eq!(follower.store.damage(), None);
}

fn create(name: &str, seed: &Seed) -> Request {
    let mut bytes = vec![0; 2048];
    seed.fill(&mut bytes);
    let size = bytes.len() as u64;
    let content = Content::Inline(bytes.into());
    let inode = NewInode { size, content, ..NewInode::new(FileKind::File, 0o644) };
    let name = Name::new(name.to_owned()).unwrap();
    let create = Create::new(Lin::ROOT, name, inode);
    Request { key: None, author: None, operation: Operation::Change(Change::Create(create)) }
}

/// See [`bare::send`].
fn send(
    snapshot: &Checkpoint,
    to: &SnapshotReceiver,
    chunk_bytes: u64,
    bytes_max: u64,
) -> (u64, Option<Arc<Checkpoint>>) {
    bare::send(snapshot, to, chunk_bytes, bytes_max).unwrap()
}

fn damage(path: &Path, at: u64) {
    let file = Files::real().open_update(path).unwrap();
    let byte = file.read_exact_at(at, 1).unwrap()[0];
    file.write_all_at(at, &[byte ^ 16]).unwrap();
}

#[test]
fn interrupted_transfer_resumes_across_restarts() {
    let mut leader = Side::new();
    let random = Seed::fixed(1);
    (0..3).for_each(|_| leader.fill(&random, 100));
    let snapshot = leader.store.checkpoint().unwrap();
    let total = snapshot.manifest().unwrap().length();
    for random in testkit::seeds(4) {
        let mut follower = Side::new();
        let mut rest = total;
        for _ in 0..1 + random.below(3) {
            let limit = random.below(rest);
            let (sent, received) = send(&snapshot, &follower.receiver(), 1 + random.below(50_000), limit);
            assert_eq!((sent, received.is_none()), (limit, true));
            rest -= sent;
            if random.below(2) == 0 {
                follower = follower.restart();
            }
        }
        let (sent, received) = send(&snapshot, &follower.receiver(), 50_000, u64::MAX);
        assert_eq!(sent, rest, "nothing is sent twice");
        follower.store.install(received.unwrap()).unwrap();
        assert_eq!(follower.digest(), leader.digest());
        assert!(follower.parts().is_empty());
    }
}

#[test]
fn only_corrupt_part_is_resent() {
    let mut leader = Side::new();
    let random = Seed::fixed(2);
    (0..2).for_each(|_| leader.fill(&random, 100));
    let snapshot = leader.store.checkpoint().unwrap();
    let manifest = snapshot.manifest().unwrap().clone();
    let largest = manifest.files.iter().max_by_key(|file| file.length).unwrap();
    // Send all but the last bytes, as if interrupted by a crash.
    let follower = Side::new();
    send(&snapshot, &follower.receiver(), 10_000, manifest.length() - 10);
    let part = part_names(std::slice::from_ref(largest)).remove(0);
    let part = follower.store.parts_dir().join(part);
    damage(&part, 5);

    let follower = follower.restart();
    let receiver = follower.receiver();
    let (sent, received) = send(&snapshot, &receiver, 10_000, u64::MAX);
    assert_eq!((sent, received.is_none()), (10, true), "corruption is detected when the file completes");
    let (sent, received) = send(&snapshot, &receiver, 10_000, u64::MAX);
    assert_eq!(sent, largest.length);
    follower.store.install(received.unwrap()).unwrap();
    assert_eq!(follower.digest(), leader.digest());
}

#[test]
fn oversized_part_is_discarded() {
    let mut leader = Side::new();
    leader.fill(&Seed::fixed(3), 50);
    let snapshot = leader.store.checkpoint().unwrap();
    let total = snapshot.manifest().unwrap().length();
    let follower = Side::new();
    send(&snapshot, &follower.receiver(), 1 << 20, total - 1);
    let longest = follower
        .parts()
        .into_iter()
        .max_by_key(|part| Files::real().open_read(part).and_then(|file| file.len()).unwrap())
        .unwrap();
    let file = Files::real().open_update(&longest).unwrap();
    let length = file.len().unwrap();
    file.write_all_at(length, b"more").unwrap();
    let (sent, received) = send(&snapshot, &follower.receiver(), 1 << 20, u64::MAX);
    assert!(sent >= length && received.is_some(), "{sent} of {length}");
}

#[test]
fn later_snapshot_reuses_parts_and_removes_obsolete_ones() {
    let mut leader = Side::new();
    let random = Seed::fixed(4);
    // Stay below four SSTs per column family, at which RocksDB would compact.
    (0..2).for_each(|_| leader.fill(&random, 200));
    let earlier = leader.store.checkpoint().unwrap();
    let total = earlier.manifest().unwrap().length();
    let follower = Side::new();
    let receiver = follower.receiver();
    let (_, incomplete) = send(&earlier, &receiver, 10_000, total - 1);
    assert!(incomplete.is_none());

    leader.fill(&random, 1);
    let later = leader.store.checkpoint().unwrap();
    let entries = &later.manifest().unwrap().files;
    let known: BTreeSet<_> = earlier.manifest().unwrap().files.iter().map(|file| file.digest).collect();
    let new: u64 = entries.iter().filter(|file| !known.contains(&file.digest)).map(|file| file.length).sum();
    assert!(new < total / 2, "{new} of {total}: the large files stay the same");
    let (sent, incomplete) = send(&later, &receiver, 10_000, 0);
    assert!(sent == 0 && incomplete.is_none());
    assert_eq!(follower.parts().len(), entries.len(), "obsolete parts are removed");
    let (sent, received) = send(&later, &receiver, 10_000, u64::MAX);
    assert!(sent <= new + 1, "{sent} bytes, and {new} of them new");
    follower.store.install(received.unwrap()).unwrap();
    assert_eq!(follower.digest(), leader.digest());
}

/// The install request may be cancelled before it reaches the core.
#[test]
fn complete_snapshot_is_kept_until_installed() {
    let mut leader = Side::new();
    let random = Seed::fixed(12);
    leader.fill(&random, 200);
    let snapshot = leader.store.checkpoint().unwrap();
    let manifest = snapshot.manifest().unwrap().clone();
    let follower = Side::new();
    let receiver = follower.receiver();
    let (_, received) = send(&snapshot, &receiver, 50_000, u64::MAX);
    drop(received.unwrap());
    let (_, have) = receiver.offer(manifest.clone()).unwrap();
    assert!(have.iter().eq(manifest.files.iter().map(|file| &file.length)), "{have:?}");

    leader.fill(&random, 1);
    let later = leader.store.checkpoint().unwrap();
    let files = &later.manifest().unwrap().files;
    let known: BTreeSet<_> = part_names(&manifest.files).into_iter().collect();
    let new = part_names(files).into_iter().zip(files).filter(|(name, _)| !known.contains(name));
    let new: u64 = new.map(|(_, file)| file.length).sum();
    let (sent, received) = send(&later, &receiver, 50_000, u64::MAX);
    assert!(sent == new && new < manifest.length() / 2, "{sent} bytes, and {new} of them new");
    follower.store.install(received.unwrap()).unwrap();
    assert_eq!(follower.digest(), leader.digest());
    let (_, have) = receiver.offer(later.manifest().unwrap().clone()).unwrap();
    assert!(have.iter().all(|have| *have == 0), "the files now belong to the store: {have:?}");
}

/// Records which files are read.
#[derive(Default)]
struct ReadRecorder(Mutex<BTreeSet<PathBuf>>);

impl FileHook for ReadRecorder {
    fn before(&self, operation: FileOperation, path: &Path) -> std::io::Result<()> {
        if operation == FileOperation::Read {
            self.0.lock().insert(path.to_owned());
        }
        Ok(())
    }
}

#[test]
fn inherited_digests_avoid_rereading_ssts() {
    let dir = tempfile::tempdir().unwrap();
    let reads = Arc::new(ReadRecorder::default());
    let files = Files::with_hook(Arc::clone(&reads) as Arc<dyn FileHook>);
    let store = StateStore::open(&files, &dir.path().join("state")).unwrap();
    let mut leader = Side { store, dir, entries: 0 };
    leader.fill(&Seed::fixed(11), 100);
    let mut snapshots = [(); 3].map(|()| leader.store.checkpoint().unwrap());
    let tables = |snapshot: &Checkpoint| {
        let files = snapshot.manifest().unwrap().files.clone();
        files.into_iter().filter(|file| file.name.ends_with(".sst")).collect::<Vec<_>>()
    };
    let expected = tables(&snapshots[0]);
    let read = std::mem::take(&mut *reads.0.lock());
    assert!(read.iter().any(|path| path.extension().is_some_and(|kind| kind == "sst")), "{read:?}");

    // The second checkpoint never computes a manifest.
    let [first, second, third] = &mut snapshots;
    second.inherit_digests(first);
    third.inherit_digests(second);
    assert_eq!(tables(&snapshots[2]), expected);
    let read = reads.0.lock();
    assert!(!read.iter().any(|path| path.extension().is_some_and(|kind| kind == "sst")), "{read:?}");
}

/// Simulates one transient misread of an SST.
#[tokio::test]
async fn rejected_digest_is_recomputed() {
    let mut leader = Side::new();
    let follower = Side::new();
    leader.fill(&Seed::fixed(13), 100);
    let cache = SnapshotCache::new(Clock::real());
    let metrics = Metrics::new(&runtime::Metrics::new());
    let machine = StateMachine::new(leader.store.clone(), cache, Clock::real(), metrics);
    let mut machine = machine.unwrap();
    let snapshot = machine.get_current_snapshot().await.unwrap().unwrap().snapshot;
    let files = Files::real().list(&snapshot.dir).unwrap();
    let table = files.into_iter().map(|file| file.path).find(|path| path.extension().is_some_and(|kind| kind == "sst"));
    let table = table.unwrap();
    damage(&table, 100);
    snapshot.manifest().unwrap();
    // Undo the bit flip.
    damage(&table, 100);
    // A later checkpoint inherits the wrong digest.
    drop(machine.get_snapshot_builder().await);
    let (_, received) = send(&snapshot, &follower.receiver(), 50_000, u64::MAX);
    assert!(received.is_none(), "the digest must not match");

    let snapshot = machine.get_current_snapshot().await.unwrap().unwrap().snapshot;
    let (_, received) = send(&snapshot, &follower.receiver(), 50_000, u64::MAX);
    follower.store.install(received.unwrap()).unwrap();
    assert_eq!(follower.digest(), leader.digest());
}

#[tokio::test(start_paused = true)]
async fn idle_parts_are_removed() {
    let mut leader = Side::new();
    leader.fill(&Seed::fixed(5), 10);
    let snapshot = leader.store.checkpoint().unwrap();
    let follower = Side::new();
    send(&snapshot, &follower.receiver(), 1000, 5000);
    let follower = follower.restart();
    let receiver = follower.receiver();
    Clock::real().sleep(IDLE).await;
    receiver.drop_idle();
    assert!(!follower.parts().is_empty());
    send(&snapshot, &receiver, 1000, 5000);
    Clock::real().sleep(IDLE).await;
    receiver.drop_idle();
    assert!(!follower.parts().is_empty(), "activity resets the timeout");
    Clock::real().sleep(Duration::from_secs(1)).await;
    receiver.drop_idle();
    assert!(follower.parts().is_empty());
    let (_, received) = send(&snapshot, &receiver, 1000, u64::MAX);
    assert!(received.is_some(), "the transfer restarts");
}

/// The log and other writers share the disk.
#[test]
fn full_disk_aborts_transfer_and_frees_parts() {
    const RESERVE: u64 = 4 << 20;
    let mut leader = Side::new();
    let random = Seed::fixed(7);
    (0..3).for_each(|_| leader.fill(&random, 1000));
    let snapshot = leader.store.checkpoint().unwrap();
    let manifest = snapshot.manifest().unwrap().clone();
    let place = tempfile::tempdir().unwrap();
    let Some(disk) = SmallDisk::mount(&place.path().join("disk"), 96) else {
        return testkit::skip("cannot mount a small file system on this machine");
    };
    let store = StateStore::open(&Files::real(), &disk.path("state")).unwrap();
    let receiver = SnapshotReceiver::new(Files::real(), store.clone(), Clock::real(), RESERVE);
    disk.fill_until_free(RESERVE + manifest.length() / 2);
    let rejected = receiver.offer(manifest.clone());
    assert!(matches!(rejected, Err(StateError::NoSpace { .. })), "{rejected:?}");

    disk.remove_filler();
    let (sent, _) = send(&snapshot, &receiver, 50_000, manifest.length() / 2);
    disk.fill_until_free(0);
    let (transfer, have) = receiver.offer(manifest.clone()).unwrap();
    let file = have.iter().zip(&manifest.files).position(|(have, file)| *have < file.length).unwrap();
    let chunk = Chunk { transfer, file, offset: have[file], crc: crc32fast::hash(b"x"), bytes: b"x" };
    let rejected = receiver.chunk(&chunk);
    assert!(rejected.as_ref().is_err_and(|error| error.kind() == ErrorKind::NoSpace), "{rejected:?}");
    assert!(disk.free() > sent / 2, "parts must be freed: {} of {sent} bytes are free", disk.free());

    disk.remove_filler();
    let (_, received) = send(&snapshot, &receiver, 50_000, u64::MAX);
    store.install(received.unwrap()).unwrap();
    assert_eq!(store.view().unwrap().dump_digest().unwrap(), leader.digest());
}

/// A member that immediately needs another snapshot applies no entry in between.
#[test]
fn offer_frees_previous_store() {
    let random = Seed::fixed(10);
    let place = tempfile::tempdir().unwrap();
    let Some(disk) = SmallDisk::mount(&place.path().join("disk"), 96) else {
        return testkit::skip("cannot mount a small file system on this machine");
    };
    let mut leader = Side::new();
    let mut follower = Side::new();
    follower.store = StateStore::open(&Files::real(), &disk.path("state")).unwrap();
    follower.fill(&random, 2000);
    let own = follower.store.checkpoint().unwrap().manifest().unwrap().length();
    leader.fill(&random, 2000);
    let receiver = follower.receiver();
    let (_, received) = send(&leader.store.checkpoint().unwrap(), &receiver, 1 << 20, u64::MAX);
    follower.store.install(received.unwrap()).unwrap();

    leader.fill(&random, 2000);
    let next = leader.store.checkpoint().unwrap().manifest().unwrap().clone();
    disk.fill_until_free(next.length() - own / 2);
    let offered = receiver.offer(next);
    assert!(offered.is_ok(), "{offered:?}");
}

#[test]
fn startup_keeps_parts_unless_disk_is_nearly_full() {
    let mut leader = Side::new();
    leader.fill(&Seed::fixed(8), 10);
    let snapshot = leader.store.checkpoint().unwrap();
    let follower = Side::new();
    send(&snapshot, &follower.receiver(), 1000, 5000);
    let state = follower.dir.path().join("state");
    StateStore::free_space_for_log(&Files::real(), &state, 0).unwrap();
    assert!(!follower.parts().is_empty(), "enough free space");
    StateStore::free_space_for_log(&Files::real(), &state, u64::MAX).unwrap();
    assert!(follower.parts().is_empty());
}

/// Fails the first sync of one file.
struct OneFailure {
    name: PathBuf,
    has_failed: AtomicBool,
}

impl FileHook for OneFailure {
    fn before(&self, operation: FileOperation, path: &Path) -> std::io::Result<()> {
        let is_target = operation == FileOperation::Sync && path.ends_with(&self.name);
        match is_target && !self.has_failed.swap(true, Ordering::Relaxed) {
            true => Err(std::io::Error::from_raw_os_error(5)),
            false => Ok(()),
        }
    }
}

/// After a failed sync, Linux marks the pages clean and the next sync succeeds.
#[test]
fn part_is_resent_after_failed_sync() {
    let mut leader = Side::new();
    leader.fill(&Seed::fixed(6), 50);
    let snapshot = leader.store.checkpoint().unwrap();
    let manifest = snapshot.manifest().unwrap().clone();
    let number = (0..manifest.files.len()).max_by_key(|number| manifest.files[*number].length).unwrap();
    let largest = &manifest.files[number];
    let name = part_names(&manifest.files).remove(number);
    let follower = Side::new();
    let disk = OneFailure { name, has_failed: AtomicBool::new(false) };
    let receiver = SnapshotReceiver::new(Files::with_hook(Arc::new(disk)), follower.store.clone(), Clock::real(), 0);
    let (transfer, _) = receiver.offer(manifest.clone()).unwrap();
    let file = snapshot.open_file(&largest.name).unwrap();
    let bytes = file.read_exact_at(0, largest.length as usize).unwrap();
    let chunk = Chunk { transfer, file: number, offset: 0, crc: crc32fast::hash(&bytes), bytes: &bytes };
    assert!(receiver.chunk(&chunk).is_err(), "a sync fails");

    let (sent, received) = send(&snapshot, &receiver, 1 << 20, u64::MAX);
    assert_eq!(sent, manifest.length(), "the unsynced part must be sent again");
    follower.store.install(received.unwrap()).unwrap();
    assert_eq!(follower.digest(), leader.digest());
}
