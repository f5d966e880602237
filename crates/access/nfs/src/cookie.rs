//! Directory cookies.
//!
//! The namespace resumes a listing after a name, but a cookie has only 63 usable bits. It therefore describes a *separator*,
//! as in a B-tree: the shortest prefix of an entry's name that sorts before the next entry.
//!
//! ```text
//! bit 63   62       61..54   53..38           37..0
//!     0    padded   length   last two bytes   keyed hash of the other bytes, the stem
//! ```
//!
//! Stems are cached. After a restart or on another node, one is recovered by scanning the directory for *any* name that
//! starts with it, which both neighbors of the separator do. So a cookie outlives its entry, as `rm -r` requires. Only if
//! the stem is not cached and all those names are gone does the listing start over: it may repeat entries, but skips none.

use bytes::Bytes;
use parking_lot::Mutex;
use types::{NAME_LENGTH_MAX, Name};

use crate::fifo_cache::FifoCache;
use crate::handle::keyed_hash;

/// The cookie that starts a listing, and those of `.` and `..`. All others have a non-zero length, and so are larger.
pub const START: u64 = 0;
pub const DOT: u64 = 1;
pub const DOT_DOT: u64 = 2;
/// The cookie of the last entry.
pub const END: u64 = u64::MAX >> 1;

const PADDED: u64 = 1 << 62;
const LENGTH_SHIFT: u32 = 54;
const HASH_BITS: u32 = 38;
const HASH_MASK: u64 = (1 << HASH_BITS) - 1;
const SUFFIX_BYTES: usize = 2;
const STEMS_MAX: usize = 65_536;

pub struct Cookies {
    key: [u8; 32],
    /// Stems by length and hash. They do not depend on the directory.
    stems: Mutex<FifoCache<(usize, u64), Bytes>>,
}

impl Cookies {
    pub fn new(secret: &[u8]) -> Self {
        Self { key: blake3::derive_key("holdfast nfs cookie", secret), stems: Mutex::new(FifoCache::new(STEMS_MAX)) }
    }

    /// Returns the cookie that resumes a listing between two consecutive names.
    pub fn between(&self, name: &Name, next: &Name) -> u64 {
        let name = name.as_bytes();
        let next = next.as_bytes();
        // If the names differ at some byte, the separator ends there and is padded with 0xFF. Otherwise it is `name` itself.
        let difference = name.iter().zip(next).position(|(one, other)| one != other);
        let separator = difference.and_then(|index| name.get(..=index)).unwrap_or(name);
        let (stem, suffix) = separator.split_at(separator.len().saturating_sub(SUFFIX_BYTES));
        let suffix = suffix.iter().fold(0_u64, |bits, byte| bits << 8 | u64::from(*byte));
        let hash = self.hash(stem);
        self.stems.lock().get_or_insert_with((stem.len(), hash), || Bytes::copy_from_slice(stem));
        difference.map_or(0, |_| PADDED) | (separator.len() as u64) << LENGTH_SHIFT | suffix << HASH_BITS | hash
    }

    /// Returns the name after which a cookie resumes, if its stem is cached.
    pub fn cached(&self, cookie: u64) -> Option<Name> {
        match stem_length(cookie) {
            0 => separator(cookie, &[]),
            length => separator(cookie, self.stems.lock().get(&(length, cookie & HASH_MASK))?),
        }
    }

    /// Returns the name after which a cookie resumes, if `name` starts with its stem.
    pub fn recover(&self, cookie: u64, name: &Name) -> Option<Name> {
        let stem = name.as_bytes().get(..stem_length(cookie))?;
        separator(cookie, stem).filter(|_| self.hash(stem) == cookie & HASH_MASK)
    }

    fn hash(&self, stem: &[u8]) -> u64 {
        keyed_hash(&self.key, stem) & HASH_MASK
    }
}

const fn length(cookie: u64) -> usize {
    (cookie >> LENGTH_SHIFT) as u8 as usize
}

const fn stem_length(cookie: u64) -> usize {
    length(cookie).saturating_sub(SUFFIX_BYTES)
}

fn separator(cookie: u64, stem: &[u8]) -> Option<Name> {
    let suffix = ((cookie >> HASH_BITS) as u16).to_be_bytes();
    let mut name = [stem, suffix.get(SUFFIX_BYTES.saturating_sub(length(cookie))..)?].concat();
    if cookie & PADDED != 0 {
        name.resize(NAME_LENGTH_MAX, 0xFF);
    }
    Name::new(name).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_node_recovers_the_position_from_either_neighbor() {
        let long = [b'z'; NAME_LENGTH_MAX];
        let names: [&[u8]; 13] = [
            b"-",
            b"...",
            b".a",
            b"a",
            b"ab",
            b"abc",
            b"abcd",
            b"file-0099.txt",
            b"file-0100.txt",
            b"file-01\xff",
            b"zz",
            &long,
            b"\xff",
        ];
        let names = names.map(|name| Name::new(name.to_vec()).unwrap());
        let issuer = Cookies::new(b"secret");
        let other = Cookies::new(b"secret");
        for (index, name) in names.iter().enumerate() {
            for next in &names[index + 1..] {
                let cookie = issuer.between(name, next);
                assert!(DOT_DOT < cookie && cookie < END);
                let after = issuer.cached(cookie).unwrap();
                assert!(*name <= after && after < *next, "{name:?} {after:?} {next:?}");
                assert!([name, next].iter().all(|neighbor| other.recover(cookie, neighbor).as_ref() == Some(&after)));
                assert!(names.iter().filter_map(|name| other.recover(cookie, name)).all(|found| found == after));
            }
        }
    }
}
