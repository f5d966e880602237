//! A node's copy of the `blocks` table of each repository.
//!
//! Each run becomes one [`IndexFile`], named by the run's hash. Runs are immutable, so the copy is up to date exactly
//! when it has the files of the head commit's runs: an update downloads the new runs and deletes the rest.
//!
//! After a prune all runs are new, and a small backup should not wait for them. So they are downloaded only once the lookups at
//! the site have cost as much.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::lock::Mutex;
use repo::{BlockRow, Inventory, RepoError, RunReference, Table};
use runtime::{FileError, Files, blocking};
use types::RepositoryId;

use super::file::{IndexFile, IndexWriter};

/// About what a lookup at the site downloads, in bytes.
const LOOKUP_COST: u64 = 2 << 20;

/// The index files of one node. Clones share them.
#[derive(Clone)]
pub struct IndexCache {
    files: Files,
    dir: PathBuf,
    /// The lookups at each site since its last update. The lock keeps concurrent jobs from downloading the same run.
    lookups: Arc<Mutex<BTreeMap<RepositoryId, u64>>>,
}

impl IndexCache {
    /// Creates a cache in `dir`, whose contents may be lost at any restart.
    pub fn new(files: Files, dir: PathBuf) -> Self {
        Self { files, dir, lookups: Arc::default() }
    }

    /// Brings a repository's files up to date and opens them, newest first. They stay readable after later updates.
    /// Returns `None` if the caller should instead look up its `wanted` digests at the site; never for `usize::MAX`.
    pub async fn update(
        &self,
        id: RepositoryId,
        inventory: &Inventory,
        wanted: usize,
    ) -> Result<Option<Vec<IndexFile>>, RepoError> {
        let mut lookups = self.lookups.lock().await;
        let dir = self.dir.join(id.to_string());
        let mut runs: Vec<_> = inventory.runs().iter().filter(|run| run.table == Table::Blocks).copied().collect();
        runs.sort_by_key(|run| (run.level, Reverse(run.writer)));
        let paths: Vec<_> = runs.iter().map(|run| dir.join(blake3::Hash::from(run.hash).to_string())).collect();
        let files = self.files.clone();
        let keep = paths.clone();
        blocking(move || remove_others(&files, &dir, &keep)).await?;
        let mut present = Vec::new();
        for path in &paths {
            present.push(self.open(path).await?);
        }
        let missing: u64 = runs.iter().zip(&present).filter(|(_, file)| file.is_none()).map(|(run, _)| run.size).sum();
        let count = lookups.remove(&id).unwrap_or(0).saturating_add(wanted as u64);
        if count.saturating_mul(LOOKUP_COST) < missing {
            lookups.insert(id, count);
            return Ok(None);
        }
        let mut opened = Vec::new();
        for ((run, path), mut file) in runs.into_iter().zip(paths).zip(present) {
            if file.is_none() {
                file = Box::pin(self.download(inventory, &run, &path)).await?;
            }
            opened.extend(file);
        }
        Ok(Some(opened))
    }

    async fn open(&self, path: &Path) -> Result<Option<IndexFile>, FileError> {
        let files = self.files.clone();
        let path = path.to_owned();
        blocking(move || IndexFile::open(&files, &path)).await
    }

    async fn download(
        &self,
        inventory: &Inventory,
        run: &RunReference,
        path: &Path,
    ) -> Result<Option<IndexFile>, RepoError> {
        let mut file = IndexWriter::create(&self.files, path).await?;
        let mut rows = inventory.scan_runs::<BlockRow>(vec![*run]).await?;
        while let Some(row) = rows.next().await? {
            file.push(row).await?;
        }
        Ok(file.finish().await?)
    }
}

fn remove_others(files: &Files, dir: &Path, keep: &[PathBuf]) -> Result<(), FileError> {
    files.create_dirs(dir)?;
    let mut others = files.list(dir)?.into_iter().filter(|entry| !keep.contains(&entry.path));
    others.try_for_each(|entry| files.remove(&entry.path))
}
