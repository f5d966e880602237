//! Placement by the class of a disk (docs/protocols/storage-data.md#disk-classes).
//!
//! A class only ranks the volumes that may take a replica. It excludes none from a write or a rebuild, so a wrong class costs
//! neither a quorum nor redundancy.

use std::collections::{BTreeMap, BTreeSet};

use types::{Constraint, DiskClass, PgId, PlacementGroup, Pool, VolumeId};

/// At most one in this many groups of a pool is set aside for small files.
const GROUPS_PER_SMALL_FILE_GROUP: usize = 8;

/// The class of each volume that has one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Classes(pub BTreeMap<VolumeId, DiskClass>);

impl Classes {
    /// Returns whether a volume has the class that a constraint requires, if any.
    pub fn satisfy(&self, constraint: &Constraint, volume: VolumeId) -> bool {
        constraint.class.is_none_or(|class| self.is(volume, class))
    }

    pub(crate) fn is(&self, volume: VolumeId, class: DiskClass) -> bool {
        self.0.get(&volume) == Some(&class)
    }

    /// Returns the groups that are set aside for small files: in each pool, the last few that are entirely on SSDs.
    pub fn small_file_groups(&self, pools: &[Pool], groups: &[PlacementGroup]) -> BTreeSet<PgId> {
        let is_on_ssds =
            |group: &PlacementGroup| group.replicas.iter().all(|replica| self.is(replica.volume, DiskClass::Ssd));
        let mut chosen = BTreeSet::new();
        for pool in pools {
            let candidates = groups.iter().rev().filter(|group| group.pool == pool.id && is_on_ssds(group));
            chosen.extend(candidates.take(self.small_file_groups_wanted(pool, groups)).map(|group| group.id));
        }
        chosen
    }

    /// Returns one for each SSD if the pool is replicated, may use both classes, and uses a hard disk. Otherwise returns 0.
    pub(crate) fn small_file_groups_wanted(&self, pool: &Pool, groups: &[PlacementGroup]) -> usize {
        let groups = || groups.iter().filter(|group| group.pool == pool.id);
        let uses_hard_disk =
            groups().flat_map(|group| &group.replicas).any(|replica| self.is(replica.volume, DiskClass::Hdd));
        if pool.shards.is_some() || pool.constraint.class.is_some() || !uses_hard_disk {
            return 0;
        }
        let ssds = self.0.values().filter(|class| **class == DiskClass::Ssd).count();
        ssds.min(groups().count() / GROUPS_PER_SMALL_FILE_GROUP)
    }
}
