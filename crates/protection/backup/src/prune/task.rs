//! The background part of maintenance: releases abandoned locks, and starts the periodic prune jobs.

use std::collections::BTreeMap;
use std::time::Duration;

use control::hold::Hold;
use control::{Task, TaskRunner};
use namespace::{StoreError, View};
use runtime::{Clock, OnError, Tasks};
use tokio::time::Instant;
use tracing::{debug, warn};
use types::{Fence, Maintenance, MaintenanceStep, NodeId, Policy, Site, SiteId, Timestamp};

use super::Prune;
use crate::sites::maintenance::session::Claim;
use crate::sites::maintenance::{Maintainer, MaintenanceError, Result, open_jobs_at};
use crate::sites::unfinished::awaits_resumption;
use crate::sites::upkeep::SiteUpkeep;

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
