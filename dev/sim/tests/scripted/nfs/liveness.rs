//! A lock is reported only if its holder has been alive since the caller opened the file, also if either is an NFS client.

use std::time::Duration;

use ::client::{Client as NativeClient, Options};
use sim::cluster::{Runtime, simulate, sleep};
use types::{Lin, Lock, LockKind, LockMode, LockRange, Name};

use super::Fixture;
use super::client::Client;
use super::client4::{BOTH, CALLBACK_PROGRAM, File, Op, Session, op};
use super::lock_waiters::{CB_SEQUENCE, bind_back_channel};

const DELAY: u32 = 10_008;
const DENIED: u32 = 10_010;
const LOCK: Lock =
    Lock { kind: LockKind::Range, owner: 1, range: LockRange { start: 0, end: 10 }, mode: LockMode::Exclusive };

/// A client that has `/home/file` open.
struct Opener {
    session: Session,
    file: File,
}

impl Opener {
    fn new(fixture: &Fixture, node: usize, name: &str) -> Self {
        let mut session = Session::new(fixture.client(node, 0), name);
        let file = open(&mut session);
        Self { session, file }
    }

    fn holding_lock(mut self) -> Self {
        self.session.lock(&self.file, 0, false).unwrap();
        self
    }

    /// Returns the results of `F_GETLK` and `F_SETLK`.
    fn ask(&mut self) -> [Result<(), u32>; 2] {
        [self.session.test_lock(&self.file, 0), self.session.try_lock(&self.file, 0).map(drop)]
    }

    /// Repeats `F_GETLK` as a client does after `NFS4ERR_DELAY`, and returns the first other result.
    fn wait_for_answer(&mut self) -> Result<(), u32> {
        let mut results = (0..20).map(|_| self.session.test_lock(&self.file, 0));
        results.find(|result| *result != Err(DELAY)).expect("the holder must be evicted")
    }
}

fn open(session: &mut Session) -> File {
    let home = session.lookup("home").unwrap();
    session.open(&home, "file", BOTH, 0).unwrap()
}

/// A session of the native protocol, as a mount has one.
struct Native {
    session: ::client::Session,
    file: Lin,
    runtime: Runtime,
}

impl Native {
    fn new(fixture: &Fixture) -> Self {
        let runtime = Runtime::new().unwrap();
        let endpoints = vec![wire::Endpoint::Unix(fixture.cluster.nodes()[0].socket())];
        let options = runtime.block_on(async { Options::new(endpoints, runtime::Tasks::new("test")) });
        let client = runtime.block_on(NativeClient::connect(options)).unwrap();
        let path = ["home", "file"].map(|name| Name::new(name).unwrap());
        let file = runtime.block_on(client.lookup(Lin::ROOT, &path, None)).unwrap().pop().unwrap().lin;
        let session = runtime.block_on(client.open_session("mount")).unwrap();
        Self { session, file, runtime }
    }

    fn finds_live_holder(&self) -> bool {
        self.runtime.block_on(self.session.probe_conflict(self.file, LOCK)).unwrap().is_some()
    }
}

/// Replies to a callback that must consist of a `CB_SEQUENCE`.
fn reply_to_ping(connection: &Client, session: &Session, sequence: u32) {
    let call = connection.receive().unwrap();
    let xid = Op(call[..4].to_vec());
    let header = xid.clone().words(&[0, 2, CALLBACK_PROGRAM, 1, 1, 0, 0, 0, 0]).opaque("").words(&[2, 0, 1]);
    assert_eq!(call, [header.0, op(CB_SEQUENCE).raw(&session.id).words(&[sequence, 0, 0, 0, 0]).0].concat());
    let header = xid.words(&[1, 0, 0, 0, 0]).words(&[0]).opaque("").words(&[1]);
    let slot = op(CB_SEQUENCE).words(&[0]).raw(&session.id).words(&[sequence, 0, 0, 0]);
    connection.send_fragment(&[header.0, slot.0].concat(), true);
}

#[test]
fn lock_is_reported_once_its_holder_answers_a_callback_on_another_node() {
    simulate(|| {
        let fixture = Fixture::new(3);
        fixture.export("home");
        let holder = Opener::new(&fixture, 2, "holder").holding_lock();
        let callbacks = bind_back_channel(&fixture, &holder.session);
        let mut rival = Opener::new(&fixture, 1, "rival");

        rival.session.send_test_lock(&rival.file, 0);
        reply_to_ping(&callbacks, &holder.session, 1);
        assert_eq!(rival.session.receive_status(), DENIED);
        assert_eq!(rival.ask(), [Err(DENIED); 2], "one answer serves all calls until the next open");

        // The holder's host dies, and its connections hang.
        rival.file = open(&mut rival.session);
        assert_eq!(rival.ask(), [Err(DELAY); 2]);
        assert_eq!(rival.session.lock(&rival.file, 0, false), Err(DENIED), "a waiter relies on nothing");
        assert_eq!(rival.wait_for_answer(), Ok(()));
        rival.session.try_lock(&rival.file, 0).unwrap();
    });
}

#[test]
fn holder_without_a_back_channel_answers_with_its_next_request() {
    simulate(|| {
        let fixture = Fixture::new(1);
        fixture.export("home");
        let mut holder = Opener::new(&fixture, 1, "holder").holding_lock();
        let mut rival = Opener::new(&fixture, 1, "rival");
        rival.session.send_test_lock(&rival.file, 0);
        sleep(Duration::from_secs(2));
        holder.session.renew();
        assert_eq!(rival.session.receive_status(), DENIED);
        assert!(!Native::new(&fixture).finds_live_holder(), "a mount must not rely on the earlier answer");
    });
}

#[test]
fn pause_of_the_node_costs_a_client_no_lock() {
    simulate(|| {
        let fixture = Fixture::new(1);
        fixture.export("home");
        let mut holder = Opener::new(&fixture, 1, "holder").holding_lock();
        fixture.cluster.nodes()[0].pause();
        sleep(Duration::from_secs(59));
        fixture.cluster.nodes()[0].resume();
        sleep(Duration::from_secs(5));
        holder.session.write(&holder.file, 0, b"locked").unwrap();
        let mut rival = Opener::new(&fixture, 1, "rival");
        assert_eq!(rival.session.lock(&rival.file, 0, false), Err(DENIED));
    });
}

#[test]
fn lock_of_a_dead_mount_is_never_reported_to_an_nfs_client() {
    simulate(|| {
        let fixture = Fixture::new(1);
        fixture.export("home");
        let mut rival = Opener::new(&fixture, 1, "rival");
        let mount = Native::new(&fixture);
        mount.runtime.block_on(mount.session.lock(mount.file, LOCK)).unwrap();
        assert_eq!(rival.ask(), [Err(DELAY); 2]);
        assert_eq!(rival.wait_for_answer(), Ok(()));
    });
}
