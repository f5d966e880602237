//! What a refusal says besides names and amounts, as numbers.
//!
//! Refusals are part of the replicated state, of which all nodes have the same bytes, whatever program each of them runs. So
//! no words are in them: those are made where somebody reads them. FORMAT.md of the crate `namespace` lists the numbers.

use std::fmt;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::CLONE_ALIGNMENT;

/// A number under which this program knows nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("{number} is no {what} that this program knows: run the release that wrote it")]
pub struct UnknownNumber {
    /// What it should be: the name of the type.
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
            /// All of them, in the order of their numbers.
            pub const ALL: &'static [Self] = &[$(Self::$variant),+];

            /// The number that stands for it in what is stored. It never changes.
            #[must_use]
            pub const fn number(self) -> u8 {
                match self {
                    $(Self::$variant => $number,)+
                }
            }

            /// Its name for programs. It never changes.
            #[must_use]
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
    /// Something that has a limit.
    Quantity:
    /// The length of a file: offsets have a sign.
    FileLength = 0, "file_too_long", "the length of the file";
    /// The end of the content with which a file is made, which lies in the file.
    ContentEnd = 1, "content_too_long", "the end of the new file's content";
    /// The extents of one request.
    Extents = 2, "too_many_extents", "the number of extents in one request";
    /// The extents of which a write takes the place.
    ReplacedExtents = 3, "too_many_extents_replaced", "the number of extents that the write replaces";
    /// The bytes that are kept in an inode.
    InlineLength = 4, "inline_too_long", "the length of the inline content";
    /// The bytes that are appended and not in blocks.
    AppendedLength = 5, "append_too_long", "the number of bytes to append";
    /// The length of a symbolic link's target.
    TargetLength = 6, "target_too_long", "the length of the target";
    /// The length of an extended attribute's name.
    XattrNameLength = 7, "xattr_name_too_long", "the length of the attribute's name";
    /// The length of an extended attribute's value.
    XattrValueLength = 8, "xattr_value_too_long", "the length of the attribute's value";
    /// The extended attributes of one inode.
    Xattrs = 9, "too_many_xattrs", "the number of extended attributes";
    /// The nanoseconds of a time.
    Nanoseconds = 10, "bad_nanoseconds", "the number of nanoseconds in a time";
    /// The length of a label.
    LabelLength = 11, "label_too_long", "the length of the label";
    /// The length of a record's name.
    NameLength = 12, "name_too_long", "the length of the name";
    /// The live snapshots.
    Snapshots = 13, "too_many_snapshots", "the number of snapshots";
    /// The revision of the snapshot with which a later one is compared.
    BaseRevision = 14, "base_too_young", "the base snapshot's revision";
    /// The roots of a backup set.
    Roots = 15, "bad_number_of_roots", "the number of roots";
    /// The copies of a block.
    Replicas = 16, "bad_number_of_replicas", "the number of replicas";
    /// The placement groups of a pool.
    PlacementGroups = 17, "bad_number_of_groups", "the number of placement groups";
    /// The replicas that one operation gives to other nodes.
    Reassignments = 18, "too_many_reassignments", "the number of replica reassignments";
    /// Those among them that are of one placement group.
    ReplicasOfGroup = 19, "too_many_replicas_of_group", "the number of replicas of one placement group";
    /// The blocks that one operation is about.
    Blocks = 20, "too_many_blocks", "the number of blocks";
    /// The number of a block within its session.
    BlockNumber = 21, "bad_block_number", "the number of the block";
    /// The first byte of a lock: the last one does not lie before it.
    LockStart = 22, "empty_lock", "the first byte of the lock";
    /// The first byte of a lock of the whole file.
    WholeLockStart = 23, "partial_lock", "the first byte of a lock of the whole file";
}

impl Quantity {
    /// What to do about it.
    pub(crate) const fn advice(self) -> &'static str {
        match self {
            Self::FileLength => "write no further",
            Self::ContentEnd => "give the file the length of its content",
            Self::Extents | Self::ReplacedExtents => "write less at once",
            Self::InlineLength | Self::AppendedLength => "put more into blocks",
            Self::TargetLength | Self::LabelLength | Self::NameLength => "take a shorter one",
            Self::XattrValueLength => "keep it in a file",
            Self::Xattrs => "remove others first",
            Self::Nanoseconds => "count whole seconds as such",
            Self::Snapshots => "delete others first",
            Self::BaseRevision => "compare with an older one",
            Self::XattrNameLength | Self::Roots | Self::Replicas | Self::PlacementGroups => {
                "take so many or fewer, and one at least"
            }
            Self::Reassignments => "replace fewer at once",
            Self::ReplicasOfGroup => "replace one after the other",
            Self::Blocks => "name fewer at once",
            Self::BlockNumber => "open a new session",
            Self::LockStart => "lock one byte at least",
            Self::WholeLockStart => "lock all of it",
        }
    }
}

numbered! {
    /// Why an extent is malformed.
    ExtentFault:
    /// It and those behind it leave some of the range that they are to fill, or reach out of it.
    OtherRange = 0, "other_range", "the range that begins there is not covered exactly";
    /// It has no byte.
    Empty = 1, "empty", "it is empty";
    /// Its block is longer than any.
    LongBlock = 2, "long_block", "its block is longer than any block";
    /// It has bytes that its block does not have.
    BeyondBlock = 3, "beyond_block", "it reaches beyond its block";
    /// It does not lie behind the one before it.
    Overlap = 4, "overlap", "it overlaps the one before it, or is not sorted";
    /// It is of the same block as the one before it, and lies elsewhere or says something else of the block.
    OtherPlace = 5, "other_place", "it does not go on where its block was published before it";
}

numbered! {
    /// Why a range cannot be cloned.
    CloneFault:
    /// The file is shorter.
    BeyondEnd = 0, "beyond_end", "it reaches beyond the file's end";
    /// It begins or ends within a unit.
    Uneven = 1, "uneven", "offsets and lengths have to be multiples of 4096, but for the file's end";
    /// Both ranges have bytes in common.
    Overlap = 2, "overlap", "it overlaps the range that it is to be cloned to";
    /// The bytes are in no block, and cannot lie in the other inode.
    NoBlocks = 3, "no_blocks",
        "it is short and has no blocks, and the other file keeps some of its own: copy the bytes";
}

const _: () = assert!(CLONE_ALIGNMENT == 4096, "the text of `CloneFault::Uneven` names it");

numbered! {
    /// What a record is of.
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
    /// Any volume of the node that is named.
    VolumeOfNode = 7, "volume_of_node", "volume of node";
    /// A file.
    File = 8, "file", "file";
    /// A snapshot schedule.
    SnapshotSchedule = 9, "snapshot_schedule", "snapshot schedule";
}

numbered! {
    /// Why something is in use.
    UseKind:
    /// A policy or a job holds it.
    Held = 0, "held", "a policy or a job holds it: delete the policy, or wait for the job to end";
    /// It is live.
    Live = 1, "live", "it is live: delete it first";
    /// A policy backs up to it.
    Policy = 2, "policy", "backs up to it: delete the policy first";
    /// A job of it is open.
    OpenJob = 3, "open_job", "is open: wait for its end, or cancel it";
    /// A job has fixed a commit to it.
    Commit = 4, "commit", "is not confirmed: wait until it is";
    /// Cuts of it are not done.
    Cuts = 5, "cuts", "its earlier cuts are still being worked off: try again in a moment";
}

impl UseKind {
    /// The same with the name or the number of the user, where there is one.
    pub(crate) fn by(self, user: &str) -> String {
        match self {
            Self::Policy => format!("policy {user:?} {self}"),
            Self::OpenJob => format!("job {user} {self}"),
            Self::Commit => format!("the commit of job {user} {self}"),
            Self::Held | Self::Live | Self::Cuts => self.to_string(),
        }
    }
}

numbered! {
    /// A step of a backup job.
    JobStep:
    /// Another node takes it over.
    Take = 0, "take", "be taken over";
    /// Progress is noted.
    Progress = 1, "progress", "note progress";
    /// All objects are reported.
    Seal = 2, "seal", "be sealed";
    /// Name and bytes of the commit are fixed.
    FixCommit = 3, "fix_commit", "fix its commit";
    /// The commit is in the repository.
    Confirm = 4, "confirm", "confirm its commit";
    /// The owner gives up.
    Fail = 5, "fail", "fail";
    /// An admin ends it.
    Cancel = 6, "cancel", "be cancelled";
    /// An upload object is noted.
    Report = 7, "report", "note an object";
    /// Upload objects are forgotten.
    ForgetObjects = 8, "forget_objects", "forget its objects";
}

numbered! {
    /// Why the phase of a job does not allow a step.
    PhaseFault:
    /// The job has ended.
    Ended = 0, "ended", "it has ended";
    /// The job has not ended.
    Open = 1, "open", "it is open";
    /// Nothing is packed any more.
    Packed = 2, "packed", "its units are all done";
    /// Not everything is packed yet.
    Packing = 3, "packing", "its objects are not all reported";
    /// No object can be added.
    Sealed = 4, "sealed", "its objects are sealed";
    /// Another object has the name.
    OtherObject = 5, "other_object", "another object of that name is noted";
    /// There is no commit that could be confirmed.
    NoCommit = 6, "no_commit", "its commit is not fixed";
    /// There is one that may be in the repository by now.
    CommitFixed = 7, "commit_fixed", "its commit is fixed and must not be given up any more";
}

numbered! {
    /// What of a commit does not go on from where its set and its site are.
    CommitPart:
    /// The epoch on which its job builds: not the set's last one.
    Base = 0, "base", "the epoch of its base";
    /// The commit before it: not the newest one of the site.
    Parent = 1, "parent", "the number of its parent";
    /// Its number: not the next one.
    Number = 2, "number", "its number";
}

/// A number that there may not be.
pub(crate) fn or_none(number: Option<u64>) -> String {
    number.map_or_else(|| "none".to_owned(), |number| number.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is stored has these numbers: one that is changed or used again makes old rows say something else.
    #[test]
    fn numbers_go_on_without_a_gap_and_the_next_one_is_refused() {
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
    fn what_uses_something_is_named() {
        assert_eq!(UseKind::Policy.by("daily"), "policy \"daily\" backs up to it: delete the policy first");
        assert_eq!(UseKind::OpenJob.by("7"), "job 7 is open: wait for its end, or cancel it");
        assert_eq!(UseKind::Live.by(""), "it is live: delete it first");
    }
}
