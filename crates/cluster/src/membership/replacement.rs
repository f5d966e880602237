//! Plans the replacement of a lost node or volume, at an administrator's request.
//!
//! All replicas of an unreachable node are lost; on a reachable node, only those on failed volumes. A volume that is
//! still opening or has timed out keeps its replicas unless the administrator declares it lost, but receives no new
//! ones.
//!
//! The new replicas backfill through the ordinary repair queue and do not count towards quorums until they have all
//! blocks of their placement group (rule P13).

use namespace::View;
use placement::{Candidate, Reassignment};
use types::{NodeId, OperationError, Replica, VolumeId};
use wire::v1;

use crate::net::{Survey, node_id, volumes_except, working_volumes};
use crate::{ClusterError, ReplicatedState};

/// Counting stops here; the number only serves as a warning.
const SOLE_REPLICAS_MAX: usize = 10_000;

/// A plan for replacing a node.
#[derive(Debug)]
pub struct Replacement {
    /// Where its lost replicas go.
    pub reassignment: Reassignment,
    /// Blocks whose only replica is on the node, counted up to 10,000.
    pub sole_replicas: u64,
}

/// Plans the reassignment of the lost replicas of `node`, to the node `with` or to all others.
///
/// # Errors
/// A node does not exist, or there is no leader.
pub async fn plan_replacement(
    state: &ReplicatedState,
    survey: &Survey,
    node: NodeId,
    with: Option<NodeId>,
    lost_volumes: &[VolumeId],
) -> Result<Replacement, ClusterError> {
    let nodes = survey.nodes().await?;
    let status_of =
        |id: NodeId| nodes.iter().find(|status| node_id(status) == id).ok_or(OperationError::NoNode { node: id });
    let surviving = surviving_volumes(status_of(node)?, lost_volumes);
    with.map(status_of).transpose()?;
    let candidates: Vec<_> = nodes
        .iter()
        .map(|status| Candidate { node: node_id(status), volumes: working_volumes(status) })
        .filter(|candidate| candidate.node != node && with.is_none_or(|with| with == candidate.node))
        .collect();
    let read = move |view: View| {
        Ok::<_, ClusterError>((view.placement_groups()?, view.sole_replicas(node, SOLE_REPLICAS_MAX)?))
    };
    let (groups, sole_replicas) = state.read(read).await?;
    let is_lost = |replica: &Replica| replica.node == node && !surviving.contains(&replica.volume);
    Ok(Replacement { reassignment: placement::reassign(&groups, is_lost, &candidates), sole_replicas })
}

/// Returns the volumes that work, or that may recover and were not declared lost.
fn surviving_volumes(status: &v1::NodeStatus, lost: &[VolumeId]) -> Vec<VolumeId> {
    let is_declared_lost = |volume: &str| volume.parse().is_ok_and(|volume| lost.contains(&volume));
    volumes_except(status, |failed| !failed.transient || is_declared_lost(&failed.volume))
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::net::reliable_volumes;

    fn node_with_two_volumes() -> (v1::NodeStatus, [VolumeId; 2]) {
        let volumes = [1, 2].map(|id| VolumeId(Uuid::from_u128(id)));
        let node = v1::Node { id: 1, volumes: volumes.map(|volume| volume.to_string()).into(), ..Default::default() };
        (v1::NodeStatus { node: Some(node), reachable: true, ..Default::default() }, volumes)
    }

    #[test]
    fn reliable_volumes_are_reachable_working_and_reconciled() {
        let (mut status, volumes) = node_with_two_volumes();
        assert_eq!(reliable_volumes(&status), volumes);
        status.failed_volumes = vec![v1::FailedVolume { volume: volumes[0].to_string(), ..Default::default() }];
        assert_eq!(reliable_volumes(&status), [volumes[1]]);
        status.unreconciled_volumes = vec![volumes[1].to_string()];
        assert_eq!(reliable_volumes(&status), []);
        assert_eq!(working_volumes(&status), [volumes[1]], "an unreconciled volume still works");
        status.reachable = false;
        assert_eq!(reliable_volumes(&status), []);
    }

    #[test]
    fn transiently_failed_volume_keeps_replicas_but_receives_none() {
        let (mut status, volumes) = node_with_two_volumes();
        let failed =
            |transient| vec![v1::FailedVolume { volume: volumes[0].to_string(), transient, ..Default::default() }];
        status.failed_volumes = failed(true);
        assert_eq!((surviving_volumes(&status, &[]), working_volumes(&status)), (volumes.to_vec(), vec![volumes[1]]));
        assert_eq!(surviving_volumes(&status, &volumes), [volumes[1]], "only a failed volume can be declared lost");
        status.failed_volumes = failed(false);
        assert_eq!(surviving_volumes(&status, &[]), [volumes[1]]);
        status.reachable = false;
        assert_eq!(surviving_volumes(&status, &[]), []);
    }
}
