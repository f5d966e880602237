//! Conversions of types whose message has the same fields. Each field is converted according to its two types.

use bytes::Bytes;
use types::{
    BlockId, CommitReference, Device, Digest, Epoch, Fence, Incarnation, JobId, Limits, Lin, LockRange, Name, NodeId,
    PgId, PgVersion, PolicyId, PoolId, Recall, ReplicaSet, Revision, SessionId, SetId, SiteId, SnapshotId, Tail,
    Timestamp, VolumeId,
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

/// Converts both ways between a struct and its message. `as` gives the name in the API where that differs.
///
/// An `unsent` field exists only in the struct, and a `blank` one only in the message. The conversion that has to supply
/// such a field gives it its default.
macro_rules! message {
    ($name:ident: $($fields:tt)+) => {
        message!($name as $name: $($fields)+);
    };
    (
        $name:ident as $wire:ident: $($field:ident $(as $renamed:ident)?),+
        $(; unsent: $($unsent:ident),+)? $(; blank: $($blank:ident),+)?
    ) => {
        impl From<$name> for v1::$wire {
            fn from($name { $($field,)+ $($($unsent: _,)+)? }: $name) -> Self {
                $(let $field = $crate::convert::field::Field::encode($field);)+
                Self { $($($renamed:)? $field,)+ $($($blank: Default::default(),)+)? }
            }
        }

        impl TryFrom<v1::$wire> for $name {
            type Error = $crate::InvalidMessage;

            fn try_from(message: v1::$wire) -> Result<Self, Self::Error> {
                let v1::$wire { $($($renamed:)? $field,)+ $($($blank: _,)+)? } = message;
                Ok(Self { $($field: decode!($wire.$field)?,)+ $($($unsent: Default::default(),)+)? })
            }
        }

        nested!($name as v1::$wire);
    };
}

/// Converts both ways between an enum and the message of that name, whose only field is a `oneof` with the same variants.
/// An `empty` variant has no value.
macro_rules! oneof {
    ($name:ident in $field:ident as $module:ident::$kind:ident: $($variant:ident),+ $(; empty: $($empty:ident),+)?) => {
        impl From<$name> for v1::$name {
            fn from(value: $name) -> Self {
                let kind = match value {
                    $($name::$variant(inner) => v1::$module::$kind::$variant($crate::convert::field::Field::encode(inner)),)+
                    $($($name::$empty => v1::$module::$kind::$empty(v1::Empty {}),)+)?
                };
                Self { $field: Some(kind) }
            }
        }

        impl TryFrom<v1::$name> for $name {
            type Error = $crate::InvalidMessage;

            fn try_from(message: v1::$name) -> Result<Self, Self::Error> {
                Ok(match $crate::invalid::required(stringify!($field), message.$field)? {
                    $(v1::$module::$kind::$variant($field) => Self::$variant(decode!($name.$field)?),)+
                    $($(v1::$module::$kind::$empty(_) => Self::$empty,)+)?
                })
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
numbers!(u64: Epoch, Fence, Incarnation, JobId, Lin, NodeId, PgVersion, PolicyId, Revision);
numbers!(u64: SessionId, SetId, SiteId, SnapshotId);
numbers!(u32: PgId, PoolId);

field!(Digest as Bytes, |digest| digest.0.to_vec().into(), |field, bytes| bytes32(field, &bytes).map(Digest));
field!(Name as Bytes, |name| name.to_bytes(), crate::invalid::name);
field!(ReplicaSet as u32, |set| set.0.into(), |field, bits| small(field, bits).map(ReplicaSet));
field!(VolumeId as String, |id| id.to_string(), |field, text| uuid(field, &text).map(VolumeId));

nested!((Bytes, Bytes) as v1::Xattr);
nested!(BlockId as v1::BlockId);
nested!(CommitReference as v1::CommitReference);
nested!(Device as v1::Device);
nested!(Limits as v1::Limits);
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
