//! Valid operations of every kind, used to seed the fuzzer.

use bytes::Bytes;
use types::{
    Account, Action, Append, AttributeChanges, AuditEvent, Author, Batch, BlockId, Change, Clearing, CloneRange,
    ClusterId, CommitReference, CommitTicket, Condition, ConsistencyCheck, Content, Create, Device, Digest, Divergence,
    Extent, Fence, FileKind, FreedReplica, Generation, JobId, JobOperation, JobTotals, Limits, Lin, Lock, LockKind,
    LockMode, LockRange, Name, NewExtent, NewInode, NewNode, NodeId, ObjectReport, Operation, PgId, PgVersion,
    PolicyId, PolicySpec, Principal, QuotaOperation, RecordUpdate, RecordWrite, Registration, Removal, Rename,
    RenameMode, ReplicaChange, ReplicaOperation, ReplicaSet, RepositoryId, Request, RequestKey, Revision, Rewrite,
    ScheduleId, ScheduleOperation, ScheduledRun, SessionId, Shrinkage, Site, SiteId, SnapshotId, SnapshotSchedule,
    Timestamp, VolumeId, XattrMode,
};
use uuid::Uuid;

const TIME: Timestamp = Timestamp { seconds: 1_700_000_000, nanoseconds: 5 };

// IDs are the revisions of the operations that create them, starting at 2. A test checks that all operations succeed.
const SESSION: SessionId = SessionId(2);
/// The first node always has ID 1.
const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const SITE: SiteId = SiteId(7);
const DIRECTORY: Lin = Lin(9);
const FILE: Lin = Lin(10);
const LINK: Lin = Lin(11);
const BEFORE: SnapshotId = SnapshotId(15);
const CLONE: Lin = Lin(22);
const AFTER: SnapshotId = SnapshotId(33);
const TEMPORARY: Lin = Lin(36);

/// Returns a batch with operations of every kind.
pub fn batch() -> Batch {
    let mut operations = bootstrap();
    // Later operations belong to the session.
    let bootstrapped = operations.len() as u64;
    operations.extend(changes().into_iter().map(Operation::Change));
    backup(&mut operations);
    replica_operations(&mut operations);
    jobs(&mut operations);
    removals(&mut operations);
    operations.push(Operation::Change(create("small", FileKind::File, Content::Empty)));
    let lin = Lin(last(&operations));
    operations.push(Operation::Change(Change::WriteInline { lin, bytes: "small".into(), mtime: None }));
    let pieces = vec![types::Tail { offset: 5000, bytes: "patch".into() }];
    operations.push(Operation::Change(Change::Patch { lin, pieces, mtime: None }));
    operations.push(Operation::Change(Change::MarkRead { lin }));
    operations.extend([
        Operation::Quota(QuotaOperation::Set { account: Account::User(8), limits: Limits::default() }),
        Operation::Quota(QuotaOperation::Remove { account: Account::User(8) }),
        Operation::Quota(QuotaOperation::Set { account: Account::User(7), limits: Limits::default() }),
        Operation::Quota(QuotaOperation::Set { account: Account::Group(7), limits: Limits::default() }),
        Operation::Quota(QuotaOperation::Set { account: Account::Directory(DIRECTORY), limits: Limits::default() }),
        Operation::Quota(QuotaOperation::Count { entries_max: 1 }),
        Operation::Quota(QuotaOperation::Exempt { session: SESSION }),
        Operation::Audit(AuditEvent { action: Action::CreateTokens, resource: "0a1b2c3d".to_owned() }),
        Operation::Observed {
            event: AuditEvent { action: Action::DenyAccess, resource: "Users/List".to_owned() },
            occurrences: Box::new(types::Occurrences { count: 2, address: None, denial: Some("role".to_owned()) }),
        },
        Operation::Tick { after: 0 },
        Operation::CountTime { after: TIME, length_ms: 1000 },
        Operation::AcceptTime { shown: TIME },
        Operation::RewindTime { actual: TIME },
        Operation::LockSnapshot { snapshot: BEFORE, period: std::time::Duration::from_secs(1) },
        Operation::RaiseBlockMark { session: SESSION, mark: 2 },
        Operation::FenceSessions { sessions: vec![SessionId(1000)], update: RecordUpdate::default() },
        Operation::Relocate(vec![relocation()]),
        Operation::Job(JobOperation::Maintain { site: SITE, step: types::MaintenanceStep::Lock { node: NODES[0] } }),
        Operation::Records(RecordUpdate { writes: vec![record_write()], audit: None }),
        RecordUpdate::default().put("1", &types::ImportLock, Condition::Absent).into(),
        Operation::Import(Box::new(types::Import {
            lock: "1".to_owned(),
            step: types::ImportStep::AddXattrs { lin: Lin::ROOT, xattrs: Vec::new() },
            tiered: Vec::new(),
            overwrite: false,
            coded: Vec::new(),
        })),
        Operation::ChangeAs { subject: Box::new(subject()), change: Change::CloseHandle { lin: FILE } },
        Operation::CheckConsistency(consistency_check()),
    ]);
    operations.extend(file_audit(lin));
    operations.extend(leases());
    let requests = (1..).zip(operations).map(|(sequence, operation)| {
        let key = RequestKey { session: SESSION, sequence, low_water: sequence.saturating_sub(2) };
        Request { key: (sequence > bootstrapped).then_some(key), author: Some(author(sequence)), operation }
    });
    Batch { proposed_at: TIME, requests: requests.collect() }
}

fn file_audit(lin: Lin) -> [Operation; 3] {
    let address = Some([192, 0, 2, 7].into());
    let origin = types::Origin { protocol: types::Protocol::Nfs, uid: Some(7), address, is_verified: false };
    let actor = types::Actor { principal: None, origin };
    let access = types::FileAccess { actor, is_denied: true, lin: Lin::ROOT, below: "secret".into() };
    let expected = vec![types::Expected::Entry { parent: Lin::ROOT, name: name("unused"), lin: None }];
    let change = Change::SetAttributes { lin, changes: AttributeChanges::default() };
    [
        Operation::FileAudit(Box::new(types::FileAuditOperation::Resize { bytes: 1 << 20 })),
        Operation::FileAudit(Box::new(types::FileAuditOperation::Observe { access, count: 2 })),
        Operation::Guarded(Box::new(types::Guarded { expected, change })),
    ]
}

fn leases() -> [Operation; 5] {
    let change = Change::AcquireLeases { directories: vec![DIRECTORY], mode: types::LeaseMode::Exclusive };
    let position = types::LogPosition::default();
    let conflict =
        types::LeaseConflict { directories: vec![DIRECTORY], keep_shared: true, requester: None, moved: None };
    [
        Operation::Change(Change::ReserveLins { count: 10 }),
        Operation::Change(change.clone()),
        Operation::Logged(Box::new(types::LoggedChange {
            session: SESSION,
            position,
            time: TIME,
            subject: None,
            change,
            precondition: None,
        })),
        Operation::Lease(types::LeaseOperation::Recall(conflict)),
        Operation::Change(Change::ReleaseLeases {
            recalls: vec![types::Recall { directory: None, keep_shared: false }],
        }),
    ]
}

fn subject() -> types::Subject {
    let credentials = types::Credentials { uid: 7, gid: 7, groups: vec![8] };
    types::Subject {
        root: Lin::ROOT,
        read_only: false,
        credentials,
        principal: None,
        skips_ancestors: false,
        hides_snapshots: false,
        unconfirmed_groups: Vec::new(),
    }
}

/// Returns [`batch`] followed by rejected operations, whose errors the state records.
pub fn batch_with_rejections() -> Batch {
    let mut batch = batch();
    let next = batch.requests.len() as u64 + 1;
    let changes = AttributeChanges { size: Some(u64::MAX), ..AttributeChanges::default() };
    let rejected = [
        Operation::Change(Change::SetAttributes { lin: FILE, changes }),
        Operation::Register(Registration::RemoveSite { site: SITE }),
        Operation::Job(JobOperation::Cancel { job: JobId(99) }),
    ];
    batch.requests.extend((next..).zip(rejected).map(|(sequence, operation)| {
        let key = RequestKey { session: SESSION, sequence, low_water: sequence.saturating_sub(2) };
        Request { key: Some(key), author: Some(author(sequence)), operation }
    }));
    batch
}

fn relocation() -> types::Relocation {
    let block = block(2);
    let copy = types::CloudCopy { site: SITE, digest: Digest::default(), length: 1, address: "address".into() };
    let from = types::BlockLocation::Replicas { pg: PgId(1), id: block };
    types::Relocation { block, from, to: types::NewLocation::Cloud { copy, commit: 1 } }
}

fn record_write() -> RecordWrite {
    let kind = "export".to_owned();
    let name = "home".to_owned();
    RecordWrite { kind, name, condition: Condition::Absent, value: Some(Bytes::from_static(b"{}")) }
}

/// Returns a consistency check in mid-scan, with one divergent node.
fn consistency_check() -> ConsistencyCheck {
    let divergence = Divergence { is_outvoted: true, passes: 1 };
    ConsistencyCheck { from: Bytes::from_static(&[1, 0, 0]), suspects: [(NodeId(2), divergence)].into() }
}

/// Creates a session, three nodes, a pool over the first two, and a site.
fn bootstrap() -> Vec<Operation> {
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

/// Returns the revision of the last operation.
fn last(operations: &[Operation]) -> u64 {
    operations.len() as u64 + 1
}

/// Adds a policy and a job with one reported object.
fn backup(operations: &mut Vec<Operation>) {
    let policy = create_policy(operations, "all");
    let job = start_job(operations, policy);
    let fence = Fence(1);
    operations.push(Operation::Job(JobOperation::Report { job, fence, object: object_report() }));
}

/// Adds a job that fails over and commits, one that fails, and one that is cancelled. Every start or takeover advances
/// the fencing token.
fn jobs(operations: &mut Vec<Operation>) {
    let [_, other, _] = NODES;
    let policy = create_policy(operations, "daily");
    let job = start_job(operations, policy);
    let fence = Fence(3);
    let totals = JobTotals { lins_in_set: 7, bytes_by_node: vec![(other, 5000)], ..JobTotals::default() };
    let commit = CommitReference { number: 1, name: "commits/some".to_owned() };
    let ticket = CommitTicket { commit, bytes: Bytes::from_static(b"sealed bytes"), expired: Vec::new() };
    let steps = [
        JobOperation::TakeOver { job, fence: Fence(2), coordinator: other },
        JobOperation::Progress { job, fence, totals },
        JobOperation::Seal { job, fence },
        JobOperation::PrepareCommit { job, fence, parent: None, ticket },
        JobOperation::Confirm { job, fence },
        JobOperation::ForgetObjects { job, rows_max: 10 },
    ];
    operations.extend(steps.map(Operation::Job));
    let job = start_job(operations, policy);
    let reason =
        types::problem::Text::from("the site is full").remedy(types::problem::Remedy::list_jobs()).or_code("site_full");
    operations.push(Operation::Job(JobOperation::Fail { job, fence: Fence(4), reason }));
    operations.push(Operation::Job(JobOperation::Abandon { job, fence: Fence(4), reason: "fenced".into() }));
    let job = start_job(operations, policy);
    operations.push(Operation::Job(JobOperation::Renew { job, fence: Fence(5), takes_snapshot: true }));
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
    let starts = operations.iter().filter(|operation| matches!(operation, Operation::Job(JobOperation::Start { .. })));
    JobId(starts.count() as u64)
}

/// Creates and removes a session, a site and a policy, and restarts a node at a new address.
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
    let spec = PolicySpec::new("once", SITE, &["/other"]);
    operations.push(Operation::Register(Registration::UpdatePolicy { spec, modified: Revision(policy.0) }));
    let hourly = SnapshotSchedule { name: "hourly".to_owned(), ..SnapshotSchedule::default() };
    operations.push(Operation::Schedule(ScheduleOperation::Create(hourly)));
    let schedule = ScheduleId(last(operations));
    let run = ScheduledRun::Rejected { reason: "no space".to_owned().into() };
    operations.push(Operation::Schedule(ScheduleOperation::Run { schedule, version: 1, at: TIME, run }));
    operations.push(Operation::Register(Registration::DeletePolicy { policy }));
    operations.push(Operation::Register(Registration::StartNode {
        node,
        name: "node".to_owned(),
        address: "127.0.0.9:7400".to_owned(),
    }));
    let node = NodeId(4);
    operations.push(Operation::Register(Registration::AddNode(new_node(4))));
    operations.push(Operation::Register(Registration::RemoveVolume { node, volume: VOLUME }));
    operations.push(Operation::Register(Registration::AddVolume { node, volume: VOLUME }));
    operations.push(Operation::Register(Registration::ReplaceNodeKey { node, key_fingerprint: "new".to_owned() }));
    operations.push(Operation::Register(Registration::RemoveNode { node }));
}

/// Adds a lost replica and a replica reassignment.
fn replica_operations(operations: &mut Vec<Operation>) {
    let [node, from, to] = NODES;
    let blocks = vec![block(1)];
    operations.push(Operation::Replicas(ReplicaOperation::Repaired { node, volume: VOLUME, blocks: blocks.clone() }));
    operations.push(Operation::Replicas(ReplicaOperation::Lost { node, blocks }));
    let change = ReplicaChange::Replace { from, to: types::NodeVolume { node: to, volume: VOLUME } };
    let change = types::GroupChange { pg: PgId(2), version: PgVersion(1), change };
    operations.push(Operation::Pool(types::PoolOperation::Change(change)));
    operations.push(Operation::Replicas(ReplicaOperation::Backfill { groups: vec![PgId(2)], blocks_max: 1 }));
    operations.push(Operation::Replicas(ReplicaOperation::CopyDigests { extents_max: 1 }));
}

fn author(request: u64) -> Author {
    let principal = match request % 4 {
        0 => Principal::Admin("ada".to_owned()),
        1 => Principal::User(1000),
        2 => Principal::Token("0a1b2c3d".to_owned()),
        _ => Principal::Node(NodeId(1)),
    };
    Author { principal, node: NodeId(1), request_id: Some(format!("0123456789ab-{request}")), origin: None }
}

/// Returns one change of each kind.
pub fn changes() -> Vec<Change> {
    [tree_changes(), content_changes(), session_changes(), snapshot_changes()].concat()
}

fn tree_changes() -> Vec<Change> {
    let content = Content::Extents(vec![new_extent(1, 5000)]);
    vec![
        create("directory", FileKind::Directory, Content::Empty),
        create("file", FileKind::File, Content::Inline(Bytes::from_static(b"some bytes"))),
        create("link", FileKind::Symlink, Content::Empty),
        create("device", FileKind::CharDevice, Content::Device(Device { major: 1, minor: 3 })),
        Change::Link { lin: FILE, parent: DIRECTORY, name: name("other") },
        Change::Write { lin: FILE, content, mtime: Some(TIME) },
        Change::cluster_snapshot("before"),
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

fn content_changes() -> Vec<Change> {
    let from = FILE;
    let to = CLONE;
    let length = 4096;
    let mtime = Some(TIME);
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

fn session_changes() -> Vec<Change> {
    let kind = LockKind::Range;
    let owner = 1;
    let mode = LockMode::Exclusive;
    let lock = Lock { kind, owner, range: LockRange { start: 10, end: 20 }, mode };
    vec![
        Change::OpenHandle { lin: CLONE },
        Change::OpenHandle { lin: FILE },
        Change::CloseHandle { lin: FILE },
        Change::Lock { lin: FILE, lock },
        Change::Unlock { lin: FILE, kind, owner, range: LockRange { start: 15, end: 20 } },
        Change::PinSnapshot { snapshot: BEFORE, label: "fuzz".to_owned() },
        Change::UnpinSnapshot { snapshot: SnapshotId(1) },
    ]
}

/// Deletes a snapshot and a file, and acknowledges one freed replica of the file's block.
fn snapshot_changes() -> Vec<Change> {
    let content = Content::Extents(vec![new_extent(5, 100)]);
    let [_, node, _] = NODES;
    vec![
        Change::cluster_snapshot("after"),
        Change::DeleteSnapshot { snapshot: AFTER },
        Change::DropStep { snapshot: AFTER, rows_max: 10 },
        create("passing", FileKind::File, Content::Empty),
        Change::Write { lin: TEMPORARY, content, mtime: None },
        Change::Remove { parent: Lin::ROOT, name: name("passing"), expect: Removal::NotDirectory },
        Change::AcknowledgeFreed { node, replicas: vec![FreedReplica { since: 0, block: block(5) }] },
    ]
}

fn name(text: &str) -> Name {
    Name::new(text.to_owned()).expect("a name")
}

/// Returns a fixed cluster ID.
pub const fn cluster() -> ClusterId {
    ClusterId(Uuid::from_u128(11))
}

/// Returns a fixed repository ID.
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
    // Devices are created with an open handle, to cover that flag.
    Change::Create(Create { open: kind.is_device(), ..Create::new(Lin::ROOT, name(text), inode) })
}

/// Returns an extent for a full block at offset 0, acknowledged by both replicas.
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

fn object_report() -> ObjectReport {
    let [node, ..] = NODES;
    let name = "objects/some".to_owned();
    let units = vec!["unit".to_owned()];
    ObjectReport { name, size: 1 << 26, hash: [1; 32], node, bytes_plain: 1 << 27, unreadable: Vec::new(), units }
}

const VOLUME: VolumeId = VolumeId(Uuid::from_u128(21));

fn new_node(number: u64) -> NewNode {
    NewNode {
        name: "node".to_owned(),
        address: format!("127.0.0.{number}:7400"),
        volumes: vec![VOLUME],
        key_fingerprint: format!("{number:064x}"),
    }
}

fn update_site(site: SiteId) -> Operation {
    let (organization, location, settings) = Default::default();
    Operation::Register(Registration::UpdateSite {
        site,
        organization,
        location,
        settings,
        credentials: Some(1),
        modified: Revision::default(),
    })
}

fn site(name: &str) -> Site {
    Site::proposed(name.to_owned(), "file:///srv/backup".to_owned(), repository(), Generation(1))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use namespace::{Entry, Family, Store};

    use super::*;

    /// Lists all operation kinds. A new kind fails to compile until it is listed, and fails the test until it has a
    /// sample.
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
        Operation::Change(Change::OpenHandle { .. }),
        Operation::Change(Change::CloseHandle { .. }),
        Operation::Change(Change::Append(_)),
        Operation::Change(Change::Rewrite(_)),
        Operation::Change(Change::Patch { .. }),
        Operation::Change(Change::Lock { .. }),
        Operation::Change(Change::Unlock { .. }),
        Operation::Change(Change::PinSnapshot { .. }),
        Operation::Change(Change::UnpinSnapshot { .. }),
        Operation::Register(Registration::AddNode(_)),
        Operation::Register(Registration::StartNode { .. }),
        Operation::Register(Registration::RemoveNode { .. }),
        Operation::Register(Registration::AddVolume { .. }),
        Operation::Register(Registration::RemoveVolume { .. }),
        Operation::Register(Registration::ReplaceNodeKey { .. }),
        Operation::Register(Registration::FormPool { .. }),
        Operation::Pool(_),
        Operation::Register(Registration::AddSite(_)),
        Operation::Register(Registration::UpdateSite { .. }),
        Operation::Register(Registration::RemoveSite { .. }),
        Operation::Register(Registration::KitExported { .. }),
        Operation::Register(Registration::CreatePolicy(_)),
        Operation::Register(Registration::UpdatePolicy { .. }),
        Operation::Register(Registration::DeletePolicy { .. }),
        Operation::Job(JobOperation::Start { .. }),
        Operation::Job(JobOperation::TakeOver { .. }),
        Operation::Job(JobOperation::Report { .. }),
        Operation::Job(JobOperation::Progress { .. }),
        Operation::Job(JobOperation::Seal { .. }),
        Operation::Job(JobOperation::PrepareCommit { .. }),
        Operation::Job(JobOperation::Confirm { .. }),
        Operation::Job(JobOperation::Fail { .. }),
        Operation::Job(JobOperation::Abandon { .. }),
        Operation::Job(JobOperation::Cancel { .. }),
        Operation::Job(JobOperation::ForgetObjects { .. }),
        Operation::Job(JobOperation::Maintain { .. }),
        Operation::Job(JobOperation::Renew { .. }),
        Operation::Tick { .. },
        Operation::CountTime { .. },
        Operation::AcceptTime { .. },
        Operation::RewindTime { .. },
        Operation::LockSnapshot { .. },
        Operation::FenceSessions { .. },
        Operation::Quota(QuotaOperation::Set { .. }),
        Operation::Quota(QuotaOperation::Remove { .. }),
        Operation::Quota(QuotaOperation::Count { .. }),
        Operation::Quota(QuotaOperation::Exempt { .. }),
        Operation::Audit(_),
        Operation::Observed { .. },
        Operation::Replicas(ReplicaOperation::Repaired { .. }),
        Operation::Replicas(ReplicaOperation::Lost { .. }),
        Operation::Replicas(ReplicaOperation::Backfill { .. }),
        Operation::Replicas(ReplicaOperation::CopyDigests { .. }),
        Operation::CheckConsistency(_),
        Operation::Schedule(_),
        Operation::Records(_),
        Operation::Import(_),
        Operation::Relocate(_),
        Operation::ChangeAs { .. },
        Operation::FileAudit(_),
        Operation::Guarded(_),
        Operation::Logged(_),
        Operation::Lease(_),
        Operation::Change(Change::ReserveLins { .. }),
        Operation::Change(Change::AcquireLeases { .. }),
        Operation::Change(Change::ReleaseLeases { .. }),
        Operation::Change(Change::MarkRead { .. }),
        Operation::Change(Change::WriteInline { .. }),
    }

    #[test]
    fn samples_cover_every_operation_kind() {
        let sampled: BTreeSet<_> = batch().requests.iter().map(|request| kind_of(&request.operation)).collect();
        let missing: Vec<_> = KINDS.iter().filter(|kind| !sampled.contains(*kind)).collect();
        assert!(missing.is_empty(), "{missing:?}");
    }

    #[test]
    fn samples_succeed_or_are_rejected_as_intended() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path().join("state")).unwrap();
        let done = batch().requests.len();
        for (index, request) in (1..).zip(batch_with_rejections().requests) {
            let operation = request.operation.clone();
            let batch = Some(Batch { proposed_at: TIME, requests: vec![request] });
            let entry = Entry { index, position: Bytes::from_static(b"here"), membership: None, batch };
            let result = store.apply(&[entry]).unwrap().remove(0).remove(0);
            assert_eq!(result.is_ok(), index <= done as u64, "{operation:?}: {result:?}");
        }
        assert_eq!(store.view().unwrap().check().unwrap(), []);
    }

    #[test]
    fn samples_cover_every_column_family_and_meta_key() {
        let dir = tempfile::tempdir().unwrap();
        let rows = namespace::fuzzing::row_examples(&dir.path().join("state"), &batch_with_rejections()).unwrap();
        let families: BTreeSet<u8> = rows.iter().filter_map(|row| row.first().copied()).collect();
        let missing: Vec<_> = Family::ALL.into_iter().filter(|family| !families.contains(&family.tag())).collect();
        assert_eq!(missing, []);
        // The key follows the family tag and the key length.
        for key in ["format", "progress", "consistency_check"] {
            let has_key = |row: &Vec<u8>| row[0] == Family::Meta.tag() && row[2..].starts_with(key.as_bytes());
            assert!(rows.iter().any(has_key), "{key}");
        }
    }
}
