//! The opens and locks of NFSv4 against those of a mount.

use std::sync::atomic::{AtomicBool, Ordering};

use testkit::cluster::{eventually, free_ports};

use super::client::Client;
use super::client4::{BOTH, READ, Session, WRITE};

const DENIED: u32 = 10_010;
const SHARE_DENIED: u32 = 10_015;

#[test]
fn locks_conflict_with_those_of_a_mount() {
    let port = free_ports(1).unwrap()[0];
    let configuration = format!("[nfs]\nlisten = \"127.0.0.1:{port}\"\n");
    let Some(fixture) = crate::mount::Fixture::configured(1, &configuration, &["a"]) else { return };
    fixture.shell("mkdir a/home; touch a/home/file; sync a/home");
    fixture.cluster.cli(1).ok("export create home /home --nfs --insecure --clients 127.0.0.0/8 --no-root-squash");
    let mut session = Session::new(Client::connect(port, 0), "one");
    let home = session.lookup("home").unwrap();
    let file = session.open(&home, "file", BOTH, 0).unwrap();
    let locks = session.lock(&file, 0, false).unwrap();
    let script = "
    file = open('a/home/file', 'r+')
    fails(errno.EAGAIN, fcntl.lockf, file, fcntl.LOCK_SH | fcntl.LOCK_NB, 1, 9)
    fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, 10)";
    // The mount reports the lock only once its holder has shown that it is alive.
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            eventually("the mount's answer", || {
                session.renew();
                is_done.load(Ordering::SeqCst)
            });
        });
        fixture.python(script);
        is_done.store(true, Ordering::SeqCst);
    });
    session.unlock(&file, &locks, 0).unwrap();

    let mounted = std::fs::OpenOptions::new().write(true).open(fixture.cluster.path("a/home/file")).unwrap();
    rustix::fs::fcntl_lock(&mounted, rustix::fs::FlockOperation::NonBlockingLockExclusive).unwrap();
    assert_eq!(session.try_lock(&file, 0), Err(DENIED));
    drop(mounted);
    session.lock(&file, 0, false).unwrap();

    // Under a lease, the mount tells the cluster nothing about the files that it has open.
    fixture.shell("mkdir a/home/leased; touch a/home/leased/{written,read,closed}");
    let written = std::fs::OpenOptions::new().write(true).open(fixture.cluster.path("a/home/leased/written")).unwrap();
    let read = std::fs::File::open(fixture.cluster.path("a/home/leased/read")).unwrap();
    let leased = session.lookup("home/leased").unwrap();
    assert_eq!(session.open(&leased, "written", READ, WRITE), Err(SHARE_DENIED));
    assert_eq!(session.open(&leased, "read", WRITE, READ), Err(SHARE_DENIED));
    session.open(&leased, "closed", READ, WRITE).unwrap();
    drop((written, read));
}
