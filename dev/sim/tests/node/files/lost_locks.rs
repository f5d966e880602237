//! What a mount does outside its change log when it has lost locks or leases, and what others learn of its locks.

use std::sync::Arc;
use std::time::Duration;

use runtime::{Clock, Shutdown, Tasks};
use rustix::io::Errno;
use types::{
    FileKind, FileOwner, LEASE_VALIDITY, LeaseMode, Lin, Lock, LockKind, LockMode, LockRange, Removal, RenameMode,
};
use vfs::{FileHandle, FrontEnd, NewFile, Node, OpenMode, Vfs, WriteMode};
use wire::{Endpoint, v1};

use super::attribution::{Office, name, user};
use crate::harness::{content, get, get_lin, simulate};
use crate::proxy::Proxy;

const ROOT: Node = Node::head(Lin::ROOT);
const ANN: u32 = 1001;
const FLOCK: Lock = Lock { kind: LockKind::Whole, owner: 1, range: LockRange::ALL, mode: LockMode::Exclusive };
const EIO: vfs::Result<()> = Err(vfs::Error(Errno::IO));

/// Two mounts of an export. The desktop's changes are synchronous.
struct Hosts {
    office: Office,
    laptop: Arc<Vfs>,
    cable: Proxy,
    desktop: Arc<Vfs>,
}

impl Hosts {
    async fn new(laptop_leases: LeaseMode) -> Self {
        let office = Box::pin(Office::new()).await;
        let node = office.daemons.node(0);
        let (cable, plug) = Proxy::to_socket(node.socket());
        let mount = async |socket, front_end| {
            let client = office.daemons.connect(vec![Endpoint::Unix(socket)]).await;
            client.attach(user(ANN)).await.unwrap();
            Vfs::new(client, "test".to_owned(), front_end, Clock::real(), Tasks::new("test")).await.unwrap()
        };
        let laptop = Box::pin(mount(plug, FrontEnd::Mount(laptop_leases))).await;
        laptop.stop_after_loss("laptop".to_owned(), node.dir().join("rescue"));
        let desktop = Box::pin(mount(node.socket(), FrontEnd::NfsServer)).await;
        Self { office, laptop, cable, desktop }
    }

    /// Ends the laptop's session, as the leader does when a holder of locks is silent.
    async fn evict_laptop(&self) {
        let connection = Endpoint::Unix(self.office.daemons.node(0).socket()).connect().await.unwrap();
        let request = v1::CloseSessionRequest { session: self.laptop.session_id().0 };
        Box::pin(connection.namespace().close_session(request)).await.unwrap();
    }

    /// Takes and releases the lock of a file that the laptop has open.
    async fn lock_on_desktop(&self, file: &FileHandle) -> vfs::Result<()> {
        let (_, file) = self.desktop.open(file.node(), OpenMode::Read).await.unwrap();
        let locked = Box::pin(self.desktop.try_lock(&file, FLOCK, ANN)).await;
        self.desktop.release(&file).await;
        locked
    }

    /// Returns the content of a file in the root, and then those of its conflict copies.
    async fn versions(&self, file: &str) -> Vec<String> {
        let admin = &self.office.admin;
        let mut versions = Vec::new();
        for entry in Box::pin(admin.read_directory(Lin::ROOT, None, None)).await.unwrap().0 {
            if entry.name.as_bytes().starts_with(file.as_bytes()) {
                versions.push(String::from_utf8(Box::pin(get_lin(admin, entry.lin)).await.unwrap()).unwrap());
            }
        }
        versions
    }
}

fn new(kind: FileKind) -> NewFile {
    NewFile::new(kind, 0o777, FileOwner { uid: ANN, gid: ANN })
}

async fn create(vfs: &Arc<Vfs>, parent: Node, text: &str, data: &[u8]) -> FileHandle {
    let (_, file) = vfs.create_and_open(parent, name(text), new(FileKind::File)).await.unwrap();
    vfs.write(&file, WriteMode::At(0), data).await.unwrap();
    vfs.sync(&file).await.unwrap();
    file
}

#[test]
fn changes_to_any_file_commit_before_the_lock_ends_or_not_at_all() {
    simulate(async || {
        let hosts = Box::pin(Hosts::new(LeaseMode::Shared)).await;
        let laptop = &hosts.laptop;
        let lock = create(laptop, ROOT, "lock", b"old").await;
        let counter = create(laptop, ROOT, "counter", b"1").await;
        let list = create(laptop, ROOT, "list", b"a").await;
        let removed_later = create(laptop, ROOT, "gone", b"").await;
        create(laptop, ROOT, "result", b"kept").await;
        Box::pin(laptop.try_lock(&lock, FLOCK, ANN)).await.unwrap();
        laptop.write(&removed_later, WriteMode::At(0), b"x").await.unwrap();
        hosts.cable.cut();
        hosts.evict_laptop().await;
        hosts.lock_on_desktop(&lock).await.unwrap();
        hosts.desktop.remove(ROOT, name("gone"), Removal::NotDirectory).await.unwrap();
        hosts.cable.release();
        let (written, appended, removed, renamed) = tokio::join!(
            laptop.write(&counter, WriteMode::At(0), b"2"),
            laptop.write(&list, WriteMode::Append, b"b"),
            laptop.remove(ROOT, name("result"), Removal::NotDirectory),
            laptop.rename((ROOT, name("result")), (ROOT, name("counter")), RenameMode::Replace),
        );
        assert_eq!([written, appended, removed, renamed.map(drop)], [Ok(()), Ok(()), EIO, EIO]);
        assert_eq!([laptop.sync(&counter).await, laptop.flush(&list).await], [EIO, EIO]);
        assert_eq!(hosts.versions("counter").await, ["1", "2"]);
        assert_eq!(hosts.versions("list").await, ["a", "ab"]);

        assert_eq!(laptop.read(&lock, 0, 1).await.map(drop), EIO);
        assert_eq!(laptop.write(&lock, WriteMode::At(0), b"x").await, EIO);
        Box::pin(laptop.write_pages(&lock, 0, "map".into())).await.unwrap();
        assert_eq!(hosts.versions("lock").await, ["old", "map"]);

        laptop.flush(&removed_later).await.unwrap_err();
        // This reports the conflicts once.
        let _ = laptop.sync_directory(ROOT).await;
        let (_, reopened) = laptop.open(counter.node(), OpenMode::Write).await.unwrap();
        assert_eq!(laptop.write(&reopened, WriteMode::At(0), b"3").await, EIO, "it relies on the lock");
        laptop.release(&lock).await;
        laptop.write(&reopened, WriteMode::At(0), b"3").await.unwrap();
        laptop.sync(&reopened).await.unwrap();
        assert_eq!(hosts.versions("counter").await, ["3", "2"], "later work is not affected");
        let is_reported = || async {
            let alerts = format!("{:?}", hosts.office.admin.alerts().await.unwrap());
            if alerts.contains("/lock (lost lock)") && alerts.contains("/counter.conflict-") {
                Ok(())
            } else {
                Err(alerts)
            }
        };
        Box::pin(hosts.office.daemons.until("the alert", is_reported)).await;
    });
}

#[test]
fn conflict_fails_every_waiting_sync() {
    simulate(async || {
        let hosts = Box::pin(Hosts::new(LeaseMode::Exclusive)).await;
        let Hosts { laptop, desktop, .. } = &hosts;
        create(laptop, ROOT, "first", b"1").await;
        laptop.create(ROOT, name("job"), new(FileKind::Directory)).await.unwrap();
        hosts.cable.cut();
        hosts.evict_laptop().await;
        desktop.create(ROOT, name("job"), new(FileKind::Directory)).await.unwrap();
        hosts.cable.release();
        assert_eq!(tokio::join!(laptop.sync_directory(ROOT), laptop.sync_directory(ROOT)), (EIO, EIO));
        laptop.sync_directory(ROOT).await.unwrap();
    });
}

#[test]
fn conflict_in_an_unwritable_directory_does_not_stop_the_mount() {
    simulate(async || {
        let hosts = Box::pin(Hosts::new(LeaseMode::Exclusive)).await;
        let Hosts { laptop, desktop, .. } = &hosts;
        let directory = laptop.create(ROOT, name("d"), new(FileKind::Directory)).await.unwrap().node;
        let file = create(laptop, directory, "f", b"0").await;
        laptop.write(&file, WriteMode::At(0), b"1").await.unwrap();
        laptop.flush(&file).await.unwrap();
        hosts.cable.cut();
        hosts.evict_laptop().await;
        let read_only = types::AttributeChanges { mode: Some(0o555), ..Default::default() };
        desktop.set_attributes(directory, read_only).await.unwrap();
        let empty = types::AttributeChanges { size: Some(0), ..Default::default() };
        desktop.set_attributes(file.node(), empty).await.unwrap();
        hosts.cable.release();
        assert_eq!(laptop.sync_directory(ROOT).await, Err(Errno::ACCESS.into()));
        create(laptop, ROOT, "later", b"1").await;
    });
}

#[test]
fn conflict_copy_grants_nothing_to_another_group() {
    simulate(async || {
        let hosts = Box::pin(Hosts::new(LeaseMode::Shared)).await;
        let laptop = &hosts.laptop;
        let admin = &hosts.office.admin;
        let file = create(laptop, ROOT, "pay", b"1").await;
        let changes = types::AttributeChanges { gid: Some(7), mode: Some(0o660), ..Default::default() };
        let chgrp = types::Change::SetAttributes { lin: file.node().lin, changes };
        let session = Box::pin(admin.open_session("admin")).await.unwrap();
        Box::pin(session.execute_one("chgrp", chgrp)).await.unwrap();
        Box::pin(laptop.try_lock(&file, FLOCK, ANN)).await.unwrap();
        laptop.write(&file, WriteMode::At(0), b"2").await.unwrap();
        hosts.cable.cut();
        hosts.evict_laptop().await;
        let (_, theirs) = hosts.desktop.open(file.node(), OpenMode::Write).await.unwrap();
        Box::pin(hosts.desktop.try_lock(&theirs, FLOCK, ANN)).await.unwrap();
        hosts.cable.release();
        assert_eq!(laptop.sync(&file).await, EIO);
        let entries = Box::pin(hosts.desktop.list(ROOT, None, 10)).await.unwrap().0;
        let permissions: Vec<_> = entries.iter().map(|it| (it.attributes.gid, it.attributes.mode)).collect();
        assert_eq!(permissions, [(7, 0o660), (ANN, 0o600)]);
    });
}

#[test]
fn evicted_mount_reclaims_the_locks_that_nobody_has_taken() {
    simulate(async || {
        let hosts = Box::pin(Hosts::new(LeaseMode::Exclusive)).await;
        let laptop = &hosts.laptop;
        let taken = create(laptop, ROOT, "taken", b"").await;
        let kept = create(laptop, ROOT, "kept", b"").await;
        for file in [&taken, &kept] {
            Box::pin(laptop.try_lock(file, FLOCK, ANN)).await.unwrap();
        }
        laptop.sync_directory(ROOT).await.unwrap();
        hosts.cable.cut();
        hosts.evict_laptop().await;
        hosts.lock_on_desktop(&taken).await.unwrap();
        hosts.cable.release();
        Clock::real().sleep(Duration::from_secs(2)).await;
        assert_eq!(hosts.lock_on_desktop(&kept).await, Err(Errno::AGAIN.into()));
        assert_eq!(laptop.create(ROOT, name("new"), new(FileKind::File)).await.map(drop), EIO);
        assert_eq!(laptop.remove(ROOT, name("taken"), Removal::NotDirectory).await, EIO);
        laptop.release(&taken).await;
        laptop.write(&kept, WriteMode::At(0), b"x").await.unwrap();
        laptop.sync(&kept).await.unwrap();

        let request = v1::CloseOpenFileRequest { id: format!("session-{}", laptop.session_id().0) };
        Box::pin(hosts.office.admin.close_open_file(request)).await.unwrap();
        Clock::real().sleep(Duration::from_secs(2)).await;
        assert_eq!(hosts.lock_on_desktop(&kept).await, Ok(()), "an admin has broken the lock");
    });
}

#[test]
fn lock_of_a_silent_mount_is_reported_only_once_it_answers() {
    simulate(async || {
        let hosts = Box::pin(Hosts::new(LeaseMode::Shared)).await;
        let Hosts { laptop, desktop, .. } = &hosts;
        let clock = Clock::real();
        let never = Shutdown::new();
        let held = create(laptop, ROOT, "lock", b"").await;
        Box::pin(laptop.try_lock(&held, FLOCK, ANN)).await.unwrap();
        let open = async || desktop.open(held.node(), OpenMode::Read).await.unwrap().1;
        let probes = async || hosts.office.daemons.metric(0, "namespace_lease_recalls_total").await.unwrap();

        let earlier = open().await;
        let before = probes().await;
        for _ in 0..3 {
            assert_eq!(desktop.live_conflict(&earlier, FLOCK, &never).await, Ok(Some(FLOCK)));
        }
        clock.sleep(Duration::from_secs(1)).await;
        assert_eq!(probes().await, before + 1, "one probe serves all calls through a handle");

        hosts.cable.cut();
        let later = open().await;
        let killed = Shutdown::new();
        killed.cancel();
        assert_eq!(desktop.live_conflict(&later, FLOCK, &killed).await, Err(Errno::INTR.into()));
        let mut conflict = Box::pin(desktop.live_conflict(&later, FLOCK, &never));
        assert!(clock.timeout(Duration::from_secs(7), &mut conflict).await.is_err(), "the call waits");
        hosts.cable.release();
        assert_eq!(conflict.await, Ok(Some(FLOCK)));
    });
}

#[test]
fn lock_of_a_dead_mount_is_never_reported() {
    simulate(async || {
        let mut hosts = Box::pin(Hosts::new(LeaseMode::Shared)).await;
        let desktop = Arc::clone(&hosts.desktop);
        let held = create(&hosts.laptop, ROOT, "lock", b"").await;
        Box::pin(hosts.laptop.try_lock(&held, FLOCK, ANN)).await.unwrap();
        // This takes a lease on the root.
        hosts.laptop.lookup(ROOT, &name("lock")).await.unwrap();
        hosts.cable.cut();
        let (_, file) = desktop.open(held.node(), OpenMode::Read).await.unwrap();
        // The revocation of the laptop's lease drops the probe, and the restart fails a request. Neither is an answer.
        let disturb = async {
            Clock::real().sleep(Duration::from_secs(2)).await;
            desktop.create(ROOT, name("other"), new(FileKind::File)).await.unwrap();
            Clock::real().sleep(Duration::from_secs(2)).await;
            let daemons = &mut hosts.office.daemons;
            assert_eq!(daemons.metric(0, "namespace_lease_revocations_total").await, Ok(1));
            daemons.kill(0).await;
            daemons.spawn(0);
        };
        let never = Shutdown::new();
        let (conflict, ()) = tokio::join!(desktop.live_conflict(&file, FLOCK, &never), Box::pin(disturb));
        assert_eq!(conflict, Ok(None));
        Box::pin(desktop.try_lock(&file, FLOCK, ANN)).await.unwrap();
    });
}

#[test]
fn unlock_commits_the_writes_to_other_files() {
    simulate(async || {
        let hosts = Box::pin(Hosts::new(LeaseMode::Shared)).await;
        let laptop = &hosts.laptop;
        let lock = create(laptop, ROOT, "lock", b"").await;
        let counter = create(laptop, ROOT, "counter", b"1").await;
        Box::pin(laptop.try_lock(&lock, FLOCK, ANN)).await.unwrap();
        laptop.write(&counter, WriteMode::At(0), b"2").await.unwrap();
        laptop.release(&lock).await;
        assert_eq!(get(&hosts.office.admin, "counter").await.unwrap(), b"2");
    });
}

#[test]
fn unplugged_mount_keeps_its_open_files_and_grants_locks_only_while_its_lease_is_valid() {
    simulate(async || {
        let hosts = Box::pin(Hosts::new(LeaseMode::Exclusive)).await;
        let Hosts { laptop, desktop, .. } = &hosts;
        let clock = Clock::real();
        let data = content(1, 100_000);
        let directory = laptop.create(ROOT, name("d"), new(FileKind::Directory)).await.unwrap().node;
        let removed = create(laptop, directory, "removed", &data).await;
        let moved = create(laptop, ROOT, "moved", &data).await;
        let hidden = laptop.create(ROOT, name("hidden"), new(FileKind::File)).await.unwrap().node;
        let lock = create(laptop, ROOT, "lock", b"").await;
        hosts.cable.cut();
        clock.sleep(LEASE_VALIDITY).await;
        let mut locking = Box::pin(laptop.try_lock(&lock, FLOCK, ANN));
        assert!(clock.timeout(Duration::from_secs(1), &mut locking).await.is_err(), "the call waits");

        desktop.remove(directory, name("removed"), Removal::NotDirectory).await.unwrap();
        desktop.rename((ROOT, name("moved")), (directory, name("old")), RenameMode::Replace).await.unwrap();
        desktop.remove(directory, name("old"), Removal::NotDirectory).await.unwrap();
        let later = desktop.create(directory, name("later"), new(FileKind::File)).await.unwrap().node;
        desktop.remove(directory, name("later"), Removal::NotDirectory).await.unwrap();
        assert!(get_lin(&hosts.office.admin, later.lin).await.is_err(), "the laptop cannot have it open");
        let private = desktop.create(ROOT, name("private"), new(FileKind::Directory)).await.unwrap().node;
        desktop.rename((ROOT, name("hidden")), (private, name("hidden")), RenameMode::Replace).await.unwrap();
        desktop.remove(private, name("hidden"), Removal::NotDirectory).await.unwrap();
        hosts.cable.release();
        locking.await.unwrap();
        assert!(laptop.open(hidden, OpenMode::Read).await.is_err(), "its last directory may have protected it");
        for file in [removed, moved] {
            assert!(laptop.read(&file, 0, 1 << 20).await.unwrap().concat() == data);
        }
    });
}

#[test]
fn write_outside_the_log_does_not_land_after_a_lost_mkdir() {
    simulate(async || {
        let hosts = Box::pin(Hosts::new(LeaseMode::Exclusive)).await;
        let Hosts { laptop, desktop, .. } = &hosts;
        let locks = laptop.create(ROOT, name("locks"), new(FileKind::Directory)).await.unwrap().node;
        // This recalls the lease of the root.
        let theirs = create(desktop, ROOT, "counter", b"1").await;
        let (_, ours) = laptop.open(theirs.node(), OpenMode::Write).await.unwrap();
        let scratch = create(laptop, ROOT, "scratch", b"1").await;
        laptop.remove(ROOT, name("scratch"), Removal::NotDirectory).await.unwrap();
        laptop.write(&ours, WriteMode::At(0), b"1").await.unwrap();
        laptop.sync(&ours).await.unwrap();
        laptop.write(&scratch, WriteMode::At(0), b"2").await.unwrap();
        laptop.create(locks, name("job"), new(FileKind::Directory)).await.unwrap();
        hosts.cable.cut();
        let (written, ()) = tokio::join!(laptop.write(&ours, WriteMode::At(0), b"2"), async {
            desktop.create(locks, name("job"), new(FileKind::Directory)).await.unwrap();
            desktop.write(&theirs, WriteMode::At(0), b"3").await.unwrap();
            desktop.sync(&theirs).await.unwrap();
            hosts.cable.release();
        });
        assert_eq!([written, laptop.flush(&ours).await], [Ok(()), EIO]);
        assert_eq!(laptop.flush(&scratch).await, Ok(()), "a file without a name has no conflicts");
        assert_eq!(laptop.read(&scratch, 0, 1).await.unwrap().concat(), b"2");
        assert_eq!(hosts.versions("counter").await, ["3", "2"]);
    });
}
