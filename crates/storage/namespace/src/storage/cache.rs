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
    /// The last row that was found missing, unless it is in `rows`. A create looks for its name up to three times.
    last_missing: Option<(Family, Vec<u8>)>,
    /// Ranges known to have no live rows.
    pub gaps: Gaps,
}

impl RowCache {
    /// Returns the cached result of a lookup, which is `None` for a row that is known not to exist.
    pub fn get(&self, family: Family, key: &[u8]) -> Option<Option<&[u8]>> {
        if self.is_last_missing(family, key) {
            return Some(None);
        }
        self.rows.get(&family)?.get(key).map(Option::as_deref)
    }

    fn is_last_missing(&self, family: Family, key: &[u8]) -> bool {
        self.last_missing.as_ref().is_some_and(|missing| missing.0 == family && missing.1 == key)
    }

    /// Caches the result of a lookup. Of missing rows only records and the last one are kept: every change looks for the same lock,
    /// whereas other missing rows are usually about to be created.
    pub fn fill(&mut self, family: Family, key: &[u8], value: Option<Vec<u8>>) {
        if value.is_none() && family != Family::Record {
            self.last_missing = Some((family, key.to_vec()));
            return;
        }
        if value.as_ref().is_some_and(|value| value.len() > LENGTH_MAX) {
            return;
        }
        if self.insertions == ROWS_MAX {
            self.rows.clear();
            self.insertions = 0;
        }
        self.insertions += 1;
        self.rows.entry(family).or_default().insert(key.to_vec(), value);
    }

    /// Applies a write. Uncached rows are not added, since most written rows are not read again soon.
    pub fn apply_write(&mut self, family: Family, key: &[u8], value: Option<Vec<u8>>) {
        if value.is_some() {
            self.gaps.split_at(family, key);
        }
        if self.is_last_missing(family, key) {
            self.last_missing = None;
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
            cache.fill(FAMILY, key, Some(vec![1]));
        }
        cache.apply_write(FAMILY, b"put", Some(vec![2]));
        cache.apply_write(FAMILY, b"cut", None);
        cache.apply_write(FAMILY, b"big", Some(vec![2; LENGTH_MAX + 1]));
        assert_eq!(cache.get(FAMILY, b"put"), Some(Some(&[2][..])));
        assert_eq!((cache.get(FAMILY, b"cut"), cache.get(FAMILY, b"big")), (None, None));
        assert_eq!(cache.get(Family::Inode, b"put"), None, "each family has its own keys");
    }

    #[test]
    fn missing_records_and_the_last_missing_row_are_cached_until_they_are_written() {
        let mut cache = RowCache::default();
        cache.fill(FAMILY, b"key", None);
        cache.fill(Family::Record, b"key", None);
        cache.fill(FAMILY, b"last", None);
        assert_eq!(cache.get(FAMILY, b"key"), None);
        assert_eq!(cache.get(FAMILY, b"last"), Some(None));
        assert_eq!(cache.get(Family::Inode, b"last"), None);
        cache.apply_write(FAMILY, b"last", Some(vec![1]));
        assert_eq!(cache.get(FAMILY, b"last"), None);
        assert_eq!(cache.get(Family::Record, b"key"), Some(None));
        cache.apply_write(Family::Record, b"key", Some(vec![1]));
        assert_eq!(cache.get(Family::Record, b"key"), Some(Some(&[1][..])));
    }

    #[test]
    fn cache_is_bounded() {
        let mut cache = RowCache::default();
        for number in 0..3 * ROWS_MAX {
            cache.fill(FAMILY, &number.to_be_bytes(), Some(vec![1]));
            assert!(cache.get(FAMILY, &number.to_be_bytes()).is_some());
            assert!(cache.rows[&FAMILY].len() <= ROWS_MAX);
        }
    }
}
