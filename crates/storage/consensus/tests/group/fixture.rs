//! Fixtures for running several members in one process.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use consensus::{Batching, ConsensusError, Context, Handle, Options, RequestResult, Retention, Stopped, Timing};
use namespace::View;
use runtime::{Clock, FileError, Files, Metrics, Tasks};
use tempfile::TempDir;
use types::{
    Attributes, Change, Create, FileKind, Lin, Name, NewInode, NodeId, Operation, Outcome, Request, RequestKey,
    Revision, SessionId,
};

use crate::net::MemberTransport;
pub use crate::net::Net;

/// The timeout for anything a test expects to happen.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// A member with its directory.
pub struct Node {
    pub id: NodeId,
    pub handle: Handle,
    pub tasks: Tasks,
    pub metrics: Metrics,
    pub dir: TempDir,
    guard: StopGuard,
}

/// Stops a member on drop. The network and its threads hold references, so its files would otherwise stay open.
struct StopGuard {
    net: Net,
    id: NodeId,
    tasks: Tasks,
}

impl Drop for StopGuard {
    fn drop(&mut self) {
        self.net.leave(self.id);
        self.tasks.shutdown().cancel();
    }
}

/// Per-test configuration.
#[derive(Clone)]
pub struct Setup {
    pub retention: Retention,
    pub batching: Batching,
    pub segment_bytes: u64,
    pub reserve_bytes: u64,
    pub request_deadline: Duration,
    pub message_deadline: Duration,
    pub files: Files,
    pub clock: Clock,
    /// The minimum and maximum election timeouts.
    pub elections: (Duration, Duration),
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            retention: Retention::default(),
            batching: Batching::default(),
            segment_bytes: 64 << 10,
            reserve_bytes: 0,
            request_deadline: Duration::from_secs(30),
            message_deadline: Timing::default().message_deadline,
            files: Files::real(),
            clock: Clock::real(),
            elections: (Duration::from_millis(500), Duration::from_millis(1000)),
        }
    }
}

impl Node {
    /// Starts a member from an existing directory.
    pub async fn start_in(net: &Net, id: u64, dir: TempDir, setup: &Setup) -> Result<Self, ConsensusError> {
        Self::start_prepared(net, id, dir, setup, async |_| ()).await
    }

    /// Like [`Self::start_in`], but calls `prepare` before the member joins the protocol.
    pub async fn start_prepared(
        net: &Net,
        id: u64,
        dir: TempDir,
        setup: &Setup,
        prepare: impl AsyncFnOnce(&mut Stopped),
    ) -> Result<Self, ConsensusError> {
        let id = NodeId(id);
        let tasks = Tasks::new("test");
        let clock = setup.clock.clone();
        let metrics = Metrics::new();
        let mut options = options(id, &dir, setup);
        options.timing = Timing {
            heartbeat: Duration::from_millis(100),
            election_min: setup.elections.0,
            election_max: setup.elections.1,
            request_deadline: setup.request_deadline,
            message_deadline: setup.message_deadline,
            ..Timing::default()
        };
        options.retention = setup.retention;
        options.batching = setup.batching;
        let transport =
            Arc::new(MemberTransport { from: id, net: net.clone(), clock: clock.clone(), tasks: Tasks::new("wire") });
        let files = setup.files.clone();
        let context = Context { tasks: tasks.clone(), clock, files, metrics: metrics.clone(), transport };
        wait_until_unlocked(dir.path()).await;
        let mut member = Stopped::open(options, context).await?;
        prepare(&mut member).await;
        let handle = member.start().await?;
        net.join(id, handle.clone());
        let guard = StopGuard { net: net.clone(), id, tasks: tasks.clone() };
        Ok(Self { id, handle, tasks, metrics, dir, guard })
    }

    /// Starts a new member.
    pub async fn start(net: &Net, id: u64, setup: &Setup) -> Self {
        let dir = dir();
        consensus::create(&options(NodeId(id), &dir, setup), &setup.files).unwrap();
        Self::start_in(net, id, dir, setup).await.unwrap()
    }

    /// Stops the member gracefully and returns its directory.
    pub async fn stop(self) -> TempDir {
        let served = self.guard.net.leave(self.id);
        self.shut_down(served).await;
        self.dir
    }

    /// Stops the member and waits for messages being served, which keep its state store open.
    async fn shut_down(&self, served: Option<Arc<Handle>>) {
        self.handle.stop(TIMEOUT).await.unwrap();
        let clock = Clock::real();
        let drained = async {
            while served.as_ref().is_some_and(|member| Arc::strong_count(member) > 1) {
                clock.sleep(Duration::from_millis(10)).await;
            }
        };
        clock.timeout(TIMEOUT, drained).await.unwrap();
    }

    /// Stops the member and returns a copy of its directory as a killed process would leave it.
    pub async fn kill(self) -> TempDir {
        let served = self.guard.net.leave(self.id);
        let image = image(self.dir.path());
        self.shut_down(served).await;
        image
    }

    /// Restarts the member.
    pub async fn restart(self, setup: &Setup) -> Self {
        let net = self.guard.net.clone();
        let id = self.id.get();
        Self::start_in(&net, id, self.stop().await, setup).await.unwrap()
    }

    /// Returns the value of an unlabelled metric.
    pub fn metric(&self, name: &str) -> u64 {
        let text = self.metrics.text();
        let line = text.lines().find_map(|line| line.strip_prefix(&format!("holdfast_{name} ")));
        line.unwrap_or_else(|| panic!("no metric {name}")).parse().unwrap()
    }

    /// Waits until the member's purged index exceeds `entries`.
    pub async fn wait_for_purge(&self, entries: u64) {
        let purged = self.handle.wait_status(|status| status.purged > Some(entries));
        Clock::real().timeout(TIMEOUT, purged).await.expect("timed out").unwrap();
    }

    /// Waits until the member's local state contains the file.
    pub async fn wait_for_file(&self, name: &str) {
        let found = self.handle.wait_status(|_| has_file(&self.handle.local_view().unwrap(), name));
        Clock::real().timeout(TIMEOUT, found).await.expect("timed out").unwrap();
    }
}

/// Waits until this process holds no RocksDB lock below `dir`.
///
/// A member that has stopped may keep its store open a little longer: openraft does not join its state machine worker, and a
/// flush on a blocking thread outlives the task that started it. A real node exits instead of opening the store again.
async fn wait_until_unlocked(dir: &Path) {
    let dir = dir.canonicalize().unwrap();
    let is_locked = || {
        let descriptors = Files::real().list(Path::new("/proc/self/fd")).unwrap();
        let mut open = descriptors.iter().filter_map(|descriptor| descriptor.path.read_link().ok());
        open.any(|path| path.starts_with(&dir) && path.ends_with("LOCK"))
    };
    let clock = Clock::real();
    let unlocked = async {
        while is_locked() {
            clock.sleep(Duration::from_millis(10)).await;
        }
    };
    clock.timeout(TIMEOUT, unlocked).await.expect("the store of the stopped member is still open");
}

/// Starts three members, stops the third and purges the log past its position. Returns the two running members, the
/// third's directory and the setup.
pub async fn group_with_lagging_member(net: &Net) -> (Vec<Node>, TempDir, Setup) {
    let retention = Retention {
        keep_entries: 20,
        purge_entries: 10,
        keep_entries_min: 10,
        period: Duration::from_millis(100),
        ..Retention::default()
    };
    let setup = Setup { retention, segment_bytes: 2 << 10, ..Setup::default() };
    let mut nodes = start_three(net, &setup).await;
    create_file(&nodes[0], "first").await;
    let third = nodes.pop().unwrap().stop().await;
    for number in 0..100 {
        create_file(&nodes[0], &format!("file {number}")).await;
    }
    for node in &nodes {
        node.wait_for_purge(50).await;
    }
    (nodes, third, setup)
}

/// Starts three voters, with the first as leader.
pub async fn start_three(net: &Net, setup: &Setup) -> Vec<Node> {
    start_three_with(net, setup, setup).await
}

/// Like [`start_three`], with a separate setup for the first member.
pub async fn start_three_with(net: &Net, setup: &Setup, first: &Setup) -> Vec<Node> {
    let mut nodes = vec![Node::start(net, 1, first).await];
    for id in 2..=3 {
        nodes.push(Node::start(net, id, setup).await);
    }
    let first = nodes[0].handle.clone();
    first.initialize().await.unwrap();
    for node in &nodes[1..] {
        add_voter(&first, node).await;
    }
    nodes
}

/// Adds a node as a learner and promotes it.
pub async fn add_voter(leader: &Handle, node: &Node) {
    leader.add_learner(node.id, &format!("node-{}:1", node.id)).await.unwrap();
    let matched = leader.wait_status(|status| {
        let member = status.members.iter().find(|member| member.node == node.id);
        member.is_some_and(|member| member.matched.is_some())
    });
    Clock::real().timeout(TIMEOUT, matched).await.expect("timed out").unwrap();
    leader.promote(node.id).await.unwrap();
}

/// Waits until each node sees one of `nodes` as leader, and returns the leader known to the first.
pub async fn leader(nodes: &[&Node]) -> NodeId {
    let ids: Vec<_> = nodes.iter().map(|node| node.id).collect();
    let mut leader = None;
    for node in nodes.iter().rev() {
        let found = node.handle.wait_status(|status| status.leader.is_some_and(|leader| ids.contains(&leader)));
        leader = Clock::real().timeout(TIMEOUT, found).await.expect("timed out").unwrap().leader;
    }
    leader.unwrap()
}

/// Returns a linearizable view, retrying through elections, which can be slow on a loaded machine.
pub async fn read(node: &Node) -> View {
    let clock = Clock::real();
    let reading = async {
        loop {
            match node.handle.read().await {
                Err(ConsensusError::NoLeader { .. } | ConsensusError::Stalled { .. }) => {}
                other => return other.unwrap(),
            }
        }
    };
    clock.timeout(TIMEOUT, reading).await.expect("timed out")
}

/// Waits until all members have applied the same entries, and asserts that their states match.
pub async fn assert_converged(nodes: &[&Node]) {
    let mut last = 0;
    for node in nodes {
        last = last.max(read(node).await.applied_index());
    }
    let mut digests = BTreeSet::new();
    for node in nodes {
        node.handle.wait_applied(last).await.unwrap();
        let view = node.handle.local_view().unwrap();
        digests.insert((view.applied_index(), view.revision(), view.digest()));
    }
    assert_eq!(digests.len(), 1, "the states differ: {digests:?}");
}

/// Returns the options of the member in `dir`.
pub fn options(id: NodeId, dir: &TempDir, setup: &Setup) -> Options {
    let raft = dir.path().join("raft");
    let marker = dir.path().join("marker");
    let mut options = Options::new(id, format!("node-{id}:1"), raft, marker);
    options.segment_bytes = setup.segment_bytes;
    options.reserve_bytes = setup.reserve_bytes;
    options
}

fn dir() -> TempDir {
    tempfile::tempdir().unwrap()
}

/// Copies a directory recursively.
pub fn copy(from: &Path, to: &Path) -> Result<(), FileError> {
    let files = Files::real();
    files.create_dirs(to)?;
    for entry in files.list(from)? {
        let target = to.join(&entry.name);
        if entry.kind.is_dir() {
            copy(&entry.path, &target)?
        } else {
            files.write_atomic(&target, &files.read(&entry.path)?, 0o600)?
        }
    }
    Ok(())
}

/// Copies a live directory, retrying until its file list is stable.
pub fn image(from: &Path) -> TempDir {
    loop {
        let before = names(from);
        let image = dir();
        if copy(from, image.path()).is_ok() && names(from) == before {
            return image;
        }
    }
}

/// Lists all files under a directory.
pub fn names(dir: &Path) -> BTreeSet<PathBuf> {
    let mut found = BTreeSet::new();
    for entry in Files::real().list(dir).unwrap() {
        found.extend(if entry.kind.is_dir() { names(&entry.path) } else { BTreeSet::from([entry.path]) });
    }
    found
}

/// Returns a request that creates a file in the root directory.
pub fn create(name: &str) -> Request {
    let inode = NewInode::new(FileKind::File, 0o644);
    let create = Create::new(Lin::ROOT, file_name(name), inode);
    Request { key: None, author: None, operation: Operation::Change(Change::Create(create)) }
}

/// Like [`create`], with a key that makes it idempotent.
pub fn create_keyed(session: SessionId, sequence: u64, name: &str) -> Request {
    Request { key: Some(RequestKey { session, sequence, low_water: 1 }), ..create(name) }
}

/// Creates a file through a member.
pub async fn create_file(node: &Node, name: &str) {
    let results = node.handle.propose(vec![create(name)]).await.unwrap();
    assert!(matches!(results.as_slice(), [Ok(Outcome::Inode(_))]), "{results:?}");
}

/// Opens a session through a member.
pub async fn session(node: &Node) -> SessionId {
    let operation = Operation::OpenSession { label: "test".into() };
    let results = node.handle.propose(vec![Request { key: None, author: None, operation }]).await.unwrap();
    match results.as_slice() {
        [Ok(Outcome::Session(session))] => *session,
        other => panic!("no session: {other:?}"),
    }
}

fn file_name(name: &str) -> Name {
    Name::new(name.to_owned()).unwrap()
}

/// Returns whether the root directory contains `name`.
pub fn has_file(view: &View, name: &str) -> bool {
    view.lookup(Lin::ROOT, &file_name(name)).is_ok()
}

/// Returns the revision and root listing. Unlike the digest, these ignore the blank entry that starts each term.
pub fn contents(view: &View) -> (Revision, Vec<(Name, Attributes)>) {
    let entries = view.read_directory(Lin::ROOT, None, usize::MAX).unwrap().into_iter();
    (view.revision(), entries.map(|entry| (entry.name, view.attributes(entry.lin).unwrap())).collect())
}

/// Looks up a file's LIN.
pub fn lin_in(view: &View, name: &str) -> Lin {
    view.lookup(Lin::ROOT, &file_name(name)).unwrap().lin
}

/// Returns the LIN that a request created.
pub fn lin_of(result: &RequestResult) -> Lin {
    match result {
        Ok(Outcome::Inode(attributes)) => attributes.lin,
        other => panic!("no inode: {other:?}"),
    }
}
