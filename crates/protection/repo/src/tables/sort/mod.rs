//! External merge sort, shared by coalescing, the repository check and restore planning.
//!
//! A [`Sorter`] buffers records up to a memory limit, spills each full buffer to a temporary file as a sorted run, and
//! merges the runs on reading. Coalescing, whose input is already sorted, uses the spill file and the k-way merge
//! directly.

mod index;
mod merge;
mod spill;

pub use index::Index;
pub(crate) use merge::{Merge, Source};
pub use spill::SpillDir;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use spill::encode;
pub(crate) use spill::{SpillFile, SpillReader};

use std::cmp::Ordering;
use std::sync::Arc;

use runtime::{FileError, blocking};
use serde::Serialize;
use serde::de::DeserializeOwned;
use types::RelativePath;

/// A record that a [`Sorter`] can sort.
pub trait Sortable: Ord + Clone + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Returns the approximate memory footprint in bytes, including heap allocations.
    fn memory_size(&self) -> usize {
        size_of::<Self>()
    }
}

impl Sortable for RelativePath {
    fn memory_size(&self) -> usize {
        size_of::<Self>() + self.as_bytes().len()
    }
}

/// Creates the sorters of one operation.
#[derive(Clone, Debug)]
pub struct Workspace {
    /// Where they spill to.
    pub dir: Arc<SpillDir>,
    /// The memory limit of each, in bytes.
    pub memory: usize,
}

impl Workspace {
    /// Returns an empty sorter.
    pub fn sorter<T: Sortable>(&self) -> Sorter<T> {
        Sorter::new(&self.dir, self.memory)
    }
}

/// Sorts any number of records in bounded memory.
#[derive(Debug)]
pub struct Sorter<T> {
    spill: SpillFile,
    buffer: Vec<T>,
    memory_used: usize,
    memory_max: usize,
}

impl<T: Sortable> Sorter<T> {
    /// Creates a sorter that spills to `dir` whenever it holds `memory_max` bytes.
    pub fn new(dir: &Arc<SpillDir>, memory_max: usize) -> Self {
        Self { spill: SpillFile::new(dir), buffer: Vec::new(), memory_used: 0, memory_max }
    }

    /// Adds a record.
    pub async fn push(&mut self, record: T) -> Result<(), FileError> {
        self.memory_used += record.memory_size();
        self.buffer.push(record);
        if self.memory_used < self.memory_max {
            return Ok(());
        }
        self.memory_used = 0;
        let mut records = std::mem::take(&mut self.buffer);
        let sorted = blocking(move || {
            records.sort_unstable();
            records
        });
        for record in sorted.await {
            self.spill.push(&record).await?;
        }
        self.spill.finish_run().await
    }

    /// Returns whether no record has been added.
    pub fn is_empty(&self) -> bool {
        self.buffer.is_empty() && self.spill.run_count() == 0
    }

    /// Finishes the sort.
    pub fn finish(mut self) -> Sorted<T> {
        self.buffer.sort_unstable();
        Sorted { spill: self.spill, buffer: Arc::new(self.buffer), read_ahead: self.memory_max as u64 }
    }
}

/// The output of a [`Sorter`], which can be read repeatedly. Dropping it removes the spill file.
#[derive(Debug)]
pub struct Sorted<T> {
    spill: SpillFile,
    buffer: Arc<Vec<T>>,
    read_ahead: u64,
}

impl<T: Sortable> Sorted<T> {
    /// Returns a reader positioned at the smallest record.
    pub async fn read(&self) -> Result<SortedReader<T>, FileError> {
        let spilled = self.spill.readers(0..self.spill.run_count(), self.read_ahead).map(SortedRun::Spilled);
        let runs = spilled.chain([SortedRun::Memory { records: Arc::clone(&self.buffer), next: 0 }]).collect();
        Merge::new(runs).await.map(SortedReader)
    }
}

/// Reads sorted records in ascending order.
pub struct SortedReader<T: Sortable>(Merge<SortedRun<T>>);

impl<T: Sortable> SortedReader<T> {
    /// Returns the next record without consuming it.
    pub fn peek(&self) -> Option<&T> {
        self.0.peek()
    }

    /// Returns the next record.
    pub async fn next(&mut self) -> Result<Option<T>, FileError> {
        self.0.next().await
    }

    /// Returns the next record if it satisfies `predicate`.
    pub async fn next_if(&mut self, predicate: impl FnOnce(&T) -> bool) -> Result<Option<T>, FileError> {
        if self.peek().is_some_and(predicate) { self.next().await } else { Ok(None) }
    }
}

enum SortedRun<T> {
    Spilled(SpillReader<T>),
    Memory { records: Arc<Vec<T>>, next: usize },
}

impl<T: Sortable> Source for SortedRun<T> {
    type Item = T;
    type Error = FileError;

    fn compare(a: &T, b: &T) -> Ordering {
        a.cmp(b)
    }

    async fn next(&mut self) -> Result<Option<T>, FileError> {
        match self {
            Self::Spilled(reader) => reader.next().await,
            Self::Memory { records, next } => Ok(records.get(*next).cloned().inspect(|_| *next += 1)),
        }
    }
}

#[cfg(test)]
mod tests {
    use runtime::Files;

    use super::*;

    impl Sortable for (u64, String) {}

    #[tokio::test]
    async fn sorts_in_memory_or_on_disk_and_rereads() {
        let seed = testkit::seed();
        let record = |_| (seed.below(500), "x".repeat(usize::try_from(seed.below(600)).unwrap()));
        let records: Vec<(u64, String)> = (0..5000).map(record).collect();
        let mut expected = records.clone();
        expected.sort_unstable();
        // The second limit yields one run that exceeds the write buffer.
        let large = 4900 * size_of::<(u64, String)>();
        for (memory, is_spilled) in [(usize::MAX, false), (large, true), (10_000, true), (1, true)] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("spill");
            let mut sorter = Sorter::new(&SpillDir::new(&Files::real(), &path), memory);
            for record in &records {
                sorter.push(record.clone()).await.unwrap();
            }
            let sorted = sorter.finish();
            assert_eq!(path.exists(), is_spilled);
            for _ in 0..2 {
                let mut reader = sorted.read().await.unwrap();
                let mut found = Vec::new();
                while let Some(record) = reader.next().await.unwrap() {
                    found.push(record);
                }
                assert!(found == expected);
            }
            drop(sorted);
            assert!(!path.exists(), "spill directory was not removed");
        }
    }

    /// Ending early instead would silently omit files from a restore.
    #[tokio::test]
    async fn corrupt_spill_file_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("spill");
        let mut sorter = Sorter::new(&SpillDir::new(&Files::real(), &path), 1);
        for number in 1..=3 {
            sorter.push((number, "name".to_owned())).await.unwrap();
        }
        let sorted = sorter.finish();
        let file = Files::real().open_write(&path.join("0")).unwrap();
        // The first record is `0 0 0 6`, `1`, `4 name`. Corrupt the record length, then the string length.
        for (offset, original) in [(3, 6), (5, 4)] {
            for length in [0, 5, 255] {
                file.write_all_at(offset, &[length]).unwrap();
                let error = sorted.read().await.err().unwrap();
                assert_eq!(error.io_kind(), std::io::ErrorKind::InvalidData, "{length} at {offset}: {error}");
            }
            file.write_all_at(offset, &[original]).unwrap();
        }
        assert!(sorted.read().await.is_ok());
    }
}
