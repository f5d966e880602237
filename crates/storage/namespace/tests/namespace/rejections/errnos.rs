//! The errno of each rejection.

use std::collections::BTreeMap;

use types::{Errno, OperationError, Quantity, RecordKind, UseKind};

use super::{a, rejections, variant};

/// Every rejection, by variant or limit name, with its Linux errno. Those with `None` are handled by the client library
/// and never reach an application.
const ERRNOS: [(Option<Errno>, &str); 25] = [
    (Some(Errno::EPERM), "DirectoryLink NotPermitted"),
    (Some(Errno::EACCES), "AccessDenied"),
    (Some(Errno::EROFS), "ReadOnlyExport"),
    (Some(Errno::ENOENT), "NoEntry NoRecord Unlinked Empty NotCovered NoDirectory"),
    (Some(Errno::ESRCH), "NoQuota"),
    (Some(Errno::E2BIG), "xattr_value_too_long"),
    (Some(Errno::EAGAIN), "Locked"),
    (Some(Errno::EBUSY), "InUse SnapshotPinned"),
    (Some(Errno::EEXIST), "EntryExists XattrExists RecordExists"),
    (Some(Errno::EXDEV), "CrossesQuota CrossesAccessList QuotaTooDeep"),
    (Some(Errno::ENOTDIR), "NotDirectory"),
    (Some(Errno::EISDIR), "IsDirectory"),
    (
        Some(Errno::EINVAL),
        "WrongKind WrongContent Cycle NotCloneable Reserved bad_nanoseconds label_too_long empty_lock partial_lock",
    ),
    (Some(Errno::ENFILE), "TooManyOpenHandles TooManyPins"),
    (Some(Errno::EFBIG), "file_too_long"),
    (Some(Errno::ENOSPC), "too_many_xattrs too_many_snapshots"),
    (Some(Errno::EMLINK), "TooManyLinks"),
    (Some(Errno::ERANGE), "xattr_name_too_long"),
    (Some(Errno::ENAMETOOLONG), "TooDeep TooLong target_too_long name_too_long"),
    (Some(Errno::ENOLCK), "TooManyLocks TooManyLocksOfSession"),
    (Some(Errno::ENOTEMPTY), "NotEmpty"),
    (Some(Errno::ENODATA), "NoXattr"),
    (Some(Errno::ESTALE), "NoInode"),
    (Some(Errno::EDQUOT), "OverQuota"),
    (
        None,
        "NoSession OutsideWindow SessionFull TooManySessions MalformedExtents StaleBlock StalePlacement TooFewReplicas \
         NotInBlocks TailFull RangeChanged Fenced WrongPhase WrongCommit NoRecoveryKit NoNode NoReplica HasReplica \
         LastActiveReplica TimeNotAccepted content_too_long too_many_extents too_many_extents_replaced inline_too_long append_too_long \
         base_too_new bad_number_of_roots bad_number_of_replicas bad_number_of_groups too_many_groups \
         too_many_replicas_of_group too_many_blocks bad_block_number bad_lin ConditionFailed WrongPool \
         Leased Reserved Deferred LogFenced LogGap LinNotReserved bad_number_of_lins too_many_leases",
    ),
];

/// Returns a rejection's name in the table.
fn reason(rejected: &OperationError) -> String {
    match rejected {
        OperationError::OutOfRange { what, .. } => what.name().to_owned(),
        OperationError::Name(fault) => variant(fault),
        rejected => variant(rejected),
    }
}

#[test]
fn rejections_map_to_linux_errnos() {
    let limits = Quantity::ALL.iter().map(|&what| OperationError::OutOfRange { what, value: 2, limit: 1 });
    let all = rejections().into_iter().map(|(rejected, _)| rejected).chain(limits);
    let found: BTreeMap<String, Option<Errno>> = all.map(|rejected| (reason(&rejected), rejected.errno())).collect();
    let named = |(errno, names): (Option<Errno>, &'static str)| {
        names.split_whitespace().map(move |name| (name.to_owned(), errno))
    };
    let expected: BTreeMap<String, Option<Errno>> = ERRNOS.into_iter().flat_map(named).collect();
    assert_eq!(found, expected, "add new rejections to the table");
}

#[test]
fn internal_rejections_have_no_errno() {
    let name = a();
    let user = String::new();
    let cut = OperationError::InUse { what: RecordKind::File, name, by: UseKind::Truncations, user };
    let nowhere = OperationError::NoRecord { what: RecordKind::PlacementGroup, name: a() };
    assert_eq!((cut.errno(), nowhere.errno()), (None, None));
}
