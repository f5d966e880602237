use types::{Node, PlacementGroup, Pool, PoolId, Replica, Snapshot};

use crate::invalid::small;
use crate::{InvalidMessage, v1};

message!(Node: id, name, address, volumes, incarnation, key_fingerprint);
message!(Replica: node, volume, state);
message!(PlacementGroup: id, pool, version, replicas);
message!(Snapshot: id, name, revision, created, state, pins, locked_until);

impl From<Pool> for v1::Pool {
    fn from(pool: Pool) -> Self {
        Self { id: pool.id.0, replicas: pool.replicas.into() }
    }
}

impl TryFrom<v1::Pool> for Pool {
    type Error = InvalidMessage;

    fn try_from(pool: v1::Pool) -> Result<Self, InvalidMessage> {
        Ok(Self::new(PoolId(pool.id), small("replicas", pool.replicas)?))
    }
}
