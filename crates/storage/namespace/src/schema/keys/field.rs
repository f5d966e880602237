//! The fields that keys are composed of. A key is the concatenation of its fields.

use bytes::Bytes;
use types::{
    BlockId, FreedReplica, JobId, Lin, Name, NodeId, PgId, PolicyId, PoolId, Revision, ScheduleId, SessionId, SiteId,
    SnapshotId, TargetId,
};

use super::Key;

/// A value that can be part of a key, or a key by itself.
pub trait Field: Sized {
    /// Returns an upper bound of the encoded length, so that a key is allocated only once.
    fn length_max(&self) -> usize {
        size_of::<Self>()
    }

    /// Appends the encoded value to `key`.
    fn put(&self, key: &mut Vec<u8>);

    /// Consumes one value. Returns `None` if the next bytes are not a valid one.
    fn take(reader: &mut KeyReader<'_>) -> Option<Self>;
}

impl<F: Field> Key for F {
    fn encode(&self) -> Vec<u8> {
        let mut key = Vec::with_capacity(self.length_max());
        self.put(&mut key);
        key
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = KeyReader(bytes);
        let key = F::take(&mut reader)?;
        reader.end(key)
    }
}

/// The bytes of a key that have not been decoded yet.
pub struct KeyReader<'a>(pub &'a [u8]);

impl<'a> KeyReader<'a> {
    pub fn bytes<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (head, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*head)
    }

    pub fn number(&mut self) -> Option<u64> {
        self.bytes().map(u64::from_be_bytes)
    }

    /// Consumes a NUL-terminated name.
    fn name(&mut self) -> Option<&'a [u8]> {
        let (name, rest) = self.0.split_at(self.0.iter().position(|byte| *byte == 0)?);
        self.0 = rest.get(1..)?;
        Some(name)
    }

    /// Returns `key` if no bytes are left.
    pub fn end<T>(self, key: T) -> Option<T> {
        self.0.is_empty().then_some(key)
    }
}

/// Implements [`Field`], and thereby [`Key`], for a struct. Its fields are stored in the order given here.
macro_rules! composite_key {
    ($name:ident { $($field:ident),+ }) => {
        impl Field for $name {
            fn length_max(&self) -> usize {
                [$(self.$field.length_max()),+].iter().sum()
            }

            fn put(&self, key: &mut Vec<u8>) {
                $(Field::put(&self.$field, key);)+
            }

            fn take(reader: &mut KeyReader<'_>) -> Option<Self> {
                Some(Self { $($field: Field::take(reader)?),+ })
            }
        }
    };
}

/// Defines keys whose fields are stored in the order of their declaration, which is therefore part of the format.
macro_rules! composite_keys {
    ($($(#[$meta:meta])* pub struct $name:ident { $($(#[$doc:meta])* $vis:vis $field:ident: $type:ty,)+ })+) => {$(
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub struct $name {
            $($(#[$doc])* $vis $field: $type,)+
        }

        composite_key!($name { $($field),+ });
    )+};
}
pub(super) use {composite_key, composite_keys};

composite_key!(BlockId { session, sequence });
composite_key!(FreedReplica { since, block });
composite_key!(TargetId { policy, site });

/// Implements [`Field`] for an integer type and for its newtypes.
macro_rules! number_fields {
    ($integer:ty: $($name:ident)*) => {
        impl Field for $integer {
            fn put(&self, key: &mut Vec<u8>) {
                key.extend_from_slice(&self.to_be_bytes());
            }

            fn take(reader: &mut KeyReader<'_>) -> Option<Self> {
                reader.bytes().map(Self::from_be_bytes)
            }
        }

        $(impl Field for $name {
            fn put(&self, key: &mut Vec<u8>) {
                self.0.put(key);
            }

            fn take(reader: &mut KeyReader<'_>) -> Option<Self> {
                <$integer as Field>::take(reader).map(Self)
            }
        })*
    };
}

number_fields!(u64: Lin Revision SnapshotId SessionId NodeId SiteId PolicyId JobId ScheduleId);
number_fields!(u32: PgId PoolId);
number_fields!(u8:);

/// Implements [`Field`] for a type of name, given the method that returns its bytes and a function that parses them.
macro_rules! name_field {
    ($name:ident, $as_bytes:ident, $parse:expr) => {
        impl Field for $name {
            fn length_max(&self) -> usize {
                self.$as_bytes().len() + 1
            }

            fn put(&self, key: &mut Vec<u8>) {
                key.extend_from_slice(self.$as_bytes());
                key.push(0);
            }

            fn take(reader: &mut KeyReader<'_>) -> Option<Self> {
                reader.name().and_then($parse)
            }
        }
    };
}

name_field!(Name, as_bytes, |name| Name::new(Bytes::copy_from_slice(name)).ok());
name_field!(Bytes, as_ref, |name| Some(Bytes::copy_from_slice(name)));
name_field!(String, as_bytes, |name| String::from_utf8(name.to_vec()).ok());
