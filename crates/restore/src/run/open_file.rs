//! Files of a window: opened before their content comes, finished after it.

use std::sync::{Arc, OnceLock};

use types::ErrorKind;

use super::Restore;
use crate::plan::{Part, PlannedFile, PlannedSpecial, PlannedSymlink, Window};
use crate::report::{Failure, Report};
use crate::{Found, LocalFile, LocalTarget, NewFile, RelativePath, RestoreError, TargetError, Warnings};

/// A file that is being restored.
pub(super) struct OpenFile {
    plan: Arc<PlannedFile>,
    /// What was there and may hold some of the content.
    old: Option<LocalFile>,
    /// What takes its place; `None` as long as what was there may stay.
    new: Option<NewFile>,
    /// Up to where content and holes are accounted for, in bytes.
    position: u64,
    /// The first reason why the file cannot be restored.
    failure: Arc<OnceLock<Failure>>,
}

/// A window that is ready for its data.
#[derive(Default)]
pub(super) struct OpenWindow {
    /// The extents to fetch.
    pub(super) parts: Vec<Part>,
    /// Where the data of each part goes.
    pub(super) sinks: Vec<Sink>,
    /// The files to finish once this window and all earlier ones are filled.
    pub(super) files: Vec<OpenFile>,
}

/// The destination of a part's data.
pub(super) struct Sink {
    plan: Arc<PlannedFile>,
    /// `None` for a [single](Part::is_single) part, whose file is created only when its data arrives.
    handle: Option<Arc<LocalFile>>,
    failure: Arc<OnceLock<Failure>>,
}

impl Sink {
    pub(super) fn fail(&self, failure: Failure) {
        self.failure.get_or_init(|| failure);
    }
}

impl OpenFile {
    fn unopened(plan: &Arc<PlannedFile>) -> Self {
        Self { plan: Arc::clone(plan), old: None, new: None, position: 0, failure: Arc::default() }
    }

    fn sink(&self) -> Sink {
        let handle = self.new.as_ref().map(NewFile::file);
        Sink { plan: Arc::clone(&self.plan), handle, failure: Arc::clone(&self.failure) }
    }

    fn fail(&self, failure: Failure) {
        self.failure.get_or_init(|| failure);
    }

    fn has_failed(&self) -> bool {
        self.failure.get().is_some()
    }

    /// Begins a file in place of the one that was there, with what of that one is right so far.
    fn rewrite(&mut self, target: &LocalTarget, old: Option<&LocalFile>) -> Result<(), TargetError> {
        let (None, Some(path)) = (&self.new, self.plan.paths.first()) else { return Ok(()) };
        let new = target.new_file(path)?;
        new.set_length(self.plan.size)?;
        if let Some(old) = old {
            old.copy_to(&new, self.position)?;
        }
        self.new = Some(new);
        Ok(())
    }
}

impl Restore {
    /// Restores everything that needs no data and prepares the rest. `carried` is the file that continues from the previous
    /// window; the one that continues into the next is returned.
    pub(super) fn open_window(
        &self,
        window: Window,
        mut carried: Option<OpenFile>,
    ) -> Result<(OpenWindow, Option<OpenFile>), RestoreError> {
        for path in &window.unreadable {
            self.report().skip_unreadable(path);
        }
        for (path, what) in &window.failures {
            self.report().fail(path, Failure::tables(what));
        }
        for symlink in &window.symlinks {
            self.make_symlink(symlink)?;
        }
        for special in &window.specials {
            self.make_special(special)?;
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
                file.fail(failure_of(&file.plan, error)?);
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
                carried = Some(file);
            }
            opened.parts.push(part);
        }
        Ok((opened, carried))
    }

    /// Writes one extent. For a single part this creates and finishes the file too.
    pub(super) fn write_extent(&self, sink: &Sink, bytes: &[u8], offset: u64) -> Result<(), RestoreError> {
        let (None, Some(path)) = (sink.failure.get(), sink.plan.paths.first()) else { return Ok(()) };
        let written = match &sink.handle {
            Some(handle) => handle.write_at(bytes, offset).map(|()| None),
            None => self.within_ancestors(path, || self.target.new_file(path)).and_then(|new| {
                if offset + (bytes.len() as u64) < sink.plan.size {
                    new.set_length(sink.plan.size)?;
                }
                new.write_at(bytes, offset).map(|()| Some(new))
            }),
        };
        match written {
            Ok(new) => {
                self.progress.add_bytes(bytes.len() as u64);
                self.report().bytes_written += bytes.len() as u64;
                if new.is_some() {
                    self.finish_file(OpenFile { new, ..OpenFile::unopened(&sink.plan) })?;
                }
            }
            Err(error) => sink.fail(failure_of(&sink.plan, error)?),
        }
        Ok(())
    }

    fn make_symlink(&self, symlink: &PlannedSymlink) -> Result<(), RestoreError> {
        let PlannedSymlink { paths, metadata, target } = symlink;
        self.make_at_once(paths, |path| self.target.make_symlink(path, target, metadata), |report| report.symlinks += 1)
    }

    fn make_special(&self, special: &PlannedSpecial) -> Result<(), RestoreError> {
        let PlannedSpecial { paths, metadata, device } = special;
        self.make_at_once(
            paths,
            |path| self.target.make_special(path, *device, metadata),
            |report| report.specials += 1,
        )
    }

    /// Makes a file that is whole at once under its first name, and links the others to it.
    fn make_at_once(
        &self,
        paths: &[RelativePath],
        make: impl Fn(&RelativePath) -> Result<Warnings, TargetError>,
        count: impl FnOnce(&mut Report),
    ) -> Result<(), RestoreError> {
        let Some((first, others)) = paths.split_first() else { return Ok(()) };
        self.progress.add_file();
        match self.within_ancestors(first, || make(first)) {
            Ok(warnings) => {
                let mut report = self.report();
                count(&mut report);
                report.warnings.add(warnings);
            }
            Err(error) => {
                let failure = Failure::target(first, &stop_if_full(error)?);
                paths.iter().for_each(|path| self.report().fail(path, failure.clone()));
                return Ok(());
            }
        }
        others.iter().try_for_each(|path| self.link(first, path))
    }

    fn link(&self, first: &RelativePath, path: &RelativePath) -> Result<(), RestoreError> {
        match self.within_ancestors(path, || self.target.link(first, path)) {
            Ok(()) => self.report().links += 1,
            Err(error) => self.note(path, error)?,
        }
        Ok(())
    }

    fn open_file(&self, plan: &Arc<PlannedFile>, is_deferred: bool) -> Result<OpenFile, RestoreError> {
        let mut file = OpenFile::unopened(plan);
        let path = file.plan.paths.first().cloned().unwrap_or_default();
        if let Err(error) = self.within_ancestors(&path, || self.begin(&mut file, is_deferred)) {
            file.fail(failure_of(plan, error)?);
        }
        Ok(file)
    }

    /// Looks at what is there; begins a new file unless that may stay.
    fn begin(&self, file: &mut OpenFile, is_deferred: bool) -> Result<(), TargetError> {
        let Some(path) = file.plan.paths.first() else { return Ok(()) };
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

    /// Checks the extents of a part; takes out those that what was there has, too.
    fn prepare(&self, file: &mut OpenFile, part: &mut Part) -> Result<(), TargetError> {
        if file.has_failed() {
            return Ok(());
        }
        let end = |offset: u64, length: u32| offset.checked_add(u64::from(length));
        let fits = |(offset, extent): &(u64, repo::ExtentRecord)| {
            end(*offset, extent.length).is_some_and(|end| end <= file.plan.size)
        };
        if !part.extents.iter().all(fits) {
            file.fail(Failure::tables("one of its extents lies beyond its end"));
            return Ok(());
        }
        if !part.extents.iter().all(|(_, extent)| extent.location.is_within_limits()) {
            file.fail(Failure::tables("one of its blocks is longer than the format allows"));
            return Ok(());
        }
        let Some(old) = file.old.take() else { return Ok(()) };
        let wanted = self.compare(file, part, &old)?;
        part.extents = wanted;
        // It is of no more use once all of it was compared, unless it stays; fewer files are open without it.
        file.old = (!part.is_last || file.new.is_none()).then_some(old);
        Ok(())
    }

    /// Compares what was there with a part, and begins a new file at the first difference. Gives what is to be brought.
    fn compare(
        &self,
        file: &mut OpenFile,
        part: &mut Part,
        old: &LocalFile,
    ) -> Result<Vec<(u64, repo::ExtentRecord)>, TargetError> {
        let mut wanted = Vec::with_capacity(part.extents.len());
        for (offset, extent) in part.extents.drain(..) {
            if file.new.is_none() && !old.is_zero(file.position..offset)? {
                file.rewrite(&self.target, Some(old))?;
            }
            file.position = file.position.max(offset);
            if let Some(bytes) = self.in_place(old, offset, &extent)? {
                if let Some(new) = &file.new {
                    new.write_at(&bytes, offset)?;
                }
                self.report().bytes_kept += u64::from(extent.length);
                self.progress.add_bytes(u64::from(extent.length));
            } else {
                file.rewrite(&self.target, Some(old))?;
                wanted.push((offset, extent));
            }
            file.position = file.position.max(offset + u64::from(extent.length));
        }
        if part.is_last && file.new.is_none() && !old.is_zero(file.position..file.plan.size)? {
            file.rewrite(&self.target, Some(old))?;
        }
        Ok(wanted)
    }

    /// The bytes of an extent, if what was there has them. Only whole blocks can be told by their digest.
    fn in_place(
        &self,
        old: &LocalFile,
        offset: u64,
        extent: &repo::ExtentRecord,
    ) -> Result<Option<Vec<u8>>, TargetError> {
        if extent.block_offset != 0 || extent.length != extent.location.plain_length {
            return Ok(None);
        }
        let bytes = old.read_at(offset, extent.length as usize)?;
        Ok((self.keys.keyed(&block::digest(&bytes)) == extent.digest).then_some(bytes))
    }

    /// Gives a complete file its metadata and names, or reports its failure.
    pub(super) fn finish_file(&self, file: OpenFile) -> Result<(), RestoreError> {
        let OpenFile { plan, old, new, failure, .. } = file;
        let Some((first, others)) = plan.paths.split_first() else { return Ok(()) };
        let is_kept = new.is_none();
        let finished = match (failure.get().cloned(), new, old) {
            (Some(failure), ..) => Err(failure),
            (None, Some(new), _) => self.finished(first, self.target.finish_file(new, &plan.metadata))?,
            (None, None, Some(old)) => self.finished(first, old.finish(&plan.metadata))?,
            // A single part, finished when it was written.
            (None, None, None) => return Ok(()),
        };
        self.progress.add_file();
        match finished {
            Ok(warnings) => {
                let mut report = self.report();
                report.files += 1;
                report.files_kept += u64::from(is_kept);
                report.warnings.add(warnings);
            }
            Err(failure) => {
                plan.paths.iter().for_each(|path| self.report().fail(path, failure.clone()));
                return Ok(());
            }
        }
        others.iter().try_for_each(|path| self.link(first, path))
    }

    /// Tells an error that concerns the file from one that ends the restore.
    fn finished<T>(
        &self,
        path: &RelativePath,
        outcome: Result<T, TargetError>,
    ) -> Result<Result<T, Failure>, RestoreError> {
        outcome.map_or_else(
            |error| stop_if_full(error).map(|error| Err(Failure::target(path, &error))),
            |value| Ok(Ok(value)),
        )
    }
}

fn failure_of(plan: &PlannedFile, error: TargetError) -> Result<Failure, RestoreError> {
    Ok(Failure::target(&plan.paths.first().cloned().unwrap_or_default(), &stop_if_full(error)?))
}

/// A full disk ends the restore; all else concerns one file.
fn stop_if_full(error: TargetError) -> Result<TargetError, RestoreError> {
    if error.kind() == ErrorKind::NoSpace { Err(error.into()) } else { Ok(error) }
}
