//! Estimates whether a pool's blocks fit after a change of its settings, and a volume's on its replacement.

use types::{BLOCK_LENGTH_MAX, ErasureScheme, Pool, VolumeId, WritePriority};

use super::projection::Projection;
use crate::{Space, Topology};

impl Topology {
    /// Returns how many bytes the online volumes lack for giving `pool` its number of replicas, and for converting its coded blocks
    /// to `scheme`, or to replicas if that is `None`. A conversion holds `batch_bytes` of data in both forms. The reserve for
    /// clients does not count as space. A change that frees space lacks none.
    pub fn deficit(&self, pool: &Pool, scheme: Option<ErasureScheme>, batch_bytes: u64) -> u64 {
        let nodes = self.nodes_of(pool);
        let copies = |members: u16| u64::from(members).min(nodes.len() as u64);
        let room = |space: Space| space.room(WritePriority::Background);
        let mut added = 0_u64;
        let mut freed = 0;
        let mut unplaceable = 0;
        for part in self.pools.iter().filter(|part| part.owner() == pool.id) {
            let target = scheme.filter(|_| part.shards.is_some());
            let is_converted = target != part.shards.map(|shards| shards.scheme);
            let members = target.map_or(pool.replicas, |scheme| scheme.shards().into());
            let bytes = self.member_bytes(part);
            let data_shards = u64::from(part.data_shards());
            let before = bytes * copies(part.replicas);
            let after = bytes * data_shards / target.map_or(1, |scheme| u64::from(scheme.data)) * copies(members);
            added += after;
            freed += match is_converted {
                true if self.is_held => 0,
                true if after > before => before.saturating_sub(batch_bytes / data_shards * copies(part.replicas)),
                _ => before,
            };
            if after > before {
                // The total can mislead, because a large node holds only one member of each block.
                let placeable =
                    self.usable(&Pool { replicas: members, ..pool.clone() }, |space| room(space) + space.block_bytes);
                // Enlarging a single node by one member of what does not fit may suffice.
                unplaceable += (after / copies(members)).saturating_sub(placeable);
            }
        }
        let volumes = self.volumes_of(pool).into_iter();
        let total_room = volumes.filter_map(|volume| volume.space).map(room).fold(0, u64::saturating_add);
        added.saturating_sub(freed).saturating_sub(total_room).max(unplaceable)
    }

    /// Returns the bytes of background room that the replicas of `volume` need, or its uncompressed `former_bytes` if more.
    pub fn room_to_replace(&self, volume: VolumeId, former_bytes: u64) -> u64 {
        let projection = Projection::new(self);
        let mut moved = 0;
        let mut needed = projection.stored(former_bytes as f64) as u64;
        for group in projection.groups.iter().filter(|group| group.replicas.iter().any(|on| on.volume == volume)) {
            let bytes = group.usage.live.bytes;
            let stored = projection.stored(bytes as f64) as u64;
            // A move starts only if its group would fit without compression.
            needed = u64::max(needed, moved + if self.is_online(volume) { bytes } else { stored });
            moved += stored;
        }
        needed + u64::from(BLOCK_LENGTH_MAX)
    }

    /// Returns the space that one replica or shard of each of a pool's blocks occupies. Replicas are counted before
    /// compression, so theirs is estimated.
    fn member_bytes(&self, pool: &Pool) -> u64 {
        let bytes: u64 = self.groups_of(pool).map(|group| self.usage_of(group.id).live.bytes).sum();
        if pool.shards.is_some() { bytes } else { Projection::new(self).stored(bytes as f64) as u64 }
    }
}
