//! Quota account keys.

use types::{Account, Lin};

use super::{Key, KeyReader};

/// Encoded as a type letter followed by the LIN, uid or gid.
impl Key for Account {
    fn encode(&self) -> Vec<u8> {
        let (letter, number) = match self {
            Self::Directory(lin) => (b'd', lin.0),
            Self::User(uid) => (b'u', u64::from(*uid)),
            Self::Group(gid) => (b'g', u64::from(*gid)),
        };
        let mut key = vec![letter];
        key.extend_from_slice(&number.to_be_bytes());
        key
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
}
