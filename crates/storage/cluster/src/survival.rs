//! States which losses the data survives, and warns where that is less than an administrator would expect.

use namespace::View;
use placement::Topology;
use types::problem::{Problem, Remedy, Span};
use types::{ParityBackup, Pool, PoolId, text};
use wire::v1::survival::Backup;
use wire::{AlertCode, v1};

use crate::Result;
use crate::repair::doubtful_volumes;

/// Adds the survival, and the alerts about it, to a status that covers all nodes. `is_readable` says whether every block
/// has enough online replicas for a read.
pub fn assess(status: &mut v1::ClusterStatus, view: &View, topology: &Topology, is_readable: bool) -> Result<()> {
    if topology.pools.is_empty() {
        return Ok(());
    }
    let mut trusted = topology.clone();
    for id in doubtful_volumes(view, &status.nodes)? {
        trusted.volumes.entry(id).and_modify(|volume| volume.space = None);
    }
    let mut used: Vec<&Pool> = topology.pools.iter().filter(|pool| has_blocks(topology, pool)).collect();
    if used.is_empty() {
        used.extend(topology.pool(PoolId::DEFAULT));
    }
    let nodes = used.iter().map(|pool| trusted.survivable_losses(pool)).min().flatten();
    let locations = used.iter().map(|pool| trusted.survivable_locations(pool)).min().flatten();
    let checked = view.record::<ParityBackup>(ParityBackup::NAME)?.map(|stored| stored.value);
    let backup = single_parity_backup(topology, checked.as_ref());
    status.survival = Some(v1::Survival {
        // If the members lack different blocks, the data may be readable although too few members are complete.
        nodes: u32::try_from(nodes.unwrap_or_default()).ok().filter(|_| is_readable),
        locations: locations.and_then(|locations| locations.try_into().ok()),
        single_parity_backup: backup.into(),
        scrub_time: oldest_scrub(&status.nodes),
        ..Default::default()
    });
    let problem = checked.and_then(|checked| checked.problem).filter(|_| backup == Backup::Missing);
    status.alerts.extend(problem.map(|problem| parity_alert(view, topology, problem)).transpose()?);
    status.alerts.extend(layout_alerts(topology, view.last_node_id().0 > 1));
    Ok(())
}

fn parity_alert(view: &View, topology: &Topology, problem: Problem) -> Result<v1::Alert> {
    let verifications = view.sites()?.into_iter().map(|site| Remedy::verify_site_data(site.name));
    let coded = topology.pools.iter().filter(|pool| pool.needs_backup(&topology.pools));
    let conversions = coded.map(|pool| Remedy::stop_erasure_coding(pool.owner().name()));
    let remedies = std::iter::once(Remedy::extend_policy()).chain(verifications).chain(conversions);
    Ok(AlertCode::ParityWithoutBackup.alert("", text!("{}.", problem.text)).with_remedies(remedies))
}

fn has_blocks(topology: &Topology, pool: &Pool) -> bool {
    topology.groups_of(pool).any(|group| topology.usage_of(group.id).live.blocks > 0)
}

fn single_parity_backup(topology: &Topology, checked: Option<&ParityBackup>) -> Backup {
    let is_single_parity = |pool: &&Pool| pool.shards.is_some_and(|shards| shards.scheme.parity == 1);
    let coded = topology.pools.iter().filter(is_single_parity).filter(|pool| has_blocks(topology, pool));
    let (needing, waived): (Vec<&Pool>, Vec<&Pool>) = coded.partition(|pool| pool.needs_backup(&topology.pools));
    match checked {
        None if !needing.is_empty() => Backup::Unchecked,
        Some(checked) if !needing.is_empty() && checked.problem.is_some() => Backup::Missing,
        _ if !waived.is_empty() => Backup::Waived,
        _ if !needing.is_empty() => Backup::Verified,
        _ => Backup::Unspecified,
    }
}

fn oldest_scrub(nodes: &[v1::NodeStatus]) -> Option<v1::Timestamp> {
    let used = nodes.iter().flat_map(|node| &node.volumes).filter(|volume| volume.placement_groups > 0);
    used.map(|volume| volume.scrub_time).min_by_key(|time| time.map(|time| time.seconds)).flatten()
}

/// `had_more_nodes` tells a cluster that has shrunk from one that was set up with a single node.
fn layout_alerts(topology: &Topology, had_more_nodes: bool) -> Vec<v1::Alert> {
    let mut alerts = Vec::new();
    for pool in &topology.pools {
        let name = pool.name();
        let is_chosen = pool.replicas_fixed && pool.replicas_chosen.is_none();
        // The other pools follow the default one, and with a second node it grows by itself.
        let is_alone = pool.id == PoolId::DEFAULT && topology.eligible_nodes(&pool.constraint) <= 1;
        if had_more_nodes && is_alone && pool.replicas == 1 && !is_chosen {
            let summary = text!("Pool {} has only one replica, because the other nodes are gone.", Span::pool(&name));
            alerts.push(AlertCode::NoRedundancy.alert(&name, summary));
        }
        let alert =
            |risk| AlertCode::LocationEssential.alert(&name, text!("Too few locations: {}.", Span::value(risk)));
        alerts.extend(topology.location_risk(pool).map(alert));
    }
    alerts
}
