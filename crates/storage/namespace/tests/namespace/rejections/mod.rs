//! The stored encoding of rejections, which must be identical across releases.

mod errnos;
mod replay;

use std::fmt::Debug;

use types::{
    Account, BlockId, CloneFault, CommitPart, ExtentFault, Fence, FileKind, HeldLock, JobId, JobStep, Lin, Lock,
    LockKind, LockMode, LockRange, NameError, NodeId, OperationError, PgId, PgVersion, PhaseFault, Quantity,
    RecordKind, Resource, SessionId, UseKind, encoding,
};

/// A rejection and its encoding.
type Stored = (OperationError, &'static [u8]);

const LIN: Lin = Lin(2);
const SESSION: SessionId = SessionId(3);
const BLOCK: BlockId = BlockId { session: SESSION, sequence: 4 };
const JOB: JobId = JobId(5);
const PG: PgId = PgId(1);
const NODE: NodeId = NodeId(4);

fn a() -> String {
    "a".to_owned()
}

/// Returns one rejection of each kind, ordered by tag (the first byte).
fn rejections() -> Vec<Stored> {
    let all = [first_rejections().as_slice(), &later_rejections(), &lease_rejections()].concat();
    assert!(all.is_sorted_by_key(|(_, bytes)| bytes[0]));
    all
}

fn first_rejections() -> [Stored; 26] {
    let parent = Lin::ROOT;
    let what = RecordKind::Site;
    [
        (OperationError::NoInode { lin: Lin(300) }, &[0, 1, 172, 2]),
        (OperationError::NoEntry { parent, name: a() }, &[1, 3, 1, 1, b'a']),
        (OperationError::EntryExists { parent, name: a() }, &[2, 3, 1, 1, b'a']),
        (OperationError::NotDirectory { lin: LIN }, &[3, 1, 2]),
        (OperationError::IsDirectory { lin: LIN }, &[4, 1, 2]),
        (OperationError::NotEmpty { lin: LIN }, &[5, 1, 2]),
        (OperationError::WrongKind { lin: LIN, kind: FileKind::Pipe }, &[6, 3, 2, 3]),
        (OperationError::Cycle { lin: LIN }, &[7, 1, 2]),
        (OperationError::TooManyLinks { lin: LIN }, &[8, 1, 2]),
        (OperationError::Name(NameError::Empty), &[9, 0]),
        (OperationError::Name(NameError::TooLong { length: 300 }), &[9, 1, 1, 172, 2]),
        (OperationError::Name(NameError::Reserved { name: a() }), &[9, 2, 1, 1, b'a']),
        (OperationError::OutOfRange { what: Quantity::Xattrs, value: 1025, limit: 1024 }, &[10, 7, 9, 129, 8, 128, 8]),
        (OperationError::NoXattr { lin: LIN, name: a() }, &[11, 3, 2, 1, b'a']),
        (OperationError::XattrExists { lin: LIN, name: a() }, &[12, 3, 2, 1, b'a']),
        (OperationError::MalformedExtents { offset: 5, reason: ExtentFault::Overlap }, &[13, 3, 5, 4]),
        (OperationError::NoSession { session: SESSION }, &[14, 1, 3]),
        (OperationError::OutsideWindow { session: SESSION, sequence: 4 }, &[15, 3, 3, 4]),
        (OperationError::StaleBlock { block: BLOCK }, &[16, 1, 3, 3, 4]),
        (OperationError::StalePlacement { pg: PG, given: PgVersion(2), current: PgVersion(3) }, &[17, 7, 1, 2, 3]),
        (OperationError::TooFewReplicas { block: BLOCK, acknowledged: 1, needed: 2 }, &[18, 7, 3, 3, 4, 1, 2]),
        (OperationError::NoRecord { what, name: a() }, &[19, 3, 1, 1, b'a']),
        (OperationError::RecordExists { what, name: a() }, &[20, 3, 1, 1, b'a']),
        (OperationError::InUse { what, name: a(), by: UseKind::Policy, user: a() }, &[21, 15, 1, 1, b'a', 2, 1, b'a']),
        (OperationError::Fenced { job: JOB, given: Fence(1), current: Fence(2) }, &[22, 7, 5, 1, 2]),
        (OperationError::WrongPhase { job: JOB, step: JobStep::Seal, reason: PhaseFault::Ended }, &[23, 7, 5, 2, 0]),
    ]
}

fn later_rejections() -> [Stored; 32] {
    let session = SESSION;
    let limit = 6;
    let account = Account::User(7);
    let range = LockRange { start: 0, end: 5 };
    let lock = Lock { kind: LockKind::Whole, owner: 8, range, mode: LockMode::Exclusive };
    let resource = Resource::Inodes;
    let part = CommitPart::Parent;
    [
        (OperationError::NoRecoveryKit { site: a() }, &[24, 1, 1, b'a']),
        (OperationError::NoNode { node: NODE }, &[25, 1, 4]),
        (OperationError::SessionFull { session, gaps: 6 }, &[26, 3, 3, 6]),
        (OperationError::TooDeep { lin: LIN, limit }, &[27, 3, 2, 6]),
        (OperationError::TimeNotAccepted { seconds: -1 }, &[28, 1, 1]),
        (OperationError::NotCloneable { lin: LIN, reason: CloneFault::Unaligned }, &[29, 3, 2, 1]),
        (OperationError::OverQuota { account, resource, used: 1, needed: 2, limit }, &[30, 31, 1, 7, 1, 1, 2, 6]),
        (OperationError::CrossesQuota { lin: LIN }, &[31, 1, 2]),
        (OperationError::TooManyOpenHandles { session, limit }, &[32, 3, 3, 6]),
        (OperationError::TailFull { lin: LIN, from: 9 }, &[33, 3, 2, 9]),
        (OperationError::RangeChanged { lin: LIN, offset: 9 }, &[34, 3, 2, 9]),
        (
            OperationError::Locked { lin: LIN, held: HeldLock { session, lock } },
            &[35, 3, 2, 3, 3, 15, 1, 8, 3, 0, 5, 1],
        ),
        (OperationError::TooManyLocks { lin: LIN, limit }, &[36, 3, 2, 6]),
        (OperationError::TooManyLocksOfSession { session, limit }, &[37, 3, 3, 6]),
        (OperationError::SnapshotPinned { name: a(), session, label: a() }, &[38, 7, 1, b'a', 3, 1, b'a']),
        (OperationError::LastActiveReplica { pg: PG, node: NODE }, &[39, 3, 1, 4]),
        (OperationError::TooManyPins { session, limit }, &[40, 3, 3, 6]),
        (OperationError::NotInBlocks { lin: LIN, offset: 9 }, &[41, 3, 2, 9]),
        (OperationError::TooManySessions { limit }, &[42, 1, 6]),
        (OperationError::Unlinked { lin: LIN }, &[43, 1, 2]),
        (OperationError::WrongContent { kind: FileKind::Pipe }, &[44, 1, 3]),
        (OperationError::NoReplica { pg: PG, node: NODE }, &[45, 3, 1, 4]),
        (OperationError::HasReplica { pg: PG, node: NODE }, &[46, 3, 1, 4]),
        (OperationError::NoQuota { account }, &[47, 1, 1, 7]),
        (OperationError::WrongCommit { job: JOB, part, given: Some(2), current: None }, &[48, 15, 5, 1, 1, 2, 0]),
        (OperationError::QuotaTooDeep { lin: LIN, limit }, &[49, 3, 2, 6]),
        (OperationError::DirectoryLink { lin: LIN }, &[50, 1, 2]),
        (
            OperationError::ConditionFailed { kind: a(), name: a(), fault: types::ConditionFault::Missing },
            &[51, 7, 1, b'a', 1, b'a', 1],
        ),
        (OperationError::AccessDenied { lin: LIN }, &[52, 1, 2]),
        (OperationError::NotPermitted { lin: LIN }, &[53, 1, 2]),
        (OperationError::ReadOnlyExport, &[54]),
        (OperationError::WrongPool { lin: LIN, pg: PG }, &[55, 3, 2, 1]),
    ]
}

fn lease_rejections() -> [Stored; 9] {
    let conflict =
        types::LeaseConflict { directories: vec![LIN], keep_shared: true, requester: Some(SESSION), moved: None };
    [
        (OperationError::Leased(conflict), &[56, 7, 1, 2, 1, 1, 3]),
        (OperationError::Deferred, &[57]),
        (OperationError::LogFenced { session: SESSION, given: 1, current: 2 }, &[58, 7, 3, 1, 2]),
        (OperationError::LogGap { session: SESSION, given: 5, next: 4 }, &[59, 7, 3, 5, 4]),
        (OperationError::LinNotReserved { lin: LIN }, &[60, 1, 2]),
        (OperationError::Reserved { account: Account::User(7) }, &[61, 1, 1, 7]),
        (OperationError::CrossesAccessList { lin: LIN }, &[62, 1, 2]),
        (OperationError::NotCovered { snapshot: "s".into() }, &[63, 1, 1, b's']),
        (OperationError::NoDirectory { path: "/".into(), exists: true }, &[64, 3, 1, b'/', 1]),
    ]
}

/// Returns the names of each reason code type, indexed by numeric code.
fn reason_codes() -> [(&'static str, Vec<&'static str>); 8] {
    [
        ("Quantity", Quantity::ALL.iter().map(|code| code.name()).collect()),
        ("ExtentFault", ExtentFault::ALL.iter().map(|code| code.name()).collect()),
        ("CloneFault", CloneFault::ALL.iter().map(|code| code.name()).collect()),
        ("RecordKind", RecordKind::ALL.iter().map(|code| code.name()).collect()),
        ("UseKind", UseKind::ALL.iter().map(|code| code.name()).collect()),
        ("JobStep", JobStep::ALL.iter().map(|code| code.name()).collect()),
        ("PhaseFault", PhaseFault::ALL.iter().map(|code| code.name()).collect()),
        ("CommitPart", CommitPart::ALL.iter().map(|code| code.name()).collect()),
    ]
}

/// Returns a value's variant name.
fn variant(value: &impl Debug) -> String {
    format!("{value:?}").chars().take_while(|letter| letter.is_alphanumeric()).collect()
}

#[test]
fn encoding_is_stable() {
    for (rejected, bytes) in rejections() {
        assert_eq!(encoding::encode(&rejected), bytes, "{rejected:?}");
        assert_eq!(encoding::decode::<OperationError>(bytes).unwrap(), rejected);
    }
}

#[test]
fn unknown_codes_fail_to_decode() {
    let next = rejections().last().unwrap().1[0] + 1;
    let unknown = [&[next][..], &[0; 64]].concat();
    assert!(encoding::decode::<OperationError>(&unknown).is_err(), "add new rejections to the list above");
    let quantities = u8::try_from(Quantity::ALL.len()).unwrap();
    assert!(encoding::decode::<OperationError>(&[10, 7, quantities - 1, 1, 1]).is_ok());
    assert!(encoding::decode::<OperationError>(&[10, 7, quantities, 1, 1]).is_err());
}

#[test]
fn all_codes_are_documented() {
    let format = include_str!("../../../FORMAT.md").split_whitespace().collect::<Vec<_>>().join(" ");
    for (rejected, bytes) in rejections() {
        let row = format!("| {} | `{}` |", bytes[0], variant(&rejected));
        assert!(format.contains(&row), "{row}");
    }
    for (what, names) in reason_codes() {
        let numbered: Vec<_> = names.iter().enumerate().map(|(number, name)| format!("{number} `{name}`")).collect();
        let row = format!("| `{what}` | {} |", numbered.join(", "));
        assert!(format.contains(&row), "{row}");
    }
}
