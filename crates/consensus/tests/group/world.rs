//! Members in one process.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use consensus::{Batching, ConsensusError, Handle, Options, RequestResult, Retention, Surroundings, Timing};
use namespace::View;
use runtime::{Clock, EntryKind, FileError, Files, Metrics, Tasks};
use tempfile::TempDir;
use types::{
    Attributes, Change, Create, FileKind, Lin, Name, NewInode, NodeId, Operation, Outcome, Request, RequestKey,
    Revision, SessionId,
};

pub use crate::net::Net;
use crate::net::Wire;

/// How long a test waits for what has to come.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// A member with its directory.
pub struct Node {
    pub id: NodeId,
    pub handle: Handle,
    pub tasks: Tasks,
    pub metrics: Metrics,
    pub dir: TempDir,
    plug: Plug,
}

/// Ends a member when it is dropped. The net and its own threads hold it, so its files would stay open behind its test.
struct Plug {
    net: Net,
    id: NodeId,
    tasks: Tasks,
}

impl Drop for Plug {
    fn drop(&mut self) {
        self.net.leave(self.id);
        self.tasks.shutdown().cancel();
    }
}

/// What differs between the tests.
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
    /// The shortest and the longest election timeout.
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
    /// Starts a member in a directory that has its log.
    pub async fn start_in(net: &Net, id: u64, dir: TempDir, setup: &Setup) -> Result<Self, ConsensusError> {
        let id = NodeId(id);
        let (tasks, clock, metrics) = (Tasks::new("test"), setup.clock.clone(), Metrics::new());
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
        let transport = Arc::new(Wire { from: id, net: net.clone(), clock: clock.clone(), tasks: Tasks::new("wire") });
        let files = setup.files.clone();
        let surroundings = Surroundings { tasks: tasks.clone(), clock, files, metrics: metrics.clone(), transport };
        let handle = consensus::start(options, surroundings).await?;
        net.join(id, handle.clone());
        let plug = Plug { net: net.clone(), id, tasks: tasks.clone() };
        Ok(Self { id, handle, tasks, metrics, dir, plug })
    }

    /// Starts a new member.
    pub async fn start(net: &Net, id: u64, setup: &Setup) -> Self {
        let dir = dir();
        consensus::create(&options(NodeId(id), &dir, setup), &setup.files).expect("an empty log");
        Self::start_in(net, id, dir, setup).await.expect("a member")
    }

    /// Stops the member in order; gives its directory.
    pub async fn stop(self) -> TempDir {
        let served = self.plug.net.leave(self.id);
        self.end(served).await;
        self.dir
    }

    /// Stops the member, and waits until nothing that it was sent is being dealt with: until then its state store is open.
    async fn end(&self, served: Option<Arc<Handle>>) {
        self.handle.stop(PATIENCE).await.expect("an orderly stop");
        let clock = Clock::real();
        let over = async {
            while served.as_ref().is_some_and(|member| Arc::strong_count(member) > 1) {
                clock.sleep(Duration::from_millis(10)).await;
            }
        };
        clock.timeout(PATIENCE, over).await.expect("it has dealt with every message");
    }

    /// Stops the member and gives the directory as it was while it ran: what a killed process leaves.
    pub async fn kill(self) -> TempDir {
        let served = self.plug.net.leave(self.id);
        let image = image(self.dir.path());
        self.end(served).await;
        image
    }

    /// Stops and starts the member.
    pub async fn restart(self, setup: &Setup) -> Self {
        let (net, id) = (self.plug.net.clone(), self.id.get());
        Self::start_in(&net, id, self.stop().await, setup).await.expect("a member")
    }

    /// The value of a metric without labels.
    pub fn metric(&self, name: &str) -> u64 {
        let text = self.metrics.text();
        let line = text.lines().find_map(|line| line.strip_prefix(&format!("holdfast_{name} ")));
        line.unwrap_or_else(|| panic!("no metric {name}")).parse().expect("a number")
    }

    /// Waits until more than so many entries are dropped from the member's log.
    pub async fn wait_for_purge(&self, entries: u64) {
        let purged = self.handle.wait_status(|status| status.purged > Some(entries));
        Clock::real().timeout(PATIENCE, purged).await.expect("a purge in time").expect("running");
    }

    /// Waits until the member's own state has a file of that name.
    pub async fn wait_for_file(&self, name: &str) {
        let found = self.handle.wait_status(|_| has_file(&self.handle.local_view().expect("a view"), name));
        Clock::real().timeout(PATIENCE, found).await.expect("in time").expect("running");
    }
}

/// Two members of a group of three, the directory of the third, and what they were started with: the third is stopped, and
/// the log of the others does not reach back to where it was.
pub async fn one_far_behind(net: &Net) -> (Vec<Node>, TempDir, Setup) {
    let retention = Retention {
        keep_entries: 20,
        purge_entries: 10,
        keep_entries_min: 10,
        period: Duration::from_millis(100),
        ..Retention::default()
    };
    let setup = Setup { retention, segment_bytes: 2 << 10, ..Setup::default() };
    let mut nodes = three(net, &setup).await;
    make(&nodes[0], "first").await;
    let third = nodes.pop().expect("three nodes").stop().await;
    for number in 0..100 {
        make(&nodes[0], &format!("file {number}")).await;
    }
    for node in &nodes {
        node.wait_for_purge(50).await;
    }
    (nodes, third, setup)
}

/// Three members of one group, all voters; the first one leads at the beginning.
pub async fn three(net: &Net, setup: &Setup) -> Vec<Node> {
    three_with(net, setup, setup).await
}

/// The same, with a set-up of its own for the first one.
pub async fn three_with(net: &Net, setup: &Setup, first: &Setup) -> Vec<Node> {
    let mut nodes = vec![Node::start(net, 1, first).await];
    for id in 2..=3 {
        nodes.push(Node::start(net, id, setup).await);
    }
    let first = nodes[0].handle.clone();
    first.initialize().await.expect("a group of one");
    for node in &nodes[1..] {
        add_voter(&first, node).await;
    }
    nodes
}

/// Has the leader take a new member in, and give it a vote.
pub async fn add_voter(leader: &Handle, node: &Node) {
    leader.add_learner(node.id, &format!("node-{}:1", node.id)).await.expect("a learner");
    let matched = leader.wait_status(|status| {
        let member = status.members.iter().find(|member| member.node == node.id);
        member.is_some_and(|member| member.matched.is_some())
    });
    Clock::real().timeout(PATIENCE, matched).await.expect("in time").expect("running");
    leader.promote(node.id).await.expect("a voter");
}

/// The member that leads, as a majority of the given ones sees it.
pub async fn leader(nodes: &[&Node]) -> NodeId {
    let ids: Vec<_> = nodes.iter().map(|node| node.id).collect();
    for node in nodes {
        let found = node.handle.wait_status(|status| status.leader.is_some_and(|leader| ids.contains(&leader)));
        Clock::real().timeout(PATIENCE, found).await.expect("a leader in time").expect("running");
    }
    nodes[0].handle.status().leader.expect("a leader")
}

/// A linearizable view. Elections take long on a machine that does much else, so a leader is waited for with patience.
pub async fn read(node: &Node) -> View {
    let clock = Clock::real();
    let reading = async {
        loop {
            match node.handle.read().await {
                Err(ConsensusError::NoLeader { .. } | ConsensusError::Stalled { .. }) => {}
                other => return other.expect("a view"),
            }
        }
    };
    clock.timeout(PATIENCE, reading).await.expect("a leader in time")
}

/// Waits until all members have applied the same, and compares their states.
pub async fn agree(nodes: &[&Node]) {
    let mut last = 0;
    for node in nodes {
        last = last.max(read(node).await.applied_index());
    }
    let mut digests = BTreeSet::new();
    for node in nodes {
        node.handle.wait_applied(last).await.expect("applied");
        let view = node.handle.local_view().expect("a view");
        digests.insert((view.applied_index(), view.revision(), view.digest()));
    }
    assert_eq!(digests.len(), 1, "the states differ: {digests:?}");
}

fn options(id: NodeId, dir: &TempDir, setup: &Setup) -> Options {
    let (raft, marker) = (dir.path().join("raft"), dir.path().join("marker"));
    let mut options = Options::new(id, format!("node-{id}:1"), raft, marker);
    options.segment_bytes = setup.segment_bytes;
    options.reserve_bytes = setup.reserve_bytes;
    options
}

fn dir() -> TempDir {
    tempfile::tempdir().expect("a directory")
}

/// Copies a directory with all in it.
pub fn copy(from: &Path, to: &Path) -> Result<(), FileError> {
    let files = Files::real();
    files.create_dirs(to)?;
    for entry in files.list(from)? {
        let target = to.join(&entry.name);
        match entry.kind {
            EntryKind::Directory => copy(&entry.path, &target)?,
            _ => files.write_atomic(&target, &files.read(&entry.path)?, 0o600)?,
        }
    }
    Ok(())
}

/// A copy of a directory at one moment: taken again while files come and go.
pub fn image(from: &Path) -> TempDir {
    loop {
        let (before, image) = (names(from), dir());
        if copy(from, image.path()).is_ok() && names(from) == before {
            return image;
        }
    }
}

/// All files below a directory.
fn names(dir: &Path) -> BTreeSet<PathBuf> {
    let mut found = BTreeSet::new();
    for entry in Files::real().list(dir).expect("a list") {
        match entry.kind {
            EntryKind::Directory => found.extend(names(&entry.path)),
            _ => drop(found.insert(entry.path)),
        }
    }
    found
}

/// A request that makes a file in the root directory.
pub fn create(name: &str) -> Request {
    let inode = NewInode::new(FileKind::File, 0o644);
    let create = Create::new(Lin::ROOT, file_name(name), inode);
    Request { key: None, author: None, operation: Operation::Change(Change::Create(create)) }
}

/// The same with a key, so that it may be sent again.
pub fn create_once(session: SessionId, sequence: u64, name: &str) -> Request {
    Request { key: Some(RequestKey { session, sequence, low_water: 1 }), ..create(name) }
}

/// Makes a file through a member.
pub async fn make(node: &Node, name: &str) {
    let results = node.handle.propose(vec![create(name)]).await.expect("an answer");
    assert!(matches!(results.as_slice(), [Ok(Outcome::Inode(_))]), "{results:?}");
}

/// Opens a session through a member.
pub async fn session(node: &Node) -> SessionId {
    let operation = Operation::OpenSession { label: "test".into() };
    let results = node.handle.propose(vec![Request { key: None, author: None, operation }]).await.expect("an answer");
    match results.as_slice() {
        [Ok(Outcome::Session(session))] => *session,
        other => panic!("no session: {other:?}"),
    }
}

fn file_name(name: &str) -> Name {
    Name::new(name.to_owned()).expect("a name")
}

/// Whether a view has a file of that name.
pub fn has_file(view: &View, name: &str) -> bool {
    view.lookup(Lin::ROOT, &file_name(name)).is_ok()
}

/// What operations have made of a state. Its digest also counts the empty entry with which each term begins.
pub fn contents(view: &View) -> (Revision, Vec<(Name, Attributes)>) {
    let entries = view.read_directory(Lin::ROOT, None, usize::MAX).expect("a listing").into_iter();
    (view.revision(), entries.map(|entry| (entry.name, view.attributes(entry.lin).expect("the file"))).collect())
}

/// The inode that a file of that name is in a view.
pub fn lin_in(view: &View, name: &str) -> Lin {
    view.lookup(Lin::ROOT, &file_name(name)).expect("the file").lin
}

/// The inode that a request made.
pub fn lin_of(result: &RequestResult) -> Lin {
    match result {
        Ok(Outcome::Inode(attributes)) => attributes.lin,
        other => panic!("no inode: {other:?}"),
    }
}
