//! A history with refusals of every kind, and the hash of all that it writes.

use std::collections::BTreeSet;

use bytes::Bytes;
use types::{
    Account, Append, AttributeChanges, BlockId, Change, CloneRange, CommitReference, CommitTicket, Content,
    CopyOperation, Create, Digest, Fence, FileKind, Generation, Job, JobId, JobOperation, JobTotals, Limits, Lin, Lock,
    LockKind, LockMode, LockRange, Name, NewExtent, NewInode, NewNode, NodeId, ObjectReport, Operation, OperationError,
    Outcome, PgId, PgVersion, PolicyId, PolicySpec, QuotaOperation, Registration, Removal, Rename, RenameMode,
    ReplicaChange, ReplicaSet, RepositoryId, Request, RequestKey, Revision, Rewrite, ScheduleOperation, SessionId,
    Shrinkage, Site, SiteId, SnapshotId, Timestamp, VolumeId, XattrMode,
};
use uuid::Uuid;

use super::{refusals, variant, words};
use crate::world::{Answer, World, create, extent, name, new_inode, part};

/// The chained hash after the history below, in hexadecimal digits.
///
/// Nodes of a cluster compare this hash (`cluster status`). If the test finds another one here, a node with this program and
/// one with the program before it make different states of one log: they cannot run in one cluster, and a rolling update
/// would end with the advice to replace healthy nodes. If that was not meant, the change is to be taken back. If it was, it
/// needs a step of its own (rule P34): the program goes on to write what the old one does until the cluster's feature level
/// is raised. As long as there are no feature levels, the store gets a new format (`FORMAT.md`), so that neither program
/// opens what the other one has written. Only then what the test has found goes here.
const DIGEST_OF_THE_HISTORY: &str = "68408d7fce4a66b67a9d8df003ab62074dcbcbf800e1011697e269c5c60feb7d";

/// What takes tens of thousands of files, links, locks or sessions. Their bytes are compared by the other tests.
const TOO_LONG: [&str; 6] =
    ["TooDeep", "TooManyHolds", "TooManyLinks", "TooManyLocks", "TooManyLocksOfSession", "TooManySessions"];

/// What takes as many extents, snapshots or cuts, is said to readers alone, or only of a damaged state.
const UNSAID: [(&str, &str); 7] = [
    ("Quantity", "too_many_extents_replaced"),
    ("Quantity", "too_many_snapshots"),
    ("Quantity", "base_too_young"),
    ("RecordKind", "pool"),
    ("RecordKind", "file"),
    ("UseKind", "cuts"),
    ("CommitPart", "base"),
];

/// A number that nothing has.
const NOTHING: u64 = 1 << 40;

/// A store with a session, in whose name everything is asked for, so that each answer is remembered.
struct Replay {
    world: World,
    session: SessionId,
    sequence: u64,
    refused: Vec<OperationError>,
}

impl Replay {
    /// All of the history.
    fn new() -> Self {
        let mut world = World::new();
        let session = world.open_session();
        let mut replay = Self { world, session, sequence: 0, refused: Vec::new() };
        replay.form_pool();
        replay.change_the_tree();
        replay.go_beyond_limits();
        replay.publish();
        replay.append_and_clone();
        replay.lock_and_count();
        replay.take_snapshots();
        replay.back_up();
        replay.pass_replicas_on();
        replay
    }

    fn key(&mut self) -> RequestKey {
        self.sequence += 1;
        RequestKey { session: self.session, sequence: self.sequence, low_water: 1 }
    }

    fn run(&mut self, operation: Operation) -> Answer {
        let key = self.key();
        self.world.run_in(key, operation)
    }

    fn done(&mut self, operation: Operation) -> Outcome {
        self.run(operation).unwrap()
    }

    fn refuse(&mut self, operation: Operation) {
        let refused = self.run(operation).unwrap_err();
        self.refused.push(refused);
    }

    fn refuse_change(&mut self, change: Change) {
        self.refuse(Operation::Change(change));
    }

    fn refuse_write(&mut self, lin: Lin, extents: Vec<NewExtent>) {
        self.refuse_change(Change::Write { lin, content: Content::Extents(extents), mtime: None });
    }

    fn refuse_new(&mut self, inode: NewInode) {
        self.refuse_change(Change::Create(Create::new(Lin::ROOT, name("new"), inode)));
    }

    fn form_pool(&mut self) {
        let nodes: Vec<NodeId> = (1..=3).map(|number| self.world.add_node(number)).collect();
        let empty = NewNode { address: "n4:7000".into(), volumes: Vec::new(), key_fingerprint: "4".into() };
        let Outcome::Node(empty) = self.done(Operation::Register(Registration::AddNode(empty))) else { panic!() };
        let form = |replicas, groups, nodes: &[NodeId]| {
            Operation::Register(Registration::FormPool { replicas, groups, nodes: nodes.to_vec() })
        };
        self.refuse(form(4, 4, &nodes));
        self.refuse(form(3, 0, &nodes));
        self.refuse(form(1, 4, &[empty.id]));
        self.done(form(3, 4, &nodes));
    }

    fn change_the_tree(&mut self) {
        let root = Lin::ROOT;
        let (d, f) = (self.world.directory(root, "d"), self.world.file(root, "f"));
        let (e, pipe) = (self.world.directory(d, "e"), self.world.make(root, "pipe", FileKind::Pipe));
        self.refuse_change(resize(Lin(NOTHING), 1));
        self.refuse_change(resize(pipe, 1));
        self.refuse_change(resize(d, 1));
        // Not every name is text.
        let missing = Name::new(&b"caf\xe9 \"\n"[..]).unwrap();
        self.refuse_change(Change::Remove { parent: root, name: missing, expect: Removal::NotDirectory });
        self.refuse_change(create(root, "f", FileKind::File));
        self.refuse_change(create(f, "x", FileKind::File));
        self.refuse_change(Change::Link { lin: d, parent: root, name: name("x") });
        self.refuse_change(Change::Remove { parent: root, name: name("d"), expect: Removal::Directory });
        self.refuse_change(rename_d(e));
        self.refuse_new(NewInode { content: inline(1), ..new_inode(FileKind::Pipe) });
        self.refuse_change(Change::RemoveXattr { lin: f, name: Bytes::from_static(b"user.a") });
        self.done(Operation::Change(xattr(f, b"user.a", 1)));
        self.refuse_change(xattr(f, b"user.a", 1));
        self.done(Operation::Change(Change::Hold { lin: pipe }));
        self.world.remove(root, "pipe").unwrap();
        self.refuse_change(Change::Link { lin: pipe, parent: root, name: name("again") });
    }

    fn go_beyond_limits(&mut self) {
        let lin = self.world.file(Lin::ROOT, "limits");
        self.refuse_change(resize(lin, u64::MAX));
        self.refuse_new(NewInode { content: inline(3), size: 1, ..new_inode(FileKind::File) });
        self.refuse_new(NewInode { target: vec![b't'; 4096].into(), ..new_inode(FileKind::Symlink) });
        let xattrs = (0..1025).map(|number| (Bytes::from(format!("user.{number}")), Bytes::new())).collect();
        self.refuse_new(NewInode { xattrs, ..new_inode(FileKind::File) });
        self.refuse_change(xattr(lin, &[b'x'; 256], 1));
        self.refuse_change(xattr(lin, b"user.a", 65_537));
        self.refuse_new(NewInode { target: Bytes::new(), ..new_inode(FileKind::Symlink) });
        self.refuse_change(Change::Write { lin, content: inline(4097), mtime: None });
        self.refuse_change(Change::Append(Append { lin, content: inline(65_537), mtime: None }));
        let mtime = Some(Timestamp { seconds: 0, nanoseconds: 1_000_000_000 });
        self.refuse_change(Change::Write { lin, content: Content::Empty, mtime });
        self.refuse_change(Change::CreateSnapshot { name: "s".repeat(256) });
        self.refuse(Operation::OpenSession { label: "l".repeat(256) });
        self.refuse_write(lin, vec![extent(self.session, 1, 0, 1); 65_537]);
        let blocks = vec![BlockId::default(); 1025];
        self.refuse(Operation::Copies(CopyOperation::Made { node: NodeId(1), blocks }));
    }

    fn publish(&mut self) {
        let (session, lin) = (self.session, self.world.file(Lin::ROOT, "blocks"));
        let block = |sequence| extent(session, sequence, 0, 10_000);
        self.done(Operation::Change(Change::Write { lin, content: Content::Extents(vec![block(1)]), mtime: None }));
        self.refuse_write(lin, vec![block(1)]);
        self.refuse_write(lin, vec![block(u64::MAX)]);
        self.refuse_write(lin, vec![NewExtent { pg_version: PgVersion(7), ..block(2) }]);
        self.refuse_write(lin, vec![NewExtent { acknowledged: ReplicaSet(1), ..block(2) }]);
        let mut elsewhere = block(2);
        elsewhere.extent.pg = PgId(99);
        self.refuse_write(lin, vec![elsewhere]);
        self.refuse_write(lin, (0..4200).map(|place| extent(session, 100 + 2 * place, 10 * place, 10)).collect());
        for malformed in [
            vec![part(session, 2, 0, (0, 0, 10))],
            vec![part(session, 2, 0, (0, 10, (4 << 20) + 1))],
            vec![part(session, 2, 0, (5, 10, 10))],
            vec![extent(session, 2, 0, 10), extent(session, 3, 5, 10)],
            vec![part(session, 2, 0, (0, 10, 20)), part(session, 2, 10, (0, 10, 20))],
        ] {
            self.refuse_write(lin, malformed);
        }
        self.refuse(Operation::RaiseBlockMark { session: SessionId(NOTHING), mark: 1 });
        let far = RequestKey { session, sequence: NOTHING, low_water: 1 };
        let refused = self.world.run_in(far, Operation::Tick { after: 0 }).unwrap_err();
        self.refused.push(refused);
    }

    fn append_and_clone(&mut self) {
        let (log, short) = (self.world.file(Lin::ROOT, "log"), self.world.file(Lin::ROOT, "short"));
        let blocks = self.world.view().lookup(Lin::ROOT, &name("blocks")).unwrap().lin;
        self.world.append(log, inline(65_000)).unwrap();
        self.world.write(short, inline(5)).unwrap();
        self.refuse_change(Change::Append(Append { lin: log, content: inline(1000), mtime: None }));
        let rewrite = |length, extents| Rewrite { lin: log, offset: 0, length, as_of: Revision(1), extents };
        self.refuse_change(Change::Rewrite(rewrite(20, Vec::new())));
        self.refuse_change(Change::Rewrite(rewrite(10, vec![extent(self.session, 2, 0, 10)])));
        let range = |from, from_offset, length| {
            let (to, to_offset) = (blocks, 0);
            Change::Clone(CloneRange { from, snapshot: None, from_offset, to, to_offset, length, mtime: None })
        };
        self.refuse_change(range(log, 0, 4096));
        self.refuse_change(range(log, 0, 1 << 20));
        self.refuse_change(range(log, 1, 4096));
        self.refuse_change(range(blocks, 0, 4096));
        self.refuse_change(range(short, 0, 5));
    }

    fn lock_and_count(&mut self) {
        let lin = self.world.file(Lin::ROOT, "locked");
        let lock = |kind, owner, start, end| {
            let (range, mode) = (LockRange { start, end }, LockMode::Exclusive);
            Operation::Change(Change::Lock { lin, lock: Lock { kind, owner, range, mode } })
        };
        self.done(lock(LockKind::Range, 1, 0, 10));
        self.refuse(lock(LockKind::Range, 2, 5, 6));
        self.refuse(lock(LockKind::Range, 1, 4, 4));
        self.refuse(lock(LockKind::Whole, 1, 0, 5));

        let (directory, user) = (self.world.directory(Lin::ROOT, "quota"), Account::User(7));
        let set =
            |account, inodes| Operation::Quota(QuotaOperation::Set { account, limits: Limits { bytes: None, inodes } });
        self.done(set(Account::Directory(directory), None));
        self.refuse_change(rename_d(directory));
        let deep = (0..64).fold(directory, |above, _| self.world.directory(above, "deeper"));
        self.refuse(set(Account::Directory(deep), None));
        self.done(set(user, Some(0)));
        self.refuse_new(NewInode { uid: 7, ..new_inode(FileKind::File) });
        self.refuse(Operation::Quota(QuotaOperation::Remove { account: Account::User(8) }));

        let accept = Operation::AcceptTime { shown: Timestamp::default() };
        let request = Request { key: Some(self.key()), author: None, operation: accept };
        let jumped = self.world.entry_at(Timestamp { seconds: 1_000_000, nanoseconds: 0 }, vec![request]);
        let refused = self.world.store.apply(&[jumped]).unwrap().remove(0).remove(0).unwrap_err();
        self.refused.push(refused);
    }

    fn take_snapshots(&mut self) {
        let snapshots: Vec<SnapshotId> =
            (0..65).map(|number| self.world.snapshot(&format!("snapshot {number}")).id).collect();
        let pin = |snapshot| Operation::Change(Change::PinSnapshot { snapshot, label: "reader".into() });
        for &snapshot in &snapshots[..64] {
            self.done(pin(snapshot));
        }
        self.refuse(pin(snapshots[64]));
        self.refuse_change(Change::DeleteSnapshot { snapshot: snapshots[0] });
        self.refuse_change(Change::DeleteSnapshot { snapshot: SnapshotId(NOTHING) });
        self.refuse_change(Change::DropStep { snapshot: snapshots[0], rows_max: 1 });
        self.refuse_change(Change::CreateSnapshot { name: "snapshot 0".into() });
    }

    fn job(&mut self, operation: JobOperation) -> Job {
        match self.done(Operation::Job(operation)) {
            Outcome::Job(job) => job,
            other => panic!("{other:?}"),
        }
    }

    fn refuse_job(&mut self, operation: JobOperation) {
        self.refuse(Operation::Job(operation));
    }

    /// Two policies that back up to one site.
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
        self.refuse(Operation::Schedule(ScheduleOperation::Delete { name: "hourly".to_owned() }));
        self.refuse(policy("rootless", &[]));
        self.refuse(Operation::Register(Registration::RemoveSite { site }));
        self.refuse(Operation::Register(Registration::RemoveSite { site: SiteId(NOTHING) }));
        self.refuse_job(start(policies[0]));
        self.done(Operation::Register(Registration::KitExported { site }));
        policies
    }

    fn back_up(&mut self) {
        let [daily, weekly] = self.policies();
        let Job { id: job, fence, .. } = self.job(start(daily));
        self.refuse_job(start(daily));
        self.refuse_job(JobOperation::Cancel { job: JobId(NOTHING) });
        self.refuse_job(JobOperation::Seal { job, fence: Fence(NOTHING) });
        self.refuse_job(JobOperation::Confirm { job, fence });
        let fix = |job, fence, parent, number| JobOperation::FixCommit { job, fence, parent, ticket: ticket(number) };
        self.refuse_job(fix(job, fence, None, 1));
        self.refuse_job(JobOperation::ForgetObjects { job, rows_max: 1 });
        let report = |name: &str, size| {
            let (name, units) = (name.to_owned(), Vec::new());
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
        self.refuse_job(report("objects/1", 2));
        self.job(JobOperation::Seal { job, fence });
        self.refuse_job(report("objects/2", 1));
        self.refuse_job(JobOperation::Progress { job, fence, totals: JobTotals::default() });
        self.refuse_job(fix(job, fence, Some(5), 6));
        self.job(fix(job, fence, None, 1));
        self.refuse_job(JobOperation::Cancel { job });

        let other = self.job(start(weekly));
        self.job(JobOperation::Seal { job: other.id, fence: other.fence });
        self.refuse_job(fix(other.id, other.fence, None, 1));
        self.job(JobOperation::Confirm { job, fence });
        self.refuse_job(JobOperation::Seal { job, fence });
        self.refuse_job(fix(other.id, other.fence, Some(1), 3));
        self.refuse_change(Change::DeleteSnapshot { snapshot: other.snapshot });
        self.refuse(Operation::Register(Registration::DeletePolicy { policy: PolicyId(NOTHING) }));
    }

    fn pass_replicas_on(&mut self) {
        let pg = PgId(1);
        let replicas = self.world.view().placement_group(pg).unwrap().replicas;
        let heirs = [11, 12, 13].map(|number| (self.world.add_node(number), VolumeId(Uuid::from_u128(number))));
        let pass = |version, place: usize| {
            let (to, volume) = heirs[place];
            ReplicaChange { pg, version: PgVersion(version), from: replicas[place].node, to, volume }
        };
        let replace = |replicas| Operation::Register(Registration::ReassignReplicas { replicas });
        let first = pass(1, 0);
        self.refuse(replace(vec![first; 1025]));
        self.refuse(replace(vec![first, pass(2, 1)]));
        self.refuse(replace(vec![ReplicaChange { volume: VolumeId(Uuid::nil()), ..first }]));
        self.refuse(replace(vec![ReplicaChange { to: replicas[1].node, volume: replicas[1].volume, ..first }]));
        self.refuse(replace(vec![ReplicaChange { from: NodeId(NOTHING), ..first }]));
        self.refuse(replace(vec![ReplicaChange { to: NodeId(NOTHING), ..first }]));
        self.done(replace(vec![first]));
        self.done(replace(vec![pass(2, 1)]));
        self.refuse(replace(vec![pass(3, 2)]));
    }
}

fn inline(length: usize) -> Content {
    Content::Inline(vec![7; length].into())
}

fn resize(lin: Lin, size: u64) -> Change {
    Change::SetAttributes { lin, changes: AttributeChanges { size: Some(size), ..AttributeChanges::default() } }
}

fn xattr(lin: Lin, name: &[u8], length: usize) -> Change {
    let (name, value) = (Bytes::copy_from_slice(name), vec![7; length].into());
    Change::SetXattr { lin, name, value, mode: XattrMode::Create }
}

/// Moves a directory that has another one in it.
fn rename_d(to_parent: Lin) -> Change {
    let (from_name, to_name) = (name("d"), name("d"));
    Change::Rename(Rename { from_parent: Lin::ROOT, from_name, to_parent, to_name, mode: RenameMode::Replace })
}

fn start(policy: PolicyId) -> JobOperation {
    JobOperation::Start { policy, coordinator: NodeId(1), shrinkage: Shrinkage::Refuse, full: false }
}

fn ticket(number: u64) -> CommitTicket {
    let commit = CommitReference { number, name: format!("commits/{number}") };
    CommitTicket { commit, bytes: Bytes::from_static(b"sealed") }
}

/// The words that a refusal has numbers for, with their types.
fn said(refused: &OperationError) -> Vec<(&'static str, &'static str)> {
    match refused {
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
fn the_history_has_every_refusal_that_is_to_be_had_quickly() {
    let replay = Replay::new();
    replay.world.check();
    let met: BTreeSet<String> = replay.refused.iter().map(variant).collect();
    let all: BTreeSet<String> = refusals().iter().map(|(refused, _)| variant(refused)).collect();
    assert_eq!(&all - &met, TOO_LONG.map(str::to_owned).into());
    let met: BTreeSet<_> = replay.refused.iter().flat_map(said).collect();
    // Each step of a job is refused in the same way.
    let all = words().into_iter().filter(|(what, _)| *what != "JobStep");
    let all = all.flat_map(|(what, names)| names.into_iter().map(move |name| (what, name)));
    assert_eq!(all.filter(|word| !met.contains(word)).collect::<Vec<_>>(), UNSAID);
}

#[test]
fn this_program_writes_the_same_state_as_the_one_before_it() {
    let found = Digest(Replay::new().world.store.digest()).to_string();
    assert_eq!(found, DIGEST_OF_THE_HISTORY, "read what is said of DIGEST_OF_THE_HISTORY before you change it");
}
