//! Judges whether the cluster is healthy, degraded or unavailable, and exports the result as metrics.
//!
//! The cluster is *unavailable* if some data cannot be read or written, and *degraded* if it can but with less than the
//! configured redundancy, with a full disk or on reverted metadata. Moves between working volumes lower neither.
//! The most severe alert decides.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use auth::Identity;
use control::Task;
use namespace::View;
use parking_lot::Mutex;
use placement::{Plan, Redundancy, Shortfall, Topology};
use runtime::Clock;
use runtime::metrics::{Gauge, Metrics};
use tokio::time::Instant;
use types::problem::{Remedy, Span};
use types::{PoolId, text};
use wire::v1::{self, ClusterHealth, Severity};
use wire::{AlertCode, ErrorCode};

use crate::balance::{read_topology, with_space};
use crate::net::Survey;
use crate::repair::{Restorable, losses_in};
use crate::rules::strict_pools;
use crate::status::{Scope, cluster_status};
use crate::{ClusterError, ReplicatedState, Result};

/// Writes are acknowledged by a quorum, so a few replicas are briefly missing in normal operation. Lost ones get no grace.
const REPAIR_GRACE_SECONDS: u64 = 10;
/// More missing data than this gets no grace.
const REPAIR_GRACE_BYTES: u64 = 64 << 20;
/// The repairs of a placement group that are checked for a block without an online replica, most urgent first.
const REPAIRS_CHECKED_MAX: usize = 100;
/// Below the usual scrape interval of 15 seconds. Above the default interval of the alerts, whose survey then suffices.
const IDLE_INTERVAL: Duration = Duration::from_secs(6);
/// During recovery, bounds how long repair takes to notice the clients of other nodes.
const RECOVERY_INTERVAL: Duration = Duration::from_secs(1);

/// Adds the alerts about replicas to a status that covers all nodes, and sets the health and the progress of recovery.
pub(crate) fn assess(status: &mut v1::ClusterStatus, view: &View) -> Result<()> {
    let topology = &with_space(read_topology(view)?, &status.nodes);
    let mut redundancy = topology.redundancy(&topology.pools);
    let plan = topology.plan();
    redundancy.unreadable_groups = redundancy.unreadable_groups.max(unreadable_groups(view, topology)?);
    let has_quorum = !status.alerts.iter().any(|alert| alert.is(AlertCode::NoQuorum));
    // The view is newer than the rest of the status, which may still say that the cluster is forming.
    status.ready = has_quorum && !status.pools.is_empty() && redundancy.writable_groups > 0;
    status.alerts.extend(data_failures(topology, redundancy, &strict_pools(view)?));
    let lost = lost_blocks(view, topology)?;
    let is_readable = redundancy.unreadable_groups == 0 && lost.is_none();
    status.alerts.extend(lost);
    status.alerts.extend(Restorable::alert(view)?);
    crate::survival::assess(status, view, topology, is_readable)?;
    crate::copies::assess(status, view)?;
    status.alerts.extend(redundancy_problems(status, topology, redundancy, &plan, view.has_lost_replicas()?));
    status.alerts.sort_by_key(|alert| Reverse(alert.severity));
    status.set_health(match status.alerts.first().map(v1::Alert::severity) {
        Some(Severity::Critical) => ClusterHealth::Unavailable,
        Some(Severity::Error) => ClusterHealth::Degraded,
        _ => ClusterHealth::Healthy,
    });
    status.recovery = Some(progress(&status.nodes, redundancy, &plan));
    Ok(())
}

/// Counts the placement groups with a block that their online members cannot provide.
fn unreadable_groups(view: &View, topology: &Topology) -> Result<u32> {
    let mut groups = 0;
    for (pg, online) in topology.incomplete_groups() {
        groups += u32::from(view.all_lack_a_block(pg, &online, REPAIRS_CHECKED_MAX)?);
    }
    Ok(groups)
}

/// Returns the alert about the blocks that no repair can bring back.
fn lost_blocks(view: &View, topology: &Topology) -> Result<Option<v1::Alert>> {
    let lost = losses_in(view, topology)?.count(|_| true, REPAIRS_CHECKED_MAX)?;
    Ok((lost.blocks > 0).then(|| AlertCode::BlocksLost.alert("", "Some data has no intact replica left.")))
}

/// Returns the reasons why blocks cannot be read or written.
fn data_failures(topology: &Topology, redundancy: Redundancy, strict_pools: &BTreeSet<PoolId>) -> Vec<v1::Alert> {
    let mut alerts = Vec::new();
    if redundancy.unreadable_groups > 0 {
        alerts.push(AlertCode::DataUnreadable.alert("", "Some data is on no disk that works."));
    }
    for pool in topology.pools.iter().filter(|pool| pool.shards.is_none() && topology.groups_of(pool).next().is_some())
    {
        let is_writable = |group| topology.is_writable(pool, group);
        let problem = if topology.redundancy(std::slice::from_ref(pool)).writable_groups == 0 {
            ErrorCode::NoPlacement.problem("too few of its disks work")
        } else if strict_pools.contains(&pool.id) && !topology.groups_of(pool).any(is_writable) {
            let reason = "its placement rule excludes too many of its replicas";
            ErrorCode::RuleNotMet.problem(reason).remedy(Remedy::add_matching_nodes())
        } else {
            continue;
        };
        let name = pool.name();
        let summary = text!("Pool {} accepts no writes: {}.", Span::pool(&name), problem.text.clone());
        alerts.push(AlertCode::PoolUnwritable.alert(&name, summary).reporting(&[problem]));
    }
    alerts
}

fn redundancy_problems(
    status: &v1::ClusterStatus,
    topology: &Topology,
    found: Redundancy,
    plan: &Plan,
    has_lost_replicas: bool,
) -> Vec<v1::Alert> {
    let now = status.state_time.unwrap_or_default().seconds;
    let is_overdue = |node: &v1::NodeStatus| {
        node.missing_since.is_some_and(|since| now.abs_diff(since.seconds) > REPAIR_GRACE_SECONDS)
    };
    let grace_bytes = if has_lost_replicas || status.nodes.iter().any(is_overdue) { 0 } else { REPAIR_GRACE_BYTES };
    let mut alerts = Vec::new();
    if found.degraded_groups > 0 || found.under_replicated_bytes > grace_bytes {
        alerts.push(AlertCode::UnderReplicated.alert("", "Some data has too few replicas."));
    }
    alerts.extend(topology.pools.iter().filter_map(|pool| topology.shortfall(pool)).map(too_few_nodes));
    if plan.without_space > 0 {
        alerts.push(AlertCode::NoSpaceForReplicas.alert("", "No suitable disk has space for the missing replicas."));
    }
    alerts
}

fn too_few_nodes(shortfall: Shortfall) -> v1::Alert {
    let Shortfall { pool, nodes } = &shortfall;
    let join = if pool.constraint.allows_all() { Remedy::join_node() } else { Remedy::add_matching_nodes() };
    let lower = if pool.shards.is_some() {
        Some(Remedy::stop_erasure_coding(pool.owner().name()))
    } else {
        (*nodes > 0).then(|| Remedy::set_replicas(pool.name(), nodes))
    };
    let summary = text!("Too few nodes: {}.", Span::value(&shortfall));
    AlertCode::TooFewNodes.alert(&pool.name(), summary).with_remedies(std::iter::once(join).chain(lower))
}

fn progress(nodes: &[v1::NodeStatus], redundancy: Redundancy, plan: &Plan) -> v1::RecoveryProgress {
    let Redundancy { under_replicated_bytes, moving_groups, .. } = redundancy;
    let misplaced_bytes = redundancy.misplaced_bytes + plan.move_bytes;
    let left = under_replicated_bytes + misplaced_bytes;
    let copying = nodes.iter().filter(|node| node.missing_replicas > 0 || node.backfilling_groups > 0);
    let rate = copying.map(|node| node.repair_bytes_per_second).fold(0, u64::saturating_add);
    let bytes_per_second = if left == 0 { 0 } else { rate };
    v1::RecoveryProgress {
        under_replicated_bytes,
        misplaced_bytes,
        bytes_per_second,
        time_left: (left == 0 || rate > 0).then(|| wire::seconds_message(left.div_ceil(rate.max(1)))),
        moving_groups: moving_groups + plan.changing_groups,
    }
}

/// The task that exports the cluster's health. Clones share their metrics and their schedule.
#[derive(Clone)]
pub struct HealthMonitor {
    state: ReplicatedState,
    survey: Survey,
    identity: Identity,
    gauges: [Gauge; 5],
    /// Until when the exported status needs no refresh.
    fresh_until: Arc<Mutex<Option<Instant>>>,
}

impl HealthMonitor {
    /// Creates the task and registers its metrics.
    pub fn new(state: ReplicatedState, survey: Survey, identity: Identity, metrics: &Metrics) -> Self {
        let gauges = [
            metrics.gauge("cluster_health", "0 if the cluster is healthy, 1 if degraded, 2 if unavailable"),
            metrics.gauge("cluster_under_replicated_bytes", "Bytes to copy until every block has all its replicas"),
            metrics.gauge("cluster_misplaced_bytes", "Bytes to move for drains, placement rules and rebalancing"),
            metrics.gauge("cluster_recovery_bytes_per_second", "Recent rate at which replicas are being copied"),
            metrics
                .gauge("cluster_recovery_seconds_left", "Estimated time until recovery ends, or -1 if it is stalled"),
        ];
        Self { state, survey, identity, gauges, fresh_until: Arc::default() }
    }

    /// Exports a new status of all nodes, which postpones the task's own survey. Ignores one that was not assessed.
    pub fn export(&self, status: &v1::ClusterStatus) {
        let Some(recovery) = status.recovery else { return };
        let health = match status.health() {
            ClusterHealth::Healthy => 0,
            ClusterHealth::Degraded => 1,
            ClusterHealth::Unavailable | ClusterHealth::Unspecified => 2,
        };
        let known = [health, recovery.under_replicated_bytes, recovery.misplaced_bytes, recovery.bytes_per_second];
        let values = known.map(Some).into_iter().chain([recovery.time_left.map(wire::whole_seconds)]);
        for (gauge, value) in self.gauges.iter().zip(values) {
            gauge.set(value.map_or(-1, |value| i64::try_from(value).unwrap_or(i64::MAX)));
        }
        let is_recovering = recovery.moving_groups > 0 || recovery.bytes_per_second > 0;
        *self.fresh_until.lock() = (!is_recovering).then(|| self.state.clock.now() + IDLE_INTERVAL);
    }
}

impl Task for HealthMonitor {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        let is_fresh = self.fresh_until.lock().is_some_and(|until| clock.now() < until);
        if !is_fresh {
            let status = cluster_status(&self.survey, &self.identity, Scope::AllNodes).await?;
            self.export(&status);
        }
        Ok(RECOVERY_INTERVAL)
    }
}
