//! Executes a plan into a directory.
//!
//! Directories are created first. Files then pass through a pipeline, a window at a time: open, fill, finish. A file gets
//! its metadata and names only when complete. Directories get their metadata last, deepest first, and the target is synced.
//!
//! A failure of one file is reported and leaves whatever was at its path. The restore stops only when nothing more can
//! succeed: the site is down, the key is missing, or the disk is full. An interrupted restore is resumed with
//! [`crate::Existing::Overwrite`], which keeps identical files.

mod fill;
mod open_file;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::{TryStreamExt, stream};
use repo::{Backup, WriterKeys};
use tokio::sync::Semaphore;
use types::{ErrorKind, Lin};

use crate::plan::{Plan, metadata};
use crate::report::Failure;
use crate::{LocalTarget, Progress, RelativePath, Report, RestoreError, RestoreOptions, TargetError};

/// Windows that are worked on at a time: while one waits for its last range, the next ones read.
const WINDOWS_MAX: usize = 3;

/// What all windows of a restore share.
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

/// Carries out a plan.
///
/// # Errors
/// The repository or the target as a whole failed. What concerns single files is in the report.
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
    for (path, adrift) in plan.directories.adrift() {
        restore.report().fail(&path, Failure::tables(adrift.what()));
    }
    let (making, made) = (Arc::clone(&restore), paths.clone());
    runtime::blocking(move || making.make_directories(&made)).await?;
    let directories = restore_files(&restore, plan).await?;
    let finishing = Arc::clone(&restore);
    runtime::blocking(move || finishing.finish_directories(&paths, directories)).await?;
    let syncing = Arc::clone(&restore);
    runtime::blocking(move || syncing.target.sync()).await?;
    let report = restore.report().clone();
    Ok(report)
}

/// Restores all files, and gives the inodes of the directories.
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
        self.report.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes a failure of one path, unless nothing more can succeed.
    fn note(&self, path: &RelativePath, error: TargetError) -> Result<(), RestoreError> {
        if error.kind() == ErrorKind::NoSpace {
            return Err(error.into());
        }
        self.report().fail(path, Failure::target(path, &error));
        Ok(())
    }

    fn make_directories(&self, paths: &[(RelativePath, Lin)]) -> Result<(), RestoreError> {
        for (path, _) in paths {
            if let Err(error) = self.make_with_ancestors(path) {
                self.note(path, error)?;
            }
        }
        Ok(())
    }

    /// Makes a directory; those above a root of the set are not in the backup and are made with it.
    fn make_with_ancestors(&self, path: &RelativePath) -> Result<(), TargetError> {
        self.within_ancestors(path, || self.target.make_directory(path))
    }

    /// Makes an entry, and the directories above it if they are not there.
    fn within_ancestors<T>(
        &self,
        path: &RelativePath,
        mut make: impl FnMut() -> Result<T, TargetError>,
    ) -> Result<T, TargetError> {
        match make() {
            Err(TargetError::Entry { source: rustix::io::Errno::NOENT, .. }) => {
                if let Some((parent, _)) = path.split() {
                    self.make_with_ancestors(&parent)?;
                }
                make()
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
                self.report().fail(path, Failure::tables("its inode is missing"));
                continue;
            };
            match self.target.finish_directory(path, &metadata(inode.clone())) {
                Ok(warnings) => {
                    let mut report = self.report();
                    report.directories += 1;
                    report.warnings.add(warnings);
                }
                Err(error) => self.note(path, error)?,
            }
        }
        Ok(())
    }
}
