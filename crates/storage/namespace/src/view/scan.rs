//! Incremental hashing of all rows, for state consistency checks between nodes.
//!
//! All rows are identical on nodes at the same log index. Only the row that records the last check is excluded.

use bytes::Bytes;

use super::View;
use crate::error::Result;
use crate::schema::family::Family;
use crate::schema::keys::KeyRange;
use crate::schema::rows::LastConsistencyCheck;
use crate::storage::hasher::RowHasher;
use crate::storage::meta::{self, CONSISTENCY_CHECK_KEY};
use crate::storage::{Direction, Pair};

/// Rows per scan: a few milliseconds of work. At six scans a minute, ten million rows take three hours.
const ROWS_MAX: u64 = 10_000;
/// Bytes per scan, exceeded by at most one row.
const BYTES_MAX: usize = 4 << 20;

/// The result of one scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scan {
    /// The hash of the rows scanned; equal on nodes with the same state and start position.
    pub digest: [u8; 32],
    /// The number of rows scanned.
    pub rows: u64,
    /// The start position of the next scan; empty to wrap around to the beginning.
    pub next: Bytes,
}

impl View {
    /// Hashes a bounded number of rows. `from` is a family tag followed by a key, or empty for the first row.
    pub fn scan(&self, from: &[u8]) -> Result<Scan> {
        let mut hasher = RowHasher::default();
        let mut rows = 0;
        let mut bytes = 0;
        let mut next = Bytes::new();
        for row in self.rows_from(from) {
            let (family, (key, value)) = row?;
            if family == Family::Meta && key == CONSISTENCY_CHECK_KEY {
                continue;
            }
            hasher.add(family, &key, Some(&value));
            rows += 1;
            bytes += key.len() + value.len();
            if rows == ROWS_MAX || bytes >= BYTES_MAX {
                // The smallest position after this key.
                next = [&[family.tag()], &key[..], &[0]].concat().into();
                break;
            }
        }
        Ok(Scan { digest: hasher.finish(), rows, next })
    }

    /// Returns the most recently requested consistency check.
    pub fn last_consistency_check(&self) -> Result<LastConsistencyCheck> {
        meta::last_consistency_check(&*self.rows)
    }

    /// Iterates over all families from a position on.
    fn rows_from(&self, position: &[u8]) -> impl Iterator<Item = Result<(Family, Pair)>> {
        let (first, key) = position.split_first().map_or((0, position), |(first, key)| (*first, key));
        let families = Family::ALL.into_iter().filter(move |family| family.tag() >= first);
        families.flat_map(move |family| {
            let start = if family.tag() == first { key.to_vec() } else { Vec::new() };
            let rows = self.rows.walk_uncounted(family, KeyRange { start, end: None }, Direction::Forward);
            rows.map(move |row| row.map(|pair| (family, pair)))
        })
    }
}
