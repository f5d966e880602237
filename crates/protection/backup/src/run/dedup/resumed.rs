//! Finds data in the objects of failed and cancelled jobs, and in those that a job itself has reported
//! (docs/protocols/protection-repository.md#resumed-backups).
//!
//! No table lists their blocks, so each worker reads their footers into an index file of its own. Unlike deduplication,
//! this is not given up after an error: days of uploads may depend on it.

use std::sync::Arc;

use repo::{BlockRow, CoalesceContext, RepoError, Resumable, Writer};
use types::Job;

use super::file::{IndexFile, IndexWriter};
use super::look_up;
use crate::BackupContext;
use crate::plan::Piece;
use crate::run::resumable;
use crate::run::worker::WorkerError;
use crate::sites::OpenRepository;

/// The blocks that a job can resume from.
pub struct ResumedBlocks {
    objects: Resumable,
    file: IndexFile,
    keys: repo::WriterKeys,
}

impl ResumedBlocks {
    /// Builds the index. Returns `None` if there is nothing to resume from.
    pub async fn load(
        context: &BackupContext,
        job: &Job,
        repository: &OpenRepository,
    ) -> Result<Option<Arc<Self>>, WorkerError> {
        let objects = resumable::<WorkerError>(context, job, None, &repository.site, &repository.keys).await?;
        let Some(objects) = objects else { return Ok(None) };
        let file = Box::pin(index(context, job, repository, &objects)).await?;
        Ok(file.map(|file| Arc::new(Self { objects, file, keys: repository.keys.clone() })))
    }

    /// Returns a block that holds a piece's data, and the object that it is in. Blocks.
    pub fn find(&self, piece: &Piece) -> Result<Option<(Writer, BlockRow)>, RepoError> {
        let row = look_up(std::slice::from_ref(&self.file), &self.keys, piece)?;
        Ok(row.and_then(|row| Some((self.objects.object(&row.location)?, row))))
    }
}

async fn index(
    context: &BackupContext,
    job: &Job,
    repository: &OpenRepository,
    objects: &Resumable,
) -> Result<Option<IndexFile>, RepoError> {
    let OpenRepository { record, site, keys, .. } = repository;
    let dir = context.dir.join(format!("resumed-{}", job.target()));
    // A stopped worker may still be writing its file.
    let path = dir.join(format!("{:016x}", u64::from_be_bytes(context.seed.bytes())));
    let files = context.files.clone();
    let cleared = dir.clone();
    runtime::blocking(move || files.remove_dir_all(&cleared).and_then(|()| files.create_dirs(&cleared))).await?;
    let spill = dir.join("sort");
    let files = &context.files;
    let resources =
        CoalesceContext { site, repository: record.repository, keys, seed: &context.seed, files, dir: &spill };
    let sorted = objects.blocks(resources).await?;
    let mut blocks = sorted.read().await?;
    let mut file = IndexWriter::create(files, &path).await?;
    while let Some((digest, location)) = blocks.next().await? {
        file.push(BlockRow { digest, location }).await?;
    }
    let file = file.finish().await?;
    // The open file stays readable.
    let files = files.clone();
    runtime::blocking(move || files.remove_dir_all(&dir)).await?;
    Ok(file)
}
