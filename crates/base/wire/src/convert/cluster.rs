use types::{Node, PlacementGroup, Pool, PoolId, RelativePath, Replica, Snapshot, SnapshotRoot};

use crate::invalid::small;
use crate::{InvalidMessage, v1};

message!(Node: id, name, address, volumes, incarnation, key_fingerprint);
// Clients are not told about coded groups.
message!(Replica: node, volume, state; unsent: shard);
message!(PlacementGroup: id, pool, version, replicas; unsent: scheme);
message!(Snapshot: id, name, revision, created, state, pins, locked_until, root);
message!(SnapshotRoot: lin, path; unsent: ancestors);
field!(Box<SnapshotRoot> as v1::SnapshotRoot, |root| (*root).into(), |_, root| root.try_into().map(Box::new));
field!(RelativePath as bytes::Bytes, |path| path.absolute().into(), |field, path| {
    types::path_components(&path).map(|name| crate::invalid::name(field, path.slice_ref(name))).collect()
});

impl From<Pool> for v1::Pool {
    fn from(pool: Pool) -> Self {
        Self { id: pool.id.0, replicas: pool.replicas.into(), holds_shards: pool.shards.is_some() }
    }
}

impl TryFrom<v1::Pool> for Pool {
    type Error = InvalidMessage;

    fn try_from(pool: v1::Pool) -> Result<Self, InvalidMessage> {
        Ok(Self::new(PoolId(pool.id), small("replicas", pool.replicas)?))
    }
}
