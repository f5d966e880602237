//! Tiers the files of a policy that were neither read nor changed for some time.
//!
//! The change index lists the inodes by their last change. A cursor follows it up to the policy's newest backup, so a pass
//! reads only what that backup has added. A page with files that are still in use is read again when the first is due.
//! A directory that was moved brings unchanged files with it, so its tree is walked.
//!
//! The cursor is in the leader's memory. It starts over whenever unchanged files may have become eligible, and once a week
//! for the rare cases that nothing announces.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster::ClusterError;
use control::job::{self, JobKind as _};
use control::optional;
use namespace::{ChangeCursor, View};
use types::{FileKind, Lin, PolicySpec, SetDefinition, SetId, SiteId, SnapshotId, Timestamp};

use crate::jobs::Recall;
use crate::pins::Pins;
use crate::policy::{AccessesReset, Scope, last_uses, moved};
use crate::scan::{Batch, Filter, Scan};
use crate::{Result, Tiering, Totals};

/// Positions of the change index per page.
const PAGE: usize = 1024;
/// A part is read at most this often in one age, so a file may be tiered late by that fraction of it.
const READS_PER_AGE: u32 = 32;
/// Bounds the waiting parts to 20 MiB, or 268 million files. Others wait until the cursor starts over.
const WAITING_MAX: usize = 1 << 18;
const RESTART_INTERVAL: Duration = Duration::from_hours(7 * 24);

/// How far the passes of one policy have come.
#[derive(Default)]
pub struct AgeCursor {
    /// The last position that was read.
    after: Option<ChangeCursor>,
    /// The backup snapshot that the last complete pass reached.
    reached: Option<SnapshotId>,
    /// The parts before `after` with files to tier later, each with the state time at which it is due.
    waiting: Vec<(Part, Timestamp)>,
    /// The state time at which to start over.
    restart: Timestamp,
    conditions: Conditions,
}

/// Some files that are examined together.
#[derive(Clone, Copy)]
enum Part {
    Page { after: Option<ChangeCursor>, last: ChangeCursor },
    Tree(Lin),
}

/// What can make a file eligible without moving it in the change index.
#[derive(Default)]
struct Conditions {
    definition: SetDefinition,
    sites: Vec<SiteId>,
    sets: Vec<SetId>,
    pins: Pins,
    /// The names of the recall jobs that have ended.
    recalls: BTreeSet<String>,
}

impl Conditions {
    fn of(view: &View, scope: &Scope) -> Result<Self> {
        let jobs = job::list(view, view.state_time())?.into_iter();
        let recalls = jobs.filter(|job| job.kind == Recall::NAME && job.end_time.is_some());
        let recalls = recalls.map(|job| job.name).collect();
        let definition = scope.definition.clone();
        Ok(Self { definition, sites: scope.sites.clone(), sets: scope.sets.clone(), pins: Pins::load(view)?, recalls })
    }
}

impl AgeCursor {
    /// Starts over if that is due, or if the new conditions call for it.
    fn update(&mut self, conditions: Conditions, now: Timestamp, age: Duration) {
        let before = &self.conditions;
        if !conditions.recalls.is_subset(&before.recalls) {
            // A recall counts as a read.
            self.restart = self.restart.min(now.plus(age));
        }
        let is_same_scope = conditions.definition == before.definition
            && conditions.sites == before.sites
            && conditions.sets == before.sets;
        if self.restart <= now || !is_same_scope || !conditions.pins.includes(&before.pins) {
            *self = Self { restart: now.plus(RESTART_INTERVAL), ..Self::default() };
        }
        self.conditions = conditions;
    }
}

/// One pass of a policy.
struct Pass<'a> {
    tiering: &'a Tiering,
    scope: Scope,
    age: Duration,
    /// The state time at the start.
    now: Timestamp,
    progress: Totals,
}

impl Tiering {
    /// Tiers the files of a policy that were neither read nor changed for `age`, and returns their bytes. The cursor stays
    /// valid after an error, and if the future is dropped.
    pub(crate) async fn tier_by_age(&self, spec: &PolicySpec, age: Duration, cursor: &mut AgeCursor) -> Result<u64> {
        let Some(scope) = self.scope(spec).await? else { return Ok(0) };
        moved(&self.follow_changes(scope, age, cursor).await?)
    }

    /// Runs one pass over a scope, and returns its totals.
    pub(crate) async fn follow_changes(&self, scope: Scope, age: Duration, cursor: &mut AgeCursor) -> Result<Totals> {
        let read =
            move |view: View| Conditions::of(&view, &scope).map(|conditions| (conditions, scope, view.state_time()));
        let (conditions, scope, now) = self.state.read_local(read).await?;
        cursor.update(conditions, now, age);
        let pass = Pass { tiering: self, scope, age, now, progress: Totals::default() };
        pass.revisit(&mut cursor.waiting).await?;
        pass.advance(cursor).await?;
        Ok(pass.progress)
    }
}

impl Pass<'_> {
    /// Examines the waiting parts that are due.
    async fn revisit(&self, waiting: &mut Vec<(Part, Timestamp)>) -> Result<()> {
        let mut index = 0;
        while let Some((part, due)) = waiting.get_mut(index) {
            let next = if *due <= self.now { self.examine(*part).await? } else { Some(*due) };
            if let Some(next) = next {
                *due = next;
                index += 1;
            } else {
                waiting.swap_remove(index);
            }
        }
        Ok(())
    }

    /// Examines what has been backed up since the last pass.
    async fn advance(&self, cursor: &mut AgeCursor) -> Result<()> {
        let snapshot = self.scope.snapshot;
        loop {
            let AgeCursor { after, reached, .. } = *cursor;
            let read = move |view: View| {
                let page = view.change_index(after, ChangeCursor::end_of(snapshot), PAGE)?;
                Ok::<_, ClusterError>((page.last().copied(), moved_directories(&view, &page, reached, snapshot)?))
            };
            let (Some(last), directories) = self.tiering.state.read_local(read).await? else { break };
            let parts = directories.into_iter().map(Part::Tree).chain([Part::Page { after, last }]).collect();
            self.examine_new(parts, &mut cursor.waiting).await?;
            cursor.after = Some(last);
        }
        if let Some(since) = cursor.reached.filter(|reached| *reached < snapshot) {
            let trees = self.trees_beyond_backup(since).await?;
            self.examine_new(trees, &mut cursor.waiting).await?;
        }
        cursor.reached = Some(snapshot);
        Ok(())
    }

    /// Returns the directories that were moved between `since` and the backup, and have changed again after it. When the cursor
    /// reaches them, it will take their moves for old ones.
    async fn trees_beyond_backup(&self, since: SnapshotId) -> Result<Vec<Part>> {
        let snapshot = self.scope.snapshot;
        let mut trees = Vec::new();
        let mut next = Some(ChangeCursor::end_of(snapshot));
        while let Some(after) = next {
            let read = move |view: View| {
                let page = view.change_index(Some(after), ChangeCursor::end_of(SnapshotId(view.revision().0)), PAGE)?;
                let last = page.last().copied().filter(|_| page.len() == PAGE);
                Ok::<_, ClusterError>((last, moved_directories(&view, &page, Some(since), snapshot)?))
            };
            let (last, directories) = self.tiering.state.read_local(read).await?;
            trees.extend(directories.into_iter().map(Part::Tree));
            next = last;
        }
        Ok(trees)
    }

    /// Examines parts for the first time. After an error none of them waits, because the next pass finds them again.
    async fn examine_new(&self, parts: Vec<Part>, waiting: &mut Vec<(Part, Timestamp)>) -> Result<()> {
        let mut unfinished = Vec::new();
        for part in parts {
            unfinished.extend(self.examine(part).await?.map(|due| (part, due)));
        }
        waiting.extend(unfinished);
        waiting.truncate(WAITING_MAX);
        Ok(())
    }

    /// Tiers the cold files of a part. Returns when to examine it again, if it has other files with replicas.
    async fn examine(&self, part: Part) -> Result<Option<Timestamp>> {
        let state = &self.tiering.state;
        let roots = match part {
            Part::Page { after, last } => state.read_local(move |view| files_of_page(&view, after, last)).await?,
            Part::Tree(directory) => vec![directory],
        };
        // A file whose `ctime` is ahead of its backup may never change again, so it must keep its part waiting.
        let filter = Filter { definition: self.scope.definition.clone(), changed_by: None };
        let mut scan = Scan::new(roots, None).filtered(filter);
        let earliest = self.now.plus(self.age / READS_PER_AGE);
        let age = self.age;
        let changed_by = self.scope.changed_by;
        let mut due = None;
        while let Some(batch) = scan.next(&**state).await? {
            let (cold, next_cold) = state.read_local(move |view| cold_extents(&view, batch, age, changed_by)).await?;
            let is_complete = self.tiering.tier_batch(&self.scope.sites, cold, &self.progress).await?;
            let next = if is_complete { next_cold.map(|time| time.max(earliest)) } else { Some(self.now) };
            due = due.into_iter().chain(next).min();
        }
        Ok(due)
    }
}

fn files_of_page(view: &View, after: Option<ChangeCursor>, last: ChangeCursor) -> Result<Vec<Lin>> {
    let mut files = Vec::new();
    for position in view.change_index(after, last, PAGE)? {
        files.extend(has_kind(view, position.lin(), FileKind::File)?.then_some(position.lin()));
    }
    Ok(files)
}

/// Returns the directories of a page that are older than `since` and were last moved between it and `until`, except those whose
/// parents were too.
fn moved_directories(
    view: &View,
    page: &[ChangeCursor],
    since: Option<SnapshotId>,
    until: SnapshotId,
) -> Result<Vec<Lin>> {
    let Some(SnapshotId(since)) = since else { return Ok(Vec::new()) };
    let new_parent = |directory: Lin| -> Result<_> {
        // A LIN is at most the revision that created it.
        let last_move = if directory.0 <= since { view.last_move(directory)? } else { None };
        Ok(last_move.filter(|(_, revision)| revision.0 > since && revision.0 <= until.0).map(|(parent, _)| parent))
    };
    let mut moved = Vec::new();
    for lin in page.iter().map(|position| position.lin()) {
        if has_kind(view, lin, FileKind::Directory)?
            && let Some(parent) = new_parent(lin)?
            && new_parent(parent)?.is_none()
        {
            moved.push(lin);
        }
    }
    Ok(moved)
}

fn has_kind(view: &View, lin: Lin, kind: FileKind) -> Result<bool> {
    Ok(optional(view.attributes(lin))?.is_some_and(|attributes| attributes.kind == kind))
}

/// Returns the extents of the files that are cold and did not change after `changed_by`, and from when the first of the others
/// is cold.
fn cold_extents(
    view: &View,
    mut batch: Batch,
    age: Duration,
    changed_by: Timestamp,
) -> Result<(Batch, Option<Timestamp>)> {
    let reset = view.record::<AccessesReset>(AccessesReset::NAME)?.map(|reset| reset.value.0);
    let mut cold = BTreeSet::new();
    let mut next_cold: Option<Timestamp> = None;
    for (lin, used) in last_uses(view, &batch)? {
        let cold_from = reset.map_or(used, |reset| reset.max(used)).plus(age);
        if cold_from <= view.state_time()
            && view.attributes(lin)?.ctime <= changed_by
            && !view.awaits_defragmentation(lin)?
        {
            cold.insert(lin);
        } else {
            next_cold = next_cold.into_iter().chain([cold_from]).min();
        }
    }
    batch.retain(|found| cold.contains(&found.lin));
    Ok((batch, next_cold))
}
