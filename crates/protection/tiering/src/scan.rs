//! Lists the blocks of a tree in batches.
//!
//! Each batch is read from a new view, because a scan can take hours. A file that is renamed meanwhile may be missed.

use std::collections::VecDeque;

use control::{State, optional};
use namespace::View;
use types::{BlockLocation, Extent, FileExtent, FileKind, Lin, Name, SetDefinition, SnapshotId, Timestamp};

use crate::Result;

/// Directory entries or extents read per page. A batch has fewer than twice as many blocks.
const PAGE: usize = 256;
/// A batch is closed after this many pages, or at this many bytes of blocks.
const BATCH_PAGES: usize = 1024;
const BATCH_BYTES: u64 = 64 << 20;

/// An extent of a file, and where its block is.
#[derive(Clone, Debug)]
pub struct LocatedExtent {
    pub lin: Lin,
    pub extent: Extent,
    pub location: BlockLocation,
}

impl LocatedExtent {
    pub const fn is_tiered(&self) -> bool {
        self.location.pg().is_none()
    }

    /// Returns the uncompressed length of the block, in bytes.
    pub fn length(&self) -> u64 {
        self.extent.block_length.into()
    }
}

/// What one step of a [`Scan`] finds.
pub type Batch = Vec<LocatedExtent>;

/// Conditions on the files of a scan.
#[derive(Clone, Debug)]
pub struct Filter {
    /// The backup set that they must be in.
    pub definition: SetDefinition,
    /// They must not have changed after this time.
    pub changed_by: Option<Timestamp>,
}

/// The position of a scan.
#[derive(Debug, Default)]
pub struct Scan {
    snapshot: Option<SnapshotId>,
    filter: Option<Filter>,
    /// Inodes of unknown kind that are yet to be visited.
    roots: Vec<Lin>,
    /// Directories, each with the last name that was listed.
    directories: Vec<(Lin, Option<Name>)>,
    /// Files, each with the offset to continue at.
    files: VecDeque<(Lin, u64)>,
}

impl Scan {
    /// Starts at files or directories, in the head or in a snapshot. Files are visited in the given order.
    pub fn new(mut roots: Vec<Lin>, snapshot: Option<SnapshotId>) -> Self {
        roots.reverse();
        Self { snapshot, roots, ..Self::default() }
    }

    pub fn filtered(self, filter: Filter) -> Self {
        Self { filter: Some(filter), ..self }
    }

    /// Returns the next batch, which may be empty, or `None` at the end. An error ends the scan.
    pub async fn next(&mut self, state: &dyn State) -> Result<Option<Batch>> {
        if self.is_finished() {
            return Ok(None);
        }
        let mut scan = std::mem::take(self);
        let (batch, rest) = state.read(move |view| scan.batch(&view).map(|batch| (batch, scan))).await?;
        *self = rest;
        Ok(Some(batch))
    }

    pub fn is_finished(&self) -> bool {
        self.roots.is_empty() && self.directories.is_empty() && self.files.is_empty()
    }

    /// Reads the next batch from a view of the head. Blocks.
    pub fn batch(&mut self, head: &View) -> Result<Batch> {
        let view = self.snapshot.map_or_else(|| Ok(head.clone()), |snapshot| head.at_covered(snapshot))?;
        let mut batch = Vec::new();
        for _ in 0..BATCH_PAGES {
            if batch.len() >= PAGE || batch.iter().map(LocatedExtent::length).sum::<u64>() >= BATCH_BYTES {
                break;
            }
            if let Some((lin, offset)) = self.files.pop_front() {
                self.list_extents(&view, lin, offset, &mut batch)?;
            } else if let Some((directory, after)) = self.directories.pop() {
                self.list_directory(&view, directory, after.as_ref())?;
            } else if !self.roots.is_empty() {
                self.list_roots(&view)?;
            } else {
                break;
            }
        }
        Ok(batch)
    }

    fn list_extents(&mut self, view: &View, lin: Lin, from: u64, batch: &mut Batch) -> Result<()> {
        let Some(page) = optional(view.list_extents(lin, from, PAGE))? else { return Ok(()) };
        let mut next = page.next;
        let mut bytes = 0;
        for extent in page.extents {
            let FileExtent::Block(extent) = extent else { continue };
            if bytes >= BATCH_BYTES {
                next = Some(extent.offset);
                break;
            }
            bytes += u64::from(extent.block_length);
            let location = view.block_location(extent.block)?.filter(|location| *location != BlockLocation::Lost);
            batch.extend(location.map(|location| LocatedExtent { lin, extent, location }));
        }
        if let Some(next) = next {
            self.files.push_front((lin, next));
        }
        Ok(())
    }

    fn list_roots(&mut self, view: &View) -> Result<()> {
        let mut inodes = Vec::new();
        for lin in self.roots.drain(self.roots.len().saturating_sub(PAGE)..).rev() {
            inodes.extend(optional(view.attributes(lin))?.map(|attributes| (lin, attributes.kind)));
        }
        self.visit(view, inodes)
    }

    fn list_directory(&mut self, view: &View, directory: Lin, after: Option<&Name>) -> Result<()> {
        let entries = optional(view.read_directory(directory, after, PAGE))?.unwrap_or_default();
        if let Some(last) = entries.last().filter(|_| entries.len() == PAGE) {
            self.directories.push((directory, Some(last.name.clone())));
        }
        self.visit(view, entries.iter().map(|entry| (entry.lin, entry.kind)).collect())
    }

    fn visit(&mut self, view: &View, inodes: Vec<(Lin, FileKind)>) -> Result<()> {
        let mut files = Vec::new();
        for (lin, kind) in inodes {
            match kind {
                FileKind::Directory => self.directories.push((lin, None)),
                FileKind::File => files.push(lin),
                _ => {}
            }
        }
        if let Some(filter) = &self.filter {
            files = filter.apply(view, files)?;
        }
        self.files.extend(files.into_iter().map(|lin| (lin, 0)));
        Ok(())
    }
}

impl Filter {
    fn apply(&self, view: &View, files: Vec<Lin>) -> Result<Vec<Lin>> {
        let mut unchanged = Vec::new();
        for lin in files {
            let ctime = view.attributes(lin)?.ctime;
            unchanged.extend(self.changed_by.is_none_or(|time| ctime <= time).then_some(lin));
        }
        let failed =
            |error: backup::PlanError| wire::Failure::new(error.kind(), wire::ErrorCode::Tiering, error.to_string());
        Ok(backup::members(view, &self.definition, unchanged).map_err(failed)?)
    }
}
