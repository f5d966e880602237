//! The background task. Each node records the accesses that it has served; the leader runs the passes of all policies,
//! recalls pinned files, and creates and deletes tiering keys as they are needed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use backup::sites::{GrantedKey, ReadKey, TieringKey};
use cluster::ClusterError;
use cluster::net::Survey;
use control::hold::Hold;
use control::job::{self, JobKind as _};
use control::{By, Task};
use namespace::{StoreError, View};
use runtime::Clock;
use runtime::metrics::{Gauge, Metrics};
use tokio::time::Instant;
use types::problem::Problem;
use types::{
    Action, Condition, FreedReplica, NodeId, Policy, PolicySpec, RecordUpdate, Revision, SiteId, Snapshot, TieredUsage,
};
use wire::{ErrorCode, v1};

use crate::age::AgeCursor;
use crate::jobs::Tier;
use crate::pins::Pins;
use crate::policy::{excess, roots};
use crate::status::Problems;
use crate::{Reads, Result, Tiering, TieringKeys, Totals};

const INTERVAL: Duration = Duration::from_secs(1);
/// The delay between passes by age is a quarter of the age, at most this. Accesses are recorded with the same resolution.
const AGE_INTERVAL_MAX: Duration = Duration::from_hours(1);
/// The delay between checks of a watermark.
const WATERMARK_INTERVAL: Duration = Duration::from_secs(2);
/// How long to wait for the nodes to delete the replicas that a pass has freed.
const DELETION_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay between searches for pinned files that are tiered, because they were moved into a pinned directory.
const PIN_INTERVAL: Duration = Duration::from_mins(1);
/// The delay between checks for the end of an instant recovery.
const RECOVERY_INTERVAL: Duration = Duration::from_secs(2);
/// The longest delay after a failed pass.
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// A pass that finds nothing to do takes at most this fraction of the time.
const IDLE_FACTOR: u32 = 10;
const SECONDS_PER_DAY: i64 = 86_400;

/// A periodic pass. A policy whose settings change gets a new one, which is due at once.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Pass {
    Age(String, Duration),
    Watermark(String, u8),
    Pins,
    /// Gives up the private key after an instant recovery.
    Recovery,
}

/// When a pass is due, and why it last failed.
type PassStatus = (Instant, Option<Problem>);

/// What a pass keeps for the next.
#[derive(Default)]
struct Memory {
    cursor: AgeCursor,
    /// What the last walk started from, if it found nothing to move.
    fruitless: Option<Inputs>,
}

/// What a walk of a tree depends on.
#[derive(PartialEq)]
struct Inputs {
    last_change: Revision,
    policies: Vec<Policy>,
    snapshots: Vec<Snapshot>,
    pins: Pins,
    tiered: BTreeMap<SiteId, TieredUsage>,
    /// In state time. A block may have been unreadable only for a while.
    day: i64,
}

impl Inputs {
    fn of(view: View) -> Result<Self> {
        Ok(Self {
            last_change: view.last_change(),
            policies: view.policies()?,
            snapshots: view.snapshots()?,
            pins: Pins::load(&view)?,
            tiered: view.tiered_usage()?,
            day: view.state_time().seconds / SECONDS_PER_DAY,
        })
    }
}

/// Returns whether a recovery is running. Blocks.
pub type IsRecovering = fn(&View) -> Result<bool, StoreError>;

/// The task that tiers files by policy.
pub struct TieringTask {
    tiering: Tiering,
    keys: TieringKeys,
    is_recovering: IsRecovering,
    reads: Arc<Reads>,
    survey: Survey,
    key_grace: Duration,
    tiered_bytes: Gauge,
    cached_bytes: Gauge,
    passes: BTreeMap<Pass, PassStatus>,
    memories: BTreeMap<Pass, Memory>,
    /// Since when the tiering key of each repository has been unneeded.
    unneeded: BTreeMap<String, Instant>,
}

impl TieringTask {
    /// Creates the task and registers its metrics. A tiering key is deleted when nothing has needed it for `key_grace`.
    pub fn new(
        keys: TieringKeys,
        is_recovering: IsRecovering,
        reads: Arc<Reads>,
        survey: Survey,
        key_grace: Duration,
        metrics: &Metrics,
    ) -> Self {
        Self {
            tiering: keys.tiering.clone(),
            keys,
            is_recovering,
            reads,
            survey,
            key_grace,
            tiered_bytes: metrics.gauge("tiering_tiered_bytes", "Uncompressed bytes of blocks that have no replicas"),
            cached_bytes: metrics.gauge("tiering_cached_bytes", "Bytes of tiered blocks in this node's cache"),
            passes: BTreeMap::new(),
            memories: BTreeMap::new(),
            unneeded: BTreeMap::new(),
        }
    }
}

impl Task for TieringTask {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        let policies = self.tiering.state.read_local(|view| tiering_policies(&view)).await?;
        self.record_accesses(&policies).await?;
        self.update_metrics().await?;
        if !self.tiering.state.is_leader() {
            self.passes.clear();
            self.memories.clear();
            self.unneeded.clear();
            return Ok(INTERVAL);
        }
        Box::pin(self.create_keys()).await?;
        let mut passes = vec![(Pass::Recovery, PolicySpec::default()), (Pass::Pins, PolicySpec::default())];
        // During a hold, tiering would free no space.
        let is_held = self.tiering.state.read_local(|view| Hold::widest(&view)).await?.is_some();
        for spec in policies.iter().filter(|_| !is_held) {
            passes
                .extend(spec.tier_watermark.map(|percent| (Pass::Watermark(spec.name.clone(), percent), spec.clone())));
            passes.extend(spec.tier_after.map(|age| (Pass::Age(spec.name.clone(), age), spec.clone())));
        }
        self.passes.retain(|known, _| passes.iter().any(|(pass, _)| pass == known));
        self.memories.retain(|known, _| passes.iter().any(|(pass, _)| pass == known));
        for (pass, spec) in passes {
            if self.passes.get(&pass).is_none_or(|(due, _)| *due <= clock.now()) {
                let mut memory = self.memories.remove(&pass).unwrap_or_default();
                let next = tokio::select! {
                    next = Box::pin(self.run(&pass, &spec, &mut memory, clock)) => Some(next),
                    () = Box::pin(self.until_changed(&policies, clock)) => None,
                };
                self.memories.insert(pass.clone(), memory);
                let Some(next) = next else { return Ok(Duration::ZERO) };
                self.passes.insert(pass, next);
            }
        }
        self.publish_problems().await?;
        self.delete_keys(clock.now()).await?;
        Ok(INTERVAL)
    }
}

impl TieringTask {
    /// Keeps recording accesses during a pass, and returns when the policies have changed or the node is not the leader.
    async fn until_changed(&self, policies: &[PolicySpec], clock: &Clock) {
        let state = &self.tiering.state;
        loop {
            clock.sleep(INTERVAL).await;
            let current = state.read_local(|view| tiering_policies(&view)).await;
            if !state.is_leader() || current.is_ok_and(|current| current != policies) {
                return;
            }
            if let Err(error) = self.record_accesses(policies).await.and(self.update_metrics().await) {
                tracing::debug!(%error, "failed to record accesses");
            }
        }
    }

    /// Runs a pass, and returns when the next is due and why this one failed.
    async fn run(&self, pass: &Pass, spec: &PolicySpec, memory: &mut Memory, clock: &Clock) -> PassStatus {
        let started = clock.now();
        let (interval, result) = match pass {
            Pass::Age(_, age) => (age_interval(*age), self.tiering.tier_by_age(spec, *age, &mut memory.cursor).await),
            Pass::Watermark(_, percent) => (WATERMARK_INTERVAL, self.tier_excess(spec, *percent, memory, clock).await),
            Pass::Pins => (PIN_INTERVAL, self.unless_fruitless(memory, self.recall_pinned()).await),
            Pass::Recovery => (RECOVERY_INTERVAL, Box::pin(self.give_up_private_keys()).await.map(|()| 0)),
        };
        let now = clock.now();
        match result {
            Ok(0) => (now + interval.max((now - started) * IDLE_FACTOR), None),
            Ok(bytes) => {
                tracing::info!(?pass, bytes, "moved blocks");
                (now + interval, None)
            }
            Err(error) => {
                tracing::warn!(?pass, %error, "tiering failed");
                let failure = wire::Failure::from(error);
                // A prune only postpones the pass.
                let is_busy = failure.kind == types::ErrorKind::Conflict && failure.code == ErrorCode::Tiering;
                // Keys stay missing until an administrator acts, and the pass that finds it is complete.
                let idle =
                    if failure.code == ErrorCode::NoObjectKey { (now - started) * IDLE_FACTOR } else { Duration::ZERO };
                (now + interval.min(RETRY_DELAY).max(idle), (!is_busy).then(|| failure.into()))
            }
        }
    }

    /// Runs a walk that returns the bytes it has moved, unless the last one moved none and nothing has changed since.
    async fn unless_fruitless(&self, memory: &mut Memory, walk: impl Future<Output = Result<u64>>) -> Result<u64> {
        let inputs = Some(self.tiering.state.read_local(Inputs::of).await?);
        let bytes = if memory.fruitless == inputs { 0 } else { walk.await? };
        memory.fruitless = inputs.filter(|_| bytes == 0);
        Ok(bytes)
    }

    async fn tier_excess(&self, spec: &PolicySpec, percent: u8, memory: &mut Memory, clock: &Clock) -> Result<u64> {
        let pools = self.tiering.state.read_local(|view| view.pools()).await?;
        let replicas = pools.first().map_or(1, |pool| u64::from(pool.replicas));
        let nodes = self.survey.nodes().await?;
        let excess = excess(&nodes, replicas, percent);
        if excess == 0 {
            return Ok(0);
        }
        let bytes = self.unless_fruitless(memory, Box::pin(self.tiering.tier_coldest(spec, excess))).await?;
        // Until the nodes have deleted the replicas, the next pass would tier as much again.
        let reachable = nodes.iter().filter(|status| status.reachable);
        let online: Vec<_> = reachable.filter_map(|status| Some(NodeId(status.node.as_ref()?.id))).collect();
        let deadline = clock.now() + DELETION_TIMEOUT;
        while bytes > 0 && clock.now() < deadline {
            let online = online.clone();
            if !self.tiering.state.read(move |view| is_deleting(&view, &online)).await? {
                break;
            }
            clock.sleep(INTERVAL).await;
        }
        Ok(bytes)
    }

    async fn recall_pinned(&self) -> Result<u64> {
        let state = &self.tiering.state;
        let (roots, deleted) = state.read_local(|view| Pins::load(&view)?.existing(&view)).await?;
        if !deleted.writes.is_empty() {
            state.propose(deleted).await?;
        }
        let progress = Totals::new(v1::MoveReport::default());
        let mut result = Ok(());
        for root in roots {
            result = result.and(self.tiering.recall(root, None, &progress).await);
        }
        result.map(|()| progress.borrow().moved_bytes)
    }

    async fn record_accesses(&self, policies: &[PolicySpec]) -> Result<()> {
        let files = self.reads.take_accesses();
        if files.is_empty() {
            return Ok(());
        }
        // Reads are recorded even while no policy tiers, for one that is added later.
        let resolution =
            policies.iter().filter_map(|spec| spec.tier_after).min().map_or(AGE_INTERVAL_MAX, age_interval);
        let outdated = move |view: View| {
            let mut outdated = BTreeSet::new();
            for lin in files {
                let is_outdated = view.last_access(lin)?.is_none_or(|read| read.plus(resolution) <= view.state_time());
                outdated.extend(is_outdated.then_some(lin));
            }
            Ok::<_, ClusterError>(outdated)
        };
        self.tiering.mark_read(self.tiering.state.read_local(outdated).await?).await
    }

    async fn update_metrics(&self) -> Result<()> {
        let usage = self.tiering.state.read_local(|view| view.tiered_usage()).await?;
        let tiered: u64 = usage.values().map(|usage| usage.bytes).sum();
        self.tiered_bytes.set(i64::try_from(tiered).unwrap_or(i64::MAX));
        self.cached_bytes.set(i64::try_from(self.tiering.cloud.cached_bytes()).unwrap_or(i64::MAX));
        Ok(())
    }

    async fn publish_problems(&self) -> Result<()> {
        let mut problems = Problems::default();
        for (pass, (_, problem)) in &self.passes {
            let subject = match pass {
                Pass::Age(policy, _) | Pass::Watermark(policy, _) => format!("policy {policy}"),
                Pass::Pins => "pinned files".to_owned(),
                Pass::Recovery => "recovered files".to_owned(),
            };
            problems.0.extend(problem.clone().map(|problem| (subject, problem)));
        }
        let state = &self.tiering.state;
        if state.read_local(|view| Problems::load(&view)).await? != problems {
            state.propose(RecordUpdate::default().put(Problems::NAME, &problems, Condition::Any)).await?;
        }
        Ok(())
    }

    /// Gives a key to each site that a policy tiers to, for example after a recovery.
    async fn create_keys(&self) -> Result<()> {
        for site in self.tiering.state.read_local(|view| sites_without_keys(&view)).await? {
            self.keys.prepare(By::NODE, &site, false).await?;
        }
        Ok(())
    }

    async fn give_up_private_keys(&self) -> Result<()> {
        let is_recovering = self.is_recovering;
        let read = move |view: View| {
            let granted = view.records::<ReadKey>()?;
            let mut sites = Vec::new();
            if granted.is_empty() || is_recovering(&view)? {
                return Ok(sites);
            }
            let known = view.sites()?;
            let policies = tiering_policies(&view)?;
            for key in granted {
                let site = known.iter().find(|site| site.repository.to_string() == key.name).cloned();
                let mut lins = Vec::new();
                let uses_site = |spec: &&PolicySpec| site.as_ref().is_some_and(|site| spec.sites.contains(&site.id));
                for spec in policies.iter().filter(uses_site) {
                    lins.extend(roots(&view, spec)?);
                }
                sites.push((key.name, site, lins));
            }
            Ok::<_, ClusterError>(sites)
        };
        for (name, site, roots) in self.tiering.state.read_local(read).await? {
            if let Some(site) = site {
                self.keys.give_up_private_key(&site, roots).await?;
            } else {
                let revoke = RecordUpdate::default().delete::<ReadKey>(&name, Condition::Any);
                self.tiering.state.propose(revoke.audited(Action::RevokeReadKey, name)).await?;
            }
        }
        Ok(())
    }

    /// Deletes a page of what is wrapped to each unneeded key, or else the key. Keys that are deleted just as they become
    /// needed can be granted again, so no data depends on this timing.
    async fn delete_keys(&mut self, now: Instant) -> Result<()> {
        let state = &self.tiering.state;
        let keys = state.read_local(|view| unneeded_keys(&view)).await?;
        self.unneeded.retain(|name, _| keys.iter().any(|(key, _)| key.name == *name));
        for (key, site) in keys {
            if now - *self.unneeded.entry(key.name.clone()).or_insert(now) < self.key_grace {
                continue;
            }
            let prefix = format!("{}/", key.name);
            let after = prefix.clone();
            let mut page =
                state.read_local(move |view| view.records_after::<GrantedKey>(&after, GrantedKey::PAGE)).await?;
            page.retain(|record| record.name.starts_with(&prefix));
            let mut update = RecordUpdate::default();
            for record in &page {
                update = update.delete::<GrantedKey>(&record.name, Condition::Any);
            }
            if page.len() < GrantedKey::PAGE {
                update = update.delete::<TieringKey>(&key.name, Condition::Unchanged(key.modified));
                update = update.audited(Action::DeleteTieringKey, site);
            }
            state.propose(update).await?;
        }
        Ok(())
    }
}

/// Returns whether a node has yet to delete replicas or shards that tiering has freed. They are queued without a quarantine.
fn is_deleting(view: &View, nodes: &[NodeId]) -> Result<bool> {
    for &node in nodes {
        if view.freed(node, None, 1)?.iter().any(|replica| replica.since == FreedReplica::NO_QUARANTINE) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn age_interval(age: Duration) -> Duration {
    (age / 4).min(AGE_INTERVAL_MAX)
}

fn tiering_policies(view: &View) -> Result<Vec<PolicySpec>> {
    let specs = view.policies()?.into_iter().map(|policy| policy.spec);
    Ok(specs.filter(PolicySpec::tiers).collect())
}

fn sites_without_keys(view: &View) -> Result<Vec<types::Site>> {
    let mut sites = Vec::new();
    for id in tiering_policies(view)?.into_iter().flat_map(|spec| spec.sites) {
        let site = view.site(id)?;
        sites.extend(TieringKey::of(view, site.repository)?.is_none().then_some(site));
    }
    Ok(sites)
}

/// Returns the tiering keys that nothing needs, with the names of their sites. While any block is tiered, every site is a
/// possible source of it.
fn unneeded_keys(view: &View) -> Result<Vec<(types::Stored<TieringKey>, String)>> {
    let is_reading = !view.tiered_usage()?.is_empty() || job::is_open(view, Tier::NAME)?;
    let sites = view.sites()?;
    let policies = tiering_policies(view)?;
    let mut unneeded = Vec::new();
    for key in view.records::<TieringKey>()? {
        let site = sites.iter().find(|site| site.repository.to_string() == key.name);
        if !site.is_some_and(|site| is_reading || policies.iter().any(|spec| spec.sites.contains(&site.id))) {
            let name = site.map_or_else(|| key.name.clone(), |site| site.name.clone());
            unneeded.push((key, name));
        }
    }
    Ok(unneeded)
}
