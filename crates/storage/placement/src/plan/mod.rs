//! The planner: computes the next changes to pools and placement groups (docs/protocols/storage-data.md#move-planner).
//!
//! One mechanism serves growth, drain, failures and new settings. In order of priority, it
//!
//! 1. raises the default pool's replica count, and adds placement groups (`pools`);
//! 2. gives each group the pool's number of replicas, on working volumes that satisfy the constraint and in distinct
//!    locations (`repair`);
//! 3. evens out the use of the volumes (`balance`).
//!
//! Each decision sees the result of the moves in progress and of earlier decisions (`projection`). A plan changes each
//! group at most once, and keeps no state: the caller applies it and plans again.
//!
//! A group that is too large for these moves is made smaller by moves of its blocks (`divide`).

mod balance;
mod deficit;
mod divide;
mod pools;
mod projection;
mod repair;

use std::fmt;

use types::problem::Remedy;
use types::{Pool, PoolOperation, VolumeId};

pub use self::divide::{Division, SizeFloor};
use self::projection::Projection;
use crate::{Disposition, Shortfall, Topology};

/// The next steps towards the desired placement.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Independent operations to propose now.
    pub operations: Vec<PoolOperation>,
    /// The groups that need a change, including those whose move has to wait for others to finish.
    pub changing_groups: u32,
    /// The bytes of the planned moves, before compression. Rebuilding a replica is not a move.
    pub move_bytes: u64,
    /// Replicas that should be rebuilt, repaired or moved, but fit on no eligible volume.
    pub without_space: u32,
    /// Whether all volumes are online and nothing is left to do.
    pub is_complete: bool,
}

/// The reason why volumes cannot be drained.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DrainError {
    /// Too few nodes would remain.
    Nodes(Shortfall),
    /// The remaining volumes are offline or too full for the replicas of this pool.
    Space(Pool),
}

impl DrainError {
    /// Returns what would allow the drain.
    pub fn remedies(&self) -> [Remedy; 2] {
        match self {
            Self::Nodes(Shortfall { pool, .. }) if pool.shards.is_some() => {
                [Remedy::join_node(), Remedy::choose_smaller_scheme(pool.owner().name())]
            }
            Self::Nodes(Shortfall { pool, .. }) => [Remedy::join_node(), Remedy::lower_replicas(pool.name())],
            Self::Space(_) => [Remedy::add_disk(), Remedy::free_space()],
        }
    }
}

impl fmt::Display for DrainError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nodes(shortfall) => write!(f, "afterwards {shortfall}"),
            Self::Space(pool) => write!(
                f,
                "the other online volumes have too little free space for the replicas of pool {}: add capacity or \
                 delete data",
                pool.name()
            ),
        }
    }
}

impl Topology {
    /// Returns the next changes. None of them lowers the number of replicas of a block below its pool's count.
    pub fn plan(&self) -> Plan {
        let mut projection = Projection::new(self);
        pools::grow(&mut projection);
        // Other decisions would be based on outdated pools.
        if projection.plan.operations.is_empty() {
            repair::repair_groups(&mut projection);
            balance::balance(&mut projection);
        }
        let is_waiting = self.volumes.values().any(|volume| volume.stays() && !volume.is_target());
        let is_complete = !is_waiting && !projection.is_moving() && projection.plan.operations.is_empty();
        Plan { is_complete, ..projection.plan }
    }

    /// Returns the placement groups to add to a pool, if it has too few and enough eligible nodes are online.
    pub fn new_groups(&self, pool: &Pool) -> Option<PoolOperation> {
        pools::new_groups(&mut Projection::new(self), pool)
    }

    /// Returns the reason, if any, why some replica on `volumes` could not be moved elsewhere.
    pub fn drain_error(&self, volumes: &[VolumeId]) -> Option<DrainError> {
        let mut drained = self.clone();
        for volume in drained.volumes.values_mut().filter(|volume| volumes.contains(&volume.id)) {
            volume.disposition = Disposition::Evacuate;
        }
        let pool = repair::evacuate_all(&mut Projection::new(&drained), volumes)?;
        Some(drained.shortfall(pool).map_or_else(|| DrainError::Space(pool.clone()), DrainError::Nodes))
    }
}
