use bytes::Bytes;
use types::{
    Account, Append, AttributeChanges, Attributes, BlockId, Change, Clearing, CloneRange, CommitReference,
    CommitTicket, Content, Create, Device, Digest, Epoch, Extent, Fence, FileExtent, FileKind, Generation, Job, JobId,
    JobPhase, JobTotals, Limits, Lin, Lock, LockKind, LockMode, LockRange, Name, NewExtent, NewInode, Node, NodeId,
    OperationError, Outcome, PgId, PgVersion, PlacementGroup, Policy, PolicyId, PolicySpec, Pool, PoolId, Quota,
    QuotaState, Removal, Rename, RenameMode, Replica, ReplicaSet, ReplicaState, RepositoryId, Revision, Rewrite,
    SessionId, SetDefinition, SetId, Shrinkage, Site, SiteId, SiteState, Snapshot, SnapshotId, SnapshotState, Tail,
    Timestamp, VolumeId, XattrMode,
};
use uuid::Uuid;

use super::Numbered as _;
use crate::{Failure, InvalidMessage, v1};

fn name(text: &str) -> Name {
    Name::new(text.to_owned()).unwrap()
}

const fn time(seconds: i64) -> Timestamp {
    Timestamp { seconds, nanoseconds: 999_999_999 }
}

fn extent() -> Extent {
    Extent {
        offset: 1 << 40,
        length: 4096,
        block: BlockId { session: SessionId(u64::MAX), sequence: 7 },
        block_offset: 12,
        block_length: 1 << 20,
        digest: Digest([0xab; 32]),
        pg: PgId(9),
    }
}

fn attributes() -> Attributes {
    Attributes {
        lin: Lin(5),
        kind: FileKind::Symlink,
        mode: 0o4755,
        uid: 1,
        gid: 2,
        nlink: 3,
        size: u64::MAX,
        allocated: 1,
        atime: time(-1),
        mtime: time(i64::MIN),
        ctime: time(i64::MAX),
        revision: Revision(6),
        xattrs: 7,
    }
}

fn contents() -> [Content; 4] {
    let new = NewExtent { extent: extent(), pg_version: PgVersion(3), acknowledged: ReplicaSet(0b101) };
    let device = Device { major: 8, minor: u32::MAX };
    [Content::Empty, Content::Inline(Bytes::from_static(b"a\0b")), Content::Extents(vec![new]), Content::Device(device)]
}

fn create(content: Content) -> Change {
    let inode = NewInode {
        kind: FileKind::File,
        mode: 0o644,
        uid: 10,
        gid: 11,
        atime: None,
        mtime: Some(time(1)),
        target: Bytes::from_static(b"\xff/target"),
        xattrs: vec![(Bytes::from_static(b"user.a"), Bytes::from_static(b"\0"))],
        content,
        size: 9,
    };
    let open = inode.content == Content::Empty;
    Change::Create(Create { replace: !open, open, ..Create::new(Lin::ROOT, name("file"), inode) })
}

#[test]
fn client_changes_round_trip() {
    let lin = Lin(2);
    let parent = Lin(1);
    let range = LockRange { start: 3, end: 9 };
    let lock = Lock { kind: LockKind::Range, owner: 5, range, mode: LockMode::Exclusive };
    let mut changes = vec![
        Change::Link { lin, parent, name: name("l") },
        Change::Remove { parent, name: name("r"), expect: Removal::Directory },
        Change::SetAttributes { lin, changes: AttributeChanges { size: Some(0), ..Default::default() } },
        Change::SetXattr { lin, name: "user.x".into(), value: "v".into(), mode: XattrMode::Create },
        Change::OpenHandle { lin },
        Change::PinSnapshot { snapshot: SnapshotId(4), label: "reader".into() },
        Change::UnpinSnapshot { snapshot: SnapshotId(4) },
        Change::Lock { lin, lock },
        Change::Unlock { lin, kind: LockKind::Whole, owner: u64::MAX, range: LockRange::ALL },
        Change::CloseHandle { lin },
        Change::RemoveXattr { lin, name: "user.x".into() },
        Change::ClearRange { lin, offset: 1, length: u64::MAX, clearing: Clearing::KeepLength, mtime: None },
        Change::ClearRange { lin, offset: 0, length: 2, clearing: Clearing::Extend, mtime: Some(time(5)) },
    ];
    changes.extend([None, Some(SnapshotId(0))].map(|snapshot| {
        let from_offset = 3;
        let to_offset = 4;
        let length = 5;
        let mtime = Some(time(6));
        Change::Clone(CloneRange { from: parent, snapshot, from_offset, to: lin, to_offset, length, mtime })
    }));
    changes.extend(contents().map(create));
    changes.extend(contents().map(|content| Change::Write { lin, content, mtime: Some(time(0)) }));
    changes.extend(contents().map(|content| Change::Append(Append { lin, content, mtime: None })));
    let new = NewExtent { extent: extent(), pg_version: PgVersion(3), acknowledged: ReplicaSet(0b11) };
    let as_of = Revision(u64::MAX);
    changes.push(Change::Patch { lin, pieces: vec![Tail { offset: 7, bytes: "data".into() }], mtime: None });
    changes.push(Change::WriteInline { lin, bytes: "data".into(), mtime: None });
    changes.push(Change::MarkRead { lin });
    changes.push(Change::ReserveLins { count: 7 });
    changes.push(Change::AcquireLeases { directories: vec![lin, parent], mode: types::LeaseMode::Exclusive });
    let recalls = [None, Some(lin)].map(|directory| types::Recall { directory, keep_shared: directory.is_some() });
    changes.push(Change::ReleaseLeases { recalls: recalls.into() });
    changes.push(Change::Rewrite(Rewrite { lin, offset: 1 << 40, length: 4096, as_of, extents: vec![new] }));
    changes.extend([RenameMode::Replace, RenameMode::NoReplace, RenameMode::Exchange].map(|mode| {
        let from_name = name("from");
        let to_name = name("to");
        Change::Rename(Rename { from_parent: parent, from_name, to_parent: lin, to_name, mode })
    }));
    for change in changes {
        let message = v1::Change::try_from(change.clone()).unwrap();
        assert_eq!(Change::try_from(message).unwrap(), change);
    }
}

#[test]
fn quotas_round_trip() {
    for account in [Account::Directory(Lin(u64::MAX)), Account::User(u32::MAX), Account::Group(7)] {
        assert_eq!(Account::try_from(v1::Account::from(account)), Ok(account));
        let limits = Limits { bytes: Some(0), inodes: None };
        for state in [QuotaState::Counting, QuotaState::Enforced] {
            let quota = Quota { account, limits, used_bytes: u64::MAX, used_inodes: 3, state };
            assert_eq!(Quota::try_from(v1::Quota::from(quota)), Ok(quota));
        }
    }
    assert_eq!(Account::try_from(v1::Account::default()), Err(InvalidMessage::Missing { field: "account" }));
}

#[test]
fn file_kinds_have_distinct_numbers() {
    let kinds = [
        FileKind::File,
        FileKind::Directory,
        FileKind::Symlink,
        FileKind::Pipe,
        FileKind::Socket,
        FileKind::CharDevice,
        FileKind::BlockDevice,
    ];
    for (kind, number) in kinds.into_iter().zip(1..) {
        assert_eq!((kind.number(), FileKind::from_number("kind", number)), (number, Ok(kind)));
    }
    assert!(FileKind::from_number("kind", 8).is_err());
}

#[test]
fn maintenance_changes_cannot_be_sent() {
    let step = Change::DropStep { snapshot: SnapshotId(1), rows_max: 1 };
    assert_eq!(v1::Change::try_from(step), Err(InvalidMessage::Unrepresentable { what: "DropStep" }));
}

#[test]
fn file_extents_round_trip() {
    let tail = Tail { offset: 7, bytes: Bytes::from_static(b"a\0b") };
    for file_extent in [FileExtent::Block(extent()), FileExtent::Tail(tail)] {
        assert_eq!(FileExtent::try_from(v1::FileExtent::from(file_extent.clone())).unwrap(), file_extent);
    }
    assert_eq!(FileExtent::try_from(v1::FileExtent::default()), Err(InvalidMessage::Missing { field: "data" }));
}

#[test]
fn invalid_message_names_its_field() {
    assert_eq!(Change::try_from(v1::Change::default()), Err(InvalidMessage::Missing { field: "change" }));
    let mut message: v1::Extent = extent().into();
    message.digest = Bytes::from_static(b"short");
    let short = InvalidMessage::Length { field: "Extent.digest", found: 5, expected: 32 };
    assert_eq!(Extent::try_from(message), Err(short));
    let zero = v1::Attributes { kind: 0, ..attributes().into() };
    assert_eq!(Attributes::try_from(zero), Err(InvalidMessage::Unknown { field: "Attributes.kind", value: 0 }));
    let late = v1::FileTime { seconds: 0, nanoseconds: 1_000_000_000 };
    assert!(matches!(Timestamp::try_from(late), Err(InvalidMessage::Range { field: "nanoseconds", .. })));
    let slash = v1::Link { lin: 1, parent: 1, name: Bytes::from_static(b"a/b") };
    let change = v1::Change { change: Some(v1::change::Change::Link(slash)) };
    assert!(matches!(Change::try_from(change), Err(InvalidMessage::Name { field: "Link.name", .. })));
}

#[test]
fn change_results_round_trip() {
    let written = Outcome::Written { attributes: attributes(), previous: Revision(3) };
    for outcome in [Outcome::Done, Outcome::Inode(attributes()), written, Outcome::Remaining(4)] {
        let message = v1::ChangeResult::from(Ok(outcome.clone()));
        assert_eq!(Result::<Outcome, Failure>::try_from(message).unwrap(), Ok(outcome));
    }
    let error = OperationError::NotEmpty { lin: Lin(4) };
    let message = v1::ChangeResult::from(Err(error.clone()));
    assert_eq!(Result::<Outcome, Failure>::try_from(message).unwrap(), Err(Failure::from(error)));
}

#[test]
fn cluster_records_round_trip() {
    let volume = VolumeId(Uuid::from_u128(77));
    let node = Node {
        id: NodeId(1),
        name: "node".to_owned(),
        address: "n1:7400".into(),
        volumes: vec![volume],
        incarnation: types::Incarnation(3),
        key_fingerprint: "ab".into(),
    };
    assert_eq!(Node::try_from(v1::Node::from(node.clone())).unwrap(), node);
    let pool = Pool::new(PoolId(1), 3);
    assert_eq!(Pool::try_from(v1::Pool::from(pool.clone())).unwrap(), pool);
    let replicas = vec![Replica { node: NodeId(1), volume, state: ReplicaState::Backfilling, shard: 0 }];
    let group = PlacementGroup { id: PgId(1), pool: PoolId(1), version: PgVersion(2), replicas, scheme: None };
    assert_eq!(PlacementGroup::try_from(v1::PlacementGroup::from(group.clone())).unwrap(), group);
    let snapshot = Snapshot {
        id: SnapshotId(1),
        name: "monday".into(),
        revision: Revision(4),
        created: time(1),
        state: SnapshotState::Deleting,
        pins: 2,
        locked_until: Some(time(2)),
        root: Some(Box::new(types::SnapshotRoot {
            lin: Lin(7),
            path: types::RelativePath::parse(b"/a/\xff").unwrap(),
            ancestors: Vec::new(),
        })),
    };
    assert_eq!(Snapshot::try_from(v1::Snapshot::from(snapshot.clone())).unwrap(), snapshot);
}

#[test]
fn backup_records_round_trip() {
    let commit = CommitReference { number: 3, name: "commits/3".into() };
    let mut site = Site::proposed("s".into(), "file:///s".into(), RepositoryId(Uuid::from_u128(5)), Generation(1));
    site.state = SiteState {
        epoch: Epoch(4),
        fence: Fence(5),
        head: Some(commit.clone()),
        pending: Some(JobId(0)),
        kit_exported: true,
        ..SiteState::default()
    };
    assert_eq!(Site::try_from(v1::Site::from(site.clone())).unwrap(), site);
    let spec = PolicySpec {
        continuous: Some(std::time::Duration::from_millis(1500)),
        ..PolicySpec::new("p", SiteId(3), &["/"])
    };
    let mut policy = Policy::new(PolicyId(1), spec);
    policy.targets[0].base = Some(Epoch(0));
    assert_eq!(Policy::try_from(v1::Policy::from(policy.clone())).unwrap(), policy);
    let ticket = CommitTicket { commit: commit.clone(), bytes: Bytes::from_static(b"sealed"), expired: Vec::new() };
    for phase in [
        JobPhase::Packing,
        JobPhase::Coalescing,
        JobPhase::Committing(ticket),
        JobPhase::Succeeded(commit),
        JobPhase::Failed("why".into()),
        JobPhase::Cancelled,
    ] {
        let job = job(phase);
        assert_eq!(Job::try_from(v1::BackupJob::from(job.clone())).unwrap(), job);
    }
}

fn job(phase: JobPhase) -> Job {
    Job {
        id: JobId(1),
        policy: PolicyId(2),
        site: SiteId(3),
        set: SetId(4),
        definition: SetDefinition::default(),
        epoch: Epoch(5),
        fence: Fence(6),
        coordinator: NodeId(7),
        takeovers: 2,
        first_snapshot: None,
        snapshot: SnapshotId(8),
        base: None,
        base_snapshot: Some(SnapshotId(0)),
        shrinkage: Shrinkage::Accept,
        phase,
        totals: JobTotals { bytes_by_node: vec![(NodeId(1), 2)], units: 3, lins_in_set: 4, ..Default::default() },
        started: time(5),
        finished: None,
    }
}
