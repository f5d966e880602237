//! A local cache of the registered nodes and their addresses.
//!
//! A node that changes address registers it through Raft, but Raft may need that node to make progress. If two of three
//! nodes move together and only the third has the newest log entry, no leader can be elected. Nodes therefore also
//! announce their address to each other directly. An announced address overrides the registered one until the
//! registered address changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use auth::{KnownKey, Membership};
use namespace::View;
use parking_lot::RwLock;
use placement::Classes;
use types::{DiskClass, Node, NodeId, VolumeId};

use crate::membership::NodeStates;
use crate::{ReplicatedState, Result};

/// The registered nodes, as last read from the local state. Clones share the cache.
#[derive(Clone, Debug, Default)]
pub struct Registry {
    known: Arc<RwLock<Cache>>,
}

#[derive(Debug, Default)]
struct Cache {
    nodes: BTreeMap<NodeId, Node>,
    announced: BTreeMap<NodeId, Announced>,
    /// Only grows, because a fenced node stays a Raft learner for a moment after its records are deleted.
    fenced: BTreeSet<NodeId>,
    slow_volumes: BTreeSet<VolumeId>,
    classes: Classes,
    /// The highest node ID ever assigned.
    last_id: u64,
    /// Whether a peer has reported that this node was removed.
    is_removed: bool,
    /// The keys of the members when this node joined. They count until its state has reached that point.
    first_members: BTreeMap<NodeId, String>,
    /// The keys that an earlier process has recorded. They count until a state is loaded.
    recorded: BTreeMap<NodeId, String>,
}

/// An announced address that differs from the registered one.
#[derive(Debug)]
struct Announced {
    address: String,
    /// The registered address at the time of the announcement.
    registered: String,
}

impl Registry {
    /// Creates the empty cache of a node that joined these members, given with the fingerprints of their keys.
    pub fn new(first_members: impl IntoIterator<Item = (NodeId, String)>) -> Self {
        let cache = Cache { first_members: first_members.into_iter().collect(), ..Cache::default() };
        Self { known: Arc::new(RwLock::new(cache)) }
    }

    /// Recognizes these nodes by the fingerprints of their keys, for as long as no state has been loaded.
    pub fn set_recorded_keys(&self, keys: impl IntoIterator<Item = (NodeId, String)>) {
        self.known.write().recorded = keys.into_iter().collect();
    }

    /// Reloads the nodes from the locally applied state.
    pub async fn refresh(&self, state: &ReplicatedState) -> Result<()> {
        let registry = self.clone();
        state.read_local(move |view| registry.load(&view)).await
    }

    /// Reloads the nodes from a view.
    pub fn load(&self, view: &View) -> Result<()> {
        let nodes = view.nodes()?;
        let states = NodeStates::read(view)?;
        self.known.write().fenced.extend(nodes.iter().map(|node| node.id).filter(|node| states.of(*node).fenced));
        self.known.write().slow_volumes = states.slow_volumes();
        self.known.write().classes = states.classes();
        self.replace(nodes, view.last_node_id());
        Ok(())
    }

    /// Returns whether a new cluster was forced without a node (docs/protocols/storage-cluster.md#forced-new-cluster).
    pub fn is_fenced(&self, id: NodeId) -> bool {
        self.known.read().fenced.contains(&id)
    }

    /// Returns whether a volume is slow, and should be read last.
    pub fn is_slow(&self, volume: VolumeId) -> bool {
        self.known.read().slow_volumes.contains(&volume)
    }

    /// Returns whether a volume is known to be on an SSD.
    pub(crate) fn is_ssd(&self, volume: VolumeId) -> bool {
        self.known.read().classes.0.get(&volume) == Some(&DiskClass::Ssd)
    }

    /// Returns whether some volume of a node is slow.
    pub(crate) fn has_slow_volume(&self, id: NodeId) -> bool {
        let known = self.known.read();
        known.nodes.get(&id).is_some_and(|node| known.slow_volumes.iter().any(|slow| node.volumes.contains(slow)))
    }

    fn replace(&self, nodes: Vec<Node>, last_id: NodeId) {
        let mut known = self.known.write();
        // A concurrent refresh may have read a later state, and a node that is missing here would count as removed.
        if last_id.0 < known.last_id {
            return;
        }
        known.last_id = last_id.0;
        known.recorded.clear();
        let Cache { nodes: current, announced, .. } = &mut *known;
        *current = nodes.into_iter().map(|node| (node.id, node)).collect();
        announced.retain(|id, entry| current.get(id).is_some_and(|node| node.address == entry.registered));
    }

    pub(super) fn set_removed(&self) {
        self.known.write().is_removed = true;
    }

    /// Returns whether this node, whose ID is `own_id`, has been removed according to its own state or to a peer.
    pub fn is_removed(&self, own_id: NodeId) -> bool {
        self.key_of(own_id) == KnownKey::Removed || self.known.read().is_removed
    }

    /// Records the address that a node has announced. Ignores unregistered nodes.
    pub fn announce(&self, id: NodeId, address: &str) {
        let mut known = self.known.write();
        let Some(registered) = known.nodes.get(&id).map(|node| node.address.clone()) else { return };
        if registered == address {
            known.announced.remove(&id);
            return;
        }
        let entry = Announced { address: address.to_owned(), registered };
        let before = known.announced.insert(id, entry);
        if before.is_none_or(|before| before.address != address) {
            tracing::info!(node = %id, address, "node announced an address that differs from its registered one");
        }
    }

    /// Returns a node with its current address.
    pub fn node(&self, id: NodeId) -> Option<Node> {
        let known = self.known.read();
        known.nodes.get(&id).map(|node| known.with_current_address(node))
    }

    /// Returns all nodes with their current addresses, ordered by ID.
    pub fn nodes(&self) -> Vec<Node> {
        let known = self.known.read();
        known.nodes.values().map(|node| known.with_current_address(node)).collect()
    }
}

impl Cache {
    fn with_current_address(&self, node: &Node) -> Node {
        let mut node = node.clone();
        if let Some(entry) = self.announced.get(&node.id) {
            node.address.clone_from(&entry.address);
        }
        node
    }
}

impl Membership for Registry {
    /// Node IDs are sequential, so only an ID above the highest assigned one can belong to a registration that this node
    /// has not applied yet.
    fn key_of(&self, id: NodeId) -> KnownKey {
        let known = self.known.read();
        if let Some(key) = known.recorded.get(&id) {
            return KnownKey::Registered(key.clone());
        }
        if let Some((newest, _)) = known.first_members.last_key_value().filter(|(newest, _)| newest.0 > known.last_id) {
            return match known.first_members.get(&id) {
                Some(key) => KnownKey::Registered(key.clone()),
                None if id > *newest => KnownKey::Pending,
                None => KnownKey::Removed,
            };
        }
        match known.nodes.get(&id) {
            Some(_) if known.fenced.contains(&id) => KnownKey::Removed,
            Some(node) => KnownKey::Registered(node.key_fingerprint.clone()),
            None if id.0 > known.last_id => KnownKey::Pending,
            None => KnownKey::Removed,
        }
    }
}

#[cfg(test)]
mod tests {
    use types::Incarnation;

    use super::*;

    fn node(id: u64, address: &str) -> Node {
        Node {
            id: NodeId(id),
            name: "node".to_owned(),
            address: address.to_owned(),
            volumes: Vec::new(),
            incarnation: Incarnation(0),
            key_fingerprint: format!("key of {id}"),
        }
    }

    fn address(registry: &Registry, id: u64) -> String {
        let found = registry.node(NodeId(id)).unwrap();
        assert!(registry.nodes().contains(&found));
        found.address
    }

    #[test]
    fn announced_address_applies_until_registered_address_changes() {
        let registry = Registry::default();
        registry.replace(vec![node(1, "a:1"), node(5, "b:1")], NodeId(6));
        registry.announce(NodeId(5), "b:2");
        registry.replace(vec![node(1, "a:1"), node(5, "b:1")], NodeId(6));
        assert_eq!((address(&registry, 1), address(&registry, 5)), ("a:1".into(), "b:2".into()));

        registry.replace(vec![node(1, "a:1"), node(5, "b:2")], NodeId(6));
        assert_eq!(address(&registry, 5), "b:2");
        registry.replace(vec![node(1, "a:1"), node(5, "b:3")], NodeId(6));
        assert_eq!(address(&registry, 5), "b:3", "the announcement is stale");

        registry.announce(NodeId(5), "b:4");
        registry.announce(NodeId(5), "b:3");
        assert_eq!(address(&registry, 5), "b:3", "it returned to its registered address");
        registry.announce(NodeId(7), "c:1");
        assert_eq!(registry.node(NodeId(7)), None);
    }

    #[test]
    fn replay_of_the_log_does_not_readmit_a_node_that_was_removed_before_the_join() {
        let registry = Registry::new([2, 5].map(|id| (NodeId(id), format!("key of {id}"))));
        registry.replace(vec![node(1, "a:1")], NodeId(1));
        assert_eq!(registry.key_of(NodeId(1)), KnownKey::Removed);
        assert_eq!(registry.key_of(NodeId(2)), KnownKey::Registered("key of 2".into()));
        assert_eq!(registry.key_of(NodeId(6)), KnownKey::Pending);
        registry.replace(vec![node(5, "b:1")], NodeId(5));
        assert_eq!(registry.key_of(NodeId(2)), KnownKey::Removed);
    }

    #[test]
    fn node_is_unknown_only_once_state_has_caught_up() {
        let registry = Registry::default();
        assert_eq!(registry.key_of(NodeId(1)), KnownKey::Pending, "this node has just joined");
        registry.replace(vec![node(1, "a:1"), node(5, "b:1")], NodeId(6));
        assert_eq!(registry.key_of(NodeId(5)), KnownKey::Registered("key of 5".into()));
        assert_eq!(registry.key_of(NodeId(4)), KnownKey::Removed);
        assert_eq!(registry.key_of(NodeId(6)), KnownKey::Removed, "the newest node was removed");
        assert_eq!(registry.key_of(NodeId(7)), KnownKey::Pending);
    }
}
