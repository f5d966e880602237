//! Conversions of types whose message has the same fields. Each field is converted according to its two types.

use bytes::Bytes;
use types::{
    BlockId, Content, Digest, Incarnation, Lin, LockRange, Name, NodeId, PgId, PgVersion, PoolId, Recall, ReplicaSet,
    Revision, SnapshotId, Tail, Timestamp, VolumeId,
};

use crate::invalid::{bytes32, small, uuid};
use crate::{InvalidMessage, v1};

/// A value that a message holds in a field of type `W`.
pub(super) trait Field<W>: Sized {
    fn encode(self) -> W;

    /// Validates a received value. An error names `field`.
    fn decode(field: &'static str, value: W) -> Result<Self, InvalidMessage>;
}

/// Implements [`Field`] from its two functions.
macro_rules! field {
    ($name:ty as $wire:ty, $encode:expr, $decode:expr) => {
        impl $crate::convert::field::Field<$wire> for $name {
            fn encode(self) -> $wire {
                let encode: fn(Self) -> $wire = $encode;
                encode(self)
            }

            fn decode(field: &'static str, value: $wire) -> Result<Self, $crate::InvalidMessage> {
                let decode: fn(&'static str, $wire) -> Result<Self, $crate::InvalidMessage> = $decode;
                decode(field, value)
            }
        }
    };
}

/// Implements [`Field`] for a type that converts to and from a message. Unless the value is an `Option`, it is required.
macro_rules! nested {
    ($name:ty as $wire:ty) => {
        field!($name as $wire, Into::into, |_, message| Self::try_from(message).map_err(Into::into));
        field!($name as Option<$wire>, |value| Some(value.into()), |field, message| {
            Self::try_from($crate::invalid::required(field, message)?).map_err(Into::into)
        });
    };
}

/// Converts both ways between a type and the message of that name, whose fields have the same names.
macro_rules! message {
    // The field after the semicolon is not sent, and decodes as its default.
    ($name:ident: $($field:ident),+ $(; $unsent:ident)?) => {
        impl From<$name> for v1::$name {
            fn from($name { $($field),+ $(, $unsent: _)? }: $name) -> Self {
                Self { $($field: $crate::convert::field::Field::encode($field)),+ }
            }
        }

        impl TryFrom<v1::$name> for $name {
            type Error = $crate::InvalidMessage;

            fn try_from(v1::$name { $($field),+ }: v1::$name) -> Result<Self, Self::Error> {
                Ok(Self { $($field: decode!($name.$field)?),+ $(, $unsent: Default::default())? })
            }
        }

        nested!($name as v1::$name);
    };
}

/// Decodes the variable `$field`, which comes from the field of that name in `$message`.
macro_rules! decode {
    ($message:ident.$field:ident) => {
        $crate::convert::field::Field::decode(concat!(stringify!($message), ".", stringify!($field)), $field)
    };
}

/// Like `message!`, for fields that also have the same types, so that nothing can be invalid.
macro_rules! same_fields {
    ($name:ident: $($field:ident),+) => {
        impl From<$name> for v1::$name {
            fn from($name { $($field),+ }: $name) -> Self {
                Self { $($field),+ }
            }
        }

        impl From<v1::$name> for $name {
            fn from(v1::$name { $($field),+ }: v1::$name) -> Self {
                Self { $($field),+ }
            }
        }
    };
}

macro_rules! unchanged {
    ($($name:ty),+) => {$(
        field!($name as $name, |value| value, |_, value| Ok(value));
    )+};
}

macro_rules! numbers {
    ($wire:ty: $($name:ident),+) => {$(
        field!($name as $wire, $name::get, |_, number| Ok($name(number)));
    )+};
}

unchanged!(bool, u32, u64, String, Bytes);
numbers!(u64: Incarnation, Lin, NodeId, PgVersion, Revision, SnapshotId);
numbers!(u32: PgId, PoolId);

field!(Digest as Bytes, |digest| digest.0.to_vec().into(), |field, bytes| bytes32(field, &bytes).map(Digest));
field!(Name as Bytes, |name| name.to_bytes(), crate::invalid::name);
field!(ReplicaSet as u32, |set| set.0.into(), |field, bits| small(field, bits).map(ReplicaSet));
field!(VolumeId as String, |id| id.to_string(), |field, text| uuid(field, &text).map(VolumeId));

nested!((Bytes, Bytes) as v1::Xattr);
nested!(BlockId as v1::BlockId);
nested!(Content as v1::Content);
nested!(LockRange as v1::LockRange);
nested!(Recall as v1::Recall);
nested!(Tail as v1::Tail);
nested!(Timestamp as v1::FileTime);
nested!(Timestamp as v1::Timestamp);

impl<W, T: Field<W>> Field<Option<W>> for Option<T> {
    fn encode(self) -> Option<W> {
        self.map(T::encode)
    }

    fn decode(field: &'static str, value: Option<W>) -> Result<Self, InvalidMessage> {
        value.map(|value| T::decode(field, value)).transpose()
    }
}

impl<W, T: Field<W>> Field<Vec<W>> for Vec<T> {
    fn encode(self) -> Vec<W> {
        self.into_iter().map(T::encode).collect()
    }

    fn decode(field: &'static str, values: Vec<W>) -> Result<Self, InvalidMessage> {
        values.into_iter().map(|value| T::decode(field, value)).collect()
    }
}
