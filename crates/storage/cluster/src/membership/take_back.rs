//! Takes back volumes that already have blocks (docs/protocols/storage-cluster.md#returning-volumes).
//!
//! [`TakeBack::admit`] precedes the registration of the volumes on their new node, and [`TakeBack::complete`] follows
//! it. A join that is interrupted between the two repeats both.

use std::time::Duration;

use control::{By, State};
use namespace::View;
use types::problem::{Problem, Remedy, Span};
use types::{
    ErrorKind, GroupChange, Node, NodeId, NodeVolume, Operation, PlacementGroup, PoolOperation, RecordUpdate,
    Registration, Replica, ReplicaChange, ReplicaState, VolumeId, text,
};
use wire::{ErrorCode, Failure};

use super::{Health, Mode, NodeStates};
use crate::net::Survey;
use crate::{ClusterError, ReplicatedState, Result};

/// The failure detector needs about seven seconds to find that a former node has stopped.
const DOWN_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A change is rejected if the balancer has changed its placement group meanwhile.
const ATTEMPTS_MAX: usize = 8;
/// Operations per log entry.
const BATCH_SIZE: usize = 256;

/// The volumes that a node brings to the cluster.
pub struct TakeBack<'a> {
    /// The state to change.
    pub state: &'a ReplicatedState,
    /// Reports whether a former node is running.
    pub survey: &'a Survey,
    /// All of the volumes.
    pub volumes: Vec<VolumeId>,
    /// Those that have blocks, but do not name their cluster.
    pub unlabelled: Vec<VolumeId>,
    /// Whether any of them has blocks.
    pub has_blocks: bool,
}

impl TakeBack<'_> {
    /// Checks that the joining node with this key may have the volumes.
    ///
    /// # Errors
    /// A volume may be of another cluster or is in use, or two of them are in one placement group.
    pub async fn admit(&self, key_fingerprint: &str) -> Result<()> {
        let (mut nodes, groups) = self.read_layout().await?;
        self.check_known(&nodes)?;
        nodes.retain(|node| node.key_fingerprint != key_fingerprint && has_any(node, &self.volumes));
        let members = |group: &PlacementGroup| {
            group.replicas.iter().filter(|replica| self.volumes.contains(&replica.volume)).count()
        };
        if groups.iter().any(|group| members(group) > 1) {
            let advice = "join each node with its own volumes";
            return Err(refusal(format!("the volumes hold the same placement group for different nodes: {advice}")));
        }
        if !nodes.is_empty() {
            self.wait_until_down(&nodes).await?;
        }
        self.update_states(None).await
    }

    /// Checks that the member `taker` may add the volumes, and makes it keep their stray replicas.
    ///
    /// # Errors
    /// A volume may be of another cluster or is in use, or the member is already in one of its placement groups.
    pub async fn admit_to_member(&self, taker: NodeId) -> Result<()> {
        let (mut nodes, groups) = self.read_layout().await?;
        self.check_known(&nodes)?;
        nodes.retain(|node| has_any(node, &self.volumes));
        if let Some(former) = nodes.first() {
            self.wait_until_down(&nodes).await?;
            if groups.iter().any(|group| is_shared(group, &self.volumes, taker)) {
                return Err(shared_groups(former));
            }
        }
        self.update_states(self.has_blocks.then_some(taker)).await
    }

    /// Moves the placement groups on the volumes from their former nodes to `node`, which must be registered with
    /// them if there are any. A former node that has no volume left is removed.
    ///
    /// # Errors
    /// There is no leader, or the placement groups keep changing.
    pub async fn complete(&self, node: NodeId) -> Result<()> {
        for _ in 0..ATTEMPTS_MAX {
            let (nodes, groups) = self.read_layout().await?;
            let operations = hand_over(&nodes, &groups, &self.volumes, node);
            if operations.is_empty() {
                return self.update_states(self.has_blocks.then_some(node)).await;
            }
            for batch in operations.chunks(BATCH_SIZE) {
                <dyn State>::submit_all(self.state, batch.to_vec()).await?;
            }
        }
        let text = "the placement groups of the volumes keep changing: repeat the command";
        Err(Failure::new(ErrorKind::Unavailable, ErrorCode::NoPlacement, text).into())
    }

    async fn read_layout(&self) -> Result<(Vec<Node>, Vec<PlacementGroup>)> {
        self.state.read(|view| Ok::<_, ClusterError>((view.nodes()?, view.placement_groups()?))).await
    }

    fn check_known(&self, nodes: &[Node]) -> Result<()> {
        let is_unknown = |volume: &&VolumeId| nodes.iter().all(|node| !node.volumes.contains(*volume));
        let Some(volume) = self.unlabelled.iter().find(is_unknown) else { return Ok(()) };
        let text = text!(
            "volume {} has blocks, but names no cluster and is unknown to this one: use an empty \
             directory",
            Span::value(volume)
        );
        let failure = Failure::new(ErrorKind::Conflict, ErrorCode::UnexplainedData, text);
        Err(failure.remedy(Remedy::reuse_volumes()).with("volume", volume).into())
    }

    /// A node that merely fails to answer this one may still be serving others from the original of a copied volume.
    async fn wait_until_down(&self, former: &[Node]) -> Result<()> {
        let clock = &self.state.clock;
        let deadline = clock.now() + DOWN_TIMEOUT;
        loop {
            let statuses = self.survey.query(former).await?;
            let up = self.state.read(|view| registered_as_up(&view)).await?;
            let responding = former.iter().zip(&statuses).find(|(_, status)| status.reachable).map(|(node, _)| node);
            let up = former.iter().find(|node| up.contains(&node.id));
            let Some(Node { name, .. }) = responding.or(up) else { return Ok(()) };
            if responding.is_some() || clock.now() >= deadline {
                let text = text!(
                    "a volume is in use by node {}, which is up: stop that node, or release the volume",
                    Span::node(name)
                );
                return Err(refusal(text.remedy(Remedy::remove_a_disk(name))));
            }
            clock.sleep(POLL_INTERVAL).await;
        }
    }

    async fn update_states(&self, taker: Option<NodeId>) -> Result<()> {
        let volumes = self.volumes.clone();
        let prepare = move |view: &View| state_changes(view, &volumes, taker);
        <dyn State>::transact(self.state, By::NODE, prepare, |update| Ok((update, ()))).await
    }
}

/// A node that is unregistered loses its state, and the default one would count it as up.
fn registered_as_up(view: &View) -> Result<Vec<NodeId>> {
    let states = NodeStates::read(view)?;
    Ok(view.nodes()?.into_iter().map(|node| node.id).filter(|node| states.of(*node).health == Health::Up).collect())
}

fn has_any(node: &Node, volumes: &[VolumeId]) -> bool {
    node.volumes.iter().any(|volume| volumes.contains(volume))
}

fn refusal(problem: impl Into<Problem>) -> ClusterError {
    Failure::explained(ErrorKind::Conflict, ErrorCode::UnusableDirectory, problem).into()
}

/// Returns whether taking the volumes would give `taker` two members of a group. A move in progress can be cancelled.
fn is_shared(group: &PlacementGroup, volumes: &[VolumeId], taker: NodeId) -> bool {
    let settled = || group.replicas.iter().filter(|replica| replica.state != ReplicaState::Backfilling);
    settled().any(|replica| replica.node == taker) && settled().any(|replica| volumes.contains(&replica.volume))
}

fn shared_groups(Node { name, volumes, .. }: &Node) -> ClusterError {
    let remove = if volumes.len() == 1 {
        Remedy::remove_node_accepting_loss(name)
    } else {
        Remedy::remove_disk_accepting_loss(name)
    };
    let text = text!(
        "this volume is still a disk of node {}, and this node has other replicas of its \
             data. Return it to that node, or join a new node with it. If the pool has enough \
             other nodes and space, you can instead remove it there first. That is safe, because \
             the blocks are found again when the volume is added",
        Span::node(name)
    );
    refusal(text.remedy(Remedy::create_join_token()).remedy(remove))
}

/// Returns the operations that leave `taker` as the only node with the volumes. Its replicas are rebuilding ones, so
/// repair verifies each block in place before it counts.
fn hand_over(nodes: &[Node], groups: &[PlacementGroup], volumes: &[VolumeId], taker: NodeId) -> Vec<Operation> {
    let is_former = |replica: &&Replica| replica.node != taker && volumes.contains(&replica.volume);
    let mut operations = Vec::new();
    for group in groups {
        let Some(&Replica { node, volume, state, .. }) = group.replicas.iter().find(is_former) else { continue };
        let is_arriving = group.replica_of(taker).is_some_and(|replica| replica.state == ReplicaState::Backfilling);
        let change = match state {
            // A replacement would forget the source of the move. The balancer plans it again.
            ReplicaState::Backfilling => ReplicaChange::Remove { node },
            // A node has only one member of a group. The next round replaces the former one.
            _ if is_arriving => ReplicaChange::Remove { node: taker },
            _ => ReplicaChange::Replace { from: node, to: NodeVolume { node: taker, volume } },
        };
        let change = GroupChange { pg: group.id, version: group.version, change };
        operations.push(Operation::Pool(PoolOperation::Change(change)));
    }
    for node in nodes.iter().filter(|node| node.id != taker) {
        for &volume in node.volumes.iter().filter(|volume| volumes.contains(volume)) {
            operations.push(Operation::Register(Registration::RemoveVolume { node: node.id, volume }));
        }
    }
    operations
}

/// Returns the update that ends what was decided about the volumes on other nodes. The controllers would otherwise
/// apply it to their new node.
fn state_changes(view: &View, volumes: &[VolumeId], taker: Option<NodeId>) -> Result<RecordUpdate> {
    let states = NodeStates::read(view)?;
    let mut update = RecordUpdate::default();
    for node in view.nodes()? {
        let mut state = states.of(node.id).clone();
        let stays = |volume: &VolumeId| !volumes.contains(volume) || node.volumes.contains(volume);
        state.retiring.retain(|volume| !volumes.contains(volume));
        state.successors.retain(|volume, _| !volumes.contains(volume));
        state.lost.retain(stays);
        state.accept_loss.retain(stays);
        if node.volumes.is_empty() {
            state.mode = Mode::Removing;
        }
        if taker == Some(node.id) {
            state.took_back = Some(view.state_time());
        }
        if state != *states.of(node.id) {
            update.writes.extend(states.update(node.id, &state).writes);
        }
    }
    Ok(update)
}
