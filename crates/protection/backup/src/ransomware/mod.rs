//! Notices that files are being encrypted, and protects what precedes that
//! (docs/protocols/protection-backups.md#ransomware-detection).
//!
//! The leader compares the head with recent snapshots. A backup compares its snapshot with its base before it commits,
//! because that deletes the base. Either locks the last clean snapshot and then records an incident; after a crash in between,
//! the next pass finds the same. Suspects are blocked after that, in the same update that notes it in the incident. The
//! leader then holds the last clean backups, and records each site that is done.
//!
//! The snapshots of each directory are compared separately, and after those of the cluster. An incident locks a snapshot of every
//! root that has victims.

mod analysis;
mod attribution;
mod changes;
mod dismissal;
mod evidence;
mod incident;
mod sample;
pub(crate) mod signature;
mod suspects;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use control::{By, CancelOnDrop, StateError, Task, TaskRunner};
use namespace::{ChangeCursor, Failure, StoreError, View};
use repo::{BackupInfo, Manifest};
use runtime::Clock;
use tracing::warn;
use types::{
    Action, AuditEvent, ClusterId, Epoch, Job, Lin, Operation, OperationError, Revision, Site, SiteId, Snapshot,
    SnapshotId, SnapshotState,
};

pub use self::analysis::ProfileCache;
use self::analysis::{Analyst, READS_MAX, baselines};
use self::attribution::Roles;
use self::changes::Replacement;
pub use self::dismissal::Incidents;
use self::evidence::{Evidence, Locked, Victim, printable};
use self::incident::{Dismissal, Incident, Onset};
pub use self::incident::{Findings, incident};
use self::sample::has_data_only_in;
use crate::BackupContext;
use crate::prune::Edit;
use crate::sites::maintenance::session::ClaimedSite;
use crate::sites::maintenance::{Maintainer, MaintenanceError};

/// A result whose error is a [`Failure`], unless it names another.
type Result<T, E = Failure> = std::result::Result<T, E>;

/// The encrypted files that raise the alert. People encrypt a few by hand.
const FILES_MIN: usize = 16;
/// How far back snapshots are compared. The newest one before that is included.
const WINDOW: Duration = Duration::from_hours(24);
/// Long enough to outlast a holiday. Any client can cause this lock, so it must end.
const LOCK_PERIOD: Duration = Duration::from_hours(14 * 24);
/// The pause after a pass is this many times its duration, which limits the detector to 3 % of a core.
const PAUSE_FACTOR: u32 = 30;
const PAUSE_MAX: Duration = Duration::from_mins(15);
/// The longest time by which the detector delays a backup.
const BACKUP_DELAY_MAX: Duration = Duration::from_mins(1);

/// Starts the leader's tasks. They are separate, so that an unreachable site delays no detection.
pub fn spawn(maintainer: Maintainer, profiles: ProfileCache, runner: &TaskRunner) {
    let Some(interval) = maintainer.options.ransomware_interval else { return };
    let context = maintainer.context.clone();
    runner.spawn("ransomware detection", DetectionTask { context, profiles, interval, examined: None });
    runner.spawn("ransomware holds", HoldTask { maintainer, interval });
}

struct DetectionTask {
    context: BackupContext,
    profiles: ProfileCache,
    interval: Duration,
    /// The last change, the snapshots and the findings of the last pass, if it judged every sample.
    examined: Option<(Revision, Vec<Snapshot>, Findings)>,
}

impl Task for DetectionTask {
    type Error = StateError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration, StateError> {
        if !self.context.state.is_leader() {
            return Ok(self.interval);
        }
        let started = clock.now();
        let scene = self.context.state.read_local(Scene::of).await?;
        if let Some(snapshot) = scene.spare {
            self.context.delete_snapshot(snapshot).await?;
        }
        let inputs = Some((scene.view.last_change(), scene.snapshots.clone(), scene.findings.clone()));
        if self.examined == inputs {
            return Ok(self.interval);
        }
        let mut analyst = Analyst::new(&self.context, &scene.view, self.profiles.clone(), READS_MAX);
        Box::pin(scene.examine(&self.context, &mut analyst)).await?;
        for directory in scene.of_directories().await? {
            Box::pin(directory.examine(&self.context, &mut analyst)).await?;
        }
        self.examined = inputs.filter(|_| !analyst.has_skipped);
        Ok(((clock.now() - started) * PAUSE_FACTOR).min(PAUSE_MAX).max(self.interval))
    }

    fn on_error(&self, error: &StateError) -> Duration {
        tracing::info!(%error, "failed to look for encrypted files");
        self.interval
    }
}

/// The state that one pass works on, for the snapshots of the cluster or of one directory.
struct Scene {
    view: View,
    findings: Findings,
    /// What the snapshots cover.
    root: Lin,
    /// The positions of the change index that concern the root, unless all of it is to be read.
    positions: Option<Arc<[ChangeCursor]>>,
    /// Those within the window, and the bases of policies, since the last dismissal; oldest first.
    snapshots: Vec<Snapshot>,
    /// The other snapshots since the last dismissal that may precede an [`Onset`]; oldest first.
    older: Vec<Snapshot>,
    /// The snapshot of a dismissal, once it is not locked, and either no longer compared or as old as a lock.
    spare: Option<SnapshotId>,
}

/// Returns the snapshots that the files can be compared with, by their root and oldest first.
fn comparable_snapshots(view: &View) -> Result<BTreeMap<Lin, Vec<Snapshot>>, StoreError> {
    let mut by_root = BTreeMap::<_, Vec<_>>::new();
    for snapshot in view.snapshots()? {
        if snapshot.state == SnapshotState::Live && !snapshot.name.starts_with(Snapshot::JOURNAL_PREFIX) {
            by_root.entry(snapshot.directory()).or_default().push(snapshot);
        }
    }
    Ok(by_root)
}

impl Scene {
    /// Returns the scene of the cluster's snapshots.
    fn of(view: View) -> Result<Self, StoreError> {
        let snapshots = comparable_snapshots(&view)?.remove(&Lin::ROOT).unwrap_or_default();
        Self::new(view, Lin::ROOT, snapshots)
    }

    /// Returns the scenes of the directories that the incident has reached, or in which files have changed since the last snapshot
    /// before the window. One pass over the change index serves all of the latter.
    async fn of_directories(&self) -> Result<Vec<Self>> {
        let view = self.view.clone();
        let reached = self.findings.incident.as_ref().map(|incident| incident.roots.clone()).unwrap_or_default();
        let cancel = CancelOnDrop::default();
        let stop = cancel.0.clone();
        runtime::blocking(move || {
            let mut by_root = comparable_snapshots(&view)?;
            let now = view.time_excluding_jumps(WINDOW);
            let before_window = by_root.values().flatten().filter(|snapshot| snapshot.created.plus(WINDOW) < now);
            let before_window = before_window.map(|snapshot| snapshot.id).max();
            by_root.remove(&Lin::ROOT);
            let Some(oldest) = by_root.values().flatten().map(|snapshot| snapshot.id).min() else {
                return Ok(Vec::new());
            };
            let mut changes = changes::by_root(&view, before_window.unwrap_or(oldest).max(oldest), &stop)?;
            let mut scenes = Vec::new();
            for (root, snapshots) in by_root {
                let is_reached = reached.contains_key(&root);
                let positions = changes.remove(&root).filter(|_| !is_reached).map(Arc::from);
                if is_reached || positions.is_some() {
                    scenes.push(Self { positions, ..Self::new(view.clone(), root, snapshots)? });
                }
            }
            Ok(scenes)
        })
        .await
    }

    fn new(view: View, root: Lin, snapshots: Vec<Snapshot>) -> Result<Self, StoreError> {
        let now = view.time_excluding_jumps(WINDOW);
        let first = snapshots.iter().rfind(|snapshot| snapshot.created.plus(WINDOW) < now).map(|snapshot| snapshot.id);
        let bases = view.base_snapshots()?;
        let findings = Findings::of(&view)?;
        let accepted = findings.dismissals.last().map(|dismissal| dismissal.accepted);
        let (snapshots, others): (Vec<_>, Vec<_>) = snapshots.into_iter().partition(|snapshot| {
            let is_recent = Some(snapshot.id) >= first || bases.contains(&snapshot.id);
            is_recent && Some(snapshot.id) >= accepted
        });
        let spare_among = |snapshots: &[Snapshot], is_compared: bool| {
            let is_spare = |snapshot: &&Snapshot| {
                findings.dismissals.iter().any(|dismissal| dismissal.is_spare(snapshot, is_compared, now))
            };
            snapshots.iter().find(is_spare).map(|snapshot| snapshot.id)
        };
        let spare = spare_among(&others, false).or_else(|| spare_among(&snapshots, true));
        let is_usable =
            |snapshot: &Snapshot| Some(snapshot.id) >= accepted && snapshot.created.plus(Onset::PERIOD + WINDOW) > now;
        let older = others.into_iter().filter(is_usable).collect();
        Ok(Self { view, findings, root, positions: None, snapshots, older, spare })
    }

    /// Compares the head with the snapshots, and reports what has been encrypted.
    async fn examine(&self, context: &BackupContext, analyst: &mut Analyst) -> Result<(), StateError> {
        analyst.positions.clone_from(&self.positions);
        let found = self.compare(analyst).await;
        // The search for a clean snapshot must see older changes too.
        analyst.positions = None;
        for (base, replaced) in found? {
            let victims = self.attribute(base, self.view.revision(), &replaced).await?;
            Box::pin(self.report(context, analyst, base, &replaced, victims)).await?;
        }
        Ok(())
    }

    /// Returns the files to report, by the index of the snapshot since which they were encrypted. The worst comparison opens an
    /// incident. During one, every file counts.
    async fn compare(&self, analyst: &mut Analyst) -> Result<BTreeMap<usize, Vec<Replacement>>, StateError> {
        let is_open = self.findings.incident.is_some();
        let mut wanted = if is_open { 1 } else { FILES_MIN };
        let mut found = BTreeMap::<usize, Vec<Replacement>>::new();
        let mut newest = BTreeMap::new();
        for (index, base) in baselines(&self.snapshots, 1) {
            let mut victims = analyst.compare(base.id, None, wanted).await?.replaced;
            // The newest snapshot that has a file intact clears those who wrote to it before.
            for victim in &mut victims {
                *victim = newest.entry(victim.file).or_insert_with(|| victim.clone()).clone();
            }
            if victims.len() >= wanted {
                let files = BTreeSet::from_iter(victims.iter().map(|victim| victim.file));
                found.retain(|_, newer| is_open && newer.iter().any(|victim| !files.contains(&victim.file)));
                wanted = if is_open { wanted } else { victims.len() };
                found.insert(index, victims);
            }
        }
        Ok(found)
    }

    /// Finds out who has encrypted files after the snapshot at index `base`, up to the revision `last`.
    async fn attribute(&self, base: usize, last: Revision, replaced: &[Replacement]) -> Result<Vec<Victim>> {
        let Some(&Snapshot { id: clean, .. }) = self.snapshots.get(base) else { return Ok(Vec::new()) };
        let view = self.view.clone();
        let wanted = replaced.to_vec();
        let mut roles = runtime::blocking(move || attribution::roles(&view, &wanted, last)).await?;
        let found = self.view.state_time();
        let victim = |&Replacement { file, .. }: &Replacement| {
            let mut involved = roles.remove(&file).map(Roles::responsible).unwrap_or_default();
            let writer = if involved.len() == 1 { involved.pop() } else { None };
            Victim { file, writer, involved, clean, found }
        };
        Ok(replaced.iter().map(victim).collect())
    }

    /// Opens an incident, or adds to its evidence. Of `victims`, those in `replaced` were encrypted since the snapshot at index
    /// `base`, and the others before it.
    async fn report(
        &self,
        context: &BackupContext,
        analyst: &mut Analyst,
        base: usize,
        replaced: &[Replacement],
        victims: Vec<Victim>,
    ) -> Result<(), StateError> {
        let view = self.view.clone();
        let describe =
            move || Ok::<_, Failure>((Evidence::of(&view, &victims)?, Evidence::by_export(&view, &victims)?, victims));
        let (evidence, by_export, victims) = runtime::blocking(describe).await?;
        let incident = match self.findings.incident.as_ref().filter(|open| open.roots.contains_key(&self.root)) {
            Some(open) => open.clone(),
            None => match analyst.last_clean(&self.snapshots, base, replaced).await? {
                Some(best) => {
                    let compared = self.snapshots.get(base).map(|snapshot| snapshot.id);
                    let earlier =
                        victims.iter().map(|victim| victim.clean).filter(|clean| Some(*clean) < compared).min();
                    self.open_incident(context, best, earlier, evidence.clone()).await?
                }
                None => return Ok(()),
            },
        };
        let record = |findings: &mut Findings| {
            if findings.dismissals == self.findings.dismissals {
                let open = findings.incident.get_or_insert_with(|| incident.clone());
                open.join(&incident);
                open.add(self.root, &victims, replaced, &evidence, &by_export);
            }
        };
        context.state.update(Findings::NAME, By::NODE, record).await?;
        suspects::block(&*context.state, victims, context.now()).await
    }

    /// Locks `best`, the last of the compared snapshots that looks clean. If backups have found earlier victims, also locks a
    /// snapshot that precedes those. `earlier` precedes the ones among the evidence.
    async fn open_incident(
        &self,
        context: &BackupContext,
        best: &Snapshot,
        earlier: Option<SnapshotId>,
        evidence: Evidence,
    ) -> Result<Incident, StateError> {
        let onsets = self.findings.onsets.values().filter(|onset| onset.latest >= best.id);
        let clean = onsets.map(|onset| onset.clean).chain(earlier).fold(best.id, Ord::min);
        let compared = self.snapshots.iter().map(|snapshot| snapshot.id).rfind(|id| *id <= clean);
        let is_best_clean = clean == best.id || self.vouches_for(compared, best.id).await?;
        let older = self.older.iter().rfind(|older| !is_best_clean && older.id <= clean && Some(older.id) > compared);
        lock(context, best.id).await?;
        if let Some(older) = older {
            lock(context, older.id).await?;
        }
        let snapshot = older.unwrap_or(best);
        warn!(files = evidence.files, snapshot = snapshot.name, "files are being encrypted");
        let locked = Locked {
            id: snapshot.id,
            name: printable(&snapshot.name),
            path: printable(&snapshot.path().to_string()),
            is_clean: is_best_clean || older.is_some(),
            clean: if is_best_clean { best.id } else { clean },
        };
        Ok(Incident {
            detected: context.now(),
            evidence: evidence.restored_from(&locked),
            snapshot: locked.name.clone(),
            is_snapshot_clean: locked.is_clean,
            clean: locked.clean,
            roots: BTreeMap::from([(self.root, locked)]),
            ..Incident::default()
        })
    }

    /// Returns whether comparing `best` with an older snapshot would have found the victims of earlier backups in it. That
    /// comparison says nothing about files that were created in between.
    async fn vouches_for(&self, compared: Option<SnapshotId>, best: SnapshotId) -> Result<bool> {
        let Some(compared) = compared else { return Ok(false) };
        let victims = self.findings.onsets.values().flat_map(|onset| &onset.victims);
        let files = Vec::from_iter(victims.filter(|victim| victim.clean < best).map(|victim| victim.file));
        Ok(!has_data_only_in(&self.view, best, compared, files).await?)
    }
}

async fn lock(context: &BackupContext, snapshot: SnapshotId) -> Result<(), StateError> {
    match context.state.propose(Operation::LockSnapshot { snapshot, period: LOCK_PERIOD }).await {
        // It is locked for longer.
        Ok(_) | Err(StateError::Rejected(OperationError::InUse { .. })) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Compares the snapshot of a job with its base. A failure is only logged, since a backup matters more.
pub async fn examine_backup(context: &BackupContext, job: &Job) {
    let Some(base) = job.base_snapshot else { return };
    match context.clock.timeout(BACKUP_DELAY_MAX, Box::pin(examine(context, job, base))).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => warn!(job = %job.id, %error, "failed to look for encrypted files"),
        Err(_) => warn!(job = %job.id, "ran out of time to look for encrypted files"),
    }
}

async fn examine(context: &BackupContext, job: &Job, base: SnapshotId) -> Result<(), StateError> {
    let snapshot = job.snapshot;
    let read =
        move |view: View| Ok::<_, Failure>((view.policies()?, view.snapshot(snapshot)?.revision, Scene::of(view)?));
    let (policies, revision, scene) = context.state.read(read).await?;
    // A dismissal replaces an older base.
    let found = scene.snapshots.iter().enumerate().find(|(_, snapshot)| (base..job.snapshot).contains(&snapshot.id));
    let Some((index, &Snapshot { id: base, .. })) = found else { return Ok(()) };
    let previous = scene.findings.onsets.get(&job.policy);
    // The job of another site, or an earlier coordinator, has done this.
    if previous.is_some_and(|onset| onset.latest >= job.snapshot) {
        return Ok(());
    }
    let mut analyst = Analyst::new(context, &scene.view, ProfileCache::default(), READS_MAX);
    let replaced = analyst.encrypted(base, job.snapshot).await?;
    let new = scene.attribute(index, revision, &replaced).await?;
    let victims = Onset::combine(previous, new, scene.view.time_excluding_jumps(Onset::PERIOD));
    let onset = Onset::new(&victims, job.snapshot);
    if !replaced.is_empty() && (victims.len() >= FILES_MIN || scene.findings.incident.is_some()) {
        Box::pin(scene.report(context, &mut analyst, index, &replaced, victims)).await?;
    }
    if onset.as_ref() == previous {
        return Ok(());
    }
    let record = |findings: &mut Findings| {
        findings.onsets.retain(|id, _| *id != job.policy && policies.iter().any(|policy| policy.id == *id));
        findings.onsets.extend(onset.clone().map(|onset| (job.policy, onset)));
    };
    context.state.update(Findings::NAME, By::NODE, record).await
}

/// Holds the last clean backups in the manifest of a new backup, whose retention might otherwise remove them first.
pub fn hold_in_manifest(view: &View, cluster: ClusterId, site: SiteId, manifest: &mut Manifest) -> Result<()> {
    let Findings { incident, dismissals, .. } = Findings::of(view)?;
    if let Some(incident) = incident.filter(|incident| !incident.sites.contains(&site)) {
        let clean = backups_to_hold(manifest, cluster, &incident, &dismissals);
        manifest.backups.iter_mut().for_each(|backup| backup.held |= clean.contains(&backup.epoch));
        clean.into_iter().for_each(|backup| manifest.undelete(backup));
    }
    Ok(())
}

fn backups_to_hold(
    manifest: &Manifest,
    cluster: ClusterId,
    incident: &Incident,
    earlier: &[Dismissal],
) -> BTreeSet<Epoch> {
    let points = incident.clean_points().into_iter();
    points.flat_map(|clean| last_clean_backups(manifest, cluster, clean, earlier)).collect()
}

/// Returns the newest backup of each policy that is no newer than the snapshot `clean`. Prefers those that were not made
/// during an earlier incident, and then complete ones. If a slow attack has outlasted all of those, returns the oldest backup.
fn last_clean_backups(manifest: &Manifest, cluster: ClusterId, clean: SnapshotId, earlier: &[Dismissal]) -> Vec<Epoch> {
    let oldest_first = &manifest.backups;
    let is_clean =
        |backup: &&BackupInfo| backup.origin.is_none_or(|origin| origin.cluster != cluster || origin.snapshot <= clean);
    let mut backups: Vec<_> = oldest_first.iter().filter(is_clean).collect();
    let is_suspect = |backup: &BackupInfo| {
        let origin = backup.origin.filter(|origin| origin.cluster == cluster);
        origin.is_some_and(|origin| earlier.iter().any(|dismissal| dismissal.covers(origin.snapshot)))
    };
    backups.sort_by_key(|backup| (!is_suspect(backup), backup.unreadable.is_empty()));
    // Later entries replace earlier ones.
    let chosen: BTreeMap<_, _> =
        oldest_first.iter().rev().chain(backups).map(|backup| (&backup.policy, backup.epoch)).collect();
    chosen.into_values().collect()
}

struct HoldTask {
    maintainer: Maintainer,
    interval: Duration,
}

impl Task for HoldTask {
    type Error = StateError;

    async fn step(&mut self, _: &Clock) -> Result<Duration, StateError> {
        let state = &self.maintainer.context.state;
        if !state.is_leader() {
            return Ok(self.interval);
        }
        let read = |view: View| Ok::<_, StoreError>((Findings::of(&view)?, view.sites()?));
        if let (Findings { incident: Some(incident), dismissals, .. }, sites) = state.read_local(read).await? {
            let pending = sites.iter().filter(|site| !site.is_read_only() && !incident.sites.contains(&site.id));
            let holds: Vec<_> = pending.map(|site| Box::pin(self.hold(site, &incident, &dismissals))).collect();
            for error in futures::future::join_all(holds).await.into_iter().filter_map(Result::err) {
                warn!(%error, "failed to hold the last clean backup");
            }
        }
        Ok(self.interval)
    }
}

impl HoldTask {
    async fn hold(&self, site: &Site, incident: &Incident, earlier: &[Dismissal]) -> Result<(), MaintenanceError> {
        let context = &self.maintainer.context;
        let head = Box::pin(ClaimedSite::open(&self.maintainer, site.id)).await?.head().await?.0;
        let manifest = head.map(|head| head.manifest).unwrap_or_default();
        let mut held = Vec::new();
        for epoch in backups_to_hold(&manifest, context.cluster, incident, earlier) {
            if manifest.backups.iter().any(|backup| backup.epoch == epoch && !backup.held) {
                Box::pin(self.maintainer.edit(site.id, epoch, Edit::Hold)).await?;
            }
            let event = AuditEvent { action: Action::HoldBackup, resource: format!("{}: backup {epoch}", site.name) };
            context.state.propose(Operation::Audit(event)).await?;
            held.push(format!("backup {epoch} at site {}", site.name));
        }
        let record = |findings: &mut Findings| {
            if let Some(open) = findings.incident.as_mut().filter(|open| open.clean_points() == incident.clean_points())
                && open.sites.insert(site.id)
            {
                open.held.retain(|backup| !held.contains(backup));
                open.held.extend_from_slice(&held);
            }
        };
        Ok(context.state.update(Findings::NAME, By::NODE, record).await?)
    }
}
