//! Measures what is billed and paid for: usage by owner and rank, and the capacity of nodes.
//!
//! The state machine counts each owner's total. Only the trees below rules for rank A or B are walked; whatever else an
//! owner has is rank C.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use cluster::ClusterError;
use cluster::membership::{Disposition, NodeStates};
use namespace::{UsageWalk, View};
use serde::{Deserialize, Serialize};
use types::{Lin, PlacementRule, Pool, Rank, Revision};
use wire::v1;

use crate::ledger::{OTHER_OWNERS, OWNERS_MAX};
use crate::ranks::ByRank;

/// The directory entries that one step reads: some milliseconds.
const STEP_ENTRIES: usize = 1024;

/// Bytes by UID and rank. Owners without bytes are omitted.
pub type Usage = BTreeMap<u32, ByRank<u64>>;

/// What [`Usage`] depends on.
#[derive(PartialEq)]
pub struct Inputs {
    last_change: Revision,
    /// When each placement rule was last modified.
    rules: Vec<Revision>,
    pools: Vec<Pool>,
}

impl Inputs {
    pub fn of(view: &View) -> Result<Self, ClusterError> {
        let rules = view.records::<PlacementRule>()?.iter().map(|rule| rule.modified).collect();
        Ok(Self { last_change: view.last_change(), rules, pools: view.pools()? })
    }
}

/// The measurement of [`Usage`] in one view, in bounded steps.
pub struct UsageScan {
    view: View,
    walks: Vec<(Rank, UsageWalk)>,
    usage: Usage,
}

impl UsageScan {
    pub fn start(view: View) -> Result<Self, ClusterError> {
        let pools = view.pools()?;
        let ranked = view.records::<PlacementRule>()?.into_iter().filter_map(|rule| {
            let rank = pools.iter().find(|pool| pool.id == rule.value.pool)?.constraint.rank;
            let directory: Lin = rule.name.parse().ok()?;
            (rank > Rank::C).then(|| (rank, UsageWalk::new(directory)))
        });
        let walks = ranked.collect();
        let totals = view.bytes_by_owner()?.into_iter().filter(|(_, bytes)| *bytes > 0);
        let usage = totals.map(|(uid, c)| (uid, ByRank { a: 0, b: 0, c })).collect();
        Ok(Self { view, walks, usage })
    }

    pub const fn is_finished(&self) -> bool {
        self.walks.is_empty()
    }

    /// Advances the scan. Blocks on disk reads.
    pub fn step(mut self) -> Result<Self, ClusterError> {
        let Some((rank, mut walk)) = self.walks.pop() else { return Ok(self) };
        self.view.advance_usage_walk(&mut walk, STEP_ENTRIES)?;
        if !walk.is_finished() {
            self.walks.push((rank, walk));
            return Ok(self);
        }
        for (uid, bytes) in walk.bytes {
            if let Some(owned) = self.usage.get_mut(&uid) {
                let moved = bytes.min(owned.c);
                owned.c -= moved;
                *owned.of_mut(rank) += moved;
            }
        }
        Ok(self)
    }

    /// Returns the usage of the largest owners, and that of the others combined.
    pub fn finish(self) -> Usage {
        let mut owners: Vec<_> = self.usage.into_iter().collect();
        owners.sort_by_key(|(_, bytes)| Reverse(bytes.total()));
        let mut usage = Usage::new();
        for (index, (uid, bytes)) in owners.into_iter().enumerate() {
            let owned = usage.entry(if index < OWNERS_MAX { uid } else { OTHER_OWNERS }).or_default();
            *owned = owned.plus(bytes);
        }
        usage
    }
}

/// A node and the volumes that it lends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LentNode {
    pub name: String,
    /// Its organization, or else its name.
    pub lender: String,
    pub rank: Rank,
    /// By UUID.
    pub volumes: BTreeMap<String, Space>,
}

/// The size of a volume and the blocks on it, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Space {
    pub lent: u64,
    pub used: u64,
}

impl LentNode {
    pub fn space(&self) -> Space {
        self.volumes.values().fold(Space::default(), |sum, volume| Space {
            lent: sum.lent.saturating_add(volume.lent),
            used: sum.used.saturating_add(volume.used),
        })
    }
}

/// Returns the nodes with their volumes that are neither out nor being emptied. The sizes are left at 0.
pub fn lent_nodes(view: &View) -> Result<Vec<LentNode>, ClusterError> {
    let states = NodeStates::read(view)?;
    let mut labels = view.node_labels()?;
    let mut nodes = Vec::new();
    for node in view.nodes()? {
        let state = states.of(node.id);
        let labels = labels.remove(&node.id).unwrap_or_default();
        let is_lent = |volume| matches!(state.disposition(volume), Disposition::Target | Disposition::Keep);
        let lent = node.volumes.iter().filter(|volume| is_lent(**volume));
        let volumes: BTreeMap<_, _> = lent.map(|volume| (volume.to_string(), Space::default())).collect();
        if !volumes.is_empty() {
            let lender = if labels.organization.is_empty() { node.name.clone() } else { labels.organization };
            nodes.push(LentNode { name: node.name, lender, rank: labels.rank, volumes });
        }
    }
    Ok(nodes)
}

/// Fills in the sizes that the nodes report. A volume that does not respond keeps its previous ones, so that a restart
/// changes no price.
pub fn with_sizes(mut nodes: Vec<LentNode>, statuses: &[v1::NodeStatus], previous: &[LentNode]) -> Vec<LentNode> {
    let mut sizes: BTreeMap<&String, Space> =
        previous.iter().flat_map(|node| &node.volumes).map(|(volume, space)| (volume, *space)).collect();
    for volume in statuses.iter().flat_map(|status| &status.volumes).filter(|volume| volume.capacity_bytes > 0) {
        sizes.insert(&volume.volume, Space { lent: volume.capacity_bytes, used: volume.block_bytes });
    }
    for (volume, space) in nodes.iter_mut().flat_map(|node| &mut node.volumes) {
        *space = sizes.get(volume).copied().unwrap_or_default();
    }
    nodes
}
