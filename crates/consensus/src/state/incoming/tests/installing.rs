//! The installation of a state that was received, and of the first one (rule P5).

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use lossyfs::Mount;
use runtime::{Clock, FileOperation, Files, Seed, Watch};
use testkit::power::{Disk, Recorder};

use super::{Side, send};
use crate::position::Position;
use crate::state::{Checkpoint, Incoming, StateError, Stores};

/// Far more than is written: it is memory only as far as it is used.
const DISK_BYTES: u64 = 1 << 30;

#[test]
fn a_state_that_ends_elsewhere_than_announced_is_refused_and_the_node_keeps_its_own() {
    let (files, random) = (Files::real(), Seed::fixed(9));
    let (mut leader, mut follower) = (Side::new(), Side::new());
    (0..2).for_each(|_| leader.fill(&random, 10));
    follower.fill(&random, 10);
    let own = follower.digest();
    let copy = leader.stores.checkpoint().expect("a copy");
    let mut contents = copy.contents().expect("described").clone();
    contents.position = Some(Position { term: 1, leader: 1, index: 7 });
    let dir = follower.stores.incoming_dir(1).expect("a directory");
    for file in &contents.files {
        let bytes = copy.open_file(&file.name).and_then(|from| Ok(from.read_exact_at(0, file.length as usize)?));
        files.write_atomic(&dir.join(&file.name), &bytes.expect("read"), 0o600).expect("written");
    }
    let refused = follower.stores.install(Arc::new(Checkpoint::received(&files, &dir, contents)));
    assert!(matches!(refused, Err(StateError::WrongState { found: Some(2), announced: Some(7) })), "{refused:?}");

    assert_eq!(follower.digest(), own);
    follower.fill(&random, 10);
    let own = follower.digest();
    assert_eq!(follower.restart().digest(), own);
}

/// A disk with which whatever runs on it is recorded, RocksDB included, as it was before each operation of ours.
struct Recorded {
    mount: Mount,
    disks: Mutex<Vec<Disk>>,
}

impl Recorded {
    fn disks(&self) -> MutexGuard<'_, Vec<Disk>> {
        self.disks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Watch for Recorded {
    fn before(&self, operation: FileOperation, _: &Path) -> io::Result<()> {
        if !matches!(operation, FileOperation::Read | FileOperation::Inspect) {
            self.disks().push(self.mount.disk());
        }
        Ok(())
    }
}

/// Receives and installs what a leader has; gives how many operations that took from the last byte on.
fn install(leader: &Side, stores: &Stores, incoming: &Incoming, disk: &Recorded) -> usize {
    let copy = leader.stores.checkpoint().expect("a copy");
    let length = copy.contents().expect("described").length();
    assert!(send(&copy, incoming, 1 << 20, length - 1).1.is_none(), "the last byte is missing");
    disk.disks().clear();
    let (_, received) = send(&copy, incoming, 1 << 20, u64::MAX);
    stores.install(received.expect("all of it")).expect("installed");
    disk.disks().len()
}

#[test]
fn the_loss_of_power_during_an_installation_leaves_one_of_the_two_states_and_after_it_the_new_one() {
    let seed = testkit::seed();
    let dir = tempfile::tempdir().expect("a directory");
    let mount = match Mount::new(Disk::new(DISK_BYTES), dir.path()) {
        Err(error) if error.is_unavailable() => return testkit::skip(&error.to_string()),
        mount => mount.expect("root mounts"),
    };
    let disk = Arc::new(Recorded { mount, disks: Mutex::default() });
    let files = Files::watched(Arc::clone(&disk) as Arc<dyn Watch>);
    let stores = Stores::open(&files, &dir.path().join("state")).expect("a store");
    let incoming = Incoming::new(files, stores.clone(), Clock::real(), 0);
    let mut leader = Side::new();
    leader.fill(&seed, 20);
    install(&leader, &stores, &incoming, &disk);
    let old = leader.digest();
    leader.fill(&seed, 20);
    let (new, installed) = (leader.digest(), install(&leader, &stores, &incoming, &disk));
    // With the next application the old store goes.
    stores.confirm();
    drop((stores, incoming));
    let Recorded { mount, disks } = Arc::into_inner(disk).expect("nobody works on the disk any more");
    let mut disks = disks.into_inner().unwrap_or_else(PoisonError::into_inner);
    disks.push(mount.disk());
    mount.unmount().expect("unmounted");

    let mut found = BTreeSet::new();
    for (number, disk) in disks.iter().enumerate() {
        let digest = digest_after_power_loss(disk, &seed.child(&format!("moment {number}")));
        assert!(digest == new || (digest == old && number < installed), "moment {number}, installed at {installed}");
        found.insert(digest);
    }
    assert_eq!(found.len(), 2, "there was a moment for each of them");
}

#[test]
fn what_the_first_store_has_flushed_outlives_the_loss_of_power() {
    let seed = testkit::seed();
    let dir = tempfile::tempdir().expect("a directory");
    let mount = match Mount::new(Disk::new(DISK_BYTES), dir.path()) {
        Err(error) if error.is_unavailable() => return testkit::skip(&error.to_string()),
        mount => mount.expect("root mounts"),
    };
    let stores = Stores::open(&Files::real(), &dir.path().join("state")).expect("a store");
    let mut member = Side { stores, dir, entries: 0 };
    member.fill(&seed, 20);
    let (flushed, disk) = (member.digest(), mount.disk());
    drop(member.stores);
    mount.unmount().expect("unmounted");
    for number in 0..20 {
        assert!(digest_after_power_loss(&disk, &seed.child(&format!("loss {number}"))) == flushed, "loss {number}");
    }
}

/// The state that a member finds on a disk which has lost its power.
fn digest_after_power_loss(disk: &Disk, seed: &Seed) -> [u8; 32] {
    let place = testkit::power::dir();
    drop(Recorder::lay_out(place.path(), disk.after_power_loss(seed)).expect("laid out"));
    let stores = Stores::open(&Files::real(), &place.path().join("state")).expect("what is left opens");
    stores.view().expect("a view").dump_digest().expect("a digest")
}
