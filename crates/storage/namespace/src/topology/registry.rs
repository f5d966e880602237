//! Node registration and initial placement.

use types::{
    Incarnation, NewNode, Node, NodeId, OperationError, Outcome, Pool, PoolId, Quantity, RecordKind, VolumeId,
};

use super::pools::GROUPS_MAX;
use crate::error::{Failure, no_record, out_of_range};
use crate::schema::keys::{NameKey, Named};
use crate::schema::tables::{Names, Nodes, Pgs, Pools};
use crate::schema::validate::check_record_name;
use crate::storage::{Read as _, Transaction};

/// Registers a node, or returns the existing node with the same key.
///
/// Ids are sequential. Bootstrap relies on the first being 1, because Raft needs a member before the first entry.
pub fn add_node(tx: &mut Transaction<'_>, new: &NewNode) -> Result<Outcome, Failure> {
    check_record_name(&new.key_fingerprint)?;
    let key = NameKey { named: Named::Fingerprint, name: new.key_fingerprint.clone() };
    if let Some(id) = tx.row::<Names>(&key)? {
        return Ok(Outcome::Node(existing(tx, NodeId(id))?));
    }
    tx.progress.last_ids.node += 1;
    let id = NodeId(tx.progress.last_ids.node);
    let node = Node {
        id,
        name: unique_name(tx, id, &new.name)?,
        address: new.address.clone(),
        volumes: new.volumes.clone(),
        incarnation: Incarnation(0),
        key_fingerprint: new.key_fingerprint.clone(),
    };
    tx.put::<Names>(&key, &node.id.0);
    tx.put::<Nodes>(&node.id, &node);
    Ok(Outcome::Node(node))
}

/// Updates a starting node's name and address, and assigns its incarnation: the current revision.
pub fn start_node(tx: &mut Transaction<'_>, id: NodeId, name: &str, address: &str) -> Result<Outcome, Failure> {
    let mut node = existing(tx, id)?;
    node.name = unique_name(tx, id, name)?;
    address.clone_into(&mut node.address);
    node.incarnation = Incarnation(tx.revision().0);
    tx.put::<Nodes>(&id, &node);
    Ok(Outcome::Incarnation(node.incarnation))
}

/// Unregisters a node. Its key stays in the name index as a tombstone, so that it cannot enrol again by repeating its join.
pub fn remove_node(tx: &mut Transaction<'_>, id: NodeId) -> Result<Outcome, Failure> {
    require_no_replicas(tx, id, &existing(tx, id)?.volumes)?;
    tx.delete::<Nodes>(&id);
    Ok(Outcome::Done)
}

/// Replaces the key of a node.
pub fn replace_key(tx: &mut Transaction<'_>, id: NodeId, key_fingerprint: &str) -> Result<Outcome, Failure> {
    check_record_name(key_fingerprint)?;
    let mut node = existing(tx, id)?;
    tx.delete::<Names>(&Named::Fingerprint.key(&node.key_fingerprint));
    key_fingerprint.clone_into(&mut node.key_fingerprint);
    tx.put::<Names>(&Named::Fingerprint.key(key_fingerprint), &id.0);
    tx.put::<Nodes>(&id, &node);
    Ok(Outcome::Done)
}

/// Adds a volume to a node, unless it has it.
pub fn add_volume(tx: &mut Transaction<'_>, id: NodeId, volume: VolumeId) -> Result<Outcome, Failure> {
    let mut node = existing(tx, id)?;
    if !node.volumes.contains(&volume) {
        node.volumes.push(volume);
        tx.put::<Nodes>(&id, &node);
    }
    Ok(Outcome::Done)
}

/// Unregisters a volume.
pub fn remove_volume(tx: &mut Transaction<'_>, id: NodeId, volume: VolumeId) -> Result<Outcome, Failure> {
    let mut node = existing(tx, id)?;
    require_no_replicas(tx, id, &[volume])?;
    node.volumes.retain(|other| *other != volume);
    tx.put::<Nodes>(&id, &node);
    Ok(Outcome::Done)
}

fn require_no_replicas(tx: &Transaction<'_>, node: NodeId, volumes: &[VolumeId]) -> Result<(), Failure> {
    for row in tx.all::<Pgs>() {
        let (pg, group) = row?;
        if group.replica_of(node).is_some_and(|replica| volumes.contains(&replica.volume)) {
            return Err(OperationError::HasReplica { pg, node }.into());
        }
    }
    Ok(())
}

/// Returns the requested name, with the node ID appended until no other node has it.
fn unique_name(tx: &Transaction<'_>, id: NodeId, requested: &str) -> Result<String, Failure> {
    let nodes = tx.all::<Nodes>().collect::<Result<Vec<_>, _>>()?;
    let mut name = if Node::is_valid_name(requested) { requested } else { "node" }.to_owned();
    while nodes.iter().any(|(_, node)| node.id != id && node.name == name) {
        name = format!("{name}-{id}");
    }
    Ok(name)
}

/// Creates the first pool. No-op if a pool exists.
pub fn form_pool(tx: &mut Transaction<'_>, replicas: u16, groups: u32, nodes: &[NodeId]) -> Result<Outcome, Failure> {
    if tx.all::<Pools>().next().transpose()?.is_some() {
        return Ok(Outcome::Done);
    }
    let mut members = nodes.iter().map(|&id| existing(tx, id)).collect::<Result<Vec<_>, _>>()?;
    members.sort_by_key(|node| node.id);
    members.dedup_by_key(|node| node.id);
    check_pool(replicas, groups, &members)?;
    let pool = Pool::new(PoolId::DEFAULT, replicas);
    (tx.progress.last_ids.pool, tx.progress.last_ids.group) = (pool.id.0, groups);
    for group in placement::spread(&pool, groups, &members) {
        tx.put::<Pgs>(&group.id, &group);
    }
    tx.put::<Pools>(&pool.id, &pool);
    Ok(Outcome::Done)
}

fn check_pool(replicas: u16, groups: u32, members: &[Node]) -> Result<(), OperationError> {
    let replicas_max = members.len().min(Pool::REPLICAS_MAX.into());
    if usize::from(replicas) > replicas_max || replicas == 0 {
        return Err(out_of_range(Quantity::Replicas, replicas.into(), replicas_max));
    }
    if groups == 0 || groups as usize > GROUPS_MAX {
        return Err(out_of_range(Quantity::PlacementGroups, groups as usize, GROUPS_MAX));
    }
    let without_volume = members.iter().find(|node| node.volumes.is_empty());
    without_volume.map_or(Ok(()), |node| Err(no_record(RecordKind::VolumeOfNode, node.id)))
}

pub fn existing(tx: &Transaction<'_>, id: NodeId) -> Result<Node, Failure> {
    Ok(tx.row::<Nodes>(&id)?.ok_or(OperationError::NoNode { node: id })?)
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    fn node(id: u64, volumes: u128) -> Node {
        let volumes = (0..volumes).map(|volume| VolumeId(Uuid::from_u128(u128::from(id) * 100 + volume))).collect();
        let address = String::new();
        let key_fingerprint = String::new();
        Node { id: NodeId(id), name: format!("n{id}"), address, volumes, incarnation: Incarnation(0), key_fingerprint }
    }

    #[test]
    fn pool_needs_one_node_with_volumes_per_replica() {
        let members = [node(1, 1), node(2, 1), node(3, 0)];
        assert!(check_pool(2, 8, &members[..2]).is_ok());
        assert!(check_pool(3, 8, &members[..2]).is_err());
        assert!(check_pool(0, 8, &members[..2]).is_err());
        assert!(check_pool(1, 0, &members[..2]).is_err());
        assert!(check_pool(3, 8, &members).is_err());
    }
}
