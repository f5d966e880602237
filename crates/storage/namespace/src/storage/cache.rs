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
    rows: BTreeMap<Family, BTreeMap<Vec<u8>, Option<Vec<u8>>>>,
    /// Insertions since the cache was last cleared.
    insertions: usize,
    /// Ranges known to have no live rows.
    pub gaps: Gaps,
}

impl RowCache {
    /// Returns the cached result of a lookup, which is `None` for a row that is known not to exist.
    pub fn get(&self, family: Family, key: &[u8]) -> Option<&Option<Vec<u8>>> {
        self.rows.get(&family)?.get(key)
    }

    /// Caches the result of a lookup. Of missing rows only records are cached: every change looks for the same lock, whereas
    /// other missing rows are usually about to be created.
    pub fn fill(&mut self, family: Family, key: &[u8], value: Option<&[u8]>) {
        if value.map_or(family != Family::Record, |value| value.len() > LENGTH_MAX) {
            return;
        }
        if self.insertions == ROWS_MAX {
            self.rows.clear();
            self.insertions = 0;
        }
        self.insertions += 1;
        self.rows.entry(family).or_default().insert(key.to_vec(), value.map(<[u8]>::to_vec));
    }

    /// Applies a write. Uncached rows are not added, since most written rows are not read again soon.
    pub fn apply_write(&mut self, family: Family, key: &[u8], value: Option<Vec<u8>>) {
        if value.is_some() {
            self.gaps.split_at(family, key);
        }
        let Some(rows) = self.rows.get_mut(&family) else { return };
        let Some(cache) = rows.get_mut(key) else { return };
        match value.filter(|value| value.len() <= LENGTH_MAX) {
            Some(value) => *cache = Some(value),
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
            cache.fill(FAMILY, key, Some(&[1]));
        }
        cache.apply_write(FAMILY, b"put", Some(vec![2]));
        cache.apply_write(FAMILY, b"cut", None);
        cache.apply_write(FAMILY, b"big", Some(vec![2; LENGTH_MAX + 1]));
        assert_eq!(cache.get(FAMILY, b"put"), Some(&Some(vec![2])));
        assert_eq!((cache.get(FAMILY, b"cut"), cache.get(FAMILY, b"big")), (None, None));
        assert_eq!(cache.get(Family::Inode, b"put"), None, "each family has its own keys");
    }

    #[test]
    fn missing_record_is_cached_until_it_is_written() {
        let mut cache = RowCache::default();
        cache.fill(FAMILY, b"key", None);
        cache.fill(Family::Record, b"key", None);
        assert_eq!(cache.get(FAMILY, b"key"), None);
        assert_eq!(cache.get(Family::Record, b"key"), Some(&None));
        cache.apply_write(Family::Record, b"key", Some(vec![1]));
        assert_eq!(cache.get(Family::Record, b"key"), Some(&Some(vec![1])));
    }

    #[test]
    fn cache_is_bounded() {
        let mut cache = RowCache::default();
        for number in 0..3 * ROWS_MAX {
            cache.fill(FAMILY, &number.to_be_bytes(), Some(&[1]));
            assert!(cache.get(FAMILY, &number.to_be_bytes()).is_some());
            assert!(cache.rows[&FAMILY].len() <= ROWS_MAX);
        }
    }
}
