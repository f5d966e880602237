//! The job that prunes a repository. The site's maintenance lock keeps the commits of its attempts apart.
//!
//! A background task releases abandoned locks, and starts the periodic prune jobs.

use std::collections::BTreeMap;
use std::time::Duration;

use control::hold::Hold;
use control::job::{JobError, JobKind, Progress};
use control::{Task, TaskRunner};
use namespace::{StoreError, View};
use runtime::{Clock, OnError, Tasks};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tracing::{debug, warn};
use types::problem::Remedy;
use types::{Action, Fence, Maintenance, MaintenanceStep, NodeId, Policy, Site, SiteId, Timestamp};
use wire::v1;

use super::{Pruned, Pruner, Purpose};
use crate::sites::maintenance::session::Claim;
use crate::sites::maintenance::{Maintainer, MaintenanceError, Result, open_jobs_at};
use crate::sites::unfinished::awaits_resumption;
use crate::sites::upkeep::SiteUpkeep;

/// Applies retention, repacks, and deletes what has been unused for a grace period.
#[derive(Debug, Serialize, Deserialize)]
pub struct Prune {
    site: SiteId,
    site_name: String,
    grace: Duration,
    mode: Mode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Mode {
    Manual,
    DryRun,
    /// Rewrites the tables only if that frees enough space.
    Automatic,
}

impl Prune {
    /// Describes a prune that an administrator has asked for.
    pub fn manual(site: &Site, grace: Duration, dry_run: bool) -> Self {
        Self { mode: if dry_run { Mode::DryRun } else { Mode::Manual }, ..Self::automatic(site, grace) }
    }

    pub(crate) fn automatic(site: &Site, grace: Duration) -> Self {
        Self { site: site.id, site_name: site.name.clone(), grace, mode: Mode::Automatic }
    }

    fn report(&self, Pruned { decisions, objects, sweep, soft_delete }: Pruned) -> v1::PruneReport {
        let amount = |repo::Amount { objects, bytes }| Some(v1::ObjectAmount { objects, bytes });
        v1::PruneReport {
            backups: decisions.into_iter().map(Into::into).collect(),
            bytes_live: objects.bytes_live,
            unused: amount(objects.unused),
            repacked: amount(objects.repacked),
            bytes_uploaded: objects.bytes_uploaded,
            bytes_downloaded: objects.bytes_downloaded,
            deleted: amount(sweep.deleted),
            waiting: amount(sweep.waiting),
            deferred: amount(sweep.deferred),
            deferral: sweep.deferral,
            versioned: sweep.is_versioned,
            dry_run: self.mode == Mode::DryRun,
            grace: self.grace.try_into().ok(),
            soft_deleted: soft_delete.backups.len() as u64,
            next_purge_time: soft_delete.next_purge_time().map(Into::into),
        }
    }
}

impl JobKind for Prune {
    const NAME: &'static str = "prune";
    const ACTION: Action = Action::PruneRepository;

    type Context = Maintainer;
    type Report = v1::PruneReport;

    /// A dry run has a subject of its own, so that its success does not hide the failure of a real prune.
    fn subject(&self) -> String {
        if self.mode == Mode::DryRun { format!("{} (dry run)", self.site_name) } else { self.site_name.clone() }
    }

    async fn run(&self, maintainer: &Maintainer, progress: &Progress) -> Result<v1::PruneReport, JobError> {
        let pruned = if self.mode == Mode::DryRun {
            progress.begin("marking");
            maintainer.prune_dry_run(self.site, self.grace).await?
        } else {
            control::hold::require_none(&*maintainer.context.state, "prunes").await?;
            let purpose = if self.mode == Mode::Manual { Purpose::ManualPrune } else { Purpose::AutomaticPrune };
            match Pruner::new(maintainer, purpose, progress).prune(self.site, self.grace).await {
                Err(error) if error.is_site_full() && !self.grace.is_zero() => {
                    let failure = wire::Failure::from(error).remedy(Remedy::prune_site_now(&self.site_name));
                    return Err(JobError::Failed(failure));
                }
                pruned => pruned?,
            }
        };
        if let Some(reason) = &pruned.sweep.deferral {
            warn!(site = %self.site_name, %reason, "unused objects remain at the site");
        }
        Ok(self.report(pruned))
    }
}

/// Time before an automatic prune follows one that has failed or been cancelled.
const RETRY_INTERVAL: Duration = Duration::from_hours(1);

struct MaintenanceTask {
    maintainer: Maintainer,
    tasks: Tasks,
    /// Since when each lock's holder has been offline.
    offline: BTreeMap<(SiteId, Fence), Instant>,
}

impl Task for MaintenanceTask {
    type Error = MaintenanceError;

    async fn step(&mut self, _: &Clock) -> Result<Duration> {
        let maintainer = &self.maintainer;
        let Maintainer { context, options, .. } = maintainer;
        let interval = options.prune_interval;
        let sites = context.state.read_local(move |view| sites(&view, interval)).await?;
        let node = context.node;
        let now = context.clock.now();
        let is_leader = context.state.is_leader();
        let was_offline = std::mem::take(&mut self.offline);
        for SiteStatus { site, is_ready, kept_out, is_recorded } in sites {
            if is_leader && !is_recorded {
                SiteUpkeep::update(&*context.state, site.id, |record| record.kept_out = kept_out).await?;
            }
            match site.state.maintenance.as_deref() {
                Some(lock) if lock.node == node => {
                    if let Some(claim) = maintainer.claim(site.id) {
                        let release = Box::pin(maintainer.clone().release_abandoned(claim, site.clone(), lock.clone()));
                        let shutdown = self.tasks.shutdown();
                        let task = async move { shutdown.unless_cancelled(release).await.unwrap_or(Ok(())) };
                        self.tasks.spawn("release site", OnError::Log, task);
                    }
                }
                Some(lock) if is_leader && !context.peers.is_alive(lock.node) => {
                    let since = was_offline.get(&(site.id, lock.fence)).copied().unwrap_or(now);
                    self.offline.insert((site.id, lock.fence), since);
                    if now - since >= options.coordinator_grace {
                        maintainer.step(site.id, MaintenanceStep::TakeOver { fence: lock.fence, node }).await?;
                    }
                }
                None if is_leader && is_ready && !maintainer.is_away(&site).await => {
                    let job = Prune::automatic(&site, options.prune_grace);
                    if let Err(error) = context.jobs().start_scheduled(&job, RETRY_INTERVAL.min(interval)).await {
                        debug!(site = %site.name, %error, "cannot start the automatic prune");
                    }
                }
                _ => {}
            }
        }
        Ok(options.poll * 5)
    }
}

impl Maintainer {
    /// Starts the background task.
    pub(crate) fn spawn(self, runner: &TaskRunner) {
        let task = MaintenanceTask { maintainer: self, tasks: runner.tasks.clone(), offline: BTreeMap::new() };
        runner.spawn("maintenance", task);
    }

    /// Completes the commit of an interrupted operation and releases its lock. If this node cannot, the next one tries.
    async fn release_abandoned(self, _claim: Claim, site: Site, lock: Maintenance) -> Result<()> {
        let fence = lock.fence;
        let step = match self.complete_commit(&site, &lock).await {
            Ok(()) => MaintenanceStep::Unlock { fence, pruned: false },
            Err(error) => {
                warn!(site = %site.name, %error, "cannot upload the commit of an interrupted prune");
                MaintenanceStep::TakeOver { fence, node: self.next_node().await? }
            }
        };
        self.step(site.id, step).await?;
        Ok(())
    }

    /// Returns the next live node in ring order, or this one.
    async fn next_node(&self) -> Result<NodeId> {
        let here = self.context.node;
        let nodes = self.context.state.read_local(|view| view.nodes()).await?;
        let live = nodes.into_iter().map(|node| node.id).filter(|node| self.context.peers.is_alive(*node));
        Ok(live.min_by_key(|node| (*node <= here, *node)).unwrap_or(here))
    }
}

struct SiteStatus {
    site: Site,
    /// Whether a prune is due, and no backup is unfinished.
    is_ready: bool,
    /// Since when a prune has been due, and some backup unfinished.
    kept_out: Option<Timestamp>,
    /// Whether the site's record has that time.
    is_recorded: bool,
}

/// Returns all sites. One is due for a prune if it has something that expires, and has not been pruned for `interval`.
fn sites(view: &View, interval: Duration) -> Result<Vec<SiteStatus>, StoreError> {
    let now = view.state_time();
    let is_held = Hold::widest(view)?.is_some();
    let status = |site: Site| {
        // A prune in the future was before state time was set back.
        let is_old = site.state.pruned.is_some_and(|pruned| !(pruned..pruned.plus(interval)).contains(&now));
        let expires = |Policy { spec, .. }: &Policy| {
            spec.sites.contains(&site.id) && (spec.has_retention_rules() || spec.continuous.is_some())
        };
        let is_due = is_old && !is_held && !site.is_read_only() && view.policies()?.iter().any(expires);
        let is_ready = is_due && open_jobs_at(view, site.id)?.is_empty() && !awaits_resumption(view, site.id)?;
        let recorded = SiteUpkeep::of(view, site.id)?.kept_out;
        let kept_out = (is_due && !is_ready).then(|| recorded.unwrap_or(now));
        Ok(SiteStatus { site, is_ready, kept_out, is_recorded: kept_out == recorded })
    };
    view.sites()?.into_iter().map(status).collect()
}
