//! What a system call answers to each refusal.

use std::collections::BTreeMap;

use types::{Errno, OperationError, Quantity, RecordKind, UseKind};

use super::{a, refusals, variant};

/// Every refusal, a limit and a fault of a name by its own name, with the error that the manual pages of Linux have for it.
/// Those at the end are none of a program: whoever turned its call into an operation does something about them.
const ERRNOS: [(Option<Errno>, &str); 23] = [
    (Some(Errno::EPERM), "DirectoryLink"),
    (Some(Errno::ENOENT), "NoEntry NoRecord Nameless Empty"),
    (Some(Errno::ESRCH), "NoQuota"),
    (Some(Errno::E2BIG), "xattr_value_too_long"),
    (Some(Errno::EAGAIN), "Locked"),
    (Some(Errno::EBUSY), "InUse SnapshotPinned"),
    (Some(Errno::EEXIST), "EntryExists XattrExists RecordExists"),
    (Some(Errno::EXDEV), "CrossesQuota QuotaTooDeep"),
    (Some(Errno::ENOTDIR), "NotDirectory"),
    (Some(Errno::EISDIR), "IsDirectory"),
    (
        Some(Errno::EINVAL),
        "WrongKind WrongContent Cycle NotCloneable Reserved bad_nanoseconds label_too_long empty_lock partial_lock",
    ),
    (Some(Errno::ENFILE), "TooManyHolds TooManyPins"),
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
        "NoSession OutsideWindow SessionFull TooManySessions MalformedExtents StaleBlock StalePlacement TooFewCopies \
         NotInBlocks TailFull RangeChanged Fenced WrongPhase WrongCommit NoRecoveryKit NoNode NoReplica HasReplica LastFullReplica \
         TimeNotAccepted content_too_long too_many_extents too_many_extents_replaced inline_too_long append_too_long \
         base_too_young bad_number_of_roots bad_number_of_replicas bad_number_of_groups too_many_reassignments \
         too_many_replicas_of_group too_many_blocks bad_block_number",
    ),
];

/// What the table has it under.
fn reason(refused: &OperationError) -> String {
    match refused {
        OperationError::OutOfRange { what, .. } => what.name().to_owned(),
        OperationError::Name(fault) => variant(fault),
        refused => variant(refused),
    }
}

#[test]
fn every_refusal_is_the_error_that_linux_has_for_it() {
    let limits = Quantity::ALL.iter().map(|&what| OperationError::OutOfRange { what, value: 2, limit: 1 });
    let all = refusals().into_iter().map(|(refused, _)| refused).chain(limits);
    let found: BTreeMap<String, Option<Errno>> = all.map(|refused| (reason(&refused), refused.errno())).collect();
    let named = |(errno, names): (Option<Errno>, &'static str)| {
        names.split_whitespace().map(move |name| (name.to_owned(), errno))
    };
    let expected: BTreeMap<String, Option<Errno>> = ERRNOS.into_iter().flat_map(named).collect();
    assert_eq!(found, expected, "a new refusal belongs into the table");
}

#[test]
fn a_cut_that_waits_for_others_and_a_block_that_is_nowhere_are_no_errors_of_a_program() {
    let (name, user) = (a(), String::new());
    let cut = OperationError::InUse { what: RecordKind::File, name, by: UseKind::Cuts, user };
    let nowhere = OperationError::NoRecord { what: RecordKind::PlacementGroup, name: a() };
    assert_eq!((cut.errno(), nowhere.errno()), (None, None));
}
