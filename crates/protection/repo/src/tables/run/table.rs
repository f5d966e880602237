//! Writing and uploading the merged runs of one table.

use site::Site;

use super::{FinishedRun, RunOptions, RunReference, RunWriter};
use crate::tables::rows::Row;
use crate::{CoalesceContext, Result, Writer, mirror};

/// The level of runs that hold rows of several backups.
const MERGED_LEVEL: u8 = 1;

/// Uploads sorted rows as runs with consecutive key ranges.
pub struct TableWriter<'a, R> {
    site: &'a Site,
    writer: RunWriter<'a, R>,
    runs: Vec<RunReference>,
}

impl<'a, R: Row> TableWriter<'a, R> {
    /// Creates a writer whose runs are numbered from `writer.sequence`.
    pub fn new(context: &CoalesceContext<'a>, writer: Writer, options: RunOptions) -> Self {
        let writer = RunWriter::new(writer, MERGED_LEVEL, context.keys, context.seed, options);
        Self { site: context.site, writer, runs: Vec::new() }
    }

    /// Adds a row, which must not sort before the previous one.
    pub async fn push(&mut self, row: R) -> Result<()> {
        if let Some(run) = self.writer.push(row).await? {
            self.runs.push(upload(self.site, run).await?);
        }
        Ok(())
    }

    /// Uploads the last run, and returns all.
    pub async fn finish(mut self) -> Result<Vec<RunReference>> {
        if let Some(run) = self.writer.finish().await? {
            self.runs.push(upload(self.site, run).await?);
        }
        Ok(self.runs)
    }
}

async fn upload(site: &Site, run: FinishedRun) -> Result<RunReference> {
    Box::pin(mirror::put(site, &run.reference.name().to_string(), run.bytes)).await?;
    Ok(run.reference)
}
