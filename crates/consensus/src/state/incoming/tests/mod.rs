mod installing;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft::storage::RaftStateMachine;
use runtime::{FileOperation, Seed, Watch};
use tempfile::TempDir;
use testkit::SmallDisk;
use types::{Batch, Change, Content, Create, FileKind, Lin, Name, NewInode, Operation, Request, Timestamp};

use super::*;
use crate::metrics::Metrics;
use crate::position::{self, Position};
use crate::progress::Progress;
use crate::state::{Machine, Shelf, bare};

/// A node with a state store.
struct Side {
    stores: Stores,
    dir: TempDir,
    entries: u64,
}

impl Side {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let stores = Stores::open(&Files::real(), &dir.path().join("state")).expect("a store");
        Self { stores, dir, entries: 0 }
    }

    /// Makes some files of some KiB, and a new file of the store with them.
    fn fill(&mut self, seed: &Seed, files: u64) {
        self.entries += 1;
        let requests = (0..files).map(|number| create(&format!("{} {number}", self.entries), seed)).collect();
        let batch = Some(Batch { proposed_at: Timestamp { seconds: 1, nanoseconds: 0 }, requests });
        let position = position::encode(&Position { term: 1, leader: 1, index: self.entries }).into();
        let entry = namespace::Entry { index: self.entries, position, membership: None, batch };
        let results = self.stores.current().apply(&[entry]).expect("applied");
        assert!(results.iter().flatten().all(Result::is_ok), "{results:?}");
        self.stores.flush().expect("flushed");
    }

    fn digest(&self) -> [u8; 32] {
        self.stores.view().expect("a view").dump_digest().expect("a digest")
    }

    fn incoming(&self) -> Incoming {
        Incoming::new(Files::real(), self.stores.clone(), Clock::real(), 0)
    }

    fn restart(self) -> Self {
        let Self { stores, dir, entries } = self;
        drop(stores);
        let stores = Stores::open(&Files::real(), &dir.path().join("state")).expect("a store");
        Self { stores, dir, entries }
    }

    fn parts(&self) -> Vec<PathBuf> {
        let files = Files::real();
        let dir = self.stores.parts_dir();
        if !files.exists(&dir).expect("looked") {
            return Vec::new();
        }
        files.list(&dir).expect("a list").into_iter().map(|entry| entry.path).collect()
    }
}

fn create(name: &str, seed: &Seed) -> Request {
    let mut bytes = vec![0; 2048];
    seed.fill(&mut bytes);
    let (size, content) = (bytes.len() as u64, Content::Inline(bytes.into()));
    let inode = NewInode { size, content, ..NewInode::new(FileKind::File, 0o644) };
    let name = Name::new(name.to_owned()).expect("a name");
    let create = Create::new(Lin::ROOT, name, inode);
    Request { key: None, author: None, operation: Operation::Change(Change::Create(create)) }
}

/// What a leader does, in pieces of that size, until so many bytes are sent; gives how many were, and the copy if it is
/// complete.
fn send(copy: &Checkpoint, to: &Incoming, piece: u64, bytes_max: u64) -> (u64, Option<Arc<Checkpoint>>) {
    bare::send(copy, to, piece, bytes_max).expect("sent")
}

fn damage(path: &Path, at: u64) {
    let file = Files::real().open_update(path).expect("opened");
    let byte = file.read_exact_at(at, 1).expect("read")[0];
    file.write_all_at(at, &[byte ^ 16]).expect("written");
}

#[test]
fn a_transfer_that_was_cut_off_goes_on_with_the_rest_wherever_that_was_and_over_a_restart() {
    let mut leader = Side::new();
    let random = Seed::fixed(1);
    (0..3).for_each(|_| leader.fill(&random, 100));
    let copy = leader.stores.checkpoint().expect("a copy");
    let whole = copy.contents().expect("described").length();
    for random in testkit::seeds(12) {
        let mut follower = Side::new();
        let mut rest = whole;
        for _ in 0..1 + random.below(3) {
            let limit = random.below(rest);
            let (sent, received) = send(&copy, &follower.incoming(), 1 + random.below(50_000), limit);
            assert_eq!((sent, received.is_none()), (limit, true));
            rest -= sent;
            if random.below(2) == 0 {
                follower = follower.restart();
            }
        }
        let (sent, received) = send(&copy, &follower.incoming(), 50_000, u64::MAX);
        assert_eq!(sent, rest, "nothing is sent twice");
        follower.stores.install(received.expect("all of it")).expect("installed");
        assert_eq!(follower.digest(), leader.digest());
        assert!(follower.parts().is_empty());
    }
}

#[test]
fn a_part_that_is_damaged_is_found_and_sent_again_and_no_other() {
    let mut leader = Side::new();
    let random = Seed::fixed(2);
    (0..2).for_each(|_| leader.fill(&random, 100));
    let copy = leader.stores.checkpoint().expect("a copy");
    let contents = copy.contents().expect("described").clone();
    let largest = contents.files.iter().max_by_key(|file| file.length).expect("files");
    // All but the last bytes: the largest file is there in full or in part, as a crash leaves it.
    let follower = Side::new();
    send(&copy, &follower.incoming(), 10_000, contents.length() - 10);
    let part = part_names(std::slice::from_ref(largest)).remove(0);
    let part = follower.stores.parts_dir().join(part);
    damage(&part, 5);

    let follower = follower.restart();
    let incoming = follower.incoming();
    let (sent, received) = send(&copy, &incoming, 10_000, u64::MAX);
    assert_eq!((sent, received.is_none()), (10, true), "what is damaged shows when all of it is there");
    let (sent, received) = send(&copy, &incoming, 10_000, u64::MAX);
    assert_eq!(sent, largest.length);
    follower.stores.install(received.expect("all of it")).expect("installed");
    assert_eq!(follower.digest(), leader.digest());
}

#[test]
fn a_part_that_is_longer_than_its_file_counts_for_nothing() {
    let mut leader = Side::new();
    leader.fill(&Seed::fixed(3), 50);
    let copy = leader.stores.checkpoint().expect("a copy");
    let whole = copy.contents().expect("described").length();
    let follower = Side::new();
    send(&copy, &follower.incoming(), 1 << 20, whole - 1);
    let longest = follower
        .parts()
        .into_iter()
        .max_by_key(|part| Files::real().open_read(part).and_then(|file| file.len()).expect("a length"))
        .expect("parts");
    let file = Files::real().open_update(&longest).expect("opened");
    let length = file.len().expect("a length");
    file.write_all_at(length, b"more").expect("written");
    let (sent, received) = send(&copy, &follower.incoming(), 1 << 20, u64::MAX);
    assert!(sent >= length && received.is_some(), "{sent} of {length}");
}

#[test]
fn a_later_copy_shares_what_did_not_change_and_leaves_nothing_else_behind() {
    let mut leader = Side::new();
    let random = Seed::fixed(4);
    // With the next one three files of a family: RocksDB merges four, whenever it comes to it.
    (0..2).for_each(|_| leader.fill(&random, 200));
    let earlier = leader.stores.checkpoint().expect("a copy");
    let whole = earlier.contents().expect("described").length();
    let follower = Side::new();
    let incoming = follower.incoming();
    let (_, cut) = send(&earlier, &incoming, 10_000, whole - 1);
    assert!(cut.is_none());

    leader.fill(&random, 1);
    let later = leader.stores.checkpoint().expect("a copy");
    let entries = &later.contents().expect("described").files;
    let known: BTreeSet<_> = earlier.contents().expect("described").files.iter().map(|file| file.digest).collect();
    let new: u64 = entries.iter().filter(|file| !known.contains(&file.digest)).map(|file| file.length).sum();
    assert!(new < whole / 2, "{new} of {whole}: the large files stay the same");
    let (sent, cut) = send(&later, &incoming, 10_000, 0);
    assert!(sent == 0 && cut.is_none());
    assert_eq!(follower.parts().len(), entries.len(), "no part of the earlier copy alone");
    let (sent, received) = send(&later, &incoming, 10_000, u64::MAX);
    assert!(sent <= new + 1, "{sent} bytes, and {new} of them new");
    follower.stores.install(received.expect("all of it")).expect("installed");
    assert_eq!(follower.digest(), leader.digest());
}

/// The call that hands it on may end before the core takes it.
#[test]
fn what_was_received_in_full_stays_until_it_is_installed() {
    let mut leader = Side::new();
    let random = Seed::fixed(12);
    leader.fill(&random, 200);
    let copy = leader.stores.checkpoint().expect("a copy");
    let contents = copy.contents().expect("described").clone();
    let follower = Side::new();
    let incoming = follower.incoming();
    let (_, received) = send(&copy, &incoming, 50_000, u64::MAX);
    drop(received.expect("all of it"));
    let (_, have) = incoming.offer(contents.clone()).expect("offered");
    assert!(have.iter().eq(contents.files.iter().map(|file| &file.length)), "{have:?}");

    leader.fill(&random, 1);
    let later = leader.stores.checkpoint().expect("a copy");
    let files = &later.contents().expect("described").files;
    let known: BTreeSet<_> = part_names(&contents.files).into_iter().collect();
    let new = part_names(files).into_iter().zip(files).filter(|(name, _)| !known.contains(name));
    let new: u64 = new.map(|(_, file)| file.length).sum();
    let (sent, received) = send(&later, &incoming, 50_000, u64::MAX);
    assert!(sent == new && new < contents.length() / 2, "{sent} bytes, and {new} of them new");
    follower.stores.install(received.expect("all of it")).expect("installed");
    assert_eq!(follower.digest(), leader.digest());
    let (_, have) = incoming.offer(later.contents().expect("described").clone()).expect("offered");
    assert!(have.iter().all(|have| *have == 0), "its files are the store's now: {have:?}");
}

/// Notes which files are read.
#[derive(Default)]
struct Readings(Mutex<BTreeSet<PathBuf>>);

impl Watch for Readings {
    fn before(&self, operation: FileOperation, path: &Path) -> std::io::Result<()> {
        if operation == FileOperation::Read {
            self.0.lock().expect("no panic").insert(path.to_owned());
        }
        Ok(())
    }
}

#[test]
fn tables_that_an_earlier_copy_has_are_not_read_again() {
    let (dir, readings) = (tempfile::tempdir().expect("a directory"), Arc::new(Readings::default()));
    let files = Files::watched(Arc::clone(&readings) as Arc<dyn Watch>);
    let stores = Stores::open(&files, &dir.path().join("state")).expect("a store");
    let mut leader = Side { stores, dir, entries: 0 };
    leader.fill(&Seed::fixed(11), 100);
    let mut copies = [(); 3].map(|()| leader.stores.checkpoint().expect("a copy"));
    let tables = |copy: &Checkpoint| {
        let files = copy.contents().expect("described").files.clone();
        files.into_iter().filter(|file| file.name.ends_with(".sst")).collect::<Vec<_>>()
    };
    let expected = tables(&copies[0]);
    let read = std::mem::take(&mut *readings.0.lock().expect("no panic"));
    assert!(read.iter().any(|path| path.extension().is_some_and(|kind| kind == "sst")), "{read:?}");

    // The second one is never described itself.
    let [first, second, third] = &mut copies;
    second.learn_from(first);
    third.learn_from(second);
    assert_eq!(tables(&copies[2]), expected);
    let read = readings.0.lock().expect("no panic");
    assert!(!read.iter().any(|path| path.extension().is_some_and(|kind| kind == "sst")), "{read:?}");
}

/// A table that was read wrongly once.
#[tokio::test]
async fn a_digest_that_a_member_finds_wrong_is_not_carried_on() {
    let (mut leader, follower) = (Side::new(), Side::new());
    leader.fill(&Seed::fixed(13), 100);
    let (shelf, metrics) = (Shelf::new(Clock::real()), Metrics::new(&runtime::Metrics::new()));
    let machine = Machine::new(leader.stores.clone(), shelf, Clock::real(), metrics, Progress::default());
    let mut machine = machine.expect("a machine");
    let copy = machine.get_current_snapshot().await.expect("copied").expect("a state").snapshot;
    let files = Files::real().list(copy.dir()).expect("a list");
    let table = files.into_iter().map(|file| file.path).find(|path| path.extension().is_some_and(|kind| kind == "sst"));
    let table = table.expect("a table");
    damage(&table, 100);
    copy.contents().expect("described");
    // What is flipped twice is as it was.
    damage(&table, 100);
    // A later copy has taken it over by then.
    drop(machine.get_snapshot_builder().await);
    let (_, received) = send(&copy, &follower.incoming(), 50_000, u64::MAX);
    assert!(received.is_none(), "a table is not what its digest says");

    let copy = machine.get_current_snapshot().await.expect("copied").expect("a state").snapshot;
    let (_, received) = send(&copy, &follower.incoming(), 50_000, u64::MAX);
    follower.stores.install(received.expect("all of it")).expect("installed");
    assert_eq!(follower.digest(), leader.digest());
}

#[tokio::test(start_paused = true)]
async fn parts_with_which_nobody_goes_on_are_removed() {
    let mut leader = Side::new();
    leader.fill(&Seed::fixed(5), 10);
    let copy = leader.stores.checkpoint().expect("a copy");
    let follower = Side::new();
    send(&copy, &follower.incoming(), 1000, 5000);
    let follower = follower.restart();
    let incoming = follower.incoming();
    Clock::real().sleep(IDLE).await;
    incoming.drop_idle();
    assert!(!follower.parts().is_empty());
    send(&copy, &incoming, 1000, 5000);
    Clock::real().sleep(IDLE).await;
    incoming.drop_idle();
    assert!(!follower.parts().is_empty(), "somebody went on");
    Clock::real().sleep(Duration::from_secs(1)).await;
    incoming.drop_idle();
    assert!(follower.parts().is_empty());
    let (_, received) = send(&copy, &incoming, 1000, u64::MAX);
    assert!(received.is_some(), "it begins anew");
}

/// The log lies on the same disk, and others write to it, too.
#[test]
fn a_state_for_which_there_is_no_room_leaves_what_there_is_to_the_node() {
    const RESERVE: u64 = 4 << 20;
    let mut leader = Side::new();
    let random = Seed::fixed(7);
    (0..3).for_each(|_| leader.fill(&random, 1000));
    let copy = leader.stores.checkpoint().expect("a copy");
    let contents = copy.contents().expect("described").clone();
    let place = tempfile::tempdir().expect("a directory");
    let Some(disk) = SmallDisk::mount(&place.path().join("disk"), 96) else {
        return testkit::skip("this machine does not let us mount a small disk");
    };
    let stores = Stores::open(&Files::real(), &disk.path("state")).expect("a store");
    let incoming = Incoming::new(Files::real(), stores.clone(), Clock::real(), RESERVE);
    disk.leave(RESERVE + contents.length() / 2);
    let refused = incoming.offer(contents.clone());
    assert!(matches!(refused, Err(StateError::NoRoom { .. })), "{refused:?}");

    disk.remove_filler();
    let (sent, _) = send(&copy, &incoming, 50_000, contents.length() / 2);
    disk.leave(0);
    let (transfer, have) = incoming.offer(contents.clone()).expect("it goes on");
    let file = have.iter().zip(&contents.files).position(|(have, file)| *have < file.length).expect("one is not whole");
    let chunk = Chunk { transfer, file, offset: have[file], crc: crc32fast::hash(b"x"), bytes: b"x" };
    let refused = incoming.chunk(&chunk);
    assert!(refused.as_ref().is_err_and(|error| error.kind() == ErrorKind::NoSpace), "{refused:?}");
    assert!(disk.free() > sent / 2, "what has come is given back: {} of {sent} bytes are free", disk.free());

    disk.remove_filler();
    let (_, received) = send(&copy, &incoming, 50_000, u64::MAX);
    stores.install(received.expect("all of it")).expect("installed");
    assert_eq!(stores.view().expect("a view").dump_digest().expect("a digest"), leader.digest());
}

/// No entry comes to a member that needs the next state at once.
#[test]
fn the_state_before_the_last_one_makes_room_for_the_next() {
    let random = Seed::fixed(10);
    let place = tempfile::tempdir().expect("a directory");
    let Some(disk) = SmallDisk::mount(&place.path().join("disk"), 96) else {
        return testkit::skip("this machine does not let us mount a small disk");
    };
    let (mut leader, mut follower) = (Side::new(), Side::new());
    follower.stores = Stores::open(&Files::real(), &disk.path("state")).expect("a store");
    follower.fill(&random, 2000);
    let own = follower.stores.checkpoint().expect("a copy").contents().expect("described").length();
    leader.fill(&random, 2000);
    let incoming = follower.incoming();
    let (_, received) = send(&leader.stores.checkpoint().expect("a copy"), &incoming, 1 << 20, u64::MAX);
    follower.stores.install(received.expect("all of it")).expect("installed");

    leader.fill(&random, 2000);
    let next = leader.stores.checkpoint().expect("a copy").contents().expect("described").clone();
    disk.leave(next.length() - own / 2);
    let offered = incoming.offer(next);
    assert!(offered.is_ok(), "{offered:?}");
}

#[test]
fn parts_stay_over_a_start_unless_the_disk_is_almost_full() {
    let mut leader = Side::new();
    leader.fill(&Seed::fixed(8), 10);
    let copy = leader.stores.checkpoint().expect("a copy");
    let follower = Side::new();
    send(&copy, &follower.incoming(), 1000, 5000);
    let state = follower.dir.path().join("state");
    Stores::make_room(&Files::real(), &state, 0).expect("looked");
    assert!(!follower.parts().is_empty(), "there is room");
    Stores::make_room(&Files::real(), &state, u64::MAX).expect("made");
    assert!(follower.parts().is_empty());
}

/// A disk that fails one sync of one file.
struct OneFailure {
    name: PathBuf,
    has_failed: AtomicBool,
}

impl Watch for OneFailure {
    fn before(&self, operation: FileOperation, path: &Path) -> std::io::Result<()> {
        let is_meant = operation == FileOperation::Sync && path.ends_with(&self.name);
        match is_meant && !self.has_failed.swap(true, Ordering::Relaxed) {
            true => Err(std::io::Error::from_raw_os_error(5)),
            false => Ok(()),
        }
    }
}

/// Linux takes the pages for clean after a sync that failed, and the next one succeeds.
#[test]
fn a_part_whose_sync_has_failed_is_sent_again() {
    let mut leader = Side::new();
    leader.fill(&Seed::fixed(6), 50);
    let copy = leader.stores.checkpoint().expect("a copy");
    let contents = copy.contents().expect("described").clone();
    let number =
        (0..contents.files.len()).max_by_key(|number| contents.files[*number].length).expect("there are files");
    let (largest, name) = (&contents.files[number], part_names(&contents.files).remove(number));
    let follower = Side::new();
    let disk = OneFailure { name, has_failed: AtomicBool::new(false) };
    let incoming = Incoming::new(Files::watched(Arc::new(disk)), follower.stores.clone(), Clock::real(), 0);
    let (transfer, _) = incoming.offer(contents.clone()).expect("offered");
    let file = copy.open_file(&largest.name).expect("opened");
    let bytes = file.read_exact_at(0, largest.length as usize).expect("read");
    let chunk = Chunk { transfer, file: number, offset: 0, crc: crc32fast::hash(&bytes), bytes: &bytes };
    assert!(incoming.chunk(&chunk).is_err(), "a sync fails");

    let (sent, received) = send(&copy, &incoming, 1 << 20, u64::MAX);
    assert_eq!(sent, contents.length(), "the disk may not have all of it");
    follower.stores.install(received.expect("all of it")).expect("installed");
    assert_eq!(follower.digest(), leader.digest());
}
