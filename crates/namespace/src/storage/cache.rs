//! A cache of hot rows, such as sessions, parent directories and usage counters.
//!
//! Apply is the only writer, so the cache stays valid by following each batch. A RocksDB lookup costs more than the
//! rest of a typical operation.

use std::collections::BTreeMap;

use crate::schema::family::Family;
use crate::storage::gaps::Gaps;

/// Maximum cached rows; on overflow the cache is cleared. The working set is small.
const ROWS_MAX: usize = 4096;
/// Maximum size of a cached value in bytes.
const LENGTH_MAX: usize = 1024;

/// Rows as stored in the database, excluding the current batch.
#[derive(Debug, Default)]
pub struct RowCache {
    rows: BTreeMap<Family, BTreeMap<Vec<u8>, Vec<u8>>>,
    /// Insertions since the cache was last cleared.
    insertions: usize,
    /// Ranges known to have no live rows.
    pub gaps: Gaps,
}

impl RowCache {
    pub fn get(&self, family: Family, key: &[u8]) -> Option<&Vec<u8>> {
        self.rows.get(&family)?.get(key)
    }

    /// Caches a row that was read.
    pub fn fill(&mut self, family: Family, key: &[u8], value: &[u8]) {
        if value.len() > LENGTH_MAX {
            return;
        }
        if self.insertions == ROWS_MAX {
            self.rows.clear();
            self.insertions = 0;
        }
        self.insertions += 1;
        self.rows.entry(family).or_default().insert(key.to_vec(), value.to_vec());
    }

    /// Applies a write. Uncached rows are not added, since most written rows are not read again soon.
    pub fn apply_write(&mut self, family: Family, key: &[u8], value: Option<Vec<u8>>) {
        if value.is_some() {
            self.gaps.split_at(family, key);
        }
        let Some(rows) = self.rows.get_mut(&family) else { return };
        let Some(cache) = rows.get_mut(key) else { return };
        match value.filter(|value| value.len() <= LENGTH_MAX) {
            Some(value) => *cache = value,
            None => drop(rows.remove(key)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAMILY: Family = Family::Xattr;

    #[test]
    fn cache_follows_writes() {
        let mut cache = RowCache::default();
        cache.apply_write(FAMILY, b"unread", Some(vec![1]));
        assert_eq!(cache.get(FAMILY, b"unread"), None);
        for key in [b"put", b"cut", b"big"] {
            cache.fill(FAMILY, key, &[1]);
        }
        cache.apply_write(FAMILY, b"put", Some(vec![2]));
        cache.apply_write(FAMILY, b"cut", None);
        cache.apply_write(FAMILY, b"big", Some(vec![2; LENGTH_MAX + 1]));
        assert_eq!(cache.get(FAMILY, b"put"), Some(&vec![2]));
        assert_eq!((cache.get(FAMILY, b"cut"), cache.get(FAMILY, b"big")), (None, None));
        assert_eq!(cache.get(Family::Inode, b"put"), None, "each family has its own keys");
    }

    #[test]
    fn cache_is_bounded() {
        let mut cache = RowCache::default();
        for number in 0..3 * ROWS_MAX {
            cache.fill(FAMILY, &number.to_be_bytes(), &[1]);
            assert!(cache.get(FAMILY, &number.to_be_bytes()).is_some());
            assert!(cache.rows[&FAMILY].len() <= ROWS_MAX);
        }
    }
}
