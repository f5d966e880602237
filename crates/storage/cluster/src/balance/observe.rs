//! Gathers the input of the placement planner.

use control::hold::Hold;
use namespace::View;
use placement::{Space, Topology, Volume};
use serde::{Deserialize, Serialize};
use types::{Lin, Record};
use wire::v1;

use crate::membership::NodeStates;
use crate::net::{Survey, working_volumes};
use crate::rules::refuses_writes;
use crate::{ClusterError, Result};

/// Records that rebalancing has run to completion; see [`Topology::balanced`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Balanced {
    pub fingerprint: String,
}

impl Balanced {
    /// The name of the only record.
    pub const NAME: &'static str = "cluster";
}

impl Record for Balanced {
    const KIND: &'static str = "balance";
}

/// Returns the current topology, including the space on each volume that responds.
pub async fn observe(survey: &Survey) -> Result<Topology> {
    let nodes = survey.nodes().await?;
    Ok(with_space(survey.state.read(|view| read_topology(&view)).await?, &nodes))
}

/// Gives each offline volume unlimited space. It may return with any amount, so only this bound justifies refusing a job.
pub fn assume_offline_room(mut topology: Topology) -> Topology {
    for volume in topology.volumes.values_mut() {
        volume.space.get_or_insert(Space { capacity_bytes: u64::MAX, free_bytes: u64::MAX, block_bytes: 0 });
    }
    topology
}

/// Returns the usable space of the pool for the blocks of a file, or of a directory's new files. It uses what the other nodes
/// last reported, so it does not wait for one that is silent.
pub async fn pool_space(survey: &Survey, lin: Lin) -> Result<Space> {
    let nodes = survey.last_known().await?;
    let read = move |view: View| {
        let topology = with_space(read_topology(&view)?, &nodes);
        let Some(pool) = topology.pool(view.pool_for(lin)?) else { return Ok(Space::default()) };
        let space = topology.effective_space(pool);
        // Reporting no free space makes mounts keep writes out of their change logs.
        let free_bytes = if refuses_writes(&topology, pool) { 0 } else { space.free_bytes };
        Ok::<_, ClusterError>(Space { free_bytes, ..space })
    };
    survey.state.read_local(read).await
}

/// Returns the topology as far as the replicated state knows it: all volumes appear to be offline.
pub(crate) fn read_topology(view: &View) -> Result<Topology> {
    let states = NodeStates::read(view)?;
    let labels = view.node_labels()?;
    let mut topology = Topology {
        classes: states.classes(),
        slow: states.slow_volumes(),
        distances: view.distances()?,
        pools: view.pools()?,
        groups: view.placement_groups()?,
        usage: view.group_usage()?,
        balanced: view.record::<Balanced>(Balanced::NAME)?.map(|stored| stored.value.fingerprint),
        is_held: Hold::widest(view)?.is_some(),
        ..Topology::default()
    };
    for node in view.nodes()? {
        topology.successors.extend(&states.of(node.id).successors);
        for &id in &node.volumes {
            let labels = labels.get(&node.id).cloned().unwrap_or_default();
            let disposition = states.of(node.id).disposition(id);
            let volume = Volume { id, node: node.id, labels, disposition, space: None, is_reconciled: false };
            topology.volumes.insert(id, volume);
        }
    }
    Ok(topology)
}

/// Adds the space of the working volumes of `nodes`.
pub(crate) fn with_space(mut topology: Topology, nodes: &[v1::NodeStatus]) -> Topology {
    for node in nodes {
        for id in working_volumes(node) {
            let name = id.to_string();
            let reported = node.volumes.iter().find(|volume| volume.volume == name);
            if let Some((volume, reported)) = topology.volumes.get_mut(&id).zip(reported) {
                let v1::VolumeStatus { capacity_bytes, free_bytes, block_bytes, .. } = *reported;
                volume.space = Some(Space { capacity_bytes, free_bytes, block_bytes });
                volume.is_reconciled = !node.unreconciled_volumes.contains(&name);
            }
        }
    }
    topology
}
