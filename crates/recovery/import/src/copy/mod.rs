//! Runs one work unit: downloads its data, stores the blocks, then imports the inodes.
//!
//! A file is created with all of its data in one operation. A large one is written without a name and linked when it
//! is complete; if its worker dies, the next one continues it. No reader ever sees a part of a file.

pub mod fetch;
mod parts;
mod postponed;
mod reuse;
pub mod session;
mod store;
mod versions;

use std::collections::BTreeSet;

use control::optional;
use futures::StreamExt as _;
use futures::stream::FuturesOrdered;
use namespace::View;
use parking_lot::Mutex;
use placement::PlacementKey;
use repo::{Backup, BlockReader, Fallback, InodeRecord, RepoError};
use runtime::Shutdown;
use types::problem::{Remedy, Span, Text};
use types::{
    Anchor, AttributeChanges, Change, Content, ErrorKind, FileKind, ImportStep, Lin, NewInode, Operation, text,
};

use self::fetch::read_options;
use self::parts::{Part, Parts, WINDOW_ROWS_MAX};
use self::session::Publisher;
use self::store::Stored;
use crate::job::{Job, PathFailure, Report};
use crate::plan::{Data, Item, Originals};
use crate::{ImportContext, ImportError, Result, in_place, overwrite};

/// Smaller files use the placement group of their directory (docs/protocols/storage-data.md#block-integrity).
const SMALL_FILE_LENGTH: u64 = 1 << 20;
/// Extended attributes per operation: at most 1 MiB.
pub const XATTRS_PER_STEP: usize = 16;
/// Parts of a large file in flight.
pub const PARTS_IN_FLIGHT: usize = 2;

/// What a job copies from.
#[derive(Clone, Copy)]
pub struct Transfer<'a> {
    pub context: &'a ImportContext,
    pub job: &'a Job,
    pub backup: &'a Backup,
    pub fallbacks: &'a [Fallback],
    pub originals: &'a Originals,
}

/// Restores the items of a unit. Running it again does no harm. Returns `None` if `stop` has interrupted it.
pub async fn run(transfer: Transfer<'_>, unit: u64, items: Vec<Item>, stop: &Shutdown) -> Result<Option<Report>> {
    let Transfer { context, job, backup, fallbacks, originals } = transfer;
    let reader = BlockReader::new(backup.clone(), fallbacks.to_vec(), read_options());
    let session = Publisher::open(context, job).await?;
    let copier = Copier { context, job, backup, originals, reader, costs: Mutex::default(), unit, session };
    let result = tokio::select! {
        biased;
        result = stop.unless_cancelled(Box::pin(copier.restore(&items))) => result,
        never = copier.session.keep_alive() => match never {},
    };
    // After an error, the session keeps a large file for the next attempt until its lease expires.
    if matches!(result, Some(Ok(_))) || !items.iter().any(|item| matches!(item.data, Data::Large(_))) {
        copier.session.close().await;
    } else {
        copier.session.abandon_blocks().await;
    }
    let Some(failures) = result.transpose()? else { return Ok(None) };
    copier.report(transfer, &items, failures).await.map(Some)
}

struct Copier<'a> {
    context: &'a ImportContext,
    job: &'a Job,
    backup: &'a Backup,
    originals: &'a Originals,
    reader: BlockReader,
    /// The requests so far.
    costs: Mutex<Report>,
    unit: u64,
    session: Publisher<'a>,
}

/// How much of an item is already in the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Found {
    /// This many bytes of a file without a name; 0 if the inode does not exist.
    Prefix(u64),
    Complete,
}

impl Copier<'_> {
    /// Returns the failure of each item, if any.
    async fn restore(&self, items: &[Item]) -> Result<Vec<Option<PathFailure>>> {
        let found = find(self.context, self.job, items).await?;
        let part_of = |(item, found): (&Item, &Found)| match found {
            Found::Complete => Part::default(),
            Found::Prefix(_) => Part::of(item, &self.job.scope),
        };
        let parts: Vec<_> = items.iter().zip(&found).map(part_of).collect();
        let listed: Vec<_> = items.iter().zip(&parts).collect();
        let stored = Box::pin(self.store(&listed)).await?;
        let mut steps = Vec::new();
        let mut failures = Vec::new();
        for (((item, part), found), stored) in listed.into_iter().zip(found).zip(stored) {
            if let Some(lin) = Item::existing(item.lin).filter(|_| self.job.scope.overwrites()) {
                failures
                    .push(overwrite::update_directory(self.context, lin, &item.inode).await?.as_ref().map(rejected));
                steps.push(Vec::new());
                continue;
            }
            let created = match (&item.data, found) {
                (Data::Outdated, _) => {
                    let reason = Text::from("another version was recovered").remedy(Remedy::restore_path());
                    Err(PathFailure::Rejected(ErrorKind::Conflict, reason))
                }
                (_, Found::Complete) => Ok(None),
                (Data::Listed(_), _) => stored
                    .and_then(|stored| stored.complete(part, self.job.lin(item.lin)))
                    .map(|stored| Some(self.create(item, stored, true))),
                (Data::Large(source), Found::Prefix(length)) => {
                    Box::pin(self.write_large(item, *source, length)).await?.map(|()| None)
                }
                (Data::Unreadable, _) => Err(PathFailure::Unreadable),
            };
            failures.push(created.as_ref().err().cloned());
            steps.push(created.map(|create| self.steps(item, create)).unwrap_or_default());
        }
        let mut rejections = Vec::new();
        for error in self.session.apply(steps).await? {
            rejections.push(self.failure(error).await);
        }
        Ok(failures.into_iter().zip(rejections).map(|(failure, rejection)| failure.or(rejection)).collect())
    }

    /// Writes a file without a name, continuing after the first `written` bytes.
    async fn write_large(&self, item: &Item, source: Lin, mut written: u64) -> Result<Result<(), PathFailure>> {
        if let Some(rejection) = self.apply(self.create(item, Stored::default(), false)).await? {
            return Ok(Err(rejection));
        }
        let lin = self.job.lin(item.lin);
        let mut progress = written;
        let mut parts = Box::pin(self.remaining_parts(source, lin, written)).await?;
        let mut storing = FuturesOrdered::new();
        loop {
            while storing.len() < PARTS_IN_FLIGHT
                && let Some(part) = parts.next().await?
            {
                storing.push_back(Box::pin(self.store_part(item, part)));
            }
            let Some((part, stored)) = storing.next().await.transpose()? else { break };
            let Stored { extents, shared, .. } = match stored.and_then(|stored| stored.complete(&part, lin)) {
                Ok(stored) => stored,
                Err(failure) => return Ok(Err(failure)),
            };
            let extend = ImportStep::Extend { lin, from: written, to: part.end, extents, shared };
            if let Some(rejection) = self.apply(extend).await? {
                return Ok(Err(rejection));
            }
            written = part.end;
            progress = progress.saturating_add(part.bytes).min(item.bytes);
            self.context.update(self.job.id, |job| job.queue.set_progress(self.unit, progress)).await?;
        }
        let last =
            ImportStep::Extend { lin, from: written, to: item.inode.size, extents: Vec::new(), shared: Vec::new() };
        Ok(self.apply(last).await?.map_or(Ok(()), Err))
    }

    async fn store_part(&self, item: &Item, part: Part) -> Result<(Part, Result<Stored, PathFailure>)> {
        let stored = self.store(&[(item, &part)]).await?.pop();
        Ok((part, stored.expect("each part has a result")))
    }

    /// Returns the parts of the file `source` in the backup that the file `lin` lacks, which has its first `written` bytes.
    async fn remaining_parts(&self, source: Lin, lin: Lin, written: u64) -> Result<Parts<'_>> {
        let mut parts = Parts::new(self.backup.extents_of(source).await?, written, &self.job.scope);
        if written > 0 {
            let from = written.saturating_sub(types::PACKED_SPAN);
            for present in self.context.state.read(move |view| view.extents(lin, from, WINDOW_ROWS_MAX)).await? {
                parts.add_present(self.backup.keys().keyed(&present.extent.digest), &present.extent);
            }
        }
        Ok(parts)
    }

    async fn apply(&self, step: ImportStep) -> Result<Option<PathFailure>> {
        let error = self.session.apply(vec![vec![step]]).await?.pop().flatten();
        Ok(self.failure(error).await)
    }

    /// Words a rejection. An exceeded quota names its directory, unless the path cannot be read.
    async fn failure(&self, error: Option<types::OperationError>) -> Option<PathFailure> {
        let error = error?;
        let unnamed = rejected(&error);
        if error.kind() != ErrorKind::OverQuota {
            return Some(unnamed);
        }
        let named = Box::pin(self.context.state.read_local(move |view| in_place::explain_quota(&view, &error))).await;
        Some(named.ok().flatten().map_or(unnamed, |reason| PathFailure::Rejected(ErrorKind::OverQuota, reason)))
    }

    /// Returns the step that creates an item: under its first name if it is complete, and otherwise empty and unnamed.
    fn create(&self, item: &Item, mut stored: Stored, is_complete: bool) -> ImportStep {
        let content = stored.take_content();
        let inode = NewInode { size: if is_complete { item.inode.size } else { 0 }, ..new_inode(&item.inode, content) };
        let anchor = match item.links.first().filter(|_| is_complete) {
            Some((parent, name)) => Anchor::Entry(self.job.lin(*parent), name.clone()),
            None => Anchor::Handle(self.session.id),
        };
        ImportStep::Create {
            lin: self.job.lin(item.lin),
            inode,
            ctime: item.inode.ctime,
            anchor,
            shared: stored.shared,
        }
    }

    /// Returns `create`, if given, and the steps that add the remaining attributes and names.
    fn steps(&self, item: &Item, create: Option<ImportStep>) -> Vec<ImportStep> {
        let lin = self.job.lin(item.lin);
        let size = item.inode.size;
        let named = usize::from(create.is_some() || item.inode.kind == FileKind::Directory);
        let mut steps = Vec::from_iter(create);
        for xattrs in item.inode.xattrs.chunks(XATTRS_PER_STEP).skip(1) {
            steps.push(ImportStep::AddXattrs { lin, xattrs: xattrs.to_vec() });
        }
        for (parent, name) in item.links.iter().skip(named) {
            steps.push(ImportStep::Link { lin, size, parent: self.job.lin(*parent), name: name.clone() });
        }
        steps
    }

    /// Counts the results. If the destination itself was rejected, the job fails.
    async fn report(&self, from: Transfer<'_>, items: &[Item], failures: Vec<Option<PathFailure>>) -> Result<Report> {
        let is_archived = |(_, failure): &(&Item, &Option<PathFailure>)| **failure == Some(PathFailure::Archived);
        let archived: Vec<_> = items.iter().zip(&failures).filter(is_archived).map(|(item, _)| item).collect();
        let mut needed = restore::Summary::default();
        from.add_downloads(&mut needed, archived).await?;
        let offline = restore::archive::offline(self.backup.site(), needed.objects).await.map_err(RepoError::from)?;
        // The costs name those that are needed only because a block in the cluster was unreadable.
        let mut report = self.costs.lock().clone();
        report.archived_objects.extend(offline.into_keys());
        let mut changed = BTreeSet::new();
        for (item, failure) in items.iter().zip(failures) {
            let Some(failure) = failure else {
                report.restored.add(item.counts());
                if !self.job.scope.overwrites() && matches!(item.links.first(), Some((Item::DESTINATION, _))) {
                    changed.insert(Item::DESTINATION);
                } else if self.job.is_repetition() || self.job.scope.skips_existing() {
                    changed.extend(item.links.iter().map(|(parent, _)| *parent));
                }
                continue;
            };
            let path = self.path(item).await?;
            if let (Some((Item::DESTINATION, _)), PathFailure::Rejected(kind, error)) = (item.links.first(), &failure) {
                return Err(ImportError::rejected(
                    *kind,
                    error.clone().context(text!("cannot create {}", Span::path(&path))),
                ));
            }
            report.fail(&path, failure);
        }
        for directory in changed {
            self.touch(self.job.lin(directory)).await?;
        }
        Ok(report)
    }

    /// Updates the modification time of a directory, by which clients notice its new entry.
    async fn touch(&self, lin: Lin) -> Result<()> {
        let mtime = Some(self.context.view().await?.state_time());
        let touch = Change::SetAttributes { lin, changes: AttributeChanges { mtime, ..AttributeChanges::default() } };
        self.context.propose_ignoring(ErrorKind::NotFound, Operation::Change(touch)).await
    }

    async fn path(&self, item: &Item) -> Result<String> {
        let Some((parent, name)) = item.links.first() else { return Ok("/".to_owned()) };
        let parent = self.job.lin(*parent);
        let directory = self.context.state.read_local(move |view| optional(view.directory_path(parent))).await?;
        let directory = directory.flatten().unwrap_or_else(|| "...".into());
        Ok(format!("{}/{name}", String::from_utf8_lossy(&directory).trim_end_matches('/')))
    }
}

async fn find(context: &ImportContext, job: &Job, items: &[Item]) -> Result<Vec<Found>> {
    let lins: Vec<_> = items.iter().map(|item| job.lin(item.lin)).collect();
    let find = |view: &View, lin| {
        optional(view.attributes(lin)).map(|inode| match inode {
            // The root directory always exists, but lacks its attributes.
            Some(inode) if inode.nlink > 0 && lin != Lin::ROOT => Found::Complete,
            inode => Found::Prefix(inode.map_or(0, |inode| inode.size)),
        })
    };
    Ok(context.state.read(move |view| Result::from_iter(lins.into_iter().map(|lin| find(&view, lin)))).await?)
}

/// Returns the inode of a row, with the extended attributes that fit into one step.
pub fn new_inode(record: &InodeRecord, content: Content) -> NewInode {
    let InodeRecord { kind, mode, uid, gid, size, atime, mtime, ref target, ref xattrs, .. } = *record;
    NewInode {
        uid,
        gid,
        atime: Some(atime),
        mtime: Some(mtime),
        target: if kind == FileKind::Symlink { target.clone() } else { bytes::Bytes::new() },
        xattrs: xattrs.iter().take(XATTRS_PER_STEP).cloned().collect(),
        content: record.device().map_or(content, Content::Device),
        size,
        ..NewInode::new(kind, mode)
    }
}

fn rejected(error: &types::OperationError) -> PathFailure {
    let reason = match error {
        types::OperationError::IsDirectory { .. } => {
            Text::from("a directory has this name now").remedy(Remedy::remove_directory())
        }
        error if error.kind() == ErrorKind::NotFound => {
            text!("{}: its directory may have been deleted", error.explain().text).remedy(Remedy::restore_path())
        }
        error => error.explain(),
    };
    PathFailure::Rejected(error.kind(), reason)
}

/// Returns the key that places the block at `offset` of a file of `size` bytes in the directory `parent`.
pub fn placement(lin: Lin, parent: Option<Lin>, size: u64, offset: u64) -> PlacementKey {
    match parent {
        Some(parent) if size < SMALL_FILE_LENGTH => PlacementKey::of_directory(parent),
        Some(parent) => PlacementKey::of_file(lin, offset).owned_by(parent),
        None => PlacementKey::of_file(lin, offset),
    }
}
