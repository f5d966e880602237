//! Applies generated log entries to a state store.

use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;
use consensus::BareState;
use runtime::Seed;
use types::{
    AttributeChanges, Batch, BlockId, Change, Content, Create, Digest, Extent, FileKind, Lin, Name, NewExtent,
    NewInode, NewNode, Operation, Outcome, PgId, PgVersion, Registration, ReplicaSet, Request, RequestKey, SessionId,
    Snapshot, SnapshotId, Timestamp, VolumeId,
};

/// Requests per entry, as batched by a busy leader.
pub const ENTRY_REQUESTS: u64 = 500;
/// Placement groups of the pool.
const GROUPS: u32 = 64;
/// Size of an inline file.
const INLINE_BYTES: usize = 200;
/// Size of a file stored in a block.
const BLOCK_BYTES: u32 = 300_000;

/// A state store with one client session.
pub struct Feed {
    pub state: BareState,
    seed: Seed,
    session: SessionId,
    /// Entries applied so far.
    entries: u64,
    /// The session's next request.
    sequence: u64,
    /// The session's next block.
    block: u64,
}

impl Feed {
    /// Bootstraps a cluster in an empty state and opens a session.
    pub fn new(state: BareState, seed: Seed) -> Result<Self> {
        let mut feed = Self { state, seed, session: SessionId(0), entries: 0, sequence: 1, block: 0 };
        let mut nodes = Vec::new();
        for number in 1..=3 {
            let node = NewNode {
                name: "node".to_owned(),
                address: format!("node-{number}:7400"),
                volumes: vec![VolumeId(feed.seed.uuid())],
                key_fingerprint: format!("{number:064x}"),
            };
            match feed.run(Operation::Register(Registration::AddNode(node)))? {
                Outcome::Node(node) => nodes.push(node.id),
                other => bail!("expected a node, got {other:?}"),
            }
        }
        feed.run(Operation::Register(Registration::FormPool { replicas: 3, groups: GROUPS, nodes }))?;
        match feed.run(Operation::OpenSession { label: "load".to_owned() })? {
            Outcome::Session(session) => feed.session = session,
            other => bail!("expected a session, got {other:?}"),
        }
        Ok(feed)
    }

    /// Creates a directory in the root.
    pub fn create_directory(&mut self, name: &str) -> Result<Lin> {
        let create = create(Lin::ROOT, name, FileKind::Directory, Content::Empty, 0)?;
        let outcomes = self.change(vec![create])?;
        outcomes.first().and_then(lin_of).context("expected an inode")
    }

    /// Creates files in one entry: half inline, half with one block each.
    pub fn create_files(&mut self, directory: Lin, numbers: std::ops::Range<u64>) -> Result<()> {
        let creates = numbers.map(|number| {
            let content = if number.is_multiple_of(2) { self.inline() } else { self.block_content() };
            let size = if number.is_multiple_of(2) { INLINE_BYTES as u64 } else { u64::from(BLOCK_BYTES) };
            create(directory, &file_name(number), FileKind::File, content, size)
        });
        let creates = creates.collect::<Result<Vec<_>>>()?;
        self.change(creates).map(drop)
    }

    /// Changes the mode of files.
    pub fn change_modes(&mut self, lins: &[Lin], mode: u32) -> Result<()> {
        let changes = AttributeChanges { mode: Some(mode), ..AttributeChanges::default() };
        let change = |lin: &Lin| Change::SetAttributes { lin: *lin, changes: changes.clone() };
        self.change(lins.iter().map(change).collect()).map(drop)
    }

    /// Takes a snapshot.
    pub fn snapshot(&mut self, name: &str) -> Result<Snapshot> {
        match self.change(vec![Change::cluster_snapshot(name)])?.pop() {
            Some(Outcome::Snapshot(snapshot)) => Ok(snapshot),
            other => bail!("expected a snapshot, got {other:?}"),
        }
    }

    /// Deletes a snapshot and frees the rows that only it references.
    pub fn drop_snapshot(&mut self, snapshot: SnapshotId) -> Result<()> {
        self.change(vec![Change::DeleteSnapshot { snapshot }])?;
        loop {
            let step = Change::DropStep { snapshot, rows_max: 10_000 };
            if let Some(Outcome::Remaining(0)) = self.change(vec![step])?.pop() {
                return Ok(());
            }
        }
    }

    fn inline(&self) -> Content {
        Content::Inline(Bytes::copy_from_slice(&self.seed.bytes::<INLINE_BYTES>()))
    }

    fn block_content(&mut self) -> Content {
        let block = BlockId { session: self.session, sequence: self.block };
        let pg = PgId(1 + u32::try_from(self.block % u64::from(GROUPS)).unwrap_or_default());
        self.block += 1;
        let digest = Digest(self.seed.bytes());
        let length = BLOCK_BYTES;
        let block_length = BLOCK_BYTES;
        let extent = Extent { offset: 0, length, block, block_offset: 0, block_length, digest, pg };
        Content::Extents(vec![NewExtent { extent, pg_version: PgVersion(1), acknowledged: ReplicaSet(0b111) }])
    }

    /// Applies changes in one entry, and fails if any is rejected.
    fn change(&mut self, changes: Vec<Change>) -> Result<Vec<Outcome>> {
        let low_water = self.sequence;
        self.sequence += changes.len() as u64;
        let keyed = |(sequence, change)| {
            let key = RequestKey { session: self.session, sequence, low_water };
            Request { key: Some(key), author: None, operation: Operation::Change(change) }
        };
        let requests = (low_water..).zip(changes).map(keyed).collect();
        self.apply(requests)
    }

    fn run(&mut self, operation: Operation) -> Result<Outcome> {
        self.apply(vec![Request { key: None, author: None, operation }])?.pop().context("expected a result")
    }

    fn apply(&mut self, requests: Vec<Request>) -> Result<Vec<Outcome>> {
        self.entries += 1;
        let entry = self.entries;
        let proposed_at = Timestamp { seconds: i64::try_from(entry)?, nanoseconds: 0 };
        let results = self.state.apply(Batch { proposed_at, requests })?;
        results.into_iter().map(|result| result.map_err(|error| anyhow!("entry {entry}: {error}"))).collect()
    }
}

pub fn file_name(number: u64) -> String {
    format!("file-{number:08}")
}

fn lin_of(outcome: &Outcome) -> Option<Lin> {
    if let Outcome::Inode(attributes) = outcome { Some(attributes.lin) } else { None }
}

fn create(parent: Lin, name: &str, kind: FileKind, content: Content, size: u64) -> Result<Change> {
    let mode = if kind == FileKind::Directory { 0o755 } else { 0o644 };
    let inode = NewInode { uid: 1000, gid: 1000, content, size, ..NewInode::new(kind, mode) };
    let name = Name::new(name.to_owned()).context("invalid file name")?;
    Ok(Change::Create(Create::new(parent, name, inode)))
}
