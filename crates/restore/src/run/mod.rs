//! Executes a plan into a directory.
//!
//! Directories are created first. Files then pass through a pipeline, a window at a time: open, fill, finish. A file
//! gets its metadata and names only when complete. Directories get their metadata last, deepest first, and the target
//! is synced.
//!
//! A failure of one file is reported and leaves whatever was at its path. The restore stops only when nothing more can
//! succeed: the site is down, the key is missing, or the disk is full. An interrupted restore is resumed with
//! [`crate::Existing::Overwrite`], which keeps identical files.

mod fill;
mod open_file;

use std::sync::Arc;

use futures::{TryStreamExt, stream};
use parking_lot::{Mutex, MutexGuard};
use repo::{Backup, WriterKeys};
use tokio::sync::Semaphore;
use types::{ErrorKind, Lin};

use crate::plan::{Plan, metadata};
use crate::report::Failure;
use crate::{LocalTarget, Progress, RelativePath, Report, RestoreError, RestoreOptions, TargetError};

/// Windows in flight, so that later ones fetch while an earlier one waits for its last range.
const WINDOWS_MAX: usize = 3;

/// State shared by all windows.
struct Restore {
    backup: Backup,
    keys: WriterKeys,
    options: RestoreOptions,
    target: LocalTarget,
    progress: Arc<Progress>,
    report: Mutex<Report>,
    /// Bounds the ranges in memory across all windows.
    reads: Semaphore,
}

/// Executes a plan.
///
/// # Errors
/// The repository or the target became unusable. Failures of single files go in the report instead.
pub async fn run(plan: &Plan, target: LocalTarget, progress: Arc<Progress>) -> Result<Report, RestoreError> {
    let restore = Arc::new(Restore {
        backup: plan.backup.clone(),
        keys: plan.keys.clone(),
        options: plan.options.clone(),
        target,
        progress,
        report: Mutex::default(),
        reads: Semaphore::new(plan.options.reads_max),
    });
    let paths = plan.directories.paths();
    for (path, error) in plan.directories.unreachable() {
        restore.report().fail(&path, Failure::tables(error.reason()));
    }
    let (creating, to_create) = (Arc::clone(&restore), paths.clone());
    runtime::blocking(move || creating.create_directories(&to_create)).await?;
    let directories = restore_files(&restore, plan).await?;
    let finishing = Arc::clone(&restore);
    runtime::blocking(move || finishing.finish_directories(&paths, directories)).await?;
    let syncing = Arc::clone(&restore);
    runtime::blocking(move || syncing.target.sync()).await?;
    let report = restore.report().clone();
    Ok(report)
}

/// Restores all non-directories and returns the directory inodes.
async fn restore_files(restore: &Arc<Restore>, plan: &Plan) -> Result<Vec<(Lin, repo::InodeRecord)>, RestoreError> {
    let mut windows = plan.windows().await?;
    let opened = stream::try_unfold((&mut windows, None), |(windows, carried)| async move {
        let Some(window) = windows.next().await? else { return Ok::<_, RestoreError>(None) };
        let restore = Arc::clone(restore);
        let (opened, carried) = runtime::blocking(move || restore.open_window(window, carried)).await?;
        Ok(Some((opened, (windows, carried))))
    });
    // Windows leave this stage in order, so a file that spans several is complete when its last window leaves.
    let filled = opened.map_ok(|window| restore.fill(window)).try_buffered(WINDOWS_MAX);
    let finish = |files: Vec<_>| {
        let restore = Arc::clone(restore);
        runtime::blocking(move || files.into_iter().try_for_each(|file| restore.finish_file(file)))
    };
    // Two, so that the earlier stages are still polled while one window is being finished.
    Box::pin(filled.try_for_each_concurrent(2, finish)).await?;
    windows.directory_inodes().await
}

impl Restore {
    fn report(&self) -> MutexGuard<'_, Report> {
        self.report.lock()
    }

    /// Records the failure of one path, or aborts if the disk is full.
    fn record_failure(&self, path: &RelativePath, error: TargetError) -> Result<(), RestoreError> {
        if error.kind() == ErrorKind::NoSpace {
            return Err(error.into());
        }
        self.report().fail(path, Failure::target(path, &error));
        Ok(())
    }

    fn create_directories(&self, paths: &[(RelativePath, Lin)]) -> Result<(), RestoreError> {
        for (path, _) in paths {
            if let Err(error) = self.create_with_ancestors(path) {
                self.record_failure(path, error)?;
            }
        }
        Ok(())
    }

    /// Creates a directory and any missing ancestors.
    fn create_with_ancestors(&self, path: &RelativePath) -> Result<(), TargetError> {
        self.with_ancestors(path, || self.target.create_directory(path))
    }

    /// Calls `create`, retrying after creating any missing ancestors.
    fn with_ancestors<T>(
        &self,
        path: &RelativePath,
        mut create: impl FnMut() -> Result<T, TargetError>,
    ) -> Result<T, TargetError> {
        match create() {
            Err(TargetError::Entry { source: rustix::io::Errno::NOENT, .. }) => {
                if let Some((parent, _)) = path.split() {
                    self.create_with_ancestors(&parent)?;
                }
                create()
            }
            other => other,
        }
    }

    fn finish_directories(
        &self,
        paths: &[(RelativePath, Lin)],
        mut inodes: Vec<(Lin, repo::InodeRecord)>,
    ) -> Result<(), RestoreError> {
        inodes.sort_unstable_by_key(|(lin, _)| *lin);
        for (path, lin) in paths.iter().rev() {
            let found = inodes.binary_search_by_key(lin, |(lin, _)| *lin).ok().and_then(|at| inodes.get(at));
            let Some((_, inode)) = found else {
                self.report().fail(path, Failure::tables("inode is missing"));
                continue;
            };
            match self.target.finish_directory(path, &metadata(inode.clone())) {
                Ok(warnings) => {
                    let mut report = self.report();
                    report.directories += 1;
                    report.warnings.add(warnings);
                }
                Err(error) => self.record_failure(path, error)?,
            }
        }
        Ok(())
    }
}
