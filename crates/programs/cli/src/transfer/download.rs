//! Copies a tree from the cluster to a local directory.
//!
//! Directory listings are prefetched, and the inodes of each page are described in batches. Several files are read
//! concurrently; each appears under its name only once it is complete. Hard links come next, and directory metadata
//! last, deepest first, because creating an entry updates its directory's times. Per-file errors are printed and
//! counted, and the download continues.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use client::{Client, ClientError, Entry, Inode, Parts, Pending};
use restore::{LocalTarget, Metadata, RelativePath, TargetError, Warnings};
use runtime::{Shutdown, Tasks, blocking};
use types::{FileKind, Lin, Name, SnapshotId};
use wire::Failure;

use crate::error::CliError;
use crate::ui::progress::Progress;
use restore::Counts;

/// Files read concurrently.
const IN_FLIGHT: usize = 8;
/// Directory listings to prefetch. A page holds up to 1024 entries, including inline data.
const LIST_PREFETCH: usize = 8;
/// Inodes per describe request, which also returns their first extents.
const DESCRIBE_BATCH: usize = 256;

/// The result of a download.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DownloadReport {
    pub copied: Counts,
    pub failed: u64,
    pub warnings: Warnings,
}

impl DownloadReport {
    /// Adds the counts of `other`.
    pub fn add(&mut self, other: Self) {
        self.copied.add(other.copied);
        self.failed += other.failed;
        self.warnings.add(other.warnings);
    }
}

/// A download in progress.
pub struct Download {
    client: Client,
    tasks: Tasks,
    snapshot: Option<SnapshotId>,
    target: Arc<LocalTarget>,
    progress: Arc<Progress>,
    /// The first path of each hard-linked file.
    first_paths: HashMap<Lin, RelativePath>,
    links: Vec<(RelativePath, RelativePath)>,
    directories: Vec<(RelativePath, Metadata)>,
    in_flight: VecDeque<(RelativePath, PendingCopy)>,
    report: DownloadReport,
}

impl Download {
    pub fn new(
        client: Client,
        tasks: Tasks,
        snapshot: Option<SnapshotId>,
        target: LocalTarget,
        progress: Arc<Progress>,
    ) -> Self {
        Self {
            client,
            tasks,
            snapshot,
            target: Arc::new(target),
            progress,
            first_paths: HashMap::new(),
            links: Vec::new(),
            directories: Vec::new(),
            in_flight: VecDeque::new(),
            report: DownloadReport::default(),
        }
    }

    /// Copies a file or directory tree to `path`, relative to the target.
    pub async fn run(mut self, lin: Lin, path: RelativePath) -> Result<DownloadReport, CliError> {
        let parts = Parts { xattrs: true, content: true };
        let inode = self.client.describe(lin, parts, self.snapshot).await?;
        let mut stack = Vec::new();
        stack.extend(self.copy_inode(path, inode).await?);
        let mut listings = VecDeque::new();
        loop {
            while listings.len() < LIST_PREFETCH
                && let Some((path, lin)) = stack.pop()
            {
                listings.push_back((path, self.list(lin, None)));
            }
            let Some((path, listing)) = listings.pop_front() else { break };
            stack.extend(self.directory(&path, listing).await?);
        }
        while !self.in_flight.is_empty() {
            self.wait_for_oldest().await?;
        }
        self.create_links().await?;
        self.finish_directories().await?;
        Ok(self.report)
    }

    /// Starts fetching the page of entries that follows `after`.
    fn list(&self, directory: Lin, after: Option<Name>) -> Listing {
        let client = self.client.clone();
        let snapshot = self.snapshot;
        Pending::start(&self.tasks, "list a directory", page(client, snapshot, directory, after))
    }

    /// Copies the entries of a directory and returns its subdirectories.
    async fn directory(
        &mut self,
        path: &RelativePath,
        mut listing: Listing,
    ) -> Result<Vec<(RelativePath, Lin)>, CliError> {
        let mut subdirectories = Vec::new();
        loop {
            let page = listing.finish().await??;
            let next = page.next.map(|after| self.list(page.directory, Some(after)));
            for (entry, inode) in page.entries {
                let path = path.join(&entry.name);
                match inode {
                    Ok(inode) => match self.copy_inode(path.clone(), inode).await {
                        Ok(found) => subdirectories.extend(found),
                        Err(error) => self.handle_error(&path, error)?,
                    },
                    // Outside a snapshot, a file can be removed after it was listed.
                    Err(failure) => self.failed(&path, &failure),
                }
            }
            match next {
                Some(next) => listing = next,
                None => return Ok(subdirectories),
            }
        }
    }

    /// Creates the local file for an inode. Returns a directory so that the caller can descend into it. An error is
    /// either fatal or means that this directory could not be created.
    async fn copy_inode(&mut self, path: RelativePath, inode: Inode) -> Result<Option<(RelativePath, Lin)>, CliError> {
        let lin = inode.attributes.lin;
        let metadata = metadata(&inode);
        if inode.attributes.kind != FileKind::Directory && inode.attributes.nlink > 1 {
            if let Some(first) = self.first_paths.get(&lin) {
                self.links.push((first.clone(), path));
                return Ok(None);
            }
            self.first_paths.insert(lin, path.clone());
        }
        match inode.attributes.kind {
            FileKind::Directory => {
                let target = Arc::clone(&self.target);
                let at = path.clone();
                blocking(move || target.create_directory(&at)).await?;
                self.directories.push((path.clone(), metadata));
                return Ok(Some((path, lin)));
            }
            FileKind::Symlink => {
                let target = Arc::clone(&self.target);
                let at = path.clone();
                let result = blocking(move || target.create_symlink(&at, &inode.target, &metadata)).await;
                self.record(&path, result, |copied| copied.symlinks += 1)?;
            }
            FileKind::Pipe | FileKind::Socket | FileKind::CharDevice | FileKind::BlockDevice => {
                let target = Arc::clone(&self.target);
                let at = path.clone();
                let device = inode.device.unwrap_or_default();
                let result = blocking(move || target.create_special(&at, device, &metadata)).await;
                self.record(&path, result, |copied| copied.special_files += 1)?;
            }
            FileKind::File => self.file(path, inode, metadata).await?,
        }
        Ok(None)
    }

    /// Records the result of creating a symbolic link or special file.
    fn record(
        &mut self,
        path: &RelativePath,
        result: Result<Warnings, TargetError>,
        count: impl FnOnce(&mut Counts),
    ) -> Result<(), CliError> {
        match result {
            Ok(warnings) => {
                self.report.warnings.add(warnings);
                count(&mut self.report.copied);
                self.progress.add_file();
                Ok(())
            }
            Err(error) => self.handle_error(path, error.into()),
        }
    }

    async fn file(&mut self, path: RelativePath, inode: Inode, metadata: Metadata) -> Result<(), CliError> {
        while self.in_flight.len() >= IN_FLIGHT {
            self.wait_for_oldest().await?;
        }
        let copy = FileCopy {
            client: self.client.clone(),
            snapshot: self.snapshot,
            target: Arc::clone(&self.target),
            progress: Arc::clone(&self.progress),
            path: path.clone(),
            inode,
            metadata,
        };
        self.in_flight
            .push_back((path, Pending::start(&self.tasks, "download a file", copy.run(self.tasks.shutdown()))));
        Ok(())
    }

    async fn wait_for_oldest(&mut self) -> Result<(), CliError> {
        let Some((path, pending)) = self.in_flight.pop_front() else { return Ok(()) };
        match pending.finish().await? {
            Ok((warnings, bytes)) => {
                self.report.warnings.add(warnings);
                self.report.copied.files += 1;
                self.report.copied.bytes += bytes;
                self.progress.add_file();
            }
            Err(error) => self.handle_error(&path, error)?,
        }
        Ok(())
    }

    async fn create_links(&mut self) -> Result<(), CliError> {
        for (first, path) in std::mem::take(&mut self.links) {
            let target = Arc::clone(&self.target);
            let at = path.clone();
            match blocking(move || target.link(&first, &at)).await {
                Ok(()) => {
                    self.report.copied.hard_links += 1;
                    self.progress.add_file();
                }
                Err(error) => self.handle_error(&path, error.into())?,
            }
        }
        Ok(())
    }

    async fn finish_directories(&mut self) -> Result<(), CliError> {
        while let Some((path, metadata)) = self.directories.pop() {
            let target = Arc::clone(&self.target);
            let at = path.clone();
            match blocking(move || target.finish_directory(&at, &metadata)).await {
                Ok(warnings) => {
                    self.report.warnings.add(warnings);
                    self.report.copied.directories += 1;
                }
                Err(error) => self.handle_error(&path, error.into())?,
            }
        }
        Ok(())
    }

    fn handle_error(&mut self, path: &RelativePath, error: CliError) -> Result<(), CliError> {
        if !error.is_per_file() {
            return Err(error);
        }
        match error {
            // This error already includes the path.
            CliError::Target(error @ TargetError::Entry { .. }) => self.count_failed(&error),
            error => self.failed(path, &error),
        }
        Ok(())
    }

    fn failed(&mut self, path: &RelativePath, error: &impl std::fmt::Display) {
        self.count_failed(&format_args!("{path}: {error}"));
    }

    fn count_failed(&mut self, text: &impl std::fmt::Display) {
        self.progress.warn(text);
        self.report.failed += 1;
    }
}

/// A page of directory entries with their inodes.
struct Page {
    directory: Lin,
    entries: Vec<(Entry, Result<Inode, Failure>)>,
    /// Cursor for the next page, if there is one.
    next: Option<Name>,
}

/// A file copy in flight. Yields the metadata warnings and the file size.
type PendingCopy = Pending<Result<(Warnings, u64), CliError>>;

type Listing = Pending<Result<Page, ClientError>>;

async fn page(
    client: Client,
    snapshot: Option<SnapshotId>,
    directory: Lin,
    after: Option<Name>,
) -> Result<Page, ClientError> {
    let (entries, more) = client.read_directory(directory, after.as_ref(), snapshot).await?;
    let parts = Parts { xattrs: true, content: true };
    let mut inodes = Vec::with_capacity(entries.len());
    for part in entries.chunks(DESCRIBE_BATCH) {
        let lins: Vec<_> = part.iter().map(|entry| entry.lin).collect();
        inodes.extend(client.describe_all(&lins, parts, snapshot).await?);
    }
    let next = entries.last().filter(|_| more).map(|entry| entry.name.clone());
    Ok(Page { directory, entries: entries.into_iter().zip(inodes).collect(), next })
}

struct FileCopy {
    client: Client,
    snapshot: Option<SnapshotId>,
    target: Arc<LocalTarget>,
    progress: Arc<Progress>,
    path: RelativePath,
    inode: Inode,
    metadata: Metadata,
}

impl FileCopy {
    /// Copies the file. On shutdown, the partial file is discarded.
    async fn run(self, shutdown: Shutdown) -> Result<(Warnings, u64), CliError> {
        shutdown.unless_cancelled(self.copy()).await.unwrap_or_else(|| Err(ClientError::Interrupted.into()))
    }

    async fn copy(self) -> Result<(Warnings, u64), CliError> {
        let Self { client, snapshot, target, progress, path, inode, metadata } = self;
        let mut reader = client.read_inode(inode, snapshot)?;
        let size = reader.size();
        let creator = Arc::clone(&target);
        let new = blocking(move || creator.new_file(&path)).await?;
        while let Some(piece) = reader.next().await? {
            let length = piece.bytes.len() as u64;
            let file = new.file();
            blocking(move || file.write_at(&piece.bytes, piece.offset)).await?;
            progress.add_bytes(length);
        }
        let finish = move || {
            new.set_length(size)?;
            target.finish_file(new, &metadata)
        };
        Ok((blocking(finish).await?, size))
    }
}

fn metadata(inode: &Inode) -> Metadata {
    let attributes = &inode.attributes;
    Metadata {
        kind: attributes.kind,
        mode: attributes.mode,
        uid: attributes.uid,
        gid: attributes.gid,
        atime: attributes.atime,
        mtime: attributes.mtime,
        xattrs: inode.xattrs.clone(),
    }
}
