//! Erasure coding of cold blocks (docs/protocols/storage-data.md#erasure-coding).
//!
//! - `settings` checks an administrator's request;
//! - [`Converter`] moves blocks between a pool and its shard pools;
//! - [`alerts`] reports a conversion that waits for space;
//! - [`heal`] replaces a block that has lost too many shards, or has been given up.
//!
//! Reads and repair of shards are in [`crate::data`]. Everything else treats a coded group like any other.

mod assignment;
mod batch;
mod converter;
mod settings;
mod waiting;

pub use converter::{BackedUp, Converter, ConverterContext};
use placement::Topology;
pub(crate) use settings::requested_policy;
use types::{BlockLocation, ErrorKind, PgId, PlacementGroup, Pool, WritePriority};
pub use waiting::alerts;
use wire::{ErrorCode, Failure};

use self::batch::BATCH_BYTES;
use crate::Result;
use crate::balance::observe;
use crate::data::{BlockMover, StoredBlock};

/// Replaces the block at `from` with replicas of a verified copy, in the replicated pool that `pg` belongs to. Unlike new
/// shards, they need only a write quorum.
///
/// # Errors
/// The pool accepts no writes, or the block has moved meanwhile.
pub async fn heal(mover: &BlockMover, from: BlockLocation, pg: PgId, block: StoredBlock) -> Result<()> {
    let topology = observe(&mover.survey).await?;
    let group = topology.groups.iter().find(|group| group.id == pg);
    let pool = group.and_then(|group| topology.pool(topology.pool(group.pool)?.owner()));
    let moved = || Failure::new(ErrorKind::Unavailable, ErrorCode::BlockMoved, "the block moved while it was healed");
    let pg = choose_group(&topology, pool.ok_or_else(moved)?, block.id.sequence)?.id;
    if Box::pin(mover.replace(from, pg, block)).await? { Ok(()) } else { Err(moved().into()) }
}

/// Returns one of the writable groups of a pool. Consecutive turns go through all that have enough room, or else the most.
fn choose_group<'a>(topology: &'a Topology, pool: &Pool, turn: u64) -> Result<&'a PlacementGroup, Failure> {
    let mut groups: Vec<_> = topology.groups_of(pool).filter(|group| topology.is_writable(pool, group)).collect();
    let room = |group: &PlacementGroup| topology.room_in(group, WritePriority::Background).min(BATCH_BYTES);
    let most = groups.iter().copied().map(room).max();
    groups.retain(|group| Some(room(group)) == most);
    let chosen = turn.checked_rem(groups.len() as u64).and_then(|index| groups.get(usize::try_from(index).ok()?));
    let unwritable = || format!("pool {} has no writable placement group", pool.name());
    chosen.copied().ok_or_else(|| Failure::new(ErrorKind::Unavailable, ErrorCode::NoPlacement, unwritable()))
}
