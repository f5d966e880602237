//! Executes a plan into a directory.
//!
//! Directories are created first. Files then pass through a pipeline, a window at a time: open, fill, finish. A file
//! gets its metadata and names only when complete. Directories get their metadata last, deepest first, and the target
//! is synced.
//!
//! A failure of one file is reported and leaves whatever was at its path. The restore stops only when nothing more can
//! succeed: the site is down, the key is missing, or the disk is full. An interrupted restore is resumed with
//! [`crate::Existing::Overwrite`], which keeps identical files and continues large ones.

mod fill;
mod open_file;

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::oneshot;
use futures::{FutureExt as _, TryStreamExt, stream};
use parking_lot::Mutex;
use repo::sort::{Sortable, Sorted};
use repo::{Backup, BlockReader, InodeRecord, WriterKeys};
use types::FileKind;

use self::open_file::OpenWindow;
use crate::keyed::Keyed;
use crate::plan::{Plan, Windows, load_objects, metadata};
use crate::{LocalTarget, PathFailure, Progress, RelativePath, Report, RestoreError, Result, TargetError, Warnings};

/// Windows in flight, so that later ones fetch while an earlier one waits for its last range.
const WINDOWS_MAX: usize = 3;
/// Bytes of directory records that are handed to a blocking thread at a time.
const BATCH_MEMORY: usize = 1 << 20;
/// The target is synced whenever this many more bytes are written, which is checked at this interval.
const WRITEBACK_BYTES: u64 = 64 << 20;
const WRITEBACK_INTERVAL: Duration = Duration::from_millis(200);

/// A directory and its inode. Children sort before their parents.
type Directory = Keyed<Reverse<RelativePath>, InodeRecord>;

/// State shared by all windows.
struct Restore {
    reader: BlockReader,
    backup: Backup,
    naming_keys: Option<WriterKeys>,
    target: LocalTarget,
    progress: Arc<Progress>,
    report: Mutex<Report>,
}

/// Executes a plan.
///
/// # Errors
/// The repository or the target became unusable. Failures of single files go in the report instead.
#[runtime::boxed(?Send)]
pub async fn run(plan: &Plan, target: LocalTarget, progress: Arc<Progress>) -> Result<Report> {
    let restore = Arc::new(Restore {
        reader: BlockReader::new(plan.backup.clone(), plan.options.fallbacks.clone(), plan.options.reads),
        backup: plan.backup.clone(),
        naming_keys: plan.options.naming_keys.clone(),
        target,
        progress,
        report: Mutex::default(),
    });
    restore.for_each(&plan.paths.directories, Restore::create_directory).await?;
    let (running, ended) = oneshot::channel();
    let files = Box::pin(restore_files(&restore, plan)).inspect(move |_| drop(running));
    let (directories, ()) = futures::try_join!(files, write_back(&restore, ended))?;
    restore.for_each(&directories, Restore::finish_directory).await?;
    let syncing = Arc::clone(&restore);
    runtime::blocking(move || syncing.target.sync()).await?;
    Ok(restore.report.lock().clone())
}

/// Keeps the disk busy while files are restored. Linux would otherwise leave gigabytes to the final sync. A sync is never
/// abandoned, because each write error is reported only once.
async fn write_back(restore: &Arc<Restore>, mut ended: oneshot::Receiver<()>) -> Result<()> {
    let mut synced = 0;
    while runtime::Clock::real().timeout(WRITEBACK_INTERVAL, &mut ended).await.is_err() {
        let written = restore.report.lock().restored.bytes;
        if written >= synced + WRITEBACK_BYTES {
            synced = written;
            let restore = Arc::clone(restore);
            runtime::blocking(move || restore.target.sync()).await?;
        }
    }
    Ok(())
}

/// Restores all non-directories and returns the directories.
async fn restore_files(restore: &Arc<Restore>, plan: &Plan) -> Result<Sorted<Directory>> {
    let mut directories = plan.space.sorter();
    let start = (Windows::of(plan).await?, &mut directories, None);
    let opened = stream::try_unfold(start, |(mut windows, directories, carried)| async move {
        let Some(mut window) = windows.next().await? else { return Ok::<_, RestoreError>(None) };
        for (path, inode) in std::mem::take(&mut window.directories) {
            let heap = path.as_bytes().len() + inode.variable_length();
            directories.push(Keyed { key: Reverse(path), value: inode, heap }).await?;
        }
        let restore = Arc::clone(restore);
        let (opened, carried) = runtime::blocking(move || restore.open_window(window, carried)).await?;
        // Concurrent reads would each fetch the same table pages.
        let extents = opened.parts.iter().flat_map(|part| &part.extents);
        load_objects(&plan.backup, extents.map(|(_, extent)| extent.location.object).collect()).await?;
        Ok(Some((opened, (windows, directories, carried))))
    });
    // Windows leave this stage in order, so a file that spans several is complete when its last window leaves.
    let fill = |mut window: OpenWindow| async move {
        Ok::<_, RestoreError>((window.continued.take(), restore.fill(window).await?))
    };
    let filled = opened.map_ok(fill).try_buffered(WINDOWS_MAX).and_then(|(continued, files)| async move {
        // Before the next window leaves, which may finish that file.
        if let Some(continued) = continued {
            runtime::blocking(move || continued.record()).await?;
        }
        Ok::<_, RestoreError>(files)
    });
    let finish = |files: Vec<_>| {
        let restore = Arc::clone(restore);
        runtime::blocking(move || files.into_iter().try_for_each(|file| restore.finish_file(file)))
    };
    // Two, so that the earlier stages are still polled while one window is being finished.
    Box::pin(filled.try_for_each_concurrent(2, finish)).await?;
    Ok(directories.finish())
}

impl Restore {
    /// Calls `action` for each distinct record, in order and on a blocking thread.
    async fn for_each<T: Sortable>(
        self: &Arc<Self>,
        all: &Sorted<T>,
        action: fn(&Self, T) -> Result<()>,
    ) -> Result<()> {
        let mut records = all.read().await?;
        while records.peek().is_some() {
            let restore = Arc::clone(self);
            let mut batch = Vec::new();
            let mut memory = 0;
            while let Some(record) = records.next_if(|_| memory < BATCH_MEMORY).await? {
                if records.peek() != Some(&record) {
                    memory += record.memory_size();
                    batch.push(record);
                }
            }
            runtime::blocking(move || batch.into_iter().try_for_each(|record| action(&restore, record))).await?;
        }
        Ok(())
    }

    fn record_inode(&self, kind: FileKind, warnings: Warnings) {
        let mut report = self.report.lock();
        report.restored.add_inode(kind);
        report.warnings.add(warnings);
    }

    /// Records the failure of one path, or aborts if the disk is full.
    fn record_failure(&self, path: &RelativePath, error: TargetError) -> Result<()> {
        let error = open_file::abort_if_full(error)?;
        self.report.lock().fail(path, PathFailure::target(path, &error));
        Ok(())
    }

    fn create_directory(&self, path: RelativePath) -> Result<()> {
        self.target.create_with_ancestors(&path).or_else(|error| self.record_failure(&path, error))
    }

    fn finish_directory(&self, Keyed { key: Reverse(path), value: inode, .. }: Directory) -> Result<()> {
        match self.target.finish_directory(&path, &metadata(inode)) {
            Ok(warnings) => self.record_inode(FileKind::Directory, warnings),
            Err(error) => self.record_failure(&path, error)?,
        }
        Ok(())
    }
}
