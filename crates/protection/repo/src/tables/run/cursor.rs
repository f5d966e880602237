//! Iteration over a run's rows, and the row group cache.

use std::any::Any;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;

use super::reader::RunReader;
use crate::Result;
use crate::names::Name;
use crate::tables::rows::Row;

/// Approximate cache capacity in bytes. Groups and rows vary too much in size for a limit on their number.
const CACHED_LENGTH_MAX: usize = 64 << 20;

/// LRU cache of decoded row groups, so that nearby lookups decode a group only once.
#[derive(derive_more::Debug, Default)]
#[debug("GroupCache({} bytes)", groups.lock().length)]
pub(crate) struct GroupCache {
    groups: Mutex<Groups>,
}

#[derive(Default)]
struct Groups {
    by_id: BTreeMap<GroupId, CachedGroup>,
    length: usize,
    /// Logical clock for LRU eviction.
    clock: u64,
}

/// A run name and row group index.
type GroupId = (Name, usize);

struct CachedGroup {
    rows: Arc<dyn Any + Send + Sync>,
    length: usize,
    used: u64,
}

impl GroupCache {
    fn get<R: Row>(&self, id: GroupId) -> Option<Arc<Vec<R>>> {
        let mut groups = self.groups.lock();
        groups.clock += 1;
        let used = groups.clock;
        let cached = groups.by_id.get_mut(&id)?;
        cached.used = used;
        Arc::clone(&cached.rows).downcast().ok()
    }

    fn insert<R: Row>(&self, id: GroupId, rows: &Arc<Vec<R>>) {
        let mut groups = self.groups.lock();
        let length = rows.iter().map(Row::memory_size).sum();
        groups.evict_for(length);
        let used = groups.clock;
        groups.length += length;
        let rows: Arc<dyn Any + Send + Sync> = Arc::<Vec<R>>::clone(rows);
        if let Some(before) = groups.by_id.insert(id, CachedGroup { rows, length, used }) {
            groups.length -= before.length; // Two lookups decoded the same group concurrently.
        }
    }
}

impl Groups {
    fn evict_for(&mut self, length: usize) {
        while self.length + length > CACHED_LENGTH_MAX {
            let oldest = self.by_id.iter().min_by_key(|(_, cached)| cached.used).map(|(id, _)| *id);
            let Some(removed) = oldest.and_then(|id| self.by_id.remove(&id)) else { return };
            self.length -= removed.length;
        }
    }
}

/// Iterates over the rows of a run that match a key prefix, holding one row group in memory.
pub(crate) struct RunCursor<R> {
    reader: Arc<RunReader>,
    cache: Option<Arc<GroupCache>>,
    key: Vec<u64>,
    /// Rows with earlier names are skipped.
    first_name: Vec<u8>,
    /// Row groups not yet read.
    groups: std::vec::IntoIter<usize>,
    rows: Arc<Vec<R>>,
    remaining: Range<usize>,
}

impl<R: Row> RunCursor<R> {
    /// Creates an iterator; an empty `key` matches all rows. Scans should pass no cache, to avoid evicting the groups
    /// that lookups use.
    pub(crate) fn new(reader: Arc<RunReader>, key: &[u64], cache: Option<Arc<GroupCache>>) -> Self {
        let groups: Vec<usize> = (0..reader.groups()).filter(|group| reader.may_contain(*group, key)).collect();
        let groups = groups.into_iter();
        Self { reader, cache, key: key.to_vec(), first_name: Vec::new(), groups, rows: Arc::default(), remaining: 0..0 }
    }

    /// Skips the entries of a directory that sort before `name`, without reading their row groups.
    pub(crate) fn starting_at(self, name: &[u8]) -> Self {
        let groups: Vec<usize> = self.groups.filter(|group| self.reader.may_reach(*group, name)).collect();
        Self { groups: groups.into_iter(), first_name: name.to_vec(), ..self }
    }

    pub(crate) async fn next(&mut self) -> Result<Option<R>> {
        loop {
            if let Some(row) = self.remaining.next().and_then(|index| self.rows.get(index)) {
                return Ok(Some(row.clone()));
            }
            let Some(group) = self.groups.next() else { return Ok(None) };
            self.rows = self.group(group).await?;
            self.remaining = matching(&self.rows, &self.key, &self.first_name);
        }
    }

    async fn group(&self, group: usize) -> Result<Arc<Vec<R>>> {
        let id = (self.reader.reference.name(), group);
        if let Some(rows) = self.cache.as_ref().and_then(|cache| cache.get(id)) {
            return Ok(rows);
        }
        let last = self.groups.as_slice().last().copied().unwrap_or(group);
        let rows = Arc::new(Arc::clone(&self.reader).group(group, last).await?);
        if let Some(cache) = &self.cache {
            cache.insert(id, &rows);
        }
        Ok(rows)
    }
}

/// Returns the range of sorted `rows` that match a key prefix, starting at `first_name`.
fn matching<R: Row>(rows: &[R], key: &[u64], first_name: &[u8]) -> Range<usize> {
    let compare = |row: &R| row.key_numbers().iter().take(key.len()).cmp(key);
    let is_before = |row: &R| compare(row).then_with(|| row.key_name().cmp(first_name)).is_lt();
    rows.partition_point(is_before)..rows.partition_point(|row| compare(row).is_le())
}
