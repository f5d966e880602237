use types::{Node, PlacementGroup, Pool, PoolId, Replica, Snapshot};

use crate::invalid::small;
use crate::{InvalidMessage, v1};

message!(Node: id, name, address, volumes, incarnation, key_fingerprint);
// Clients are not told about coded groups.
message!(Replica: node, volume, state; unsent: shard);
message!(PlacementGroup: id, pool, version, replicas; unsent: scheme);
message!(Snapshot: id, name, revision, created, state, pins, locked_until);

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
