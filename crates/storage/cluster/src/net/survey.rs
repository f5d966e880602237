//! Collects the status that each node reports about itself.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use consensus::Vote;
use control::secrets::SharedSecret;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use types::{ErrorKind, Node, NodeId, VolumeId};
use wire::{ErrorCode, Failure, v1};

use super::Peers;
use crate::{ReplicatedState, Result};

/// A node that takes longer is reported as unreachable.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The source of this node's own status.
pub trait LocalStatus: Send + Sync {
    /// Returns the fields that only this node knows; [`Survey`] fills in the registration and the role.
    fn status(&self) -> BoxFuture<'_, Result<v1::NodeStatus>>;
}

/// Queries the status of all nodes.
#[derive(Clone)]
pub struct Survey {
    pub(crate) state: ReplicatedState,
    peers: Peers,
    local: Arc<dyn LocalStatus>,
    /// The last answer of each peer that has been queried, or its unreachable status if it has never answered.
    last_known: Arc<Mutex<BTreeMap<NodeId, v1::NodeStatus>>>,
}

impl Survey {
    /// Creates a survey that reads this node's status from `local`.
    pub fn new(state: ReplicatedState, peers: Peers, local: Arc<dyn LocalStatus>) -> Self {
        Self { state, peers, local, last_known: Arc::default() }
    }

    /// Returns the status of every registered node, ordered by ID. Works without a leader.
    pub async fn nodes(&self) -> Result<Vec<v1::NodeStatus>> {
        self.query(&self.state.read_local(|view| view.nodes()).await?).await
    }

    /// Returns whether a node responds and still reports a volume, as it does until it has closed a removed one.
    pub(crate) async fn has_open(&self, node: NodeId, volume: VolumeId) -> Result<bool> {
        let status = self.nodes().await?.into_iter().find(|status| node_id(status) == node);
        Ok(status.is_some_and(|status| status.volumes.iter().any(|open| open.volume == volume.to_string())))
    }

    /// Returns this node's status, and the last that each peer reported. The health monitor queries them every few seconds,
    /// so only a node that has just joined is waited for.
    pub(crate) async fn last_known(&self) -> Result<Vec<v1::NodeStatus>> {
        let nodes = self.state.read_local(|view| view.nodes()).await?;
        let status = |node| async move {
            let node: &Node = node;
            let known = self.last_known.lock().get(&node.id).cloned();
            match known {
                Some(status) => Ok(status),
                None => self.query_one(node).await,
            }
        };
        join_all(nodes.iter().map(status)).await.into_iter().collect()
    }

    pub(crate) async fn query(&self, nodes: &[Node]) -> Result<Vec<v1::NodeStatus>> {
        let statuses = join_all(nodes.iter().map(|node| self.query_one(node))).await;
        let mut labels = self.state.read_local(|view| view.node_labels()).await?;
        let mut statuses = statuses.into_iter().collect::<Result<Vec<_>>>()?;
        statuses.iter_mut().for_each(|status| status.labels = labels.remove(&node_id(status)).map(Into::into));
        Ok(statuses)
    }

    /// Returns this node's status. `node` is its registration, if that has been applied locally.
    pub(crate) async fn query_local(&self, node: Option<&Node>) -> Result<v1::NodeStatus> {
        if let Some(registered) = node {
            self.peers.processes.check_incarnation(registered.incarnation);
        }
        if let Some(eviction) = self.peers.processes.eviction() {
            return Err(Failure::new(ErrorKind::Unavailable, ErrorCode::Stopping, eviction.to_string()).into());
        }
        let mut status = self.local.status().await?;
        for volume in node.iter().flat_map(|node| &node.volumes).map(ToString::to_string) {
            if status.volumes.iter().all(|attached| attached.volume != volume) {
                let reason = format!("disk {volume} is gone, and its directory has been given to a new one");
                status.failed_volumes.push(v1::FailedVolume { volume, reason, ..Default::default() });
            }
        }
        status.awaits_owner_check = !self.state.owner_checked.is_cancelled();
        let node = node.cloned().map(Into::into);
        let role = self.role(self.state.node).into();
        let rolled_back = self.state.consensus.rollback() == Some(consensus::Rollback::CatchingUp);
        let metadata_damage = self.state.consensus.damage().map(|damage| damage.to_string()).unwrap_or_default();
        Ok(v1::NodeStatus { node, role, rolled_back, metadata_damage, reachable: true, ..status })
    }

    async fn query_one(&self, node: &Node) -> Result<v1::NodeStatus> {
        if node.id == self.state.node {
            return self.query_local(Some(node)).await;
        }
        let unreachable = || v1::NodeStatus { node: Some(node.clone().into()), ..Default::default() };
        let mut status = self.peers.status_of(node, TIMEOUT).await.unwrap_or_else(unreachable);
        // Until a process has applied its node's latest registration, it cannot tell whether that was its own.
        if status.node.as_ref().is_some_and(|known| known.incarnation < node.incarnation.0) {
            status.unreconciled_volumes = node.volumes.iter().map(ToString::to_string).collect();
        }
        let mut last_known = self.last_known.lock();
        if status.reachable || !last_known.contains_key(&node.id) {
            last_known.insert(node.id, status.clone());
        }
        Ok(with_role(status, self.role(node.id)))
    }

    fn role(&self, node: NodeId) -> v1::NodeRole {
        match self.state.consensus.status().members.iter().find(|member| member.node == node).map(|found| found.vote) {
            Some(Vote::Voter) => v1::NodeRole::Voter,
            Some(Vote::Learner) => v1::NodeRole::Learner,
            None => v1::NodeRole::Unspecified,
        }
    }
}

/// Replaces the role that a peer has reported. A peer that has not learned of its promotion has not fetched the CA key, and does
/// not miss it yet.
fn with_role(mut status: v1::NodeStatus, role: v1::NodeRole) -> v1::NodeStatus {
    if role == v1::NodeRole::Voter && status.role() == v1::NodeRole::Learner {
        let key = SharedSecret::Authority.to_string();
        status.missing_secrets.retain(|secret| *secret != key);
        status.missing_secrets.push(key);
    }
    status.set_role(role);
    status
}

/// Returns the ID of the node that a status describes, or 0 if it is not registered yet.
pub fn node_id(status: &v1::NodeStatus) -> NodeId {
    NodeId(status.node.as_ref().map_or(0, |node| node.id))
}

/// Returns the volumes whose replicas can be relied on: working and reconciled.
pub fn reliable_volumes(status: &v1::NodeStatus) -> Vec<VolumeId> {
    let is_reconciled = |volume: &VolumeId| !status.unreconciled_volumes.contains(&volume.to_string());
    working_volumes(status).into_iter().filter(is_reconciled).collect()
}

/// Returns the volumes that have not failed; none if the node is unreachable.
pub fn working_volumes(status: &v1::NodeStatus) -> Vec<VolumeId> {
    if !status.reachable {
        return Vec::new();
    }
    let volumes = status.node.iter().flat_map(|node| &node.volumes);
    let has_failed = |volume: &str| status.failed_volumes.iter().any(|failed| failed.volume == volume);
    volumes.filter(|volume| !has_failed(volume)).filter_map(|volume| volume.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use v1::NodeRole::{Learner, Voter};

    use super::*;

    #[test]
    fn voter_that_still_reports_as_a_learner_misses_the_ca_key() {
        let missing = |reported: v1::NodeRole, role| {
            with_role(v1::NodeStatus { role: reported.into(), ..Default::default() }, role).missing_secrets
        };
        assert_eq!(missing(Learner, Voter), ["authority"]);
        assert!(missing(Voter, Voter).is_empty() && missing(Learner, Learner).is_empty());
    }
}
