//! Intermediate results of a multi-pass merge: one spill file per table, with one sorted run per batch of inputs.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use super::{CoalesceOptions, Sources};
use crate::Result;
use crate::sort::{SpillDir, SpillFile};
use crate::tables::merge::{RowMerge, RowSource};
use crate::tables::rows::{Row, Table};

/// The output of one merge pass.
pub(super) struct Spool {
    dir: Arc<SpillDir>,
    tables: BTreeMap<Table, SpillFile>,
    /// Size in bytes of each batch's largest row.
    pub(super) largest_rows: Vec<u64>,
}

impl Spool {
    pub(super) fn new(dir: Arc<SpillDir>) -> Self {
        Self { dir, tables: BTreeMap::new(), largest_rows: Vec::new() }
    }

    pub(super) fn batches(&self) -> usize {
        self.largest_rows.len()
    }

    /// Merges `sources` into a new batch.
    pub(super) async fn add(&mut self, sources: Sources) -> Result<()> {
        let largest = [
            self.add_table(sources.inodes).await?,
            self.add_table(sources.entries).await?,
            self.add_table(sources.extents).await?,
            self.add_table(sources.blocks).await?,
            self.add_table(sources.objects).await?,
        ];
        self.largest_rows.extend(largest.into_iter().max());
        Ok(())
    }

    /// Writes one sorted run and returns the size of its largest row.
    async fn add_table<R: Row>(&mut self, sources: Vec<RowSource<R>>) -> Result<u64> {
        let file = self.tables.entry(R::TABLE).or_insert_with(|| SpillFile::new(&self.dir));
        let mut merge = RowMerge::new(sources).await?;
        let mut largest = 0;
        while let Some(row) = merge.next_deduplicated().await? {
            largest = largest.max(file.push(&row).await?);
        }
        file.finish_run().await?;
        Ok(largest)
    }

    /// Opens a range of batches for merging.
    pub(super) fn sources(&self, batches: Range<usize>, read_ahead: u64) -> Sources {
        Sources {
            inodes: self.table(batches.clone(), read_ahead),
            entries: self.table(batches.clone(), read_ahead),
            extents: self.table(batches.clone(), read_ahead),
            blocks: self.table(batches.clone(), read_ahead),
            objects: self.table(batches, read_ahead),
        }
    }

    fn table<R: Row>(&self, batches: Range<usize>, read_ahead: u64) -> Vec<RowSource<R>> {
        let Some(file) = self.tables.get(&R::TABLE) else { return Vec::new() };
        file.readers(batches, read_ahead).map(|reader| RowSource::Spilled(Box::new(reader))).collect()
    }

    /// Runs another pass, merging the batches into fewer, larger ones.
    pub(super) async fn reduce(self, options: &CoalesceOptions, mut record_fan_in: impl FnMut(usize)) -> Result<Self> {
        let mut next = Self::new(Arc::clone(&self.dir));
        let mut start = 0;
        while start < self.batches() {
            let end = self.batches().min(start + options.fan_in(self.largest_rows.iter().copied().skip(start)));
            record_fan_in(end - start);
            next.add(self.sources(start..end, options.read_ahead)).await?;
            start = end;
        }
        Ok(next)
    }
}
