//! Prune: mark and sweep (docs/protocols/protection-repository.md#mark-and-sweep).
//!
//! 1. [`mark`] finds the blocks that retained backups use, adds other [`roots`], and sees how much of each object they fill.
//! 2. [`repack`] uploads the live blocks of mostly dead and of small objects again. Healing is the same step for damaged objects.
//! 3. [`rewrite`] writes tables with only the rows of retained backups, and the blocks' new locations.
//! 4. The caller commits the new manifest as a prune commit.
//! 5. After a grace period, [`sweep`] deletes what neither that commit nor any of the later [`commits`] references.
//!
//! Backups may run during steps 1 and 2, which only add copies of blocks. The caller then stops them, and repeats step 1 with the
//! [`Replacement`]s that it has. A crash before step 4 leaves only unreferenced objects, which the next prune uses or deletes.
//! Sorts spill to disk; memory grows only by about 150 bytes per object.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is deleted")]

mod commits;
mod deleter;
mod mark;
mod repack;
mod rewrite;
mod roots;
mod sweep;

pub use repack::{Batch, Batches, LocalBlock, LocalBlocks, Replacement, SecondRecipient};
pub use roots::Roots;
pub use sweep::{SweepOptions, SweepReport};

use std::collections::{BTreeMap, BTreeSet};

use self::mark::Marked;
use crate::repository::backup::RunSet;
use crate::sort::{SpillDir, Workspace};
use crate::tables::history::{Timeline, Versions};
use crate::tables::rows::Version;
use crate::{
    CoalesceContext, Manifest, ObjectNumber, ObjectOptions, Result, RunOptions, RunReference, SlotKey, Table, Writer,
};

/// Options for [`Prune`].
#[derive(Clone, Debug)]
pub struct PruneOptions {
    /// Objects are repacked until unused space is at most this percentage of the live data; `None` repacks nothing.
    pub unused_percent_max: Option<u64>,
    /// The most bytes that are uploaded to repack intact objects.
    pub repack_bytes_max: u64,
    /// Lost or corrupt objects, whose blocks are uploaded again in any case.
    pub damaged: BTreeSet<ObjectNumber>,
    /// What has been repacked already. Each must have been written after the last prune commit, or a sweep may delete it.
    pub replacements: Vec<Replacement>,
    /// Who else can decrypt some of the objects.
    pub second: Option<SecondRecipient>,
    /// Sizes of the new objects.
    pub objects: ObjectOptions,
    /// Sizes of the new runs.
    pub runs: RunOptions,
    /// Memory limit per sort, in bytes. Up to four are in use at once.
    pub memory: usize,
}

impl Default for PruneOptions {
    fn default() -> Self {
        Self {
            unused_percent_max: Some(10),
            repack_bytes_max: u64::MAX,
            damaged: BTreeSet::new(),
            replacements: Vec::new(),
            second: None,
            objects: ObjectOptions::default(),
            runs: RunOptions::default(),
            memory: 32 << 20,
        }
    }
}

impl PruneOptions {
    /// The fewest small objects that are merged.
    pub const MERGED_MIN: usize = 8;

    /// Returns whether an object of `size` bytes should be merged with others: by default, if it has less than 4 MiB.
    pub const fn is_small(&self, size: u64) -> bool {
        size < self.objects.capacity as u64 / 16
    }
}

/// A number of objects and their total size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    /// Objects.
    pub objects: u64,
    /// Bytes.
    pub bytes: u64,
}

impl std::ops::AddAssign for Amount {
    fn add_assign(&mut self, other: Self) {
        self.objects += other.objects;
        self.bytes += other.bytes;
    }
}

impl Amount {
    const fn add(&mut self, bytes: u64) {
        self.objects += 1;
        self.bytes += bytes;
    }
}

/// What a prune does to the upload objects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PruneReport {
    /// Stored bytes that retained backups use.
    pub bytes_live: u64,
    /// The number of objects that hold them.
    pub objects_live: u64,
    /// Objects that no retained backup uses.
    pub unused: Amount,
    /// Objects that repacking, merging or healing releases.
    pub repacked: Amount,
    /// Bytes uploaded to replace them; before [`Prune::apply`], an estimate.
    pub bytes_uploaded: u64,
    /// Bytes downloaded, to copy blocks that the cluster no longer has.
    pub bytes_downloaded: u64,
}

impl PruneReport {
    /// Returns the bytes by which the upload objects shrink.
    pub const fn bytes_freed(&self) -> u64 {
        (self.unused.bytes + self.repacked.bytes).saturating_sub(self.bytes_uploaded)
    }
}

/// A prune whose mark phase is complete. Nothing has been written yet.
pub struct Prune<'a> {
    input: Input<'a>,
    marked: Marked,
}

/// The result of [`Prune::apply`].
pub struct Rewritten {
    /// The runs of the new tables.
    pub runs: Vec<RunReference>,
    /// The new value of [`Manifest::last_repacked`].
    pub last_repacked: ObjectNumber,
    /// The second recipient's keys of the new objects. It needs them as soon as the tables are committed.
    pub keys: Vec<SlotKey>,
    /// What the commit does to the upload objects.
    pub report: PruneReport,
}

/// What all phases share.
struct Input<'a> {
    context: CoalesceContext<'a>,
    options: PruneOptions,
    manifest: &'a Manifest,
    runs: RunSet,
    timeline: Timeline<'a>,
    space: Workspace,
}

impl<'a> Prune<'a> {
    /// Marks `roots` and everything that the backups of `manifest` use, and selects the objects to repack.
    pub async fn plan(
        context: CoalesceContext<'a>,
        manifest: &'a Manifest,
        roots: Roots,
        mut options: PruneOptions,
    ) -> Result<Self> {
        options.replacements.retain(|replacement| replacement.has_current_keys(options.second.as_ref()));
        // `blocks` is derived from the extents again, so losing one of its runs does not prevent a prune.
        let runs = manifest.runs.iter().filter(|run| match run.table {
            Table::Blocks => false,
            Table::Objects => true,
            Table::Inodes | Table::Entries | Table::Extents => {
                manifest.backups.iter().any(|backup| run.is_needed_by(backup.set, backup.epoch))
            }
        });
        let runs = RunSet::new(&context.shared(), runs.copied().collect());
        let timeline = Timeline::new(manifest.backups.iter(), &manifest.voids);
        let space = Workspace { dir: SpillDir::cleared(context.files, context.dir).await?, memory: options.memory };
        let input = Input { context, options, manifest, runs, timeline, space };
        let marked = Box::pin(mark::mark(&input, roots)).await?;
        Ok(Self { input, marked })
    }

    /// Returns what [`Prune::apply`] would do.
    pub const fn report(&self) -> &PruneReport {
        &self.marked.report
    }

    /// Returns the objects that nothing uses.
    pub const fn unused(&self) -> &BTreeMap<Writer, ObjectNumber> {
        &self.marked.unused
    }

    /// Returns what has been repacked already, and is still usable.
    pub fn replacements(&self) -> &[Replacement] {
        &self.input.options.replacements
    }

    /// Writes the new tables, in which blocks move to the earlier replacements and to the `added` ones.
    ///
    /// Runs are numbered from `writer.sequence`. `writer.epoch` must be the last that the site has assigned.
    pub async fn apply(mut self, writer: Writer, mut added: Vec<Replacement>) -> Result<Rewritten> {
        added.append(&mut self.input.options.replacements);
        Box::pin(rewrite::rewrite(self, added, writer)).await
    }
}

impl Input<'_> {
    /// Scans the versions of a table that are visible in a retained backup.
    async fn versions<R: Version>(&self) -> Result<Versions<'_, R>> {
        Versions::new(self.runs.scan().await?, &self.timeline).await
    }
}
