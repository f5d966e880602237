//! A golden test: a fixed history with every kind of rejection, and the hash of its writes.

use std::collections::BTreeSet;

use bytes::Bytes;
use types::{
    Account, Append, AttributeChanges, BlockId, Change, CloneRange, CommitReference, CommitTicket, Content, Create,
    Credentials, Digest, Fence, FileKind, Generation, Job, JobId, JobOperation, JobTotals, Limits, Lin, Lock, LockKind,
    LockMode, LockRange, Name, NewExtent, NewInode, NewNode, NodeId, ObjectReport, Operation, OperationError, Outcome,
    PgId, PgVersion, PolicyId, PolicySpec, PoolId, PoolOperation, QuotaOperation, Registration, Removal, Rename,
    RenameMode, ReplicaChange, ReplicaOperation, ReplicaSet, RepositoryId, Request, RequestKey, Revision, Rewrite,
    ScheduleOperation, SessionId, Shrinkage, Site, SiteId, SnapshotId, Subject, Timestamp, VolumeId, XattrMode,
};
use uuid::Uuid;

use super::{reason_codes, rejections, variant};
use crate::fixture::{Fixture, OperationResult, create, extent, name, new_inode, part};

/// The state digest after the history below, which begins at format level 3.
///
/// Nodes compare this digest. If it changes, this release and the previous one derive different states from the same
/// log, and a rolling upgrade would report healthy nodes as divergent. Revert an unintended change. An intended
/// one needs a new format level, and must keep the old behaviour until the cluster is raised to it
/// (docs/protocols/base.md#format-growth).
const GOLDEN_DIGEST: &str = "b748bcdceb505e3714f763fb747a2c9d8dee951ee96100f700d95e2095228e4e";

/// Rejections that need tens of thousands of files, links, locks or sessions, or a long setup. Other tests cover their encoding.
const TOO_EXPENSIVE: [&str; 10] = [
    "NotCovered",
    "NoDirectory",
    "CrossesAccessList",
    "Reserved",
    "TooDeep",
    "TooManyOpenHandles",
    "TooManyLinks",
    "TooManyLocks",
    "TooManyLocksOfSession",
    "TooManySessions",
];

/// Reason codes that are too expensive to trigger, or occur only in reads or a corrupt state. `standby.rs` covers those of
/// a standby.
const UNCOVERED_CODES: [(&str, &str); 11] = [
    ("Quantity", "too_many_extents_replaced"),
    ("Quantity", "too_many_snapshots"),
    ("Quantity", "base_too_new"),
    ("Quantity", "too_many_leases"),
    ("UseKind", "truncations"),
    ("UseKind", "tiered"),
    ("UseKind", "not_primary"),
    ("UseKind", "following"),
    ("UseKind", "served"),
    ("UseKind", "test"),
    ("CommitPart", "base"),
];

/// An id that does not exist.
const MISSING: u64 = 1 << 40;

/// A store whose requests all use one session, so that every result is cached in the state.
struct Replay {
    fixture: Fixture,
    session: SessionId,
    sequence: u64,
    rejected: Vec<OperationError>,
}

impl Replay {
    /// Runs the history.
    fn new() -> Self {
        let mut fixture = Fixture::new();
        let session = fixture.open_session();
        let mut replay = Self { fixture, session, sequence: 0, rejected: Vec::new() };
        replay.start_at_level_3();
        replay.form_pool();
        replay.change_the_tree();
        replay.go_beyond_limits();
        replay.publish();
        replay.append_and_clone();
        replay.lock_and_count();
        replay.take_snapshots();
        replay.back_up();
        replay.change_replicas();
        replay.exceed_permissions();
        replay.violate_placement_rule();
        replay.lease();
        replay
    }

    /// The state machine of release 0.4.0 reads this record, so that release can run the same history.
    fn start_at_level_3(&mut self) {
        let kind = "format level".to_owned();
        let name = "cluster".to_owned();
        let value = Some(r#"{"level":3}"#.into());
        let writes = vec![types::RecordWrite { kind, name, condition: types::Condition::Any, value }];
        self.done(types::RecordUpdate { writes, audit: None }.into());
    }

    fn key(&mut self) -> RequestKey {
        self.sequence += 1;
        RequestKey { session: self.session, sequence: self.sequence, low_water: 1 }
    }

    fn run(&mut self, operation: Operation) -> OperationResult {
        let key = self.key();
        self.fixture.run_in(key, operation)
    }

    fn done(&mut self, operation: Operation) -> Outcome {
        self.run(operation).unwrap()
    }

    fn reject(&mut self, operation: Operation) {
        let rejected = self.run(operation).unwrap_err();
        self.rejected.push(rejected);
    }

    fn reject_change(&mut self, change: Change) {
        self.reject(Operation::Change(change));
    }

    fn reject_write(&mut self, lin: Lin, extents: Vec<NewExtent>) {
        self.reject_change(Change::Write { lin, content: Content::Extents(extents), mtime: None });
    }

    fn reject_create(&mut self, inode: NewInode) {
        self.reject_change(Change::Create(Create::new(Lin::ROOT, name("new"), inode)));
    }

    fn exceed_permissions(&mut self) {
        let chmod = AttributeChanges { mode: Some(0o777), ..AttributeChanges::default() };
        let chmod = Change::SetAttributes { lin: Lin::ROOT, changes: chmod };
        let create = Change::Create(Create::new(Lin::ROOT, name("denied"), NewInode::new(FileKind::File, 0o644)));
        for (read_only, change) in [(false, create), (false, chmod.clone()), (true, chmod)] {
            let subject = Subject {
                root: Lin::ROOT,
                read_only,
                credentials: Credentials::NOBODY,
                principal: None,
                skips_ancestors: false,
                hides_snapshots: false,
                unconfirmed_groups: Vec::new(),
            };
            self.reject(Operation::ChangeAs { subject: Box::new(subject), change });
        }
    }

    fn violate_placement_rule(&mut self) {
        let constraint = types::Constraint { rank: types::Rank::A, ..Default::default() };
        self.done(Operation::Pool(PoolOperation::Ensure { constraint }));
        let pool = self.fixture.view().pools().unwrap().last().unwrap().id;
        let directory = self.fixture.directory(Lin::ROOT, "ruled");
        let rule = types::PlacementRule { pool, best_effort: false, is_suspended: false };
        self.done(types::RecordUpdate::default().put(&directory.to_string(), &rule, types::Condition::Any).into());
        let lin = self.fixture.file(directory, "file");
        let session = self.fixture.open_session();
        let mut new = extent(session, 1, 0, 10);
        new.extent.pg = PgId(2);
        self.reject_write(lin, vec![new]);
    }

    fn lease(&mut self) {
        let lin = self.fixture.directory(Lin::ROOT, "leased");
        let session = self.fixture.open_session();
        let logged = |epoch, index| {
            let position = types::LogPosition { epoch, index };
            let change = Change::AcquireLeases { directories: vec![lin], mode: types::LeaseMode::Exclusive };
            let time = Timestamp::default();
            Operation::Logged(Box::new(types::LoggedChange {
                session,
                position,
                time,
                subject: None,
                change,
                precondition: None,
            }))
        };
        self.fixture.run(logged(0, 0)).unwrap();
        self.reject(logged(0, 2));
        self.reject(logged(1, 1));
        self.reject_change(Change::ReserveLins { count: 0 });
        let unreserved = Create { lin: Some(lin), ..Create::new(Lin::ROOT, name("new"), new_inode(FileKind::File)) };
        self.reject_change(Change::Create(unreserved));
        let operation = Operation::Change(create(lin, "file", FileKind::File));
        let requests =
            [self.key(), self.key()].map(|key| Request { key: Some(key), author: None, operation: operation.clone() });
        self.rejected.extend(self.fixture.apply(requests.into()).into_iter().map(Result::unwrap_err));
    }

    fn form_pool(&mut self) {
        let nodes: Vec<NodeId> = (1..=3).map(|number| self.fixture.add_node(number)).collect();
        let empty = NewNode {
            name: "node".to_owned(),
            address: "n4:7000".into(),
            volumes: Vec::new(),
            key_fingerprint: "4".into(),
        };
        let Outcome::Node(empty) = self.done(Operation::Register(Registration::AddNode(empty))) else { panic!() };
        let form = |replicas, groups, nodes: &[NodeId]| {
            Operation::Register(Registration::FormPool { replicas, groups, nodes: nodes.to_vec() })
        };
        self.reject(form(4, 4, &nodes));
        self.reject(form(3, 0, &nodes));
        self.reject(form(1, 4, &[empty.id]));
        self.done(form(3, 4, &nodes));
    }

    fn change_the_tree(&mut self) {
        let root = Lin::ROOT;
        let d = self.fixture.directory(root, "d");
        let f = self.fixture.file(root, "f");
        let e = self.fixture.directory(d, "e");
        let pipe = self.fixture.make(root, "pipe", FileKind::Pipe);
        self.reject_change(resize(Lin(MISSING), 1));
        self.reject_change(resize(pipe, 1));
        self.reject_change(resize(d, 1));
        // Names need not be UTF-8.
        let missing = Name::new(&b"caf\xe9 \"\n"[..]).unwrap();
        self.reject_change(Change::Remove { parent: root, name: missing, expect: Removal::NotDirectory });
        self.reject_change(create(root, "f", FileKind::File));
        self.reject_change(create(f, "x", FileKind::File));
        self.reject_change(Change::Link { lin: d, parent: root, name: name("x") });
        self.reject_change(Change::Remove { parent: root, name: name("d"), expect: Removal::Directory });
        self.reject_change(rename_d(e));
        self.reject_create(NewInode { content: inline(1), ..new_inode(FileKind::Pipe) });
        self.reject_change(Change::RemoveXattr { lin: f, name: Bytes::from_static(b"user.a") });
        self.done(Operation::Change(xattr(f, b"user.a", 1)));
        self.reject_change(xattr(f, b"user.a", 1));
        self.done(Operation::Change(Change::OpenHandle { lin: pipe }));
        self.fixture.remove(root, "pipe").unwrap();
        self.reject_change(Change::Link { lin: pipe, parent: root, name: name("again") });
    }

    fn go_beyond_limits(&mut self) {
        let lin = self.fixture.file(Lin::ROOT, "limits");
        self.reject_change(resize(lin, u64::MAX));
        self.reject_create(NewInode { content: inline(3), size: 1, ..new_inode(FileKind::File) });
        self.reject_create(NewInode { target: vec![b't'; 4096].into(), ..new_inode(FileKind::Symlink) });
        let xattrs = (0..1025).map(|number| (Bytes::from(format!("user.{number}")), Bytes::new())).collect();
        self.reject_create(NewInode { xattrs, ..new_inode(FileKind::File) });
        self.reject_change(xattr(lin, &[b'x'; 256], 1));
        self.reject_change(xattr(lin, b"user.a", 65_537));
        self.reject_create(NewInode { target: Bytes::new(), ..new_inode(FileKind::Symlink) });
        self.reject_change(Change::Write { lin, content: inline(4097), mtime: None });
        self.reject_change(Change::Append(Append { lin, content: inline(65_537), mtime: None }));
        let mtime = Some(Timestamp { seconds: 0, nanoseconds: 1_000_000_000 });
        self.reject_change(Change::Write { lin, content: Content::Empty, mtime });
        self.reject_change(Change::cluster_snapshot("s".repeat(256)));
        self.reject(Operation::OpenSession { label: "l".repeat(256) });
        self.reject_write(lin, vec![extent(self.session, 1, 0, 1); 65_537]);
        let blocks = vec![BlockId::default(); 1025];
        self.reject(Operation::Replicas(ReplicaOperation::Repaired {
            node: NodeId(1),
            volume: VolumeId(Uuid::nil()),
            blocks,
        }));
    }

    fn publish(&mut self) {
        let session = self.session;
        let lin = self.fixture.file(Lin::ROOT, "blocks");
        let block = |sequence| extent(session, sequence, 0, 10_000);
        self.done(Operation::Change(Change::Write { lin, content: Content::Extents(vec![block(1)]), mtime: None }));
        self.reject_write(lin, vec![block(1)]);
        self.reject_write(lin, vec![block(u64::MAX)]);
        self.reject_write(lin, vec![NewExtent { pg_version: PgVersion(7), ..block(2) }]);
        self.reject_write(lin, vec![NewExtent { acknowledged: ReplicaSet(1), ..block(2) }]);
        let mut elsewhere = block(2);
        elsewhere.extent.pg = PgId(99);
        self.reject_write(lin, vec![elsewhere]);
        self.reject_write(lin, (0..4200).map(|index| extent(session, 100 + 2 * index, 10 * index, 10)).collect());
        for malformed in [
            vec![part(session, 2, 0, (0, 0, 10))],
            vec![part(session, 2, 0, (0, 10, (4 << 20) + 1))],
            vec![part(session, 2, 0, (5, 10, 10))],
            vec![extent(session, 2, 0, 10), extent(session, 3, 5, 10)],
            vec![part(session, 2, 0, (0, 10, 20)), part(session, 2, 10, (0, 10, 30))],
        ] {
            self.reject_write(lin, malformed);
        }
        self.reject(Operation::RaiseBlockMark { session: SessionId(MISSING), mark: 1 });
        let far = RequestKey { session, sequence: MISSING, low_water: 1 };
        let rejected = self.fixture.run_in(far, Operation::Tick { after: 0 }).unwrap_err();
        self.rejected.push(rejected);
    }

    fn append_and_clone(&mut self) {
        let log = self.fixture.file(Lin::ROOT, "log");
        let short = self.fixture.file(Lin::ROOT, "short");
        let blocks = self.fixture.view().lookup(Lin::ROOT, &name("blocks")).unwrap().lin;
        self.fixture.append(log, inline(65_000)).unwrap();
        self.fixture.write(short, inline(5)).unwrap();
        self.reject_change(Change::Append(Append { lin: log, content: inline(1000), mtime: None }));
        let rewrite = |length, extents| Rewrite { lin: log, offset: 0, length, as_of: Revision(1), extents };
        self.reject_change(Change::Rewrite(rewrite(20, Vec::new())));
        self.reject_change(Change::Rewrite(rewrite(10, vec![extent(self.session, 2, 0, 10)])));
        let range = |from, from_offset, length| {
            let to = blocks;
            let to_offset = 0;
            Change::Clone(CloneRange { from, snapshot: None, from_offset, to, to_offset, length, mtime: None })
        };
        self.reject_change(range(log, 0, 4096));
        self.reject_change(range(log, 0, 1 << 20));
        self.reject_change(range(log, 1, 4096));
        self.reject_change(range(blocks, 0, 4096));
        self.reject_change(range(short, 0, 5));
    }

    fn lock_and_count(&mut self) {
        let lin = self.fixture.file(Lin::ROOT, "locked");
        let lock = |kind, owner, start, end| {
            let range = LockRange { start, end };
            let mode = LockMode::Exclusive;
            Operation::Change(Change::Lock { lin, lock: Lock { kind, owner, range, mode } })
        };
        self.done(lock(LockKind::Range, 1, 0, 10));
        self.reject(lock(LockKind::Range, 2, 5, 6));
        self.reject(lock(LockKind::Range, 1, 4, 4));
        self.reject(lock(LockKind::Whole, 1, 0, 5));

        let directory = self.fixture.directory(Lin::ROOT, "quota");
        let user = Account::User(7);
        let set =
            |account, inodes| Operation::Quota(QuotaOperation::Set { account, limits: Limits { bytes: None, inodes } });
        self.done(set(Account::Directory(directory), None));
        self.reject_change(Change::Link { lin, parent: directory, name: name("link") });
        let deep = (0..64).fold(directory, |above, _| self.fixture.directory(above, "deeper"));
        self.reject(set(Account::Directory(deep), None));
        self.done(set(user, Some(0)));
        self.reject_create(NewInode { uid: 7, ..new_inode(FileKind::File) });
        self.reject(Operation::Quota(QuotaOperation::Remove { account: Account::User(8) }));

        let accept = Operation::AcceptTime { shown: Timestamp::default() };
        let request = Request { key: Some(self.key()), author: None, operation: accept };
        let jumped = self.fixture.entry_at(Timestamp { seconds: 1_000_000, nanoseconds: 0 }, vec![request]);
        let rejected = self.fixture.store.apply(&[jumped]).unwrap().remove(0).remove(0).unwrap_err();
        self.rejected.push(rejected);
    }

    fn take_snapshots(&mut self) {
        let snapshots: Vec<SnapshotId> =
            (0..65).map(|number| self.fixture.snapshot(&format!("snapshot {number}")).id).collect();
        let pin = |snapshot| Operation::Change(Change::PinSnapshot { snapshot, label: "reader".into() });
        for &snapshot in &snapshots[..64] {
            self.done(pin(snapshot));
        }
        self.reject(pin(snapshots[64]));
        self.reject_change(Change::DeleteSnapshot { snapshot: snapshots[0] });
        self.reject_change(Change::DeleteSnapshot { snapshot: SnapshotId(MISSING) });
        self.reject_change(Change::DropStep { snapshot: snapshots[0], rows_max: 1 });
        self.reject_change(Change::cluster_snapshot("snapshot 0"));
        self.done(Operation::LockSnapshot { snapshot: snapshots[64], period: std::time::Duration::from_hours(1) });
        self.reject_change(Change::DeleteSnapshot { snapshot: snapshots[64] });
    }

    fn job(&mut self, operation: JobOperation) -> Job {
        match self.done(Operation::Job(operation)) {
            Outcome::Job(job) => job,
            other => panic!("{other:?}"),
        }
    }

    fn reject_job(&mut self, operation: JobOperation) {
        self.reject(Operation::Job(operation));
    }

    /// Creates two policies for one site.
    fn policies(&mut self) -> [PolicyId; 2] {
        let site = Site::proposed("cloud".into(), "file:///cloud".into(), RepositoryId(Uuid::nil()), Generation(1));
        let Outcome::Site(Site { id: site, .. }) = self.done(Operation::Register(Registration::AddSite(site.into())))
        else {
            panic!()
        };
        let policy = |name: &str, paths: &[&str]| {
            Operation::Register(Registration::CreatePolicy(PolicySpec::new(name, site, paths)))
        };
        let policies = ["daily", "weekly"].map(|name| {
            let Outcome::Policy(made) = self.done(policy(name, &["/"])) else { panic!() };
            made.id
        });
        self.reject(Operation::Schedule(ScheduleOperation::Delete { name: "hourly".to_owned() }));
        let kind = "export".to_owned();
        let name = "home".to_owned();
        let condition = types::Condition::Present;
        let writes = vec![types::RecordWrite { kind, name, condition, value: None }];
        self.reject(types::RecordUpdate { writes, audit: None }.into());
        let lock = |value: Option<&'static str>| {
            let kind = <types::ImportLock as types::Record>::KIND.to_owned();
            let name = types::ImportLock::RECOVERY.to_owned();
            let write =
                types::RecordWrite { kind, name, condition: types::Condition::Any, value: value.map(Into::into) };
            Operation::from(types::RecordUpdate { writes: vec![write], audit: None })
        };
        self.done(lock(Some("null")));
        let step = types::ImportStep::ReserveLins { count: u64::MAX };
        self.reject(Operation::Import(Box::new(types::Import {
            lock: types::ImportLock::RECOVERY.to_owned(),
            step,
            tiered: Vec::new(),
            overwrite: false,
            coded: Vec::new(),
        })));
        self.reject_change(Change::Remove {
            parent: Lin::ROOT,
            name: crate::fixture::name("any"),
            expect: Removal::Directory,
        });
        self.done(lock(None));
        self.reject(policy("rootless", &[]));
        self.reject(Operation::Register(Registration::RemoveSite { site }));
        self.reject(Operation::Register(Registration::RemoveSite { site: SiteId(MISSING) }));
        self.reject_job(start(policies[0]));
        self.done(Operation::Register(Registration::KitExported { site }));
        policies
    }

    fn back_up(&mut self) {
        let [daily, weekly] = self.policies();
        let Job { id: job, fence, .. } = self.job(start(daily));
        self.reject_job(start(daily));
        self.reject_job(JobOperation::Cancel { job: JobId(MISSING) });
        self.reject_job(JobOperation::Seal { job, fence: Fence(MISSING) });
        self.reject_job(JobOperation::Confirm { job, fence });
        let fix =
            |job, fence, parent, number| JobOperation::PrepareCommit { job, fence, parent, ticket: ticket(number) };
        self.reject_job(fix(job, fence, None, 1));
        self.reject_job(JobOperation::ForgetObjects { job, rows_max: 1 });
        let report = |name: &str, size| {
            let name = name.to_owned();
            let units = Vec::new();
            let object = ObjectReport {
                name,
                size,
                hash: [1; 32],
                node: NodeId(1),
                bytes_plain: 1,
                unreadable: Vec::new(),
                units,
            };
            JobOperation::Report { job, fence, object }
        };
        self.done(Operation::Job(report("objects/1", 1)));
        self.reject_job(report("objects/1", 2));
        self.job(JobOperation::Seal { job, fence });
        self.reject_job(report("objects/2", 1));
        self.reject_job(JobOperation::Progress { job, fence, totals: JobTotals::default() });
        self.reject_job(fix(job, fence, Some(5), 6));
        self.job(fix(job, fence, None, 1));
        self.reject_job(JobOperation::Cancel { job });

        let other = self.job(start(weekly));
        self.job(JobOperation::Seal { job: other.id, fence: other.fence });
        self.reject_job(fix(other.id, other.fence, None, 1));
        self.job(JobOperation::Confirm { job, fence });
        self.reject_job(JobOperation::Seal { job, fence });
        self.reject_job(fix(other.id, other.fence, Some(1), 3));
        self.reject_change(Change::DeleteSnapshot { snapshot: other.snapshot });
        self.reject(Operation::Register(Registration::DeletePolicy { policy: PolicyId(MISSING) }));
    }

    fn change_replicas(&mut self) {
        let pg = PgId(1);
        let group = self.fixture.view().placement_group(pg).unwrap();
        let member = self.fixture.volume(group.replicas[0].node);
        let others: Vec<NodeId> = (11..28).map(|number| self.fixture.add_node(number)).collect();
        let others: Vec<_> = others.into_iter().map(|node| self.fixture.volume(node)).collect();
        let change =
            |change| Operation::Pool(PoolOperation::Change(types::GroupChange { pg, version: group.version, change }));
        let to = others[0];
        let missing = NodeId(MISSING);
        let add = |to| change(ReplicaChange::Add { to, replaces: None });
        self.reject(add(types::NodeVolume { volume: VolumeId(Uuid::nil()), ..to }));
        self.reject(add(types::NodeVolume { node: missing, ..to }));
        self.reject(add(member));
        self.reject(change(ReplicaChange::Replace { from: missing, to }));
        self.reject(change(ReplicaChange::Remove { node: member.node }));
        self.reject(Operation::Replicas(ReplicaOperation::Backfill { groups: vec![pg; 1025], blocks_max: 1 }));
        let pool = PoolId::DEFAULT;
        let existing = self.fixture.view().placement_groups().unwrap().len() as u32;
        self.reject(Operation::Pool(PoolOperation::AddGroups { pool, existing, groups: vec![others] }));
        self.reject(Operation::Pool(PoolOperation::Delete { pool }));
        self.done(change(ReplicaChange::Replace { from: member.node, to }));
    }
}

fn inline(length: usize) -> Content {
    Content::Inline(vec![7; length].into())
}

fn resize(lin: Lin, size: u64) -> Change {
    Change::SetAttributes { lin, changes: AttributeChanges { size: Some(size), ..AttributeChanges::default() } }
}

fn xattr(lin: Lin, name: &[u8], length: usize) -> Change {
    let name = Bytes::copy_from_slice(name);
    let value = vec![7; length].into();
    Change::SetXattr { lin, name, value, mode: XattrMode::Create }
}

/// Returns a rename of the non-empty directory `d`.
fn rename_d(to_parent: Lin) -> Change {
    let from_name = name("d");
    let to_name = name("d");
    Change::Rename(Rename { from_parent: Lin::ROOT, from_name, to_parent, to_name, mode: RenameMode::Replace })
}

fn start(policy: PolicyId) -> JobOperation {
    JobOperation::Start { policy, coordinator: NodeId(1), shrinkage: Shrinkage::Reject, full: false }
}

fn ticket(number: u64) -> CommitTicket {
    let commit = CommitReference { number, name: format!("commits/{number}") };
    CommitTicket { commit, bytes: Bytes::from_static(b"sealed"), expired: Vec::new() }
}

/// Returns the reason codes in a rejection, with their types.
fn codes_of(rejected: &OperationError) -> Vec<(&'static str, &'static str)> {
    match rejected {
        OperationError::OutOfRange { what, .. } => vec![("Quantity", what.name())],
        OperationError::MalformedExtents { reason, .. } => vec![("ExtentFault", reason.name())],
        OperationError::NotCloneable { reason, .. } => vec![("CloneFault", reason.name())],
        OperationError::NoRecord { what, .. } | OperationError::RecordExists { what, .. } => {
            vec![("RecordKind", what.name())]
        }
        OperationError::InUse { what, by, .. } => vec![("RecordKind", what.name()), ("UseKind", by.name())],
        OperationError::WrongPhase { step, reason, .. } => {
            vec![("JobStep", step.name()), ("PhaseFault", reason.name())]
        }
        OperationError::WrongCommit { part, .. } => vec![("CommitPart", part.name())],
        _ => Vec::new(),
    }
}

#[test]
fn history_covers_all_cheap_rejections() {
    let replay = Replay::new();
    replay.fixture.check();
    let seen: BTreeSet<String> = replay.rejected.iter().map(variant).collect();
    let all: BTreeSet<String> = rejections().iter().map(|(rejected, _)| variant(rejected)).collect();
    let missing = TOO_EXPENSIVE.into_iter().map(str::to_owned);
    assert_eq!(&all - &seen, missing.collect::<BTreeSet<_>>());
    let seen: BTreeSet<_> = replay.rejected.iter().flat_map(codes_of).collect();
    // All job steps share one rejection path.
    let all = reason_codes().into_iter().filter(|(what, _)| *what != "JobStep");
    let all = all.flat_map(|(what, names)| names.into_iter().map(move |name| (what, name)));
    assert_eq!(all.filter(|code| !seen.contains(code)).collect::<Vec<_>>(), UNCOVERED_CODES);
}

#[test]
fn state_digest_is_stable() {
    let found = Digest(Replay::new().fixture.store.digest()).to_string();
    assert_eq!(found, GOLDEN_DIGEST, "read the comment on GOLDEN_DIGEST before changing it");
}
