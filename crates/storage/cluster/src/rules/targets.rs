//! The choice of placement groups for blocks that a node writes itself.

use std::collections::{BTreeMap, BTreeSet};

use namespace::{StoreError, View};
use placement::{PlacementKey, PlacementMap};
use types::{Lin, PlacementGroup, PoolId};

use crate::membership::NodeStates;

/// Returns the map of all `groups`, as clients use it.
pub fn placement_map(view: &View, groups: &[PlacementGroup]) -> Result<PlacementMap, StoreError> {
    let pools = view.pools()?;
    let small_file_groups = NodeStates::read(view)?.classes().small_file_groups(&pools, groups);
    Ok(PlacementMap::new(&pools, groups).with_small_file_groups(small_file_groups))
}

/// The writable placement groups, and the pools that the rules assign to some files and directories.
pub struct Targets {
    map: PlacementMap,
    groups: Vec<PlacementGroup>,
    pools: BTreeMap<Lin, PoolId>,
}

impl Targets {
    /// Reads the targets for keys with these owners.
    pub fn read(view: &View, owners: BTreeSet<Lin>) -> Result<Self, StoreError> {
        let groups = view.placement_groups()?;
        let map = placement_map(view, &groups)?;
        let mut pools = BTreeMap::new();
        for owner in owners {
            pools.insert(owner, map.only_pool().map_or_else(|| view.pool_for(owner), Ok)?);
        }
        Ok(Self { map, groups, pools })
    }

    /// Returns the group for a key, if its owner's pool has a writable one. Each further attempt selects the next.
    pub fn choose(&self, key: PlacementKey, attempt: u32) -> Option<&PlacementGroup> {
        let chosen = self.map.choose(*self.pools.get(&key.owner)?, key, attempt)?;
        self.groups.iter().find(|group| group.id == chosen.id)
    }

    /// Like [`Self::choose`], for a block that is coded at once. Returns `None` if the pool has no erasure coding.
    pub fn choose_coded(&self, key: PlacementKey, attempt: u32) -> Option<&PlacementGroup> {
        let chosen = self.map.choose_coded(*self.pools.get(&key.owner)?, key, attempt)?;
        self.groups.iter().find(|group| group.id == chosen.id)
    }
}
