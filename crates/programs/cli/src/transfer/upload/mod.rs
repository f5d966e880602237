//! Copies a local tree into the cluster.
//!
//! Directories are processed in windows. A thread lists each window and reads its small files, which are sent in
//! batches, several at a time; large files are streamed alongside. The window's subdirectories are then created in one
//! request and queued. Directory times are set after all entries exist, and hard links are created last. Per-file
//! errors are printed and counted, and the upload continues.

mod directories;
mod links;
mod sync;
mod tally;

use std::collections::VecDeque;
use std::mem;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use client::{CHANGES_MAX, ChangeResult, ClientError, Inheritance, Pending, Session, SmallFile};
use runtime::Tasks;
use types::{AttributeChanges, Attributes, Create, ErrorKind, FileKind, Lin, Name, Outcome};

use self::directories::{Directory, NewDirectory, times_of};
use self::links::{Links, PendingLink};
pub use self::sync::{SyncOptions, SyncReport, TreeSync};
pub use self::tally::Report;
use self::tally::Tally;
use super::local::scan::{Scanned, ScannedEntry, SeenFiles, scan};
use super::local::source::{self, Body, FileId, LocalInode, Pieces, Stamp};
use crate::ui::Progress;
use crate::{CliError, Result};

/// Directories scanned together.
const WINDOW: usize = 128;
/// Bytes per batch of small files, including metadata.
const BATCH_BYTES: u64 = 8 << 20;
/// Batches and large files in flight.
const IN_FLIGHT: usize = 4;

/// An upload in progress.
pub struct Upload {
    session: Session,
    tasks: Tasks,
    tally: Tally,
    batch: Vec<SmallFile>,
    origins: Vec<Origin>,
    batch_bytes: u64,
    in_flight: VecDeque<InFlight>,
    links: Links,
    seen_files: SeenFiles,
    /// What the files and directories that are uploaded by name inherit.
    pub inheritance: Inheritance,
}

/// The source of a file in flight, kept to report its result.
struct Origin {
    path: PathBuf,
    kind: FileKind,
    bytes: u64,
    stamp: Stamp,
    link_id: Option<FileId>,
}

enum InFlight {
    Batch(Vec<Origin>, Pending<Result<Vec<ChangeResult>, ClientError>>),
    Large(Origin, Pending<Result<Attributes>>),
    /// Directories whose times can be set, because all their entries precede this item in the queue.
    Finished(Vec<(Lin, AttributeChanges)>),
}

impl Upload {
    pub fn new(session: Session, tasks: Tasks, progress: Arc<Progress>) -> Self {
        Self {
            session,
            tasks,
            tally: Tally { progress, report: Report::default() },
            batch: Vec::new(),
            origins: Vec::new(),
            batch_bytes: 0,
            in_flight: VecDeque::new(),
            links: Links::default(),
            seen_files: SeenFiles::default(),
            inheritance: Inheritance::default(),
        }
    }

    /// Uploads a single non-directory file.
    pub async fn file(&mut self, path: &Path, parent: Lin, name: Name) -> Result<()> {
        let mut inode = source::inspect(path)?;
        source::read(path, &mut inode)?;
        inode.link_id = None;
        self.inheritance.apply_to_copy(&mut inode.inode);
        self.add(path.to_owned(), parent, name, inode, None).await
    }

    /// Uploads a directory as `name`, merging it into an existing directory of that name.
    pub async fn directory(&mut self, path: PathBuf, parent: Lin, name: Name) -> Result<()> {
        let LocalInode { inode, .. } = source::inspect(&path)?;
        let new = NewDirectory { path, parent, name, inode, inheritance: self.inheritance.clone() };
        let created = directories::create_all(&self.session, vec![new], &mut self.tally).await?;
        self.trees(created).await
    }

    /// Uploads the contents and metadata of a directory into the existing directory `lin`.
    pub async fn entries(&mut self, path: PathBuf, lin: Lin) -> Result<()> {
        let LocalInode { inode, .. } = source::inspect(&path)?;
        let inheritance = directories::update_metadata(&self.session, &path, lin, &inode, &mut self.tally).await?;
        self.trees(vec![Directory { path, lin, times: times_of(&inode), inheritance }]).await
    }

    /// Waits for all uploads in flight, then creates the hard links.
    pub async fn finish(mut self) -> Result<Report> {
        self.flush().await?;
        while !self.in_flight.is_empty() {
            self.wait_for_oldest().await?;
        }
        links::create_all(&self.session, &mut self.links, &mut self.tally).await?;
        directories::set_times(&self.session, self.links.take_times(), &mut self.tally).await?;
        Ok(self.tally.report)
    }

    async fn trees(&mut self, mut stack: Vec<Directory>) -> Result<()> {
        while !stack.is_empty() {
            let window = stack.split_off(stack.len().saturating_sub(WINDOW));
            let subdirectories = self.window(&window).await?;
            self.flush().await?;
            stack.extend(directories::create_all(&self.session, subdirectories, &mut self.tally).await?);
            let times = window.into_iter().map(|directory| (directory.lin, directory.times)).collect();
            self.in_flight.push_back(InFlight::Finished(times));
        }
        Ok(())
    }

    /// Uploads the files in `window` and returns the subdirectories to create.
    async fn window(&mut self, window: &[Directory]) -> Result<Vec<NewDirectory>> {
        let paths = window.iter().map(|directory| directory.path.clone()).collect();
        let mut entries = scan(&self.tasks, paths, self.seen_files.clone(), |_, _, _| true);
        let mut subdirectories = Vec::new();
        while let Some(found) = entries.recv().await {
            let ScannedEntry { directory, name, path, result } = match found {
                Scanned::Entry(found) => *found,
                Scanned::Complete(_) => continue,
                Scanned::Unlisted(error) => {
                    self.tally.failed(&error);
                    continue;
                }
            };
            let Some(directory) = window.get(directory) else { continue };
            match result {
                Err(error) => self.tally.failed(&error),
                Ok(found) if found.inode.kind == FileKind::Directory => {
                    let (inode, inheritance) = (found.inode, directory.inheritance.clone());
                    subdirectories.push(NewDirectory { path, parent: directory.lin, name, inode, inheritance });
                }
                Ok(mut found) => {
                    directory.inheritance.apply_to_copy(&mut found.inode);
                    self.add(path, directory.lin, name, found, Some(directory.times.clone())).await?;
                }
            }
        }
        Ok(subdirectories)
    }

    async fn add(
        &mut self,
        path: PathBuf,
        parent: Lin,
        name: Name,
        mut found: LocalInode,
        directory: Option<AttributeChanges>,
    ) -> Result<()> {
        // The scan skips the further names of a file, even if it could not read the first.
        if matches!(found.body, Body::None)
            && !found.link_id.is_some_and(|id| self.links.is_registered(id))
            && let Err(error) = source::read(&path, &mut found)
        {
            self.tally.failed(&error);
            return Ok(());
        }
        let LocalInode { inode, link_id, body, stamp, has_changed } = found;
        if has_changed {
            self.tally.changed(&path);
        }
        if let Some(id) = link_id
            && !self.links.register(id)
        {
            self.links.add(PendingLink { id, parent, name }, directory);
            return Ok(());
        }
        let origin = Origin { path, kind: inode.kind, bytes: inode.size, stamp, link_id };
        let pieces = match body {
            Body::Large => {
                return self.add_large(origin, Create { replace: true, ..Create::new(parent, name, inode) }).await;
            }
            Body::Buffered(pieces) => pieces,
            Body::None => Vec::new(),
        };
        let file = SmallFile { parent, name, inode, pieces, replace: true };
        self.batch_bytes += file.length();
        self.batch.push(file);
        self.origins.push(origin);
        if self.batch.len() >= CHANGES_MAX || self.batch_bytes >= BATCH_BYTES {
            self.flush().await?;
        }
        Ok(())
    }

    async fn add_large(&mut self, origin: Origin, target: Create) -> Result<()> {
        self.wait_for_slot().await?;
        let session = self.session.clone();
        let progress = Arc::clone(&self.tally.progress);
        let tasks = self.tasks.clone();
        let pieces = source::read_large(&tasks, origin.path.clone(), origin.bytes);
        let copy = async move { write_stream(&session, &tasks, pieces, target, &progress).await };
        self.in_flight.push_back(InFlight::Large(origin, Pending::start(&self.tasks, "upload a file", copy)));
        Ok(())
    }

    /// Sends the current batch.
    async fn flush(&mut self) -> Result<()> {
        if self.batch.is_empty() {
            return Ok(());
        }
        self.wait_for_slot().await?;
        let files = mem::take(&mut self.batch);
        let origins = mem::take(&mut self.origins);
        self.batch_bytes = 0;
        let session = self.session.clone();
        let send = async move { session.create_small_files(files).await };
        self.in_flight.push_back(InFlight::Batch(origins, Pending::start(&self.tasks, "upload small files", send)));
        Ok(())
    }

    async fn wait_for_slot(&mut self) -> Result<()> {
        while self.in_flight.len() >= IN_FLIGHT {
            self.wait_for_oldest().await?;
        }
        Ok(())
    }

    /// Waits for the oldest item in flight and records its result.
    async fn wait_for_oldest(&mut self) -> Result<()> {
        match self.in_flight.pop_front() {
            None => {}
            Some(InFlight::Batch(origins, pending)) => {
                let results = pending.finish().await??;
                for (origin, result) in origins.into_iter().zip(results) {
                    self.count_small(&origin, result);
                }
            }
            Some(InFlight::Large(origin, pending)) => match pending.finish().await? {
                Ok(attributes) => {
                    if source::has_changed(&origin.path, origin.stamp) {
                        self.tally.changed(&origin.path);
                    }
                    self.count(&origin, &attributes);
                }
                Err(CliError::Client(ClientError::Rejected { failure, .. }))
                    if failure.kind == ErrorKind::OverQuota =>
                {
                    self.tally.rejected(&origin.path, &failure);
                }
                // This error already includes the path.
                Err(error @ CliError::Local { .. }) => self.tally.failed(&error),
                Err(error) if error.is_per_file() => self.tally.failed(&format!("{}: {error}", origin.path.display())),
                Err(error) => return Err(error),
            },
            Some(InFlight::Finished(mut times)) => {
                times.retain(|(directory, _)| !self.links.is_pending_in(*directory));
                directories::set_times(&self.session, times, &mut self.tally).await?;
            }
        }
        Ok(())
    }

    fn count_small(&mut self, origin: &Origin, result: ChangeResult) {
        match result {
            Ok(Outcome::Inode(attributes)) => {
                self.tally.progress.add_bytes(origin.bytes);
                self.count(origin, &attributes);
            }
            Ok(_) => self.tally.failed(&format!("{}: unexpected response from the cluster", origin.path.display())),
            Err(failure) => self.tally.rejected(&origin.path, &failure),
        }
    }

    fn count(&mut self, origin: &Origin, created: &Attributes) {
        self.tally.created(origin.kind, origin.bytes);
        if let Some(id) = origin.link_id {
            self.links.set_uploaded(id, created.lin);
        }
    }
}

/// Writes a file from a stream. On error or shutdown, the partial file is discarded.
pub async fn write_stream(
    session: &Session,
    tasks: &Tasks,
    mut pieces: Pieces,
    target: Create,
    progress: &Progress,
) -> Result<Attributes> {
    let size = target.inode.size;
    let mut writer = session.write_file(target);
    let shutdown = tasks.shutdown();
    let write_all = async {
        while let Some(piece) = shutdown.unless_cancelled(pieces.recv()).await.ok_or(ClientError::Interrupted)? {
            let piece = piece?;
            writer.write(piece.offset, &piece.bytes).await?;
            progress.add_bytes(piece.bytes.len() as u64);
        }
        Ok::<(), CliError>(())
    };
    let written = write_all.await;
    if let Err(error) = written {
        writer.abandon().await;
        return Err(error);
    }
    writer.extend_to(size);
    Ok(writer.finish().await?)
}
