//! Operations as clients and nodes propose them: real ones, from which the fuzzer begins.

use bytes::Bytes;
use types::{
    Account, Act, Action, Append, AttributeChanges, Author, Batch, BlockId, Change, Clearing, CloneRange, ClusterId,
    CommitReference, CommitTicket, Comparison, Content, CopyOperation, Create, Device, Digest, Extent, Fence, FileKind,
    FreedCopy, Generation, JobId, JobOperation, JobTotals, Limits, Lin, Lock, LockKind, LockMode, LockRange, Name,
    NewExtent, NewInode, NewNode, NodeId, ObjectReport, Operation, PgId, PgVersion, PolicyId, PolicySpec, Principal,
    QuotaOperation, Registration, Removal, Rename, RenameMode, ReplicaChange, ReplicaSet, RepositoryId, Request,
    RequestKey, Revision, Rewrite, ScheduleId, ScheduleOperation, ScheduledRun, SessionId, Shrinkage, Site, SiteId,
    SnapshotId, SnapshotSchedule, Suspicion, Timestamp, VolumeId, XattrMode,
};
use uuid::Uuid;

const TIME: Timestamp = Timestamp { seconds: 1_700_000_000, nanoseconds: 5 };

// What operations make is numbered by their revisions, and the first one has revision 2. A test looks whether all of them
// are done.
const SESSION: SessionId = SessionId(2);
/// The first node has a number of its own.
const NODES: [NodeId; 3] = [NodeId(1), NodeId(4), NodeId(5)];
const SITE: SiteId = SiteId(7);
const DIRECTORY: Lin = Lin(9);
const FILE: Lin = Lin(10);
const LINK: Lin = Lin(11);
const BEFORE: SnapshotId = SnapshotId(15);
const CLONE: Lin = Lin(22);
const AFTER: SnapshotId = SnapshotId(33);
const PASSING: Lin = Lin(36);

/// Operations of every kind.
#[must_use]
pub fn batch() -> Batch {
    let mut operations = founding();
    // From here on they come in the name of the session.
    let founded = operations.len() as u64;
    operations.extend(changes().into_iter().map(Operation::Change));
    backup(&mut operations);
    copies(&mut operations);
    jobs(&mut operations);
    removals(&mut operations);
    operations.extend([
        Operation::Quota(QuotaOperation::Set { account: Account::User(8), limits: Limits::default() }),
        Operation::Quota(QuotaOperation::Remove { account: Account::User(8) }),
        Operation::Quota(QuotaOperation::Set { account: Account::User(7), limits: Limits::default() }),
        Operation::Quota(QuotaOperation::Set { account: Account::Directory(DIRECTORY), limits: Limits::default() }),
        Operation::Quota(QuotaOperation::Count { entries_max: 1 }),
        Operation::Note(Act { action: Action::MakeTokens, object: "0a1b2c3d".to_owned() }),
        Operation::Tick { after: 0 },
        Operation::CountTime { after: TIME, length_ms: 1000 },
        Operation::AcceptTime { shown: TIME },
        Operation::RaiseBlockMark { session: SESSION, mark: 2 },
        Operation::Compare(comparison()),
    ]);
    let requests = (1..).zip(operations).map(|(sequence, operation)| {
        let key = RequestKey { session: SESSION, sequence, low_water: sequence.saturating_sub(2) };
        Request { key: (sequence > founded).then_some(key), author: Some(author(sequence)), operation }
    });
    Batch { proposed_at: TIME, requests: requests.collect() }
}

/// The same, and then some that are refused, which the state remembers.
#[must_use]
pub fn batch_with_refusals() -> Batch {
    let mut batch = batch();
    let next = batch.requests.len() as u64 + 1;
    let changes = AttributeChanges { size: Some(u64::MAX), ..AttributeChanges::default() };
    let refused = [
        Operation::Change(Change::SetAttributes { lin: FILE, changes }),
        Operation::Register(Registration::RemoveSite { site: SITE }),
        Operation::Job(JobOperation::Cancel { job: JobId(1) }),
    ];
    batch.requests.extend((next..).zip(refused).map(|(sequence, operation)| {
        let key = RequestKey { session: SESSION, sequence, low_water: sequence.saturating_sub(2) };
        Request { key: Some(key), author: Some(author(sequence)), operation }
    }));
    batch
}

/// A comparison in the midst of a scan, after a node was found to differ.
fn comparison() -> Comparison {
    let suspicion = Suspicion { is_outvoted: true, passes: 1 };
    Comparison { from: Bytes::from_static(&[1, 0, 0]), suspects: [(NodeId(4), suspicion)].into() }
}

/// A session, three nodes, placement groups over the first two, and a site.
fn founding() -> Vec<Operation> {
    let [first, second, _] = NODES;
    let mut operations = vec![Operation::OpenSession { label: "fuzz".to_owned() }];
    operations.extend((1..=3).map(|number| Operation::Register(Registration::AddNode(new_node(number)))));
    operations.extend([
        Operation::Register(Registration::FormPool { replicas: 2, groups: 2, nodes: vec![first, second] }),
        Operation::Register(Registration::AddSite(site("cloud").into())),
        Operation::Register(Registration::KitExported { site: SITE }),
    ]);
    operations
}

/// The revision of the operation that was added last.
fn last(operations: &[Operation]) -> u64 {
    operations.len() as u64 + 1
}

/// A policy, and its job with an upload object.
fn backup(operations: &mut Vec<Operation>) {
    let policy = create_policy(operations, "all");
    let (job, fence) = (start_job(operations, policy), Fence(1));
    operations.push(Operation::Job(JobOperation::Report { job, fence, object: object_report() }));
}

/// The jobs of another policy: one that another node takes and brings to its commit, and two that come to none. Each that is
/// started or taken has the next fence.
fn jobs(operations: &mut Vec<Operation>) {
    let [_, other, _] = NODES;
    let policy = create_policy(operations, "daily");
    let (job, fence) = (start_job(operations, policy), Fence(3));
    let totals = JobTotals { lins_in_set: 7, bytes_by_node: vec![(other, 5000)], ..JobTotals::default() };
    let commit = CommitReference { number: 1, name: "commits/some".to_owned() };
    let ticket = CommitTicket { commit, bytes: Bytes::from_static(b"sealed bytes") };
    let steps = [
        JobOperation::Take { job, fence: Fence(2), coordinator: other },
        JobOperation::Progress { job, fence, totals },
        JobOperation::Seal { job, fence },
        JobOperation::FixCommit { job, fence, parent: None, ticket },
        JobOperation::Confirm { job, fence },
        JobOperation::ForgetObjects { job, rows_max: 10 },
    ];
    operations.extend(steps.map(Operation::Job));
    let job = start_job(operations, policy);
    let reason = "the site is full".to_owned();
    operations.push(Operation::Job(JobOperation::Fail { job, fence: Fence(4), reason }));
    let job = start_job(operations, policy);
    operations.push(Operation::Job(JobOperation::Cancel { job }));
}

fn create_policy(operations: &mut Vec<Operation>, name: &str) -> PolicyId {
    operations.push(Operation::Register(Registration::CreatePolicy(PolicySpec::new(name, SITE, &["/"]))));
    PolicyId(last(operations))
}

fn start_job(operations: &mut Vec<Operation>, policy: PolicyId) -> JobId {
    let [coordinator, ..] = NODES;
    operations.push(Operation::Job(JobOperation::Start {
        policy,
        coordinator,
        shrinkage: Shrinkage::default(),
        full: false,
    }));
    JobId(last(operations))
}

/// A session, a site and a policy that go as they have come, and a node that starts elsewhere.
fn removals(operations: &mut Vec<Operation>) {
    let [node, ..] = NODES;
    operations.push(Operation::OpenSession { label: "short".to_owned() });
    let session = SessionId(last(operations));
    operations.push(Operation::CloseSession { session });
    operations.push(Operation::Register(Registration::AddSite(site("tape").into())));
    let site = SiteId(last(operations));
    operations.push(update_site(site));
    operations.push(Operation::Register(Registration::RemoveSite { site }));
    let policy = create_policy(operations, "once");
    operations.push(Operation::Register(Registration::UpdatePolicy(PolicySpec::new("once", SITE, &["/other"]))));
    let hourly = SnapshotSchedule { name: "hourly".to_owned(), ..SnapshotSchedule::default() };
    operations.push(Operation::Schedule(ScheduleOperation::Create(hourly)));
    let (schedule, run) = (ScheduleId(last(operations)), ScheduledRun::Refused { reason: "no space".to_owned() });
    operations.push(Operation::Schedule(ScheduleOperation::Run { schedule, version: 1, at: TIME, run }));
    operations.push(Operation::Register(Registration::DeletePolicy { policy }));
    operations.push(Operation::Register(Registration::StartNode { node, address: "127.0.0.9:7400".to_owned() }));
}

/// A copy that is missing, and a replica that passes on.
fn copies(operations: &mut Vec<Operation>) {
    let [node, from, to] = NODES;
    let blocks = vec![block(1)];
    operations.push(Operation::Copies(CopyOperation::Made { node, blocks: blocks.clone() }));
    operations.push(Operation::Copies(CopyOperation::Lost { node, blocks }));
    let replicas = vec![ReplicaChange { pg: PgId(2), version: PgVersion(1), from, to, volume: VOLUME }];
    operations.push(Operation::Register(Registration::ReassignReplicas { replicas }));
    let since = Revision(last(operations));
    operations.push(Operation::Copies(CopyOperation::Join { since, blocks_max: 1 }));
}

fn author(request: u64) -> Author {
    let principal = match request % 4 {
        0 => Principal::Admin("ada".to_owned()),
        1 => Principal::User(1000),
        2 => Principal::Token("0a1b2c3d".to_owned()),
        _ => Principal::Node(NodeId(1)),
    };
    Author { principal, through: NodeId(1), request: Some(format!("0123456789ab-{request}")) }
}

/// A change of each kind.
#[must_use]
pub fn changes() -> Vec<Change> {
    [of_the_tree(), of_content(), of_a_session(), of_snapshots()].concat()
}

fn of_the_tree() -> Vec<Change> {
    let content = Content::Extents(vec![new_extent(1, 5000)]);
    vec![
        create("directory", FileKind::Directory, Content::Empty),
        create("file", FileKind::File, Content::Inline(Bytes::from_static(b"some bytes"))),
        create("link", FileKind::Symlink, Content::Empty),
        create("device", FileKind::CharDevice, Content::Device(Device { major: 1, minor: 3 })),
        Change::Link { lin: FILE, parent: DIRECTORY, name: name("other") },
        Change::Write { lin: FILE, content, mtime: Some(TIME) },
        Change::CreateSnapshot { name: "before".to_owned() },
        Change::SetXattr { lin: FILE, name: "user.a".into(), value: "b".into(), mode: XattrMode::Any },
        Change::SetAttributes { lin: LINK, changes: AttributeChanges::default() },
        Change::Rename(Rename {
            from_parent: Lin::ROOT,
            from_name: name("file"),
            to_parent: DIRECTORY,
            to_name: name("moved"),
            mode: RenameMode::Replace,
        }),
        Change::Remove { parent: Lin::ROOT, name: name("link"), expect: Removal::NotDirectory },
    ]
}

fn of_content() -> Vec<Change> {
    let (from, to, length, mtime) = (FILE, CLONE, 4096, Some(TIME));
    let line = Content::Inline(Bytes::from_static(b"a line\n"));
    vec![
        Change::ClearRange { lin: FILE, offset: 10, length: 20, clearing: Clearing::KeepLength, mtime: None },
        Change::RemoveXattr { lin: FILE, name: "user.a".into() },
        create("clone", FileKind::File, Content::Empty),
        Change::Clone(CloneRange { from, snapshot: None, from_offset: 0, to, to_offset: 0, length, mtime }),
        Change::Append(Append { lin: CLONE, content: line, mtime: None }),
        Change::Rewrite(Rewrite {
            lin: CLONE,
            offset: 0,
            length: 10,
            as_of: Revision(24),
            extents: vec![new_extent(2, 10)],
        }),
    ]
}

fn of_a_session() -> Vec<Change> {
    let (kind, owner, mode) = (LockKind::Range, 1, LockMode::Exclusive);
    let lock = Lock { kind, owner, range: LockRange { start: 10, end: 20 }, mode };
    vec![
        Change::Hold { lin: CLONE },
        Change::Hold { lin: FILE },
        Change::Release { lin: FILE },
        Change::Lock { lin: FILE, lock },
        Change::Unlock { lin: FILE, kind, owner, range: LockRange { start: 15, end: 20 } },
        Change::PinSnapshot { snapshot: BEFORE, label: "fuzz".to_owned() },
        Change::UnpinSnapshot { snapshot: SnapshotId(1) },
    ]
}

/// A snapshot that goes, and a file that goes with its block, of which one holder has removed its copy.
fn of_snapshots() -> Vec<Change> {
    let content = Content::Extents(vec![new_extent(5, 100)]);
    let [_, node, _] = NODES;
    vec![
        Change::CreateSnapshot { name: "after".to_owned() },
        Change::DeleteSnapshot { snapshot: AFTER },
        Change::DropStep { snapshot: AFTER, rows_max: 10 },
        create("passing", FileKind::File, Content::Empty),
        Change::Write { lin: PASSING, content, mtime: None },
        Change::Remove { parent: Lin::ROOT, name: name("passing"), expect: Removal::NotDirectory },
        Change::AcknowledgeFreed { node, copies: vec![FreedCopy { since: 0, block: block(5) }] },
    ]
}

fn name(text: &str) -> Name {
    Name::new(text.to_owned()).expect("a name")
}

/// A cluster, for what names one.
#[must_use]
pub const fn cluster() -> ClusterId {
    ClusterId(Uuid::from_u128(11))
}

/// A repository, for what names one.
#[must_use]
pub const fn repository() -> RepositoryId {
    RepositoryId(Uuid::from_u128(13))
}

fn create(text: &str, kind: FileKind, content: Content) -> Change {
    let size = match &content {
        Content::Inline(bytes) => bytes.len() as u64,
        _ => 0,
    };
    let target = if kind == FileKind::Symlink { Bytes::from_static(b"../target") } else { Bytes::new() };
    let xattrs = vec![(Bytes::from_static(b"user.kind"), Bytes::from_static(b"fuzz"))];
    let inode =
        NewInode { kind, mode: 0o640, uid: 7, gid: 8, atime: None, mtime: Some(TIME), target, xattrs, content, size };
    // One of them is held from its beginning.
    Change::Create(Create { hold: kind.is_device(), ..Create::new(Lin::ROOT, name(text), inode) })
}

/// A whole block at the begin of a file, which both holders have.
#[must_use]
pub fn new_extent(sequence: u64, length: u32) -> NewExtent {
    let extent = Extent {
        offset: 0,
        length,
        block: block(sequence),
        block_offset: 0,
        block_length: length,
        digest: Digest([9; 32]),
        pg: PgId(1),
    };
    NewExtent { extent, pg_version: PgVersion(1), acknowledged: ReplicaSet::default().with(0).with(1) }
}

const fn block(sequence: u64) -> BlockId {
    BlockId { session: SESSION, sequence }
}

/// An upload object of a backup.
#[must_use]
fn object_report() -> ObjectReport {
    let [node, ..] = NODES;
    let (name, units) = ("objects/some".to_owned(), vec!["unit".to_owned()]);
    ObjectReport { name, size: 1 << 26, hash: [1; 32], node, bytes_plain: 1 << 27, unreadable: Vec::new(), units }
}

const VOLUME: VolumeId = VolumeId(Uuid::from_u128(21));

fn new_node(number: u64) -> NewNode {
    NewNode {
        address: format!("127.0.0.{number}:7400"),
        volumes: vec![VOLUME],
        key_fingerprint: format!("{number:064x}"),
    }
}

fn update_site(site: SiteId) -> Operation {
    let (organisation, location, settings) = Default::default();
    Operation::Register(Registration::UpdateSite { site, organisation, location, settings, credentials: Some(1) })
}

fn site(name: &str) -> Site {
    Site::proposed(name.to_owned(), "file:///srv/backup".to_owned(), repository(), Generation(1))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use namespace::{Entry, Family, Store};

    use super::*;

    /// All kinds of operations, and of which one an operation is. A new one does not compile before it is in the list, and the
    /// test fails before there is a sample of it.
    macro_rules! kinds {
        ($($kind:pat,)+) => {
            const KINDS: &[&str] = &[$(stringify!($kind)),+];

            fn kind_of(operation: &Operation) -> &'static str {
                match operation {
                    $($kind => stringify!($kind),)+
                }
            }
        };
    }

    kinds! {
        Operation::OpenSession { .. },
        Operation::CloseSession { .. },
        Operation::RaiseBlockMark { .. },
        Operation::Change(Change::Create(_)),
        Operation::Change(Change::Link { .. }),
        Operation::Change(Change::Remove { .. }),
        Operation::Change(Change::Rename(_)),
        Operation::Change(Change::SetAttributes { .. }),
        Operation::Change(Change::SetXattr { .. }),
        Operation::Change(Change::RemoveXattr { .. }),
        Operation::Change(Change::Write { .. }),
        Operation::Change(Change::CreateSnapshot { .. }),
        Operation::Change(Change::DeleteSnapshot { .. }),
        Operation::Change(Change::DropStep { .. }),
        Operation::Change(Change::AcknowledgeFreed { .. }),
        Operation::Change(Change::ClearRange { .. }),
        Operation::Change(Change::Clone(_)),
        Operation::Change(Change::Hold { .. }),
        Operation::Change(Change::Release { .. }),
        Operation::Change(Change::Append(_)),
        Operation::Change(Change::Rewrite(_)),
        Operation::Change(Change::Lock { .. }),
        Operation::Change(Change::Unlock { .. }),
        Operation::Change(Change::PinSnapshot { .. }),
        Operation::Change(Change::UnpinSnapshot { .. }),
        Operation::Register(Registration::AddNode(_)),
        Operation::Register(Registration::StartNode { .. }),
        Operation::Register(Registration::FormPool { .. }),
        Operation::Register(Registration::ReassignReplicas { .. }),
        Operation::Register(Registration::AddSite(_)),
        Operation::Register(Registration::UpdateSite { .. }),
        Operation::Register(Registration::RemoveSite { .. }),
        Operation::Register(Registration::KitExported { .. }),
        Operation::Register(Registration::CreatePolicy(_)),
        Operation::Register(Registration::UpdatePolicy(_)),
        Operation::Register(Registration::DeletePolicy { .. }),
        Operation::Job(JobOperation::Start { .. }),
        Operation::Job(JobOperation::Take { .. }),
        Operation::Job(JobOperation::Report { .. }),
        Operation::Job(JobOperation::Progress { .. }),
        Operation::Job(JobOperation::Seal { .. }),
        Operation::Job(JobOperation::FixCommit { .. }),
        Operation::Job(JobOperation::Confirm { .. }),
        Operation::Job(JobOperation::Fail { .. }),
        Operation::Job(JobOperation::Cancel { .. }),
        Operation::Job(JobOperation::ForgetObjects { .. }),
        Operation::Tick { .. },
        Operation::CountTime { .. },
        Operation::AcceptTime { .. },
        Operation::Quota(QuotaOperation::Set { .. }),
        Operation::Quota(QuotaOperation::Remove { .. }),
        Operation::Quota(QuotaOperation::Count { .. }),
        Operation::Note(_),
        Operation::Copies(CopyOperation::Made { .. }),
        Operation::Copies(CopyOperation::Lost { .. }),
        Operation::Copies(CopyOperation::Join { .. }),
        Operation::Compare(_),
        Operation::Schedule(_),
    }

    #[test]
    fn there_is_an_operation_of_every_kind() {
        let sampled: BTreeSet<_> = batch().requests.iter().map(|request| kind_of(&request.operation)).collect();
        let missing: Vec<_> = KINDS.iter().filter(|kind| !sampled.contains(*kind)).collect();
        assert!(missing.is_empty(), "{missing:?}");
    }

    #[test]
    fn every_operation_is_done_and_the_refused_ones_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path().join("state")).unwrap();
        let done = batch().requests.len();
        for (index, request) in (1..).zip(batch_with_refusals().requests) {
            let operation = request.operation.clone();
            let batch = Some(Batch { proposed_at: TIME, requests: vec![request] });
            let entry = Entry { index, position: Bytes::from_static(b"here"), membership: None, batch };
            let result = store.apply(&[entry]).unwrap().remove(0).remove(0);
            assert_eq!(result.is_ok(), index <= done as u64, "{operation:?}: {result:?}");
        }
        assert_eq!(store.view().unwrap().check().unwrap(), []);
    }

    #[test]
    fn there_are_rows_of_every_family_and_of_every_kind_in_meta() {
        let dir = tempfile::tempdir().unwrap();
        let rows = namespace::decoders::row_examples(&dir.path().join("state"), &batch_with_refusals()).unwrap();
        let families: BTreeSet<u8> = rows.iter().filter_map(|row| row.first().copied()).collect();
        let missing: Vec<_> = Family::ALL.into_iter().filter(|family| !families.contains(&family.tag())).collect();
        assert_eq!(missing, []);
        // Behind the tag of the family and the length of the key.
        for key in ["format", "progress", "comparison"] {
            let is_there = |row: &Vec<u8>| row[0] == Family::Meta.tag() && row[2..].starts_with(key.as_bytes());
            assert!(rows.iter().any(is_there), "{key}");
        }
    }
}
