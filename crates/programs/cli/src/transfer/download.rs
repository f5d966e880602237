//! Copies a tree from the cluster to a local directory.
//!
//! Directory listings are prefetched, and the inodes of each page are described in batches. Several files are read
//! concurrently; each appears under its name only once it is complete. Hard links come next, and directory metadata
//! last, deepest first, because creating an entry updates its directory's times. Per-file errors are printed and
//! counted, and the download continues.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use client::{Client, ClientError, Entry, Inode, Parts, Pending};
use restore::{Counts, LocalTarget, Metadata, RelativePath, TargetError, Warnings};
use runtime::{Tasks, blocking};
use types::{FileKind, Lin, Name, SnapshotId};
use wire::Failure;

use crate::ui::Progress;
use crate::{CliError, Result};

/// Files read concurrently.
const IN_FLIGHT: usize = 8;
/// Directory listings to prefetch. A page holds up to 1024 entries, including inline data.
const LIST_PREFETCH: usize = 8;
/// Inodes per describe request, which also returns their first extents.
const DESCRIBE_BATCH: usize = 256;
const ALL_PARTS: Parts = Parts { xattrs: true, content: true };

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

/// Where a download reads from and writes to. Its concurrent copies of files share this.
pub struct Endpoints {
    pub client: Client,
    pub snapshot: Option<SnapshotId>,
    pub target: LocalTarget,
    pub progress: Arc<Progress>,
}

/// A download in progress.
pub struct Download {
    ends: Arc<Endpoints>,
    tasks: Tasks,
    /// The first path of each hard-linked file.
    first_paths: HashMap<Lin, RelativePath>,
    links: Vec<(RelativePath, RelativePath)>,
    directories: Vec<(RelativePath, Metadata)>,
    in_flight: VecDeque<(RelativePath, Pending<Result<Copied>>)>,
    report: DownloadReport,
}

impl Download {
    pub fn new(ends: Endpoints, tasks: Tasks) -> Self {
        Self {
            ends: Arc::new(ends),
            tasks,
            first_paths: HashMap::new(),
            links: Vec::new(),
            directories: Vec::new(),
            in_flight: VecDeque::new(),
            report: DownloadReport::default(),
        }
    }

    /// Copies a file or directory tree to `path`, relative to the target.
    pub async fn run(mut self, lin: Lin, path: RelativePath) -> Result<DownloadReport> {
        let inode = self.ends.client.describe(lin, ALL_PARTS, self.ends.snapshot).await?;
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
        Pending::start(&self.tasks, "list a directory", Arc::clone(&self.ends).page(directory, after))
    }

    /// Copies the entries of a directory and returns its subdirectories.
    async fn directory(&mut self, path: &RelativePath, mut listing: Listing) -> Result<Vec<(RelativePath, Lin)>> {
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
                    Err(failure) => self.failed(&format!("{path}: {failure}")),
                }
            }
            let Some(next) = next else { return Ok(subdirectories) };
            listing = next;
        }
    }

    /// Creates the local file for an inode. Returns a directory so that the caller can descend into it. An error is
    /// either fatal or means that this directory could not be created.
    async fn copy_inode(&mut self, path: RelativePath, inode: Inode) -> Result<Option<(RelativePath, Lin)>> {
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
                self.write(&path, LocalTarget::create_directory).await?;
                self.directories.push((path.clone(), metadata));
                return Ok(Some((path, lin)));
            }
            FileKind::Symlink => {
                let result =
                    self.write(&path, move |target, at| target.create_symlink(at, &inode.target, &metadata)).await;
                self.record(&path, result, |copied| copied.symlinks += 1)?;
            }
            FileKind::Pipe | FileKind::Socket | FileKind::CharDevice | FileKind::BlockDevice => {
                let device = inode.device.unwrap_or_default();
                let result = self.write(&path, move |target, at| target.create_special(at, device, &metadata)).await;
                self.record(&path, result, |copied| copied.special_files += 1)?;
            }
            FileKind::File => self.file(path, inode, metadata).await?,
        }
        Ok(None)
    }

    /// Changes the local `path` on a blocking thread.
    async fn write<T: Send + 'static>(
        &self,
        path: &RelativePath,
        change: impl FnOnce(&LocalTarget, &RelativePath) -> Result<T, TargetError> + Send + 'static,
    ) -> Result<T> {
        let (ends, path) = (Arc::clone(&self.ends), path.clone());
        Ok(blocking(move || change(&ends.target, &path)).await?)
    }

    /// Records the result of creating anything but a directory.
    fn record(&mut self, path: &RelativePath, result: Result<Warnings>, count: impl FnOnce(&mut Counts)) -> Result<()> {
        match result {
            Ok(warnings) => {
                self.report.warnings.add(warnings);
                count(&mut self.report.copied);
                self.ends.progress.add_file();
                Ok(())
            }
            Err(error) => self.handle_error(path, error),
        }
    }

    async fn file(&mut self, path: RelativePath, inode: Inode, metadata: Metadata) -> Result<()> {
        while self.in_flight.len() >= IN_FLIGHT {
            self.wait_for_oldest().await?;
        }
        let (ends, at, shutdown) = (Arc::clone(&self.ends), path.clone(), self.tasks.shutdown());
        // On shutdown, dropping the copy discards the partial file.
        let copy = async move {
            let copied = shutdown.unless_cancelled(ends.copy_file(at, inode, metadata)).await;
            copied.unwrap_or_else(|| Err(ClientError::Interrupted.into()))
        };
        self.in_flight.push_back((path, Pending::start(&self.tasks, "download a file", copy)));
        Ok(())
    }

    async fn wait_for_oldest(&mut self) -> Result<()> {
        let Some((path, pending)) = self.in_flight.pop_front() else { return Ok(()) };
        match pending.finish().await? {
            Ok((warnings, bytes)) => self.record(&path, Ok(warnings), |copied| {
                copied.files += 1;
                copied.bytes += bytes;
            }),
            Err(error) => self.handle_error(&path, error),
        }
    }

    async fn create_links(&mut self) -> Result<()> {
        for (first, path) in std::mem::take(&mut self.links) {
            let result = self.write(&path, move |target, at| target.link(&first, at)).await;
            self.record(&path, result.map(|()| Warnings::default()), |copied| copied.hard_links += 1)?;
        }
        Ok(())
    }

    async fn finish_directories(&mut self) -> Result<()> {
        while let Some((path, metadata)) = self.directories.pop() {
            match self.write(&path, move |target, at| target.finish_directory(at, &metadata)).await {
                Ok(warnings) => {
                    self.report.warnings.add(warnings);
                    self.report.copied.directories += 1;
                }
                Err(error) => self.handle_error(&path, error)?,
            }
        }
        Ok(())
    }

    fn handle_error(&mut self, path: &RelativePath, error: CliError) -> Result<()> {
        if !error.is_per_file() {
            return Err(error);
        }
        match error {
            // This error already includes the path.
            CliError::Target(error @ TargetError::Entry { .. }) => self.failed(&error),
            error => self.failed(&format_args!("{path}: {error}")),
        }
        Ok(())
    }

    fn failed(&mut self, text: &impl std::fmt::Display) {
        self.ends.progress.warn(text);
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

/// The metadata warnings and the size of a file that has been copied.
type Copied = (Warnings, u64);

type Listing = Pending<Result<Page, ClientError>>;

impl Endpoints {
    async fn page(self: Arc<Self>, directory: Lin, after: Option<Name>) -> Result<Page, ClientError> {
        let (entries, more) = self.client.read_directory(directory, after.as_ref(), self.snapshot).await?;
        let mut inodes = Vec::with_capacity(entries.len());
        for part in entries.chunks(DESCRIBE_BATCH) {
            let lins: Vec<_> = part.iter().map(|entry| entry.lin).collect();
            inodes.extend(self.client.describe_all(&lins, ALL_PARTS, self.snapshot).await?);
        }
        let next = entries.last().filter(|_| more).map(|entry| entry.name.clone());
        Ok(Page { directory, entries: entries.into_iter().zip(inodes).collect(), next })
    }

    /// Copies a file, and returns its metadata warnings and its size.
    async fn copy_file(self: Arc<Self>, path: RelativePath, inode: Inode, metadata: Metadata) -> Result<Copied> {
        let mut reader = self.client.read_inode(inode, self.snapshot)?;
        let size = reader.size();
        let creator = Arc::clone(&self);
        let new = blocking(move || creator.target.new_file(&path)).await?;
        while let Some(piece) = reader.next().await? {
            let length = piece.bytes.len() as u64;
            let file = new.file();
            blocking(move || file.write_at(&piece.bytes, piece.offset)).await?;
            self.progress.add_bytes(length);
        }
        let finish = move || {
            new.set_length(size)?;
            self.target.finish_file(new, &metadata)
        };
        Ok((blocking(finish).await?, size))
    }
}

fn metadata(inode: &Inode) -> Metadata {
    let types::Attributes { kind, mode, uid, gid, atime, mtime, .. } = inode.attributes;
    Metadata { kind, mode, uid, gid, atime, mtime, xattrs: inode.xattrs.clone() }
}
