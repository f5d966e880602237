//! Crash safety of snapshot installation and of creating the first store.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use lossyfs::Mount;
use parking_lot::Mutex;
use runtime::{Clock, FileHook, FileOperation, Files, Seed};
use testkit::power::{Disk, Recorder};

use super::{Side, send};
use crate::raft::position::Position;
use crate::snapshot::SnapshotReceiver;
use crate::state::{Checkpoint, StateError, StateStore};

/// The simulated disk allocates only what is written.
const DISK_BYTES: u64 = 1 << 30;

#[test]
fn rejects_snapshot_with_wrong_position() {
    let files = Files::real();
    let random = Seed::fixed(9);
    let mut leader = Side::new();
    let mut follower = Side::new();
    (0..2).for_each(|_| leader.fill(&random, 10));
    follower.fill(&random, 10);
    let own = follower.digest();
    let snapshot = leader.store.checkpoint().unwrap();
    let mut manifest = snapshot.manifest().unwrap().clone();
    manifest.position = Some(Position { term: 1, leader: 1, index: 7 });
    let dir = follower.store.incoming_dir(1).unwrap();
    for file in &manifest.files {
        let bytes = snapshot.open_file(&file.name).and_then(|from| Ok(from.read_exact_at(0, file.length as usize)?));
        files.write_atomic(&dir.join(&file.name), &bytes.unwrap(), 0o600).unwrap();
    }
    let rejected = follower.store.install(Arc::new(Checkpoint::received(&files, &dir, manifest)));
    assert!(matches!(rejected, Err(StateError::WrongState { found: Some(2), announced: Some(7) })), "{rejected:?}");

    assert_eq!(follower.digest(), own);
    follower.fill(&random, 10);
    let own = follower.digest();
    assert_eq!(follower.restart().digest(), own);
}

/// Captures the entire disk, including RocksDB's writes, before each of our modifying operations.
struct Recorded {
    mount: Mount,
    disks: Mutex<Vec<Disk>>,
}

impl FileHook for Recorded {
    fn before(&self, operation: FileOperation, _: &Path) -> io::Result<()> {
        if !matches!(operation, FileOperation::Read | FileOperation::Inspect) {
            self.disks.lock().push(self.mount.disk());
        }
        Ok(())
    }
}

/// Transfers and installs the leader's state. Returns the number of operations from the last chunk on.
fn install(leader: &Side, store: &StateStore, receiver: &SnapshotReceiver, disk: &Recorded) -> usize {
    let snapshot = leader.store.checkpoint().unwrap();
    let length = snapshot.manifest().unwrap().length();
    assert!(send(&snapshot, receiver, 1 << 20, length - 1).1.is_none(), "the last byte is missing");
    disk.disks.lock().clear();
    let (_, received) = send(&snapshot, receiver, 1 << 20, u64::MAX);
    store.install(received.unwrap()).unwrap();
    disk.disks.lock().len()
}

#[test]
fn install_is_atomic_and_durable_across_power_loss() {
    let seed = testkit::seed();
    let dir = tempfile::tempdir().unwrap();
    let mount = match Mount::new(Disk::new(DISK_BYTES), dir.path()) {
        Err(error) if error.is_unavailable() => return testkit::skip(&error.to_string()),
        mount => mount.unwrap(),
    };
    let disk = Arc::new(Recorded { mount, disks: Mutex::default() });
    let files = Files::with_hook(Arc::clone(&disk) as Arc<dyn FileHook>);
    let store = StateStore::open(&files, &dir.path().join("state")).unwrap();
    let receiver = SnapshotReceiver::new(files, store.clone(), Clock::real(), 0);
    let mut leader = Side::new();
    leader.fill(&seed, 20);
    install(&leader, &store, &receiver, &disk);
    let old = leader.digest();
    leader.fill(&seed, 20);
    let new = leader.digest();
    let installed = install(&leader, &store, &receiver, &disk);
    // The next apply would remove the old store.
    store.remove_previous();
    drop((store, receiver));
    let Recorded { mount, disks } = Arc::into_inner(disk).unwrap();
    let mut disks = disks.into_inner();
    disks.push(mount.disk());
    mount.unmount().unwrap();

    let mut found = BTreeSet::new();
    for (number, disk) in disks.iter().enumerate() {
        let digest = digest_after_power_loss(disk, &seed.child(&format!("moment {number}")));
        assert!(digest == new || (digest == old && number < installed), "moment {number}, installed at {installed}");
        found.insert(digest);
    }
    assert_eq!(found.len(), 2, "both states must occur");
}

#[test]
fn first_store_survives_power_loss_after_flush() {
    let seed = testkit::seed();
    let dir = tempfile::tempdir().unwrap();
    let mount = match Mount::new(Disk::new(DISK_BYTES), dir.path()) {
        Err(error) if error.is_unavailable() => return testkit::skip(&error.to_string()),
        mount => mount.unwrap(),
    };
    let store = StateStore::open(&Files::real(), &dir.path().join("state")).unwrap();
    let mut member = Side { store, dir, entries: 0 };
    member.fill(&seed, 20);
    let flushed = member.digest();
    let disk = mount.disk();
    drop(member.store);
    mount.unmount().unwrap();
    for number in 0..8 * testkit::rounds(1) {
        assert!(digest_after_power_loss(&disk, &seed.child(&format!("loss {number}"))) == flushed, "loss {number}");
    }
}

/// Returns the digest of the state recovered after a power loss.
fn digest_after_power_loss(disk: &Disk, seed: &Seed) -> [u8; 32] {
    let place = testkit::power::dir();
    drop(Recorder::materialize(place.path(), disk.after_power_loss(seed)).unwrap());
    let store = StateStore::open(&Files::real(), &place.path().join("state")).unwrap();
    store.view().unwrap().dump_digest().unwrap()
}
