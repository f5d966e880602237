//! Unstable writes that a node still has when their client loses its locks, or the node its peers.

use std::time::Duration;

use nfs3_types::nfs3::stable_how::{FILE_SYNC, UNSTABLE};
use sim::cluster::{Runtime, simulate, sleep, world};
use types::{Lin, Lock, LockKind, LockMode, LockRange, Name};

use super::Fixture;
use super::client4::{BOTH, File, Session, op, opcode, put};

/// Longer than a node buffers a write.
const WRITE_BACK: Duration = Duration::from_secs(2);

/// Connects a client to a node, and has it lock `/home/file` and write to it without a commit.
fn lock_and_write(fixture: &Fixture, node: usize, data: &str) -> (Session, File) {
    let mut session = Session::new(fixture.client(node, 0), data);
    let home = session.lookup("home").unwrap();
    let file = session.open(&home, "file", BOTH, 0).unwrap();
    session.lock(&file, 0, false).unwrap();
    session.write(&file, 0, data.as_bytes()).unwrap();
    (session, file)
}

#[test]
fn node_that_was_cut_off_commits_no_old_write() {
    simulate(|| {
        let fixture = Fixture::new(3);
        let home = fixture.export("home");
        let version3 = fixture.client(3, 0);
        let unlocked = version3.create(&home, "unlocked", 0o666).unwrap();
        let (mut old, file) = lock_and_write(&fixture, 3, "old");
        let verifier = version3.write(&unlocked, 0, b"old", UNSTABLE).unwrap();
        let [first, second, third] = [0, 1, 2].map(|index| fixture.cluster.nodes()[index].machine());
        let links = [(first, third), (third, first), (second, third), (third, second)];
        links.iter().for_each(|(from, to)| world().hold(from, to));
        sleep(Duration::from_secs(55));

        let (mut new, wanted) = lock_and_write(&fixture, 1, "new");
        new.commit(&wanted).unwrap();
        fixture.client(1, 0).write(&unlocked, 0, b"new", FILE_SYNC).unwrap();
        links.iter().for_each(|(from, to)| world().release(from, to));
        sleep(5 * WRITE_BACK);
        let cli = fixture.cluster.cli(1);
        assert_eq!([cli.ok("fs cat /home/file"), cli.ok("fs cat /home/unlocked")], ["new", "new"]);
        assert_ne!(fixture.client(3, 0).commit(&unlocked).unwrap(), verifier);
        old.rpc = fixture.client(3, 0);
        old.write(&file, 0, b"old").unwrap_err();
    });
}

#[test]
fn node_that_was_paused_commits_no_old_write_of_version_3() {
    simulate(|| {
        let fixture = Fixture::new(3);
        let home = fixture.export("home");
        let client = fixture.client(3, 0);
        let file = client.create(&home, "file", 0o666).unwrap();
        let verifier = client.write(&file, 0, b"old", UNSTABLE).unwrap();
        fixture.cluster.nodes()[2].pause();
        sleep(Duration::from_secs(15));
        fixture.client(1, 0).write(&file, 0, b"new", FILE_SYNC).unwrap();
        fixture.cluster.nodes()[2].resume();
        sleep(WRITE_BACK);
        assert_ne!(client.commit(&file).unwrap(), verifier);
        assert_eq!(client.read(&file).unwrap(), b"new");
    });
}

#[test]
fn writes_end_with_the_session_that_has_their_locks() {
    simulate(|| {
        let fixture = Fixture::new(1);
        fixture.export("home");
        let cli = fixture.cluster.cli(1);
        lock_and_write(&fixture, 1, "one");
        Session::register(fixture.client(1, 0), "one", 2).unwrap();
        assert_eq!(cli.ok("fs cat /home/file"), "one", "they commit before a restart of the client frees its locks");

        let (mut evicted, file) = lock_and_write(&fixture, 1, "two");
        cli.ok(&format!("fs open --close {}", cli.json("fs open /home/file")["id"].as_str().unwrap()));
        evicted.write(&file, 0, b"six").unwrap_err();
        sleep(WRITE_BACK);
        assert_eq!(cli.ok("fs cat /home/file"), "one");
    });
}

#[test]
fn flock_of_a_linux_client_excludes_that_of_a_mount() {
    const WRITEW_LT: u32 = 4;
    const DENIED: u32 = 10_010;
    simulate(|| {
        let fixture = Fixture::new(1);
        fixture.export("home");
        let mut linux = Session::new(fixture.client(1, 0), "linux");
        let home = linux.lookup("home").unwrap();
        let file = linux.open(&home, "file", BOTH, 0).unwrap();
        let lock = op(opcode::LOCK).words(&[WRITEW_LT, 0]).longs(&[0, u64::MAX]).words(&[1, 0]).raw(&file.state);
        let nfs_flock = [put(&file.handle), lock.words(&[0]).longs(&[0]).opaque("locker")];

        let runtime = Runtime::new().unwrap();
        let endpoints = vec![wire::Endpoint::Unix(fixture.cluster.nodes()[0].socket())];
        let options = runtime.block_on(async { ::client::Options::new(endpoints, runtime::Tasks::new("test")) });
        let client = runtime.block_on(::client::Client::connect(options)).unwrap();
        let path = ["home", "file"].map(|name| Name::new(name).unwrap());
        let lin = runtime.block_on(client.lookup(Lin::ROOT, &path, None)).unwrap().pop().unwrap().lin;
        let flock = Lock { kind: LockKind::Whole, owner: 1, range: LockRange::ALL, mode: LockMode::Exclusive };
        let [first, second] = ["first", "second"].map(|label| runtime.block_on(client.open_session(label)).unwrap());

        runtime.block_on(first.lock(lin, flock)).unwrap();
        assert_eq!(linux.call(&nfs_flock), Err(DENIED));
        runtime.block_on(first.close()).unwrap();
        linux.call(&nfs_flock).unwrap();
        runtime.block_on(second.lock(lin, flock)).unwrap_err();
        assert!(runtime.block_on(second.conflicting_lock(lin, flock)).unwrap().is_some());
    });
}
