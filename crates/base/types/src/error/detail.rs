//! Enumerations that qualify an [`OperationError`](crate::OperationError).
//!
//! Each value has a stable number for storage (listed in `crates/storage/namespace/FORMAT.md`), a stable name for the API, and
//! a message.

use std::fmt;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::CLONE_ALIGNMENT;
use crate::problem::{Problem, Remedy, Span, Text};

/// A stored code is unknown to this release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("unknown {what} code {number}: run the release that wrote it, or a newer one")]
pub struct UnknownNumber {
    /// The name of the enumeration.
    pub what: &'static str,
    /// The number.
    pub number: u8,
}

macro_rules! numbered {
    (
        $(#[$about:meta])*
        $enumeration:ident:
        $($(#[$doc:meta])* $variant:ident = $number:literal, $name:literal, $text:literal;)+
    ) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
        #[serde(into = "u8", try_from = "u8")]
        pub enum $enumeration {
            $($(#[$doc])* $variant = $number,)+
        }

        impl $enumeration {
            /// All values, in numeric order.
            pub const ALL: &'static [Self] = &[$(Self::$variant),+];

            /// Returns the stable number used in storage.
            pub const fn number(self) -> u8 {
                self as u8
            }

            /// Returns the stable name used in the API.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)+
                }
            }
        }

        impl fmt::Display for $enumeration {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(match self {
                    $(Self::$variant => $text,)+
                })
            }
        }

        impl From<$enumeration> for u8 {
            fn from(value: $enumeration) -> Self {
                value.number()
            }
        }

        impl TryFrom<u8> for $enumeration {
            type Error = UnknownNumber;

            fn try_from(number: u8) -> Result<Self, UnknownNumber> {
                match number {
                    $($number => Ok(Self::$variant),)+
                    _ => Err(UnknownNumber { what: stringify!($enumeration), number }),
                }
            }
        }
    };
}

numbered! {
    /// A quantity that has a limit.
    Quantity:
    /// The length of a file, limited by the signed `off_t`.
    FileLength = 0, "file_too_long", "file size";
    /// The end of a new file's content, which must be within its size.
    ContentEnd = 1, "content_too_long", "end offset of the content";
    /// The number of extents in one request.
    Extents = 2, "too_many_extents", "number of extents in the request";
    /// The number of extents that a write replaces.
    ReplacedExtents = 3, "too_many_extents_replaced", "number of extents replaced by the write";
    /// The length of inline content.
    InlineLength = 4, "inline_too_long", "inline content length";
    /// The length of an append to a file's tail.
    AppendedLength = 5, "append_too_long", "inline append length";
    /// The length of a symbolic link's target.
    TargetLength = 6, "target_too_long", "symbolic link target length";
    /// The length of an extended attribute's name.
    XattrNameLength = 7, "xattr_name_too_long", "extended attribute name length";
    /// The length of an extended attribute's value.
    XattrValueLength = 8, "xattr_value_too_long", "extended attribute value length";
    /// The number of extended attributes of one inode.
    Xattrs = 9, "too_many_xattrs", "number of extended attributes";
    /// The nanoseconds field of a timestamp.
    Nanoseconds = 10, "bad_nanoseconds", "nanoseconds field of the timestamp";
    /// The length of a label.
    LabelLength = 11, "label_too_long", "label length";
    /// The length of a resource name.
    NameLength = 12, "name_too_long", "name length";
    /// The number of live snapshots.
    Snapshots = 13, "too_many_snapshots", "number of snapshots";
    /// The revision of the base snapshot of a diff.
    BaseRevision = 14, "base_too_new", "revision of the base snapshot";
    /// The number of paths in a backup set.
    Roots = 15, "bad_number_of_roots", "number of paths";
    /// The replica count of a pool.
    Replicas = 16, "bad_number_of_replicas", "replica count";
    /// The number of placement groups in a pool.
    PlacementGroups = 17, "bad_number_of_groups", "number of placement groups";
    /// The number of placement groups in one operation.
    Groups = 18, "too_many_groups", "number of placement groups in the request";
    /// The number of replicas of one placement group.
    ReplicasOfGroup = 19, "too_many_replicas_of_group", "number of replicas of the placement group";
    /// The number of blocks in one operation.
    Blocks = 20, "too_many_blocks", "number of blocks";
    /// The sequence number of a block.
    BlockNumber = 21, "bad_block_number", "block sequence number";
    /// The start of a lock, which must be before its end.
    LockStart = 22, "empty_lock", "start offset of the lock";
    /// The start of a whole-file lock, which must be 0.
    WholeLockStart = 23, "partial_lock", "start offset of the whole-file lock";
    /// An inode number in a backup.
    Lin = 24, "bad_lin", "inode number";
    /// The number of LINs in one reservation of a session.
    ReservedLins = 25, "bad_number_of_lins", "number of inode numbers to reserve";
    /// The number of leases of one session.
    Leases = 26, "too_many_leases", "number of leases of the session";
}

impl Quantity {
    /// Returns a suggestion for staying within the limit.
    pub(crate) const fn advice(self) -> &'static str {
        match self {
            Self::FileLength => "split the data across several files",
            Self::ContentEnd => "set the file size to cover its content",
            Self::Extents | Self::ReplacedExtents => "split the write into smaller ones",
            Self::InlineLength | Self::AppendedLength => "store the data in blocks",
            Self::TargetLength | Self::LabelLength | Self::NameLength => "use a shorter one",
            Self::XattrValueLength => "store large values in a file",
            Self::Xattrs => "remove some first",
            Self::Nanoseconds => "carry whole seconds into the seconds field",
            Self::Snapshots => "delete some first",
            Self::BaseRevision => "choose an older base",
            Self::XattrNameLength | Self::Roots | Self::Replicas | Self::PlacementGroups | Self::ReservedLins => {
                "it must be between 1 and the limit"
            }
            Self::Groups => "send fewer groups per request",
            Self::ReplicasOfGroup => "remove a replica first",
            Self::Blocks => "send fewer blocks per request",
            Self::BlockNumber => "open a new session",
            Self::LockStart => "lock at least one byte",
            Self::WholeLockStart => "lock the whole file",
            Self::Leases => "release some first",
            Self::Lin => "check the repository for damage",
        }
    }
}

numbered! {
    /// The reason why an extent is invalid.
    ExtentFault:
    /// The extents do not cover the required range exactly.
    RangeMismatch = 0, "range_mismatch", "the extents do not start and end with the range";
    /// The extent is empty.
    Empty = 1, "empty", "it is empty";
    /// Its block is longer than the maximum.
    LongBlock = 2, "long_block", "its block exceeds the maximum block size";
    /// It extends past the end of its block.
    BeyondBlock = 3, "beyond_block", "it extends past the end of its block";
    /// It starts before the previous extent ends.
    Overlap = 4, "overlap", "it overlaps or precedes the previous extent";
    /// It shares a block with the previous extent, but disagrees about the block's position or attributes.
    BlockMismatch = 5, "block_mismatch", "it is inconsistent with the previous extent of the same block";
}

numbered! {
    /// The reason why a range cannot be cloned.
    CloneFault:
    /// The range extends past the end of the source.
    BeyondEnd = 0, "beyond_end", "it extends past the end of the file";
    /// An offset or the length is not aligned.
    Unaligned = 1, "unaligned", "offsets and length must be multiples of 4096, except at the end of the file";
    /// The source and destination ranges overlap.
    Overlap = 2, "overlap", "it overlaps the destination range";
    /// The source is stored inline, and the destination has data that must be preserved.
    NoBlocks = 3, "no_blocks",
        "the source is stored inline and the destination has other data, so copy the bytes instead";
}

const _: () = assert!(CLONE_ALIGNMENT == 4096, "update the message of `CloneFault::Unaligned`");

numbered! {
    /// A kind of resource.
    RecordKind:
    /// A snapshot.
    Snapshot = 0, "snapshot", "snapshot";
    /// A site.
    Site = 1, "site", "site";
    /// A backup policy.
    Policy = 2, "policy", "policy";
    /// A backup job.
    Job = 3, "job", "job";
    /// A placement group.
    PlacementGroup = 4, "placement_group", "placement group";
    /// A pool.
    Pool = 5, "pool", "pool";
    /// A volume.
    Volume = 6, "volume", "volume";
    /// Any volume of the named node.
    VolumeOfNode = 7, "volume_of_node", "volume of node";
    /// A file.
    File = 8, "file", "file";
    /// A snapshot schedule.
    SnapshotSchedule = 9, "snapshot_schedule", "snapshot schedule";
}

numbered! {
    /// The reason why a resource is in use.
    UseKind:
    /// A running backup has pinned it.
    Pinned = 0, "pinned", "a running backup needs it; wait for the job to finish or cancel it";
    /// The snapshot has not been marked for deletion.
    Live = 1, "live", "it has not been marked for deletion; delete it first";
    /// A policy backs up to it.
    Policy = 2, "policy", "backs up to it; delete the policy first";
    /// One of its jobs is running.
    RunningJob = 3, "running_job", "is running; wait for it to finish or cancel it";
    /// A job has a pending commit to it.
    Commit = 4, "commit", "is pending; wait for the job to finish";
    /// Earlier truncations of the file are still being processed.
    Truncations = 5, "truncations", "earlier truncations are still being processed; retry shortly";
    /// A cluster recovery is running.
    Recovery = 6, "recovery", "the cluster is read-only until its recovery has finished";
    /// It holds the only copy of tiered blocks.
    Tiered = 7, "tiered", "it holds the only copy of tiered data";
    /// The pool is the default, or holds blocks.
    Data = 8, "data", "it is the default pool or still holds data";
    /// The snapshot is locked.
    Locked = 9, "locked", "it is locked, and a lock can only be extended: wait until it ends";
    /// The cluster is a standby, or has been demoted.
    NotPrimary = 10, "not_primary",
        "the cluster is read-only, because it is not the primary: make changes on the primary cluster";
    /// A standby is between two recovery points.
    Following = 11, "following", "the standby is applying changes; retry shortly";
    /// The clients of a standby read the snapshot.
    Served = 12, "served", "the clients of this standby read it";
    /// A standby is under test, and could not undo the change.
    Test = 13, "test",
        "this standby is under test, and refuses changes that it could not undo when the test ends: end the test first";
}

impl UseKind {
    /// Returns the reason, without its user, and what ends it.
    pub fn explain(self) -> Problem {
        let remedy = match self {
            Self::Pinned | Self::RunningJob | Self::Commit | Self::Recovery => Some(Remedy::show_jobs()),
            Self::Tiered => Some(Remedy::recall_files()),
            Self::Locked => Some(Remedy::list_snapshots()),
            Self::NotPrimary => Some(Remedy::show_status()),
            Self::Test => Some(Remedy::finish_standby_test()),
            _ => None,
        };
        let end = (self == Self::Test).then(Remedy::end_standby_test);
        Problem::from(Text::from(Span::value(self))).with_remedies(remedy.into_iter().chain(end))
    }

    /// Formats the reason together with the name or ID of the user, if any.
    pub(crate) fn by(self, user: &str) -> String {
        match self {
            Self::Policy => format!("policy {user:?} {self}"),
            Self::RunningJob => format!("job {user} {self}"),
            Self::Commit => format!("the commit of job {user} {self}"),
            _ => self.to_string(),
        }
    }
}

numbered! {
    /// A step of a backup job.
    JobStep:
    /// A new coordinator takes over.
    TakeOver = 0, "take_over", "be taken over";
    /// The progress counters are updated.
    Progress = 1, "progress", "report progress";
    /// The packing phase ends.
    Seal = 2, "seal", "be sealed";
    /// The commit's name and bytes are recorded.
    PrepareCommit = 3, "prepare_commit", "prepare its commit";
    /// The uploaded commit is confirmed.
    Confirm = 4, "confirm", "confirm its commit";
    /// The coordinator reports a failure.
    Fail = 5, "fail", "be marked as failed";
    /// An administrator cancels the job.
    Cancel = 6, "cancel", "be cancelled";
    /// An uploaded object is reported.
    Report = 7, "report", "report an object";
    /// Object reports are deleted.
    ForgetObjects = 8, "forget_objects", "delete its object reports";
}

numbered! {
    /// The reason why a job's phase does not allow a step.
    PhaseFault:
    /// The job has finished.
    Ended = 0, "ended", "it has already finished";
    /// The job is still running.
    Running = 1, "running", "it is still running";
    /// The packing phase is over.
    Packed = 2, "packed", "it has finished packing";
    /// The packing phase is not over.
    Packing = 3, "packing", "it is still packing";
    /// The list of objects is final.
    Sealed = 4, "sealed", "its list of objects is final";
    /// A different object with that name has been reported.
    ObjectConflict = 5, "object_conflict", "a different object with that name was already reported";
    /// There is no prepared commit to confirm.
    NoCommit = 6, "no_commit", "its commit has not been prepared";
    /// The commit is prepared and may already be in the repository.
    CommitPrepared = 7, "commit_prepared", "it is already committing";
}

numbered! {
    /// The field of a commit that does not match the head of its set or site.
    CommitPart:
    /// The base epoch is not the set's latest.
    Base = 0, "base", "its base backup";
    /// The parent is not the site's newest commit.
    Parent = 1, "parent", "its parent commit";
    /// The commit number is not the next in sequence.
    Number = 2, "number", "its number";
}

pub(crate) fn or_none(number: Option<u64>) -> String {
    number.map_or_else(|| "none".to_owned(), |number| number.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These numbers are persisted: changing or reusing one changes the meaning of existing rows.
    #[test]
    fn numbers_are_contiguous_and_unknown_ones_rejected() {
        fn check<T: Copy + PartialEq + fmt::Debug + TryFrom<u8, Error = UnknownNumber>>(all: &[T], what: &'static str) {
            for (number, expected) in (0..).zip(all) {
                assert_eq!(T::try_from(number), Ok(*expected));
            }
            let next = u8::try_from(all.len()).unwrap();
            assert_eq!(T::try_from(next), Err(UnknownNumber { what, number: next }));
        }
        check(Quantity::ALL, "Quantity");
        check(ExtentFault::ALL, "ExtentFault");
        check(CloneFault::ALL, "CloneFault");
        check(RecordKind::ALL, "RecordKind");
        check(UseKind::ALL, "UseKind");
        check(JobStep::ALL, "JobStep");
        check(PhaseFault::ALL, "PhaseFault");
        check(CommitPart::ALL, "CommitPart");
    }

    #[test]
    fn use_kind_message_names_the_user() {
        assert_eq!(UseKind::Policy.by("daily"), "policy \"daily\" backs up to it; delete the policy first");
        assert_eq!(UseKind::RunningJob.by("7"), "job 7 is running; wait for it to finish or cancel it");
        assert_eq!(UseKind::Live.by(""), "it has not been marked for deletion; delete it first");
    }
}
