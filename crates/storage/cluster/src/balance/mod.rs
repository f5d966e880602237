//! Keeps replicas where they belong as nodes and volumes come, go and fail
//! (docs/protocols/storage-data.md#move-planner).
//!
//! - `observe` builds the [`Topology`] from the replicated state and from what the nodes report;
//! - [`Balancer`] proposes the changes that [`Topology::plan`] computes from it;
//! - [`Backfiller`] queues the blocks of new replicas, which [`crate::repair`] then copies;
//! - [`Divider`] moves blocks out of the groups that are too large to move as a whole;
//! - `pools` serves the administrator's view of the pools.

mod balancer;
mod divider;
mod observe;
mod pools;

pub use balancer::{Backfiller, Balancer};
pub use divider::Divider;
pub use observe::{assume_offline_room, observe, pool_space};
pub(crate) use observe::{read_topology, with_space};
pub use placement::Topology;
pub(crate) use pools::invalid_setting;
pub use pools::{check_drain, ensure_pool, list_pools, recovery_settings, update_pool};
