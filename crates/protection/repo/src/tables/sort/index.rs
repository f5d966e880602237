//! Lookups in sorted records that need not fit in memory.

use runtime::FileError;

use super::{Sortable, Sorted, SpillFile, Workspace};

/// Records per page. Memory holds one key per page, and a lookup reads one page.
const PAGE_RECORDS: usize = 128;

/// Finds records by an integer key. The first pages are kept in memory and the others in a spill file.
#[derive(Debug)]
pub struct Index<T> {
    key: fn(&T) -> u64,
    first_keys: Vec<u64>,
    in_memory: Vec<Vec<T>>,
    /// The remaining pages, one per run.
    spilled: SpillFile,
}

impl<T: Sortable> Index<T> {
    /// Indexes `records`, keeping about `space.memory` bytes of them in memory. `key` must ascend in their order.
    pub async fn build(records: &Sorted<T>, key: fn(&T) -> u64, space: &Workspace) -> Result<Self, FileError> {
        let spilled = SpillFile::new(&space.dir);
        let mut index = Self { key, first_keys: Vec::new(), in_memory: Vec::new(), spilled };
        let mut records = records.read().await?;
        let mut memory_used = 0;
        while let Some(first) = records.next().await? {
            index.first_keys.push(key(&first));
            let mut page = vec![first];
            // The records of one key stay in one page.
            while let Some(record) =
                records.next_if(|next| page.len() < PAGE_RECORDS || page.last().map(key) == Some(key(next))).await?
            {
                page.push(record);
            }
            memory_used += page.iter().map(Sortable::memory_size).sum::<usize>();
            if memory_used <= space.memory {
                index.in_memory.push(page);
                continue;
            }
            for record in &page {
                index.spilled.push(record).await?;
            }
            index.spilled.finish_run().await?;
        }
        Ok(index)
    }

    /// Returns the records with a key, in order.
    pub async fn get(&self, key: u64) -> Result<Vec<T>, FileError> {
        let Some(page) = self.first_keys.partition_point(|first| *first <= key).checked_sub(1) else {
            return Ok(Vec::new());
        };
        if let Some(records) = self.in_memory.get(page) {
            return Ok(records.iter().filter(|record| (self.key)(record) == key).cloned().collect());
        }
        let run = page - self.in_memory.len();
        let mut found = Vec::new();
        let Some(mut records) = self.spilled.readers(run..run + 1, u64::MAX).next() else { return Ok(found) };
        while let Some(record) = records.next().await?.filter(|record| (self.key)(record) <= key) {
            found.extend(((self.key)(&record) == key).then_some(record));
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use runtime::Files;

    use super::*;
    use crate::sort::{Sorter, SpillDir};

    #[tokio::test]
    async fn finds_every_record_in_memory_or_on_disk() {
        let seed = testkit::seed();
        let dir = tempfile::tempdir().unwrap();
        let dir = SpillDir::new(&Files::real(), &dir.path().join("spill"));
        let mut records: Vec<_> = (0..1000).map(|number| (1 + seed.below(300), format!("{number}"))).collect();
        let mut sorter = Sorter::new(&dir, usize::MAX);
        for record in &records {
            sorter.push(record.clone()).await.unwrap();
        }
        records.sort();
        let index = Index::build(&sorter.finish(), |(key, _)| *key, &Workspace { dir, memory: 10_000 }).await.unwrap();
        assert!(!index.in_memory.is_empty() && index.spilled.run_count() > 1);
        for key in 0..302 {
            let expected: Vec<_> = records.iter().filter(|record| record.0 == key).cloned().collect();
            assert_eq!(index.get(key).await.unwrap(), expected);
        }
    }
}
