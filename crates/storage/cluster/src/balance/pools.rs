//! Requests that inspect or change pools.

use std::collections::BTreeMap;

use namespace::View;
use placement::Topology;
use types::{
    Action, Condition, Constraint, ErrorKind, Node, NodeVolume, Operation, OperationError, Pool, PoolId, PoolOperation,
    Principal, RecordKind, RecordUpdate, RecoverySettings, VolumeId,
};
use wire::{ErrorCode, Failure, v1};

use super::observe::{observe, read_topology, with_space};
use crate::erasure::requested_policy;
use crate::net::Survey;
use crate::{ClusterError, ReplicatedState, Result};

/// Returns the settings that govern recovery.
pub fn recovery_settings(view: &View) -> Result<RecoverySettings> {
    Ok(view.record::<RecoverySettings>(RecoverySettings::NAME)?.map(|stored| stored.value).unwrap_or_default())
}

/// Returns the pool for a constraint, creating it if necessary. It has no placement groups while too few nodes satisfy
/// the constraint to accept writes.
///
/// # Errors
/// There is no leader, or the cluster is still forming.
pub async fn ensure_pool(survey: &Survey, constraint: Constraint) -> Result<Pool> {
    survey.state.propose(Operation::Pool(PoolOperation::Ensure { constraint: constraint.clone() })).await?;
    let topology = observe(survey).await?;
    let pool = topology.pools.iter().find(|pool| pool.constraint == constraint);
    let pool = pool.ok_or_else(|| no_pool(&constraint.to_string()))?;
    if let Some(groups) = topology.new_groups(pool) {
        survey.state.propose(Operation::Pool(groups)).await?;
    }
    Ok(pool.clone())
}

/// Checks that every replica on `volumes` has somewhere else to go.
///
/// # Errors
/// `Conflict` with the reason if one has not; there is no leader.
pub async fn check_drain(survey: &Survey, volumes: &[VolumeId]) -> Result<()> {
    let Some(error) = observe(survey).await?.drain_error(volumes) else { return Ok(()) };
    Err(Failure::new(ErrorKind::Conflict, ErrorCode::CannotDrain, format!("cannot move the replicas: {error}"))
        .with_remedies(error.remedies())
        .into())
}

/// Applies an administrator's changes to a pool.
///
/// # Errors
/// The pool does not exist, a value is out of range, an erasure scheme cannot be placed, or there is no leader.
pub async fn update_pool(survey: &Survey, principal: Principal, request: v1::UpdatePoolRequest) -> Result<()> {
    let state = &survey.state;
    let v1::UpdatePoolRequest { name, replicas, down_timeout, recovery_share_percent, .. } = request.clone();
    let read =
        |view: View| Ok::<_, ClusterError>((view.pools()?, view.record::<RecoverySettings>(RecoverySettings::NAME)?));
    let (pools, stored) = state.read(read).await?;
    let pool = pools.iter().find(|pool| pool.name() == name).ok_or_else(|| no_pool(&name))?;
    if pool.shards.is_some() {
        let parent = pool.owner().name();
        let message = format!("pool {name} holds the shards of pool {parent}: change that one instead");
        return Err(invalid_setting(&message));
    }
    let erasure = requested_policy(survey, pool, &request).await?;
    let is_erasure_changed = erasure != pool.erasure;
    let pool = pool.id;
    let before = stored.as_ref().map(|stored| stored.value).unwrap_or_default();
    let settings = RecoverySettings {
        down_timeout_seconds: down_timeout.map_or(before.down_timeout_seconds, wire::whole_seconds),
        share_percent: recovery_share_percent.unwrap_or(before.share_percent),
    };
    check_settings(settings)?;
    if settings != before && pool != PoolId::DEFAULT {
        return Err(invalid_setting(
            "the down timeout and the recovery share apply to all pools: set them on the default pool",
        ));
    }
    if request.validate_only {
        return Ok(());
    }
    if let Some(replicas) = replicas {
        let replicas = u16::try_from(replicas).unwrap_or(u16::MAX);
        let set = PoolOperation::SetReplicas { pool, replicas, fixed: true };
        state.propose_for(principal.clone(), Operation::Pool(set)).await?;
    }
    if is_erasure_changed {
        state.propose_for(principal.clone(), Operation::Pool(PoolOperation::SetErasure { pool, erasure })).await?;
    }
    if settings != before {
        let RecoverySettings { down_timeout_seconds, share_percent } = settings;
        let resource = format!("{name}: down timeout {down_timeout_seconds}s, recovery share {share_percent}%");
        let update =
            RecordUpdate::default().put(RecoverySettings::NAME, &settings, Condition::as_read(stored.as_ref()));
        state.propose_for(principal, update.audited(Action::UpdatePool, resource).into()).await?;
    }
    // A listing that follows shows the change.
    state.latest().await?;
    Ok(())
}

fn check_settings(settings: RecoverySettings) -> Result<()> {
    if !(1..=365 * 86_400).contains(&settings.down_timeout_seconds) {
        return Err(invalid_setting("the down timeout must be between 1s and 365d"));
    }
    if !(1..=100).contains(&settings.share_percent) {
        return Err(invalid_setting("the recovery share must be between 1 and 100 percent"));
    }
    Ok(())
}

pub(crate) fn invalid_setting(message: &str) -> ClusterError {
    Failure::new(ErrorKind::InvalidRequest, ErrorCode::BadPoolSetting, message.to_owned()).into()
}

fn no_pool(name: &str) -> OperationError {
    OperationError::NoRecord { what: RecordKind::Pool, name: name.to_owned() }
}

/// Describes all pools, from this node's copy of the state.
pub async fn list_pools(state: &ReplicatedState, survey: &Survey) -> Result<v1::ListPoolsResponse> {
    let statuses = survey.nodes().await?;
    let read = |view: View| Ok::<_, ClusterError>((read_topology(&view)?, view.nodes()?, recovery_settings(&view)?));
    let (topology, nodes, settings) = state.read_local(read).await?;
    let topology = with_space(topology, &statuses);
    Ok(v1::ListPoolsResponse {
        pools: topology.pools.iter().map(|pool| describe(&topology, &nodes, pool)).collect(),
        down_timeout: Some(wire::seconds_message(settings.down_timeout_seconds)),
        recovery_share_percent: settings.share_percent,
    })
}

fn describe(topology: &Topology, nodes: &[Node], pool: &Pool) -> v1::PoolStatus {
    let space = if pool.shards.is_some() { topology.usable_space(pool) } else { topology.effective_space(pool) };
    let shortfall = topology.shortfall(pool).map(|shortfall| shortfall.to_string());
    // Shards need all their nodes, and replicas only a quorum.
    let is_unwritable =
        if pool.shards.is_some() { shortfall.is_some() } else { crate::rules::refuses_writes(topology, pool) };
    let shrunk = |chosen| format!("pool {} returns to {chosen} replicas as nodes join", pool.name());
    let mut status = v1::PoolStatus {
        id: pool.id.0,
        name: pool.name(),
        replicas: pool.replicas.into(),
        replicas_fixed: pool.replicas_fixed,
        constraint: pool.constraint.to_string(),
        capacity_bytes: space.capacity_bytes,
        available_bytes: if is_unwritable { 0 } else { space.free_bytes },
        under_replicated_bytes: topology.redundancy(std::slice::from_ref(pool)).under_replicated_bytes,
        problem: shortfall.or_else(|| pool.replicas_chosen.map(shrunk)).unwrap_or_default(),
        erasure: pool.erasure.map(|policy| v1::ErasureSettings {
            scheme: policy.scheme.to_string(),
            after: Some(wire::seconds_message(policy.after_seconds)),
            without_backup: policy.without_backup,
            needs_backup: policy.needs_backup(),
        }),
        shards: pool.shards.map(|shards| v1::ShardPool {
            parent: shards.parent.name(),
            data_shards: shards.scheme.data.into(),
            parity_shards: shards.scheme.parity.into(),
        }),
        survivable_losses: topology.survivable_losses(pool).and_then(|losses| losses.try_into().ok()),
        survivable_locations: topology.survivable_locations(pool).and_then(|losses| losses.try_into().ok()),
        location_risk: topology.location_risk(pool).map(|risk| risk.to_string()).unwrap_or_default(),
        ..Default::default()
    };
    let mut volumes: BTreeMap<NodeVolume, (u32, u64)> = BTreeMap::new();
    for group in topology.groups_of(pool) {
        let live = topology.usage_of(group.id).live;
        status.placement_groups += 1;
        status.blocks += live.blocks;
        status.data_bytes += live.bytes * u64::from(pool.data_shards());
        for replica in &group.replicas {
            let (groups, bytes) = volumes.entry(NodeVolume { node: replica.node, volume: replica.volume }).or_default();
            *groups += 1;
            *bytes += live.bytes;
        }
    }
    for (NodeVolume { node, volume }, (placement_groups, data_bytes)) in volumes {
        let node =
            nodes.iter().find(|known| known.id == node).map_or_else(|| node.to_string(), |node| node.name.clone());
        status.volumes.push(v1::PoolVolume { node, volume: volume.to_string(), placement_groups, data_bytes });
    }
    status
}
