//! Opening a window's files before their data arrives, and finishing them afterwards.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use repo::InodeRecord;
use types::{ErrorKind, FileKind};

use super::Restore;
use crate::plan::{Extent, Part, PlannedFile, Window, metadata};
use crate::report::PathFailure;
use crate::target::Partial;
use crate::{Found, LocalFile, LocalTarget, NewFile, RelativePath, Result, TargetError, Warnings};

/// What has become of one file.
type Outcome = Result<Warnings, PathFailure>;

/// A file that is being restored.
pub struct OpenFile {
    plan: Arc<PlannedFile>,
    /// The existing file at the path, whose content may be reusable.
    old: Option<LocalFile>,
    /// The replacement; `None` while the existing file still matches.
    new: Option<NewFile>,
    /// Where the replacement of a large file is written.
    partial: Option<Box<Partial>>,
    /// Whether the replacement has data from an earlier restore.
    is_resumed: bool,
    /// Offset up to which the existing file has been compared, in bytes.
    position: u64,
    /// The first reason why the file cannot be restored.
    failure: Arc<OnceLock<PathFailure>>,
}

/// A window that is ready for its data.
#[derive(Default)]
pub struct OpenWindow {
    /// The extents to fetch.
    pub parts: Vec<Part>,
    /// Where the data of each part goes.
    pub sinks: Vec<Sink>,
    /// The files to finish once this window and all earlier ones are filled.
    pub files: Vec<OpenFile>,
    /// The large file that continues in the next window.
    pub continued: Option<Continued>,
}

/// A partial file, and the offset up to which it is complete once a window and all earlier ones are filled.
pub struct Continued {
    partial: Box<Partial>,
    sink: Sink,
    end: u64,
}

impl Continued {
    fn of(file: &OpenFile, part: &Part) -> Option<Self> {
        let (offset, extent) = part.extents.last()?;
        Some(Self { partial: file.partial.clone()?, sink: file.sink(), end: offset + u64::from(extent.length) })
    }

    /// Saves the progress for a later restore.
    pub fn record(self) -> Result<()> {
        if let (None, Some(file)) = (self.sink.failure.get(), &self.sink.handle)
            && let Err(error) = self.partial.record(file, self.end)
        {
            self.sink.fail(failure_of(&self.sink.plan.paths, error)?);
        }
        Ok(())
    }
}

/// The destination of a part's data.
pub struct Sink {
    plan: Arc<PlannedFile>,
    /// `None` for a [single](Part::is_single) part, whose file is created only when its data arrives.
    handle: Option<Arc<LocalFile>>,
    failure: Arc<OnceLock<PathFailure>>,
}

impl Sink {
    pub fn fail(&self, failure: PathFailure) {
        self.failure.get_or_init(|| failure);
    }
}

impl OpenFile {
    fn unopened(plan: &Arc<PlannedFile>) -> Self {
        let plan = Arc::clone(plan);
        Self { plan, old: None, new: None, partial: None, is_resumed: false, position: 0, failure: Arc::default() }
    }

    fn sink(&self) -> Sink {
        let handle = self.new.as_ref().map(NewFile::file);
        Sink { plan: Arc::clone(&self.plan), handle, failure: Arc::clone(&self.failure) }
    }

    fn fail(&self, failure: PathFailure) {
        self.failure.get_or_init(|| failure);
    }

    fn has_failed(&self) -> bool {
        self.failure.get().is_some()
    }

    /// Starts a replacement file and copies the already verified prefix of `old` into it.
    fn rewrite(&mut self, target: &LocalTarget, old: Option<&LocalFile>) -> Result<(), TargetError> {
        let (None, Some(path)) = (&self.new, self.plan.paths.first()) else { return Ok(()) };
        let partial = self.partial.as_ref().and_then(|partial| partial.create(target));
        let new = partial.map_or_else(|| target.new_file(path), Ok)?;
        new.set_length(self.plan.size)?;
        if let Some(old) = old {
            old.copy_to(&new, self.position)?;
        }
        self.new = Some(new);
        Ok(())
    }
}

impl Restore {
    /// Restores everything that needs no data and prepares the rest. `carried` is the file that continues from the
    /// previous window; the one that continues into the next is returned.
    pub fn open_window(&self, window: Window, mut carried: Option<OpenFile>) -> Result<(OpenWindow, Option<OpenFile>)> {
        for path in &window.unreadable {
            self.report.lock().fail(path, PathFailure::Unreadable);
        }
        for (path, reason) in &window.failures {
            self.report.lock().fail(path, PathFailure::tables(reason));
        }
        for (paths, inode) in window.others {
            self.create_and_link(&paths, inode)?;
        }
        let mut opened = OpenWindow::default();
        for mut part in window.parts {
            let is_deferred = part.is_single() && !part.extents.is_empty();
            let mut file = match carried.take() {
                Some(file) => file,
                None if is_deferred && self.target.was_empty() => OpenFile::unopened(&part.file),
                None => self.open_file(&part.file, is_deferred)?,
            };
            if let Err(error) = self.prepare(&mut file, &mut part) {
                file.fail(failure_of(&file.plan.paths, error)?);
            }
            if file.has_failed() {
                part.extents.clear();
            }
            if part.is_single() && part.extents.is_empty() {
                self.finish_file(file)?;
                continue;
            }
            if is_deferred {
                // Nothing of the existing file is reusable, so release the descriptors.
                (file.old, file.new) = (None, None);
            }
            opened.sinks.push(file.sink());
            if part.is_last {
                opened.files.push(file);
            } else {
                opened.continued = Continued::of(&file, &part);
                carried = Some(file);
            }
            opened.parts.push(part);
        }
        Ok((opened, carried))
    }

    /// Writes one extent. For a single part this creates and finishes the file too.
    pub fn write_extent(&self, sink: &Sink, bytes: &[u8], offset: u64) -> Result<()> {
        let (None, Some(path)) = (sink.failure.get(), sink.plan.paths.first()) else { return Ok(()) };
        let written = match &sink.handle {
            Some(handle) => handle.write_at(bytes, offset).map(|()| None),
            None => self.target.with_ancestors(path, || self.target.new_file(path)).and_then(|new| {
                if offset + (bytes.len() as u64) < sink.plan.size {
                    new.set_length(sink.plan.size)?;
                }
                new.write_at(bytes, offset).map(|()| Some(new))
            }),
        };
        match written {
            Ok(new) => {
                self.progress.bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
                self.report.lock().restored.bytes += bytes.len() as u64;
                if new.is_some() {
                    self.finish_file(OpenFile { new, ..OpenFile::unopened(&sink.plan) })?;
                }
            }
            Err(error) => sink.fail(failure_of(&sink.plan.paths, error)?),
        }
        Ok(())
    }

    /// Creates a file that has no data at its first path and hard-links the others.
    fn create_and_link(&self, paths: &[RelativePath], inode: InodeRecord) -> Result<()> {
        let Some(first) = paths.first() else { return Ok(()) };
        let target = inode.target.clone();
        let device = inode.device().unwrap_or_default();
        let metadata = metadata(inode);
        let create = || match metadata.kind {
            FileKind::Symlink => self.target.create_symlink(first, &target, &metadata),
            _ => self.target.create_special(first, device, &metadata),
        };
        self.link_others(paths, metadata.kind, outcome(paths, self.target.with_ancestors(first, create))?)
    }

    /// Counts a file that was created at the first of `paths`, and hard-links the others to it. If it could not be
    /// created, reports the failure for all of them.
    fn link_others(&self, paths: &[RelativePath], kind: FileKind, created: Outcome) -> Result<()> {
        let Some((first, others)) = paths.split_first() else { return Ok(()) };
        self.progress.files.fetch_add(1, Ordering::Relaxed);
        match created {
            Ok(warnings) => self.record_inode(kind, warnings),
            Err(failure) => {
                paths.iter().for_each(|path| self.report.lock().fail(path, failure.clone()));
                return Ok(());
            }
        }
        for path in others {
            match self.target.with_ancestors(path, || self.target.link(first, path)) {
                Ok(()) => self.report.lock().restored.hard_links += 1,
                Err(error) => self.record_failure(path, error)?,
            }
        }
        Ok(())
    }

    fn open_file(&self, plan: &Arc<PlannedFile>, is_deferred: bool) -> Result<OpenFile> {
        let mut file = OpenFile::unopened(plan);
        let path = file.plan.paths.first().cloned().unwrap_or_default();
        if let Err(error) = self.target.with_ancestors(&path, || self.begin(&mut file, is_deferred)) {
            file.fail(failure_of(&plan.paths, error)?);
        }
        Ok(file)
    }

    /// Inspects the existing file, and starts a replacement unless it may be kept.
    fn begin(&self, file: &mut OpenFile, is_deferred: bool) -> Result<(), TargetError> {
        let Some(path) = file.plan.paths.first() else { return Ok(()) };
        file.partial =
            Partial::of(&self.backup, self.naming_keys.as_ref(), &file.plan).filter(|_| !is_deferred).map(Box::new);
        if let Some(partial) = &mut file.partial
            && let Some(new) = partial.open(&self.target)
        {
            partial.claim(&new)?;
            (file.new, file.is_resumed) = (Some(new), true);
        }
        match self.target.find_file(path, &file.plan.paths)? {
            Found::Own(old) if old.length()? == file.plan.size => {
                file.old = Some(old);
                return Ok(());
            }
            Found::Own(old) | Found::Foreign(old) => file.old = Some(old),
            Found::Nothing if is_deferred => return Ok(()),
            Found::Nothing => {}
        }
        file.rewrite(&self.target, None)
    }

    /// Validates a part's extents and removes those that the existing file already contains.
    fn prepare(&self, file: &mut OpenFile, part: &mut Part) -> Result<(), TargetError> {
        if file.has_failed() {
            return Ok(());
        }
        let end = |(offset, extent): &Extent| offset.checked_add(extent.length.into());
        let fits = |extent| end(extent).is_some_and(|end| end <= file.plan.size);
        if !part.extents.iter().all(fits) {
            file.fail(PathFailure::tables("an extent ends past the end of the file"));
            return Ok(());
        }
        if !part.extents.iter().all(|(_, extent)| extent.location.is_within_limits()) {
            file.fail(PathFailure::tables("a block is larger than the format allows"));
            return Ok(());
        }
        self.resume(file, part)?;
        let Some(old) = file.old.take() else { return Ok(()) };
        part.extents = self.compare(file, part, &old)?;
        // Release the descriptor once the old file is fully compared, unless the file is being kept.
        file.old = (!part.is_last || file.new.is_none()).then_some(old);
        Ok(())
    }

    /// Removes the extents that an earlier restore has written. That may have been of another version, so holes are cleared.
    fn resume(&self, file: &mut OpenFile, part: &mut Part) -> Result<(), TargetError> {
        let (true, Some(partial), Some(new)) = (file.is_resumed, &file.partial, &file.new) else { return Ok(()) };
        for (offset, extent) in std::mem::take(&mut part.extents) {
            new.clear(file.position..offset)?;
            file.position = file.position.max(offset + u64::from(extent.length));
            if partial.contains(new, offset, &extent, self.backup.keys()) {
                self.count_kept(extent.length);
            } else {
                part.extents.push((offset, extent));
            }
        }
        if part.is_last { new.clear(file.position..file.plan.size) } else { Ok(()) }
    }

    fn count_kept(&self, length: u32) {
        self.report.lock().bytes_kept += u64::from(length);
        self.progress.bytes.fetch_add(length.into(), Ordering::Relaxed);
    }

    /// Compares the existing file with a part, starting a replacement at the first difference. Returns the extents to
    /// fetch.
    fn compare(&self, file: &mut OpenFile, part: &mut Part, old: &LocalFile) -> Result<Vec<Extent>, TargetError> {
        let mut to_fetch = Vec::with_capacity(part.extents.len());
        for (offset, extent) in part.extents.drain(..) {
            if file.new.is_none() && !old.is_zero(file.position..offset)? {
                file.rewrite(&self.target, Some(old))?;
            }
            file.position = file.position.max(offset);
            if let Some(bytes) = old.read_block(offset, &extent, self.backup.keys())? {
                if let Some(new) = &file.new {
                    new.write_at(&bytes, offset)?;
                }
                self.count_kept(extent.length);
            } else {
                file.rewrite(&self.target, Some(old))?;
                to_fetch.push((offset, extent));
            }
            file.position = file.position.max(offset + u64::from(extent.length));
        }
        if part.is_last && file.new.is_none() && !old.is_zero(file.position..file.plan.size)? {
            file.rewrite(&self.target, Some(old))?;
        }
        Ok(to_fetch)
    }

    /// Applies a complete file's metadata and links it into place, or reports its failure.
    pub fn finish_file(&self, file: OpenFile) -> Result<()> {
        let OpenFile { plan, old, new, partial, failure, .. } = file;
        let is_kept = new.is_none();
        let finished = match (failure.get().cloned(), new, old) {
            (Some(failure), new, _) => {
                // What has been downloaded is needed again once the rest is thawed.
                let is_useful =
                    |new: &NewFile| failure == PathFailure::Archived && matches!(new.is_zero(0..plan.size), Ok(false));
                new.into_iter().filter(|new| !is_useful(new)).for_each(NewFile::discard);
                Err(failure)
            }
            (None, Some(new), _) => {
                let without_trailer = partial.map_or(Ok(()), |_| new.set_length(plan.size));
                outcome(&plan.paths, without_trailer.and_then(|()| self.target.finish_file(new, &plan.metadata)))?
            }
            (None, None, Some(old)) => outcome(&plan.paths, old.finish(&plan.metadata))?,
            // A single part, finished when it was written.
            (None, None, None) => return Ok(()),
        };
        if is_kept && finished.is_ok() {
            self.report.lock().files_kept += 1;
        }
        self.link_others(&plan.paths, FileKind::File, finished)
    }
}

/// Separates the failure of one file (inner error) from one that aborts the restore (outer error).
fn outcome(paths: &[RelativePath], result: Result<Warnings, TargetError>) -> Result<Outcome> {
    result.map(Ok).or_else(|error| failure_of(paths, error).map(Err))
}

fn failure_of(paths: &[RelativePath], error: TargetError) -> Result<PathFailure> {
    Ok(PathFailure::target(&paths.first().cloned().unwrap_or_default(), &abort_if_full(error)?))
}

/// Aborts the restore if the disk is full. Any other error affects only one file.
pub fn abort_if_full(error: TargetError) -> Result<TargetError> {
    if error.kind() == ErrorKind::NoSpace { Err(error.into()) } else { Ok(error) }
}
