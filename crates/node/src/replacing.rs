//! Who can take the replicas of a node that is lost, or whose volumes are (rule P13). An admin decides that it is lost;
//! this only finds out what is gone, and shares it out.
//!
//! Of a node that nobody reaches all replicas are gone, of any other those on its volumes that failed. Nothing is planned
//! for what is there: its copies would be given up for nothing. So it is with a volume that is only still being opened, or
//! does not answer now, unless the admin gives it up; but it takes no replicas of others.

use std::collections::BTreeMap;
use std::sync::Arc;

use types::{NodeId, OperationError, PgId, PlacementGroup, Replica, ReplicaChange, ReplicaState, VolumeId};
use wire::v1;

use crate::NodeError;
use crate::member::Member;
use crate::services::survey;

/// Blocks that are counted of which the node has the only copy: more make no difference to whoever reads the number.
const ONLY_COPIES_MAX: usize = 10_000;

/// What becomes of the replicas of a node.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Those that others take.
    pub replicas: Vec<ReplicaChange>,
    /// Placement groups whose replica there nobody can take.
    pub left: Vec<PgId>,
    /// Blocks whose only copy is on the node.
    pub only_copies: u64,
}

/// The volumes of a node that can take blocks.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Candidate {
    node: NodeId,
    volumes: Vec<VolumeId>,
}

/// Shares out the replicas that are lost with a node, among all others or to one.
///
/// # Errors
/// There is no such node, or the state cannot be read.
pub async fn plan(
    member: &Arc<Member>,
    node: NodeId,
    with: Option<NodeId>,
    given_up: &[VolumeId],
) -> Result<Plan, NodeError> {
    let states = survey::nodes(member).await?;
    let state_of =
        |id: NodeId| states.iter().find(|state| id_of(state) == id).ok_or(OperationError::NoNode { node: id });
    let state = state_of(node)?;
    with.map(state_of).transpose()?;
    let kept = kept_volumes(state, given_up);
    let others = states.iter().filter(|state| id_of(state) != node);
    let candidates: Vec<_> = others
        .filter(|state| with.is_none_or(|with| with == id_of(state)))
        .map(|state| Candidate { node: id_of(state), volumes: working_volumes(state) })
        .collect();
    let read = move |view: namespace::View| {
        Ok::<_, NodeError>((view.placement_groups()?, view.only_copies(node, ONLY_COPIES_MAX)?))
    };
    let (groups, only_copies) = member.read(read).await?;
    let is_lost = |replica: &Replica| replica.node == node && !kept.contains(&replica.volume);
    Ok(Plan { only_copies, ..share_out(&groups, is_lost, &candidates) })
}

fn id_of(state: &v1::NodeStatus) -> NodeId {
    NodeId(state.node.as_ref().map_or(0, |node| node.id))
}

/// The volumes of a node on whose copies one can count, as it says: they work, and are not searched for what they lack.
pub fn sound_volumes(state: &v1::NodeStatus) -> Vec<VolumeId> {
    let is_searched = |volume: &VolumeId| state.unreconciled_volumes.contains(&volume.to_string());
    working_volumes(state).into_iter().filter(|volume| !is_searched(volume)).collect()
}

/// The volumes of a node that do all that they should, as it says; none if it does not answer.
fn working_volumes(state: &v1::NodeStatus) -> Vec<VolumeId> {
    volumes_without(state, |_| true)
}

/// The volumes of a node that work, or may do so again and are not given up; none if it does not answer.
fn kept_volumes(state: &v1::NodeStatus, given_up: &[VolumeId]) -> Vec<VolumeId> {
    let is_given_up = |volume: &str| volume.parse().is_ok_and(|volume| given_up.contains(&volume));
    volumes_without(state, |failed| !failed.passing || is_given_up(&failed.volume))
}

/// The volumes of a node but some of those that failed; none if it does not answer.
fn volumes_without(state: &v1::NodeStatus, is_left_out: impl Fn(&v1::FailedVolume) -> bool) -> Vec<VolumeId> {
    if !state.reachable {
        return Vec::new();
    }
    let volumes = state.node.iter().flat_map(|node| &node.volumes);
    let has_failed =
        |volume: &str| state.failed_volumes.iter().any(|failed| failed.volume == volume && is_left_out(failed));
    volumes.filter(|volume| !has_failed(volume)).filter_map(|volume| volume.parse().ok()).collect()
}

/// Each lost replica goes to a node that has none in its placement group, on the volume that has the fewest by then.
fn share_out(groups: &[PlacementGroup], is_lost: impl Fn(&Replica) -> bool, candidates: &[Candidate]) -> Plan {
    let mut replicas = BTreeMap::<VolumeId, usize>::new();
    for replica in groups.iter().flat_map(|group| &group.replicas) {
        *replicas.entry(replica.volume).or_default() += 1;
    }
    let mut plan = Plan::default();
    for group in groups {
        let Some(lost) = group.replicas.iter().find(|replica| is_lost(replica)) else { continue };
        let is_whole =
            group.replicas.iter().any(|replica| replica.node != lost.node && replica.state == ReplicaState::Full);
        let free = candidates.iter().filter(|candidate| is_whole && group.replica_of(candidate.node).is_none());
        let places = free.flat_map(|candidate| candidate.volumes.iter().map(|volume| (candidate.node, *volume)));
        let fewest =
            places.min_by_key(|(node, volume)| (replicas.get(volume).copied().unwrap_or_default(), *node, *volume));
        match fewest {
            Some((to, volume)) => {
                *replicas.entry(volume).or_default() += 1;
                plan.replicas.push(ReplicaChange { pg: group.id, version: group.version, from: lost.node, to, volume });
            }
            None => plan.left.push(group.id),
        }
    }
    plan
}

#[cfg(test)]
mod tests {
    use types::{PgVersion, PoolId};
    use uuid::Uuid;

    use super::*;

    fn volume(node: u64) -> VolumeId {
        VolumeId(Uuid::from_u128(node.into()))
    }

    fn group(id: u32, nodes: [u64; 3]) -> PlacementGroup {
        let replica = |node| Replica { node: NodeId(node), volume: volume(node), state: ReplicaState::Full };
        let (id, pool, version) = (PgId(id), PoolId(1), PgVersion(7));
        PlacementGroup { id, pool, version, replicas: nodes.map(replica).to_vec() }
    }

    fn candidates(nodes: &[u64]) -> Vec<Candidate> {
        nodes.iter().map(|&node| Candidate { node: NodeId(node), volumes: vec![volume(node)] }).collect()
    }

    fn is_lost(replica: &Replica) -> bool {
        replica.node == NodeId(3)
    }

    #[test]
    fn one_can_count_on_volumes_that_have_lost_nothing_of_nodes_that_answer() {
        let volumes = [1, 2].map(volume);
        let node = v1::Node { id: 1, volumes: volumes.map(|volume| volume.to_string()).into(), ..Default::default() };
        let mut state = v1::NodeStatus { node: Some(node), reachable: true, ..Default::default() };
        assert_eq!(sound_volumes(&state), volumes);
        state.failed_volumes = vec![v1::FailedVolume { volume: volumes[0].to_string(), ..Default::default() }];
        assert_eq!(sound_volumes(&state), [volumes[1]]);
        state.unreconciled_volumes = vec![volumes[1].to_string()];
        assert_eq!(sound_volumes(&state), []);
        assert_eq!(working_volumes(&state), [volumes[1]], "what it has is not given up for what it may lack");
        state.reachable = false;
        assert_eq!(sound_volumes(&state), []);
    }

    #[test]
    fn a_volume_that_is_only_still_being_opened_keeps_its_replicas_and_takes_no_others() {
        let volumes = [1, 2].map(volume);
        let node = v1::Node { id: 1, volumes: volumes.map(|volume| volume.to_string()).into(), ..Default::default() };
        let failed = |passing| vec![v1::FailedVolume { volume: volumes[0].to_string(), passing, ..Default::default() }];
        let mut state = v1::NodeStatus { node: Some(node), reachable: true, ..Default::default() };
        state.failed_volumes = failed(true);
        assert_eq!((kept_volumes(&state, &[]), working_volumes(&state)), (volumes.to_vec(), vec![volumes[1]]));
        assert_eq!(kept_volumes(&state, &volumes), [volumes[1]], "an admin can give it up, but none that works");
        state.failed_volumes = failed(false);
        assert_eq!(kept_volumes(&state, &[]), [volumes[1]]);
        state.reachable = false;
        assert_eq!(kept_volumes(&state, &[]), []);
    }

    #[test]
    fn lost_replicas_go_to_nodes_that_have_none_in_the_group_and_few_elsewhere() {
        let groups = [group(1, [1, 2, 3]), group(2, [3, 1, 2]), group(3, [1, 2, 4]), group(4, [3, 4, 5])];
        let plan = share_out(&groups, is_lost, &candidates(&[1, 2, 4, 5]));
        let taken: Vec<_> = plan.replicas.iter().map(|replica| (replica.pg.0, replica.from.0, replica.to.0)).collect();
        assert_eq!(taken, [(1, 3, 5), (2, 3, 4), (4, 3, 1)]);
        assert!(
            plan.replicas
                .iter()
                .all(|replica| replica.volume == volume(replica.to.0) && replica.version == PgVersion(7))
        );
        assert_eq!(plan.left, []);
    }

    #[test]
    fn a_replica_that_nobody_can_take_is_left() {
        let mut last = group(2, [3, 1, 2]);
        last.replicas[1].state = ReplicaState::Joining;
        last.replicas[2].state = ReplicaState::Joining;
        let groups = [group(1, [1, 2, 3]), last];
        assert_eq!(share_out(&groups, is_lost, &candidates(&[1, 2])).left, [1, 2].map(PgId));
        assert_eq!(share_out(&groups, is_lost, &candidates(&[1, 2, 4])).left, [PgId(2)], "nobody else has its blocks");
    }
}
