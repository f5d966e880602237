//! The keys of quota accounts and of the quota ancestor index.

use types::{Account, Lin};

use super::{Field, Key, KeyReader, composite_key};

/// Encoded as a type letter followed by the LIN, uid or gid.
impl Key for Account {
    fn encode(&self) -> Vec<u8> {
        let (letter, number) = match self {
            Self::Directory(lin) => (b'd', lin.0),
            Self::User(uid) => (b'u', u64::from(*uid)),
            Self::Group(gid) => (b'g', u64::from(*gid)),
        };
        [&[letter][..], &number.to_be_bytes()].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = KeyReader(bytes);
        let key = match (reader.bytes()?, reader.number()?) {
            ([b'd'], lin) => Self::Directory(Lin(lin)),
            ([b'u'], uid) => Self::User(u32::try_from(uid).ok()?),
            ([b'g'], gid) => Self::Group(u32::try_from(gid).ok()?),
            _ => return None,
        };
        reader.end(key)
    }
}

/// Records that a directory has a quota in the subtree of one child. Sorted by depth within the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct QuotaAncestorKey {
    pub directory: Lin,
    /// The depth of the deepest such quota, relative to `directory`.
    pub levels: u8,
    /// The child whose subtree, including itself, contains the quota.
    pub child: Lin,
}

composite_key!(QuotaAncestorKey { directory, levels, child });

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn account_key_round_trips_and_rejects_invalid_input() {
        for account in [Account::Directory(Lin(u64::MAX)), Account::User(u32::MAX), Account::Group(7)] {
            assert_eq!(Account::decode(&account.encode()), Some(account));
        }
        assert_eq!(Account::decode(&[b'u', 0, 0, 0, 1, 0, 0, 0, 0]), None);
        assert_eq!(Account::decode(&[b'x', 0, 0, 0, 0, 0, 0, 0, 0]), None);
    }

    #[test]
    fn keys_sort_by_depth_and_round_trip() {
        let key = |levels, child| QuotaAncestorKey { directory: Lin(3), levels, child: Lin(child) };
        assert!(key(1, u64::MAX).encode() < key(2, 4).encode());
        assert_eq!(QuotaAncestorKey::decode(&key(2, 4).encode()), Some(key(2, 4)));
        assert_eq!(QuotaAncestorKey::decode(&key(2, 4).encode()[1..]), None);
    }
}
