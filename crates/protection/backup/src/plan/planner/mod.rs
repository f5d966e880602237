//! Nominates the inodes whose rows may differ from the base, and groups them into work units.
//!
//! Without a base, a walk of the set nominates everything. With one, the change index nominates changed inodes, and the
//! files that the base could not read are added. An unchanged inode can also enter or leave the set, but only below a
//! *rescoped* directory: one that was moved, tagged as a cache, or affected by a new definition. Only those are walked.
//!
//! No inode is nominated twice, without keeping a visited set: walks skip what the index covers, and take a hard-linked
//! file at its first affected name. The same snapshots yield the same units, so a new coordinator can skip finished
//! ones. Workers compute the actual differences. Of a large or fragmented file they get only the ranges that have changed, if those are known.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use control::optional;
use namespace::{Failure, View};
use types::{FileKind, Job, Lin, Name, NodeId, PgId, PolicyTarget, ReplicaState, SnapshotId};

use super::membership::FirstLinks;
use super::tree::{Descent, Visit, walk};
use super::{Membership, Nomination, Piece, Result, Unit, UnitBuilder, UnitOptions, resolve_roots};

/// Change index rows read per page.
const PAGE: usize = 4096;
/// A file with more extents is planned by its size, whatever its holes.
const SPARSE_EXTENTS_MAX: usize = 1024;
/// A file with at most this many extents is compared whole, unless it is longer than a range. That is faster than asking each
/// snapshot for its changes.
const FEW_EXTENTS: usize = 64;
/// A file of up to this many bytes counts as having few extents.
const SMALL_LENGTH_MAX: u64 = 256 << 10;
/// Nominations sorted per batch: about 32 MiB.
const BATCH: usize = 1 << 18;
/// With this fault point, rescoped directories are not walked. The simulator enables it only to test its checkers.
const PLANTED_BUG: &str = "planted-unwalked-directory";

/// Statistics of a plan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PlanTotals {
    /// Inodes nominated.
    pub lins: u64,
    /// Units planned.
    pub units: u64,
    /// Content bytes in those units.
    pub bytes: u64,
    /// Inodes that entered the set since the base; all of them for a full backup.
    pub lins_entered: u64,
    /// Inodes that were deleted or moved out of the set since the base.
    pub lins_left: u64,
}

/// Plans one job, or one interval of a journal. All calls block.
pub struct Planner<'a> {
    now: Membership,
    base: Option<Membership>,
    is_redefined: bool,
    /// Files that the base could not read.
    retries: BTreeSet<Lin>,
    changes: View,
    snapshot: SnapshotId,
    base_snapshot: Option<SnapshotId>,
    replicas: ReplicaMap,
    builder: UnitBuilder,
    range_length: u64,
    /// For inodes with many names, the first that entered or left the set.
    first_affected: FirstLinks,
    batch: Vec<Candidate>,
    totals: PlanTotals,
    emit: &'a mut dyn FnMut(Unit) -> Result<()>,
}

/// A nomination, ordered by parent directory and name.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    link: Option<(Lin, Name)>,
    lin: Lin,
    bytes: u64,
    /// Whether both sets contain it, and the base has all of its extents.
    is_incremental: bool,
}

/// What the first extents of a file show.
struct Sample {
    /// The bytes to plan. A long file with little data is not split, or creating empty files of 8 EiB would add thousands of
    /// units each.
    bytes: u64,
    has_many_extents: bool,
    /// See [`Nomination::is_scattered`].
    is_scattered: bool,
}

impl<'a> Planner<'a> {
    /// Creates a planner that passes units to `emit`. `view` must include the job.
    ///
    /// # Errors
    /// [`crate::PlanError::MissingRoot`], or the store failed.
    pub fn new(
        view: &View,
        job: &Job,
        policy: &PolicyTarget,
        options: UnitOptions,
        emit: &'a mut dyn FnMut(Unit) -> Result<()>,
    ) -> Result<Self> {
        let (now, base) = Membership::of_job(view, job, policy)?;
        let base = base.zip(job.base_snapshot);
        Self::between(view, base, (now, job.snapshot), &policy.target.base_unreadable, options, emit)
    }

    /// Like [`Self::new`], for a set in any two snapshots. `unreadable` are the extents that the base lacks.
    pub fn between(
        view: &View,
        base: Option<(Membership, SnapshotId)>,
        (now, snapshot): (Membership, SnapshotId),
        unreadable: &[(Lin, u64)],
        options: UnitOptions,
        emit: &'a mut dyn FnMut(Unit) -> Result<()>,
    ) -> Result<Self> {
        let (base, base_snapshot) = base.unzip();
        resolve_roots(now.view(), &now.definition().paths)?;
        let nodes: Vec<NodeId> = view.nodes()?.into_iter().map(|node| node.id).collect();
        Ok(Self {
            is_redefined: base.as_ref().is_some_and(|base| base.definition() != now.definition()),
            retries: unreadable.iter().map(|(lin, _)| *lin).collect(),
            now,
            base,
            changes: view.clone(),
            snapshot,
            base_snapshot,
            replicas: ReplicaMap::load(view)?,
            builder: UnitBuilder::new(options, &nodes),
            range_length: options.range_length,
            first_affected: FirstLinks::default(),
            batch: Vec::new(),
            totals: PlanTotals::default(),
            emit,
        })
    }

    /// Emits all units.
    pub fn run(mut self) -> Result<PlanTotals> {
        match self.base.take() {
            Some(mut base) => self.nominate_differences(&mut base)?,
            None => walk(&self.now.view().clone(), Lin::ROOT, |view, found| self.nominate_member(view, found))?,
        }
        let Self { builder, mut totals, emit, .. } = self;
        if let Some(unit) = builder.finish() {
            totals.count(&unit);
            emit(unit)?;
        }
        Ok(totals)
    }

    /// Visits an entry during a full backup.
    fn nominate_member(&mut self, view: &View, found: &Visit) -> Result<Descent> {
        self.now.renew(view.clone());
        if let Some((parent, name)) = &found.link
            && !self.now.contains_entry(*parent, name, found.lin)?
        {
            return Ok(Descent::Skip);
        }
        let attributes = self.now.view().attributes(found.lin)?;
        let is_hard_linked = found.kind != FileKind::Directory && attributes.nlink > 1;
        if !is_hard_linked || self.now.first_link(found.lin)? == found.link {
            self.totals.count_move(false, true);
            self.push(found.lin, if found.kind == FileKind::File { attributes.size } else { 0 }, false)?;
        }
        Ok(Descent::Into)
    }

    fn nominate_differences(&mut self, base: &mut Membership) -> Result<()> {
        self.nominate_if_rescoped(base, Lin::ROOT)?;
        for lin in self.retries.clone() {
            if !self.has_changed(base, lin)? {
                self.nominate(base, lin)?;
            }
        }
        let mut after = None;
        loop {
            let page = self.changes.changed_since(self.base_snapshot, self.snapshot, after, PAGE)?;
            for set in [&mut self.now, &mut *base] {
                set.read_ahead(page.changes.iter().map(|change| change.lin));
            }
            for change in &page.changes {
                self.nominate_subtree(base, change.lin)?;
                // Rewriting a cache tag rescopes its directory without changing it.
                for directory in self.now.tagged_by(change.lin)? {
                    // If the parent is rescoped too, its walk covers the directory.
                    if let Some((parent, _)) = self.now.view().links(directory)?.pop()
                        && !self.is_rescoped(base, parent)?
                    {
                        self.nominate_if_rescoped(base, directory)?;
                    }
                }
            }
            after = page.next;
            if after.is_none() {
                return self.flush_batch();
            }
        }
    }

    /// Handles a directory that the change index may not list.
    fn nominate_if_rescoped(&mut self, base: &mut Membership, directory: Lin) -> Result<()> {
        if !self.has_changed(base, directory)? && self.is_rescoped(base, directory)? {
            self.nominate_subtree(base, directory)?;
        }
        Ok(())
    }

    /// Nominates an inode and, if it is a rescoped directory, the unchanged inodes that this affects.
    fn nominate_subtree(&mut self, base: &mut Membership, lin: Lin) -> Result<()> {
        self.nominate(base, lin)?;
        // A directory that was created or removed has no unchanged entries.
        let is_directory = |view: &View| {
            let attributes = optional(view.attributes(lin))?;
            Ok::<_, Failure>(attributes.is_some_and(|found| found.kind == FileKind::Directory && found.nlink > 0))
        };
        let needs_walk = is_directory(base.view())? && is_directory(self.now.view())? && self.is_rescoped(base, lin)?;
        if needs_walk && !runtime::host::fault_point(PLANTED_BUG) {
            walk(&self.now.view().clone(), lin, |_, found| self.nominate_affected(base, found))?;
        }
        Ok(())
    }

    /// Visits an entry of a rescoped directory.
    fn nominate_affected(&mut self, base: &mut Membership, found: &Visit) -> Result<Descent> {
        let Visit { lin, kind, link: Some(ref link) } = *found else { return Ok(Descent::Into) };
        if self.has_changed(base, lin)? || self.retries.contains(&lin) {
            return Ok(Descent::Skip);
        }
        let is_directory = kind == FileKind::Directory;
        let is_affected =
            if base.contains_entry(link.0, &link.1, lin)? == self.now.contains_entry(link.0, &link.1, lin)? {
                is_directory && base.contains_all_entries(lin)? != self.now.contains_all_entries(lin)?
            } else {
                self.first_affected_link(base, lin)?.as_ref() == Some(link)
            };
        if is_affected {
            self.nominate(base, lin)?;
        }
        Ok(if is_directory && self.is_rescoped(base, lin)? { Descent::Into } else { Descent::Skip })
    }

    fn first_affected_link(&mut self, base: &mut Membership, lin: Lin) -> Result<Option<(Lin, Name)>, Failure> {
        if let Some(first) = self.first_affected.get(lin) {
            return Ok(first.clone());
        }
        let [before, now] = [base.links(lin)?, self.now.links(lin)?].map(BTreeSet::from_iter);
        let first = before.symmetric_difference(&now).next().cloned();
        self.first_affected.remember(self.now.view(), lin, first)
    }

    /// Returns whether the change index lists the inode.
    fn has_changed(&self, base: &Membership, lin: Lin) -> Result<bool, Failure> {
        let revision = |view: &View| Ok::<_, Failure>(optional(view.file(lin))?.map(|file| file.changed));
        Ok(revision(base.view())? != revision(self.now.view())?)
    }

    fn is_rescoped(&mut self, base: &mut Membership, directory: Lin) -> Result<bool, Failure> {
        let scope = self.now.scope(directory)?;
        Ok(scope != base.scope(directory)? || (self.is_redefined && !scope.is_outside()))
    }

    /// Queues an inode, unless it is in neither set.
    fn nominate(&mut self, base: &mut Membership, lin: Lin) -> Result<()> {
        let before = base.links(lin)?;
        let now = self.now.links(lin)?;
        self.totals.count_move(!before.is_empty(), !now.is_empty());
        let is_incremental = !before.is_empty() && !now.is_empty() && !self.retries.contains(&lin);
        let link = now.into_iter().chain(before).next();
        if link.is_none() && lin != Lin::ROOT {
            return Ok(());
        }
        let attributes = optional(self.now.view().attributes(lin))?;
        let file = attributes.filter(|attributes| attributes.kind == FileKind::File);
        self.batch.push(Candidate { link, lin, bytes: file.map_or(0, |attributes| attributes.size), is_incremental });
        if self.batch.len() >= BATCH { self.flush_batch() } else { Ok(()) }
    }

    fn flush_batch(&mut self) -> Result<()> {
        let mut batch = std::mem::take(&mut self.batch);
        batch.sort_unstable();
        batch.into_iter().try_for_each(|candidate| self.push(candidate.lin, candidate.bytes, candidate.is_incremental))
    }

    /// Looks at the first extents of a file of `size` bytes, if they can affect its units.
    fn sample(&self, lin: Lin, size: u64, is_incremental: bool) -> Result<Sample, Failure> {
        let is_long = size > self.range_length;
        let may_use_ranges = is_incremental && size > SMALL_LENGTH_MAX;
        if !is_long && !may_use_ranges {
            return Ok(Sample { bytes: size, has_many_extents: false, is_scattered: false });
        }
        let limit = if is_long { SPARSE_EXTENTS_MAX } else { FEW_EXTENTS + 1 };
        let first = self.now.view().list_extents(lin, 0, limit)?;
        let data = match first.since {
            Some(_) => first.extents.iter().map(|extent| extent.end() - extent.offset()).sum(),
            None => size.min(types::INLINE_LENGTH_MAX as u64),
        };
        let is_partial = |piece: &Piece| matches!(piece, Piece::Block(extent) if extent.length < extent.block_length);
        Ok(Sample {
            bytes: if is_long && first.next.is_none() && data <= self.range_length { data } else { size },
            has_many_extents: first.extents.len() > FEW_EXTENTS,
            is_scattered: first.extents.iter().any(is_partial),
        })
    }

    /// Returns the ranges of a file that may differ from the base, if they are known
    /// (docs/protocols/protection-backups.md#changed-ranges).
    fn changed_ranges(&self, lin: Lin) -> Result<Option<Vec<Range<u64>>>, Failure> {
        self.base_snapshot.map_or(Ok(None), |base| self.changes.changed_ranges(lin, base, self.snapshot))
    }

    fn push(&mut self, lin: Lin, size: u64, is_incremental: bool) -> Result<()> {
        let Sample { bytes, has_many_extents, is_scattered } = self.sample(lin, size, is_incremental)?;
        let replicas = if bytes == 0 { Vec::new() } else { self.replicas.of(self.now.view(), lin)? };
        self.totals.lins += 1;
        let uses_ranges = is_incremental && (bytes > self.range_length || has_many_extents);
        let changed = if uses_ranges { self.changed_ranges(lin)? } else { None };
        let units = match changed {
            Some(ranges) => {
                let is_scattered = is_scattered || ranges.len() > 1;
                self.builder.push_ranges(&Nomination { lin, bytes: size, replicas, is_scattered }, &ranges)
            }
            None => self.builder.push(&Nomination { lin, bytes, replicas, is_scattered }),
        };
        for unit in units {
            self.totals.count(&unit);
            (self.emit)(unit)?;
        }
        Ok(())
    }
}

impl PlanTotals {
    /// Returns the number of inodes in the set, given their number at the base.
    pub const fn lins_in_set(&self, at_base: u64) -> u64 {
        at_base.saturating_add(self.lins_entered).saturating_sub(self.lins_left)
    }

    fn count_move(&mut self, was_in: bool, is_in: bool) {
        self.lins_entered += u64::from(is_in && !was_in);
        self.lins_left += u64::from(was_in && !is_in);
    }

    fn count(&mut self, unit: &Unit) {
        self.units += 1;
        self.bytes = self.bytes.saturating_add(unit.bytes);
    }
}

/// The active replica nodes of each placement group. Loaded once per plan; staleness only affects locality.
#[derive(Clone, Debug)]
struct ReplicaMap {
    by_group: BTreeMap<PgId, Vec<NodeId>>,
    /// Set if all groups have the same nodes, which avoids extent lookups.
    uniform: Option<Vec<NodeId>>,
}

impl ReplicaMap {
    /// Reads the table of placement groups.
    pub fn load(view: &View) -> Result<Self, Failure> {
        let groups = view.placement_groups()?.into_iter().map(|group| {
            let active = group.replicas.iter().filter(|replica| replica.state == ReplicaState::Active);
            let mut nodes: Vec<_> = active.map(|replica| replica.node).collect();
            nodes.sort_unstable();
            (group.id, nodes)
        });
        let by_group: BTreeMap<PgId, Vec<NodeId>> = groups.collect();
        let first = by_group.values().next().cloned();
        let uniform = first.filter(|first| by_group.values().all(|nodes| nodes == first));
        Ok(Self { by_group, uniform })
    }

    /// Returns the replica nodes of a file's first block, or none if it has no blocks.
    pub fn of(&self, view: &View, lin: Lin) -> Result<Vec<NodeId>, Failure> {
        if let Some(nodes) = &self.uniform {
            return Ok(nodes.clone());
        }
        let extents = view.extents(lin, 0, 1)?;
        let nodes = extents.first().and_then(|published| self.by_group.get(&published.extent.pg));
        Ok(nodes.cloned().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests;
