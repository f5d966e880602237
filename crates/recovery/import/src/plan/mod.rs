//! Divides a backup into work units, in bounded memory.
//!
//! A plan depends only on the backup and on a snapshot, so all nodes compute the same one and need to exchange only
//! unit numbers. Directories come first, parents before children. Files follow in the order of their data,
//! unless an instant recovery leaves that in the repository. Clones come after their [`originals`].
//!
//! The plan of an overwrite also depends on which files cannot be read, and that can change while the job runs. Each file
//! therefore has the same LIN in all plans of such a job.

mod coverage;
mod existing;
mod item;
mod later;
mod newer;
mod originals;
mod walk;

use std::collections::BTreeMap;
use std::ops::Range;

use control::CancelOnDrop;
use repo::Repository;
use repo::sort::SpillDir;
use runtime::{File, FileError, blocking, blocking_future};
use types::problem::Problem;
use types::{ErrorKind, Revision};

use self::coverage::Coverage;
use self::existing::Existing;
pub use self::item::{Data, Item, Versions};
use self::later::Later;
use self::newer::Newer;
pub use self::originals::{Originals, Seen};
use self::walk::Walk;
use crate::in_place::Findings;
use crate::job::{Job, PlanSummary, Scope};
use crate::runner::no_source;
use crate::{ImportError, Restorer, Result, Unreadable};

/// A unit is closed at this many bytes of data and metadata. A larger file is written in parts of this size.
pub const UNIT_BYTES: u64 = 16 << 20;
/// A unit is closed at this many inodes or extents.
pub const UNIT_ROWS: usize = 1024;

/// The work units of one backup, in a temporary file.
pub struct Plan {
    pub summary: PlanSummary,
    /// The last prune before the plan was made. A later one may have moved its data.
    pub pruned: Option<u64>,
    /// Of an overwrite: what it changes.
    pub changes: Option<Findings>,
    /// The estimated size of one replica of its blocks.
    pub stored_bytes: u64,
    /// Whose access widens, or is not given back.
    pub warnings: Vec<Problem>,
    /// The LINs that it leaves unused for files that it keeps.
    pub skipped_lins: u64,
    /// Where the blocks are that several files use.
    pub originals: Originals,
    /// The units that begin a generation of clones.
    pub barriers: Vec<u64>,
    file: File,
    units: Vec<Range<u64>>,
}

impl Plan {
    /// Plans the job's source number `index`.
    pub async fn build(restorer: &Restorer, job: &Job, index: usize, repository: &Repository) -> Result<Self> {
        let context = &restorer.context;
        let (source, restored) = job.sources.get(..=index).and_then(<[_]>::split_last).ok_or_else(no_source)?;
        let backup = repository.at(source.set, source.epoch)?;
        let mut coverage = Vec::new();
        for newer in restored.iter().filter(|newer| !newer.is_skipped) {
            coverage.push(Coverage::new(repository.at(newer.set, newer.epoch)?.info(), newer.definition.clone())?);
        }
        let attempts = job.attempts().map(|attempts| attempts.snapshots.clone()).unwrap_or_default();
        let snapshot = attempts.first().copied().or(restored.last().and_then(|previous| previous.snapshot));
        let undo = job.scope.path().and_then(|restore| restore.undo()).map(|undo| undo.snapshot);
        let unreadable =
            if job.scope.replaces_unreadable() { Some(Box::pin(Unreadable::observed(context)).await?) } else { None };
        let origin = backup.info().origin.filter(|origin| origin.cluster == context.cluster);
        let backed_up = origin.map(|origin| Revision(origin.snapshot.0));
        let view = context.view().await?;
        let dir = restorer.scratch.clone();
        let files = context.files.clone();
        let name = context.seed.uuid().to_string();
        let spare_lins = job.spare_lins(index);
        let job = job.clone();
        let listed = repository.clone();
        let anchor_lin = source.anchor_lin;
        let stop = CancelOnDrop::default();
        let stopped = stop.0.clone();
        // Mostly CPU-bound, with blocking reads of the state in between.
        let planned = blocking_future(move || async move {
            let deleted = |error: namespace::Failure| ImportError::rejected(error.kind(), error.to_string());
            let at = |id| view.at(id).map_err(deleted);
            let snapshot = snapshot.map(at).transpose()?;
            let attempts = attempts.into_iter().map(at).collect::<Result<_>>()?;
            let overwritten = undo.map(at).transpose()?.unwrap_or(view);
            let later = Box::pin(Later::open(&job, &overwritten, &listed, backup.info())).await?;
            let compare = |view| Existing {
                view,
                keys: backup.keys().clone(),
                backed_up,
                unreadable,
                is_kept: job.scope.skips_existing(),
                findings: Findings::default(),
            };
            let existing = Some(overwritten).filter(|_| job.scope.overwrites()).map(compare);
            files.create_dirs(&dir)?;
            let file = files.create(&dir.join(format!("{name}.units")))?;
            files.remove(file.path())?;
            let recreated = BTreeMap::new();
            let newer = snapshot.map(|view| Newer { view, attempts, coverage, spare_lins, anchor_lin, recreated });
            let mut walk = Walk::new(backup, SpillDir::new(&files, &dir.join(name)), UnitWriter::new(file, job.scope));
            walk.newer = newer;
            walk.existing = existing;
            walk.later = later;
            let cancelled = || Err(ImportError::rejected(ErrorKind::Unavailable, "planning was cancelled"));
            stopped.unless_cancelled(Box::pin(walk.run())).await.unwrap_or_else(cancelled)
        });
        Ok(Self { pruned: repository.manifest().pruned, ..planned.await? })
    }

    pub async fn read(&self, unit: u64) -> Result<Vec<Item>> {
        let corrupt = move || ImportError::rejected(ErrorKind::Internal, format!("work unit {unit} is unreadable"));
        let range = usize::try_from(unit).ok().and_then(|unit| self.units.get(unit)).cloned().ok_or_else(corrupt)?;
        let file = self.file.clone();
        let length = usize::try_from(range.end - range.start).map_err(|_| corrupt())?;
        blocking(move || postcard::from_bytes(&file.read_exact_at(range.start, length)?).map_err(|_| corrupt())).await
    }
}

/// Splits a path into its non-empty components.
pub fn components(path: &[u8]) -> Vec<&[u8]> {
    types::path_components(path).filter(|component| *component != b".").collect()
}

/// Groups items into units. Its methods perform blocking I/O.
struct UnitWriter {
    plan: Plan,
    scope: Scope,
    hasher: blake3::Hasher,
    items: Vec<Item>,
    bytes: u64,
    rows: usize,
}

impl UnitWriter {
    fn new(file: File, scope: Scope) -> Self {
        let summary = PlanSummary::default();
        let units = Vec::new();
        let plan = Plan {
            summary,
            pruned: None,
            changes: None,
            warnings: Vec::new(),
            skipped_lins: 0,
            stored_bytes: 0,
            originals: Originals::default(),
            barriers: Vec::new(),
            file,
            units,
        };
        Self { plan, scope, hasher: blake3::Hasher::new(), items: Vec::new(), bytes: 0, rows: 0 }
    }

    fn push(&mut self, item: Item) -> Result<(), FileError> {
        let is_large = matches!(item.data, Data::Large(_));
        if is_large {
            self.close_unit()?;
        }
        self.plan.summary.counts.add(item.counts());
        self.plan.stored_bytes = self.plan.stored_bytes.saturating_add(item.stored_bytes);
        self.hasher.update(&item.lin.0.to_be_bytes());
        self.bytes += item.memory_size() as u64 + item.download_length(&self.scope);
        self.rows += item.extents().len().max(1);
        self.items.push(item);
        if is_large || self.bytes >= UNIT_BYTES || self.rows >= UNIT_ROWS { self.close_unit() } else { Ok(()) }
    }

    fn close_unit(&mut self) -> Result<(), FileError> {
        if self.items.is_empty() { Ok(()) } else { self.write_unit() }
    }

    fn write_unit(&mut self) -> Result<(), FileError> {
        let encoded = postcard::to_stdvec(&std::mem::take(&mut self.items)).expect("plain data always serializes");
        let start = self.plan.units.last().map_or(0, |last| last.end);
        self.plan.file.write_all_at(start, &encoded)?;
        self.plan.units.push(start..start + encoded.len() as u64);
        self.plan.summary.units += 1;
        // No item has this LIN.
        self.hasher.update(&Item::DESTINATION.0.to_be_bytes());
        (self.bytes, self.rows) = (0, 0);
        Ok(())
    }

    /// Marks the units so far as those that create directories.
    fn end_directories(&mut self) -> Result<(), FileError> {
        self.close_unit()?;
        self.plan.summary.serial_units = self.plan.summary.units;
        Ok(())
    }

    /// Makes the following units wait for all earlier ones.
    fn add_barrier(&mut self) -> Result<(), FileError> {
        self.close_unit()?;
        self.plan.barriers.push(self.plan.summary.units);
        Ok(())
    }

    fn finish(mut self, is_exact: bool) -> Result<Plan, FileError> {
        // A stage ends with its last unit, so it needs one.
        if !self.items.is_empty() || self.plan.units.is_empty() {
            self.write_unit()?;
        }
        (self.plan.summary.fingerprint, self.plan.summary.is_exact) = (*self.hasher.finalize().as_bytes(), is_exact);
        Ok(self.plan)
    }
}
