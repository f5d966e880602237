//! Checks that the blocks with a single parity shard still have the backup that allowed their conversion
//! (docs/protocols/storage-data.md#erasure-coding).
//!
//! The leader reads the extents of all files, and stores the result as a [`ParityBackup`] record. It keeps no position, so
//! a new leader starts over. A block counts as backed up if a file that uses it is in the newest backup of a policy, which
//! retention never expires. A change of the file since its conversion therefore raises no alert.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use control::{By, State, StateError, Task, optional};
use namespace::View;
use runtime::Clock;
use tokio::time::Instant;
use types::problem::{Problem, Span};
use types::{
    BlockLocation, Condition, Lin, ParityBackup, PgId, PublishedExtent, RecordUpdate, Revision, SetDefinition, SiteId,
    Stored, Target, text,
};
use wire::{ErrorCode, Failure};

use crate::PlanError;
use crate::plan::{Membership, path_of};
use crate::sites::Verification;

const INTERVAL: Duration = Duration::from_secs(2);
/// While nothing lacks a backup, changes of files and new backups cause at most one check in this time.
const ROUTINE_INTERVAL: Duration = Duration::from_hours(6);
/// The pause after a page is this many times what it took to read.
const IDLE_FACTOR: u32 = 4;
/// The files that are tried for a cloned block.
const SHARERS_MAX: usize = 16;

/// The leader's task that keeps the [`ParityBackup`] record up to date.
pub struct ParityMonitor {
    state: Arc<dyn State>,
    last: Option<Check>,
}

struct Check {
    inputs: Inputs,
    ended: Instant,
    has_problem: bool,
}

/// What the result of a check depends on.
#[derive(Default, PartialEq)]
struct Inputs {
    /// The groups of the shard pools that need a backup; empty if they have no blocks.
    groups: BTreeSet<PgId>,
    /// The sets that have a verified backup. A change is checked at once.
    sets: Vec<(SiteId, Option<SetDefinition>)>,
    /// The last change of a file, and the revisions of the newest backups.
    revisions: Vec<Revision>,
    /// The number of blocks in `groups`.
    blocks: u64,
}

/// The files whose blocks lack a backup.
#[derive(Default)]
struct Findings {
    files: u64,
    example: Option<String>,
    next: Option<Lin>,
}

impl ParityMonitor {
    /// Creates the task.
    pub const fn new(state: Arc<dyn State>) -> Self {
        Self { state, last: None }
    }

    async fn check(&self, inputs: &Inputs, clock: &Clock) -> Result<Option<Problem>, StateError> {
        if inputs.sets.is_empty() {
            let problem = "Blocks have a single parity shard, but no policy has a verified backup at an intact site";
            return Ok(Some(ErrorCode::Backup.problem(problem)));
        }
        let mut findings = Findings::default();
        loop {
            let started = clock.now();
            let groups = inputs.groups.clone();
            findings = self.state.read_local(move |view| findings.add_page(&view, &groups).map_err(failure)).await?;
            if findings.next.is_none() {
                break;
            }
            clock.sleep((clock.now() - started) * IDLE_FACTOR).await;
        }
        let Findings { files, example, .. } = findings;
        let describe = |path| {
            text!("Files with a single parity shard and no verified backup: {}, such as {}", files, Span::path(path))
        };
        Ok(example.map(describe).map(|text| ErrorCode::Backup.problem(text)))
    }

    /// Stores the result, or deletes the record if no block needs a backup.
    async fn save(&self, result: Option<ParityBackup>) -> Result<(), StateError> {
        let read = |view: &View| view.record::<ParityBackup>(ParityBackup::NAME);
        let plan = |stored: Option<Stored<ParityBackup>>| {
            let is_unchanged = stored.map(|stored| stored.value) == result;
            let update = RecordUpdate::default();
            let update = match &result {
                _ if is_unchanged => update,
                Some(result) => update.put(ParityBackup::NAME, result, Condition::Any),
                None => update.delete::<ParityBackup>(ParityBackup::NAME, Condition::Any),
            };
            Ok::<_, StateError>((update, ()))
        };
        self.state.transact(By::NODE, read, plan).await
    }
}

impl Task for ParityMonitor {
    type Error = StateError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration, StateError> {
        if !self.state.is_leader() {
            self.last = None;
            return Ok(INTERVAL);
        }
        let inputs = self.state.read_local(|view| Inputs::read(&view)).await?;
        let started = clock.now();
        if self.last.as_ref().is_some_and(|last| !last.is_outdated(&inputs, started)) {
            return Ok(INTERVAL);
        }
        let problem = if inputs.blocks > 0 { self.check(&inputs, clock).await? } else { None };
        let has_problem = problem.is_some();
        Box::pin(self.save((inputs.blocks > 0).then_some(ParityBackup { problem }))).await?;
        self.last = Some(Check { inputs, ended: clock.now(), has_problem });
        Ok(INTERVAL)
    }
}

impl Check {
    fn is_outdated(&self, inputs: &Inputs, now: Instant) -> bool {
        let is_due = self.has_problem || now - self.ended >= ROUTINE_INTERVAL;
        self.inputs.groups != inputs.groups || self.inputs.sets != inputs.sets || (is_due && self.inputs != *inputs)
    }
}

impl Inputs {
    fn read(view: &View) -> Result<Self, namespace::Failure> {
        let pools = view.pools()?;
        let needing: Vec<_> = pools.iter().filter(|pool| pool.needs_backup(&pools)).map(|pool| pool.id).collect();
        if needing.is_empty() {
            return Ok(Self::default());
        }
        let groups = view.placement_groups()?.into_iter().filter(|group| needing.contains(&group.pool));
        let groups: BTreeSet<PgId> = groups.map(|group| group.id).collect();
        let usage = view.group_usage()?;
        let blocks: u64 = groups.iter().filter_map(|pg| usage.get(pg)).map(|usage| usage.live.blocks).sum();
        if blocks == 0 {
            return Ok(Self::default());
        }
        let targets = verified_targets(view)?;
        let backups = targets.iter().filter_map(Target::last_snapshot).map(|snapshot| Revision(snapshot.0));
        let revisions = backups.chain([view.last_change()]).collect();
        let sets = targets.into_iter().map(|target| (target.site, target.base_definition)).collect();
        Ok(Self { groups, sets, revisions, blocks })
    }
}

/// Returns the targets that have a backup whose objects were all read, at a site without known damage.
fn verified_targets(view: &View) -> Result<Vec<Target>, namespace::Failure> {
    let mut verified = Vec::new();
    for policy in view.policies()? {
        for target in policy.targets {
            let record = Verification::of(view, &view.site(target.site)?)?;
            if target.last_snapshot().is_some() && record.read_backup(&policy.spec.name).is_some() {
                verified.push(target);
            }
        }
    }
    Ok(verified)
}

impl Findings {
    fn add_page(mut self, view: &View, groups: &BTreeSet<PgId>) -> Result<Self, PlanError> {
        let is_coded = |location: &BlockLocation| location.pg().is_some_and(|pg| groups.contains(&pg));
        let page = view.files_with_blocks(self.next, |location| Ok(is_coded(location)))?;
        let mut backups = NewestBackups::of(view, verified_targets(view)?)?;
        for lin in page.files {
            if optional(view.attributes(lin))?.is_none_or(|attributes| attributes.nlink == 0) {
                continue;
            }
            let backed_up = backups.revision_with(lin)?;
            let mut has_backup = true;
            view.visit_extents(lin, |extent| {
                if has_backup
                    && backed_up < Some(extent.block_born)
                    && view.block_location(extent.extent.block)?.as_ref().is_some_and(is_coded)
                {
                    has_backup = backups.have_clone(view, &extent)?;
                }
                Ok(())
            })?;
            self.files += u64::from(!has_backup);
            if !has_backup && self.example.is_none() {
                self.example = Some(path_of(view, lin)?);
            }
        }
        Ok(Self { next: page.next, ..self })
    }
}

/// The newest backups of some targets, each with its set.
pub(crate) struct NewestBackups(Vec<(Target, Membership)>);

impl NewestBackups {
    pub fn of(view: &View, targets: Vec<Target>) -> Result<Self, PlanError> {
        let mut backups = Vec::new();
        for target in targets {
            let Some(definition) = &target.base_definition else { continue };
            // If the base snapshot has been released, the current paths are the best evidence.
            let base = target.base_snapshot.map_or_else(|| Ok(view.clone()), |snapshot| view.at(snapshot))?;
            let set = Membership::new(base, definition)?;
            backups.push((target, set));
        }
        Ok(Self(backups))
    }

    /// Returns the revision of the newest backup that has all of a file.
    pub fn revision_with(&mut self, lin: Lin) -> Result<Option<Revision>, namespace::Failure> {
        let mut newest = None;
        for (target, set) in &mut self.0 {
            if target.base_unreadable.iter().all(|(unreadable, _)| *unreadable != lin) && !set.links(lin)?.is_empty() {
                // A snapshot's ID is its revision.
                newest = newest.max(target.last_snapshot().map(|snapshot| Revision(snapshot.0)));
            }
        }
        Ok(newest)
    }

    /// Returns whether a backup has another file that shares the block of an extent.
    fn have_clone(&mut self, view: &View, extent: &PublishedExtent) -> Result<bool, namespace::Failure> {
        for lin in view.files_sharing(extent.extent.block, SHARERS_MAX)? {
            if self.revision_with(lin)? >= Some(extent.block_born) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn failure(error: PlanError) -> Failure {
    Failure::new(error.kind(), ErrorCode::Backup, error.to_string())
}
