//! Enum conversions that reject zero and unknown values.

use serde::{Serialize as _, Serializer};

use crate::{InvalidMessage, v1};

/// An enum of the `types` crate that has a protobuf representation.
pub trait Numbered: Sized {
    /// Converts a received value.
    ///
    /// # Errors
    /// Returns an error that names `field` if the value is zero or unknown.
    fn from_number(field: &'static str, number: i32) -> Result<Self, InvalidMessage>;

    /// Returns the protobuf value.
    fn number(self) -> i32;
}

/// Serializes the protobuf value of a rank as its letter.
pub(crate) fn serialize_rank<S: Serializer>(number: &i32, serializer: S) -> Result<S::Ok, S::Error> {
    types::Rank::from_number("rank", *number).unwrap_or_default().serialize(serializer)
}

macro_rules! numbered {
    ($name:ident: $($variant:ident),+) => {
        impl Numbered for types::$name {
            fn from_number(field: &'static str, number: i32) -> Result<Self, InvalidMessage> {
                match v1::$name::try_from(number) {
                    $(Ok(v1::$name::$variant) => Ok(Self::$variant),)+
                    _ => Err(InvalidMessage::Unknown { field, value: number }),
                }
            }

            fn number(self) -> i32 {
                match self {
                    $(Self::$variant => v1::$name::$variant.into(),)+
                }
            }
        }

        field!(types::$name as i32, Numbered::number, Numbered::from_number);
    };
}

numbered!(FileKind: File, Directory, Symlink, Pipe, Socket, CharDevice, BlockDevice);
numbered!(ReplicaState: Backfilling, Active, Rebuilding);
numbered!(SnapshotState: Live, Deleting);
numbered!(Removal: NotDirectory, Directory);
numbered!(Clearing: KeepLength, Extend);
numbered!(UserRole: Admin, Operator, Viewer, Client);
numbered!(Health: Ok, Partial, Overdue, Failed, Blocked, Degraded);
numbered!(Rank: A, B, C);
numbered!(Seek: Data, Hole);
numbered!(RenameMode: Replace, NoReplace, Exchange);
numbered!(XattrMode: Any, Create, Replace);
numbered!(QuotaState: Counting, Enforced);
numbered!(LockKind: Range, Whole);
numbered!(LockMode: Shared, Exclusive);
numbered!(LeaseMode: Shared, Exclusive);
numbered!(
    ErrorKind: InvalidRequest, NotFound, AlreadyExists, Conflict, Denied, NotLeader, Unavailable, NoSpace, Corrupt,
    Unsupported, Internal, OverQuota
);
