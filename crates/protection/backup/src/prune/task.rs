//! The background part of maintenance: releases abandoned locks, and starts the periodic prune jobs.

use std::collections::BTreeMap;
use std::time::Duration;

use control::hold::Hold;
use control::{Task, TaskRunner};
use namespace::{StoreError, View};
use runtime::{Clock, OnError, Tasks};
use tokio::time::Instant;
use tracing::{debug, warn};
use types::{Fence, Maintenance, MaintenanceStep, NodeId, Policy, Site, SiteId};

use super::Prune;
use crate::run::awaits_resumption;
use crate::sites::maintenance::session::Claim;
use crate::sites::maintenance::{Maintainer, MaintenanceError};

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

    async fn step(&mut self, _: &Clock) -> Result<Duration, MaintenanceError> {
        let maintainer = &self.maintainer;
        let Maintainer { context, options, .. } = maintainer;
        let interval = options.prune_interval;
        let (sites, due) = context.state.read_local(move |view| sites(&view, interval)).await?;
        let node = context.node;
        let now = context.clock.now();
        let is_leader = context.state.is_leader();
        let was_offline = std::mem::take(&mut self.offline);
        for site in sites {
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
                None if is_leader && due.contains(&site.id) => {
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
    async fn release_abandoned(self, _claim: Claim, site: Site, lock: Maintenance) -> Result<(), MaintenanceError> {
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
    async fn next_node(&self) -> Result<NodeId, MaintenanceError> {
        let here = self.context.node;
        let nodes = self.context.state.read_local(|view| view.nodes()).await?;
        let live = nodes.into_iter().map(|node| node.id).filter(|node| self.context.peers.is_alive(*node));
        Ok(live.min_by_key(|node| (*node <= here, *node)).unwrap_or(here))
    }
}

/// Returns all sites, and those that are due for a prune: idle, with something that expires, and not pruned for `interval`.
fn sites(view: &View, interval: Duration) -> Result<(Vec<Site>, Vec<SiteId>), StoreError> {
    let sites = view.sites()?;
    if Hold::widest(view)?.is_some() {
        return Ok((sites, Vec::new()));
    }
    // A prune in the future was before state time was set back.
    let is_old = |site: &&Site| {
        site.state.pruned.is_some_and(|pruned| !(pruned..pruned.plus(interval)).contains(&view.state_time()))
    };
    let mut due: Vec<_> = sites.iter().filter(is_old).filter(|site| !site.is_read_only()).map(|site| site.id).collect();
    if !due.is_empty() {
        let policies = view.policies()?;
        let jobs = view.open_jobs()?;
        let expires = |policy: &Policy| policy.spec.has_retention_rules() || policy.spec.continuous.is_some();
        due.retain(|site| {
            policies.iter().any(|policy| policy.spec.sites.contains(site) && expires(policy))
                && jobs.iter().all(|job| job.site != *site)
        });
    }
    let mut ready = Vec::new();
    for site in due {
        if !awaits_resumption(view, site)? {
            ready.push(site);
        }
    }
    Ok((sites, ready))
}
