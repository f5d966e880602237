//! Coded blocks (docs/protocols/storage-data.md#erasure-coding).
//!
//! A coded block has the same rows as a replicated one, under one ID. Only the volumes know its shards by IDs of their own,
//! so whatever compares a volume with the state translates them here.

use types::{BlockId, ErasureCheck, ErasurePolicy, Lin, PgId, PlacementGroup, Replica};

use crate::error::Result;
use crate::record;
use crate::schema::rows::BlockRow;
use crate::schema::tables::{Blocks, Pgs, Pools};
use crate::storage::{Read as _, Rows, Transaction};
use crate::topology::pools::all_pools;

/// The live block that something on a volume is a replica or a shard of.
#[derive(Clone, Copy, Debug)]
pub struct LiveBlock {
    pub block: BlockId,
    pub pg: PgId,
}

/// Resolves an ID on a volume. Returns `None` if no live block needs it.
pub fn live_block(rows: &dyn Rows, stored: BlockId) -> Result<Option<LiveBlock>> {
    if let Some(BlockRow { pg, .. }) = rows.row::<Blocks>(&stored)? {
        return Ok(Some(LiveBlock { block: stored, pg }));
    }
    let Some((block, index)) = stored.as_shard() else { return Ok(None) };
    let Some(BlockRow { pg, .. }) = rows.row::<Blocks>(&block)? else { return Ok(None) };
    let scheme = rows.row::<Pgs>(&pg)?.and_then(|group| group.scheme);
    Ok(scheme.filter(|scheme| index < scheme.shards()).map(|_| LiveBlock { block, pg }))
}

/// Returns the live block that `stored` is part of, if a member that `is_member` selects must store exactly that part.
pub fn assigned_block(
    rows: &dyn Rows,
    stored: BlockId,
    is_member: impl Fn(&Replica) -> bool,
) -> Result<Option<LiveBlock>> {
    let Some(live) = live_block(rows, stored)? else { return Ok(None) };
    let Some(group) = rows.row::<Pgs>(&live.pg)? else { return Ok(None) };
    let stores = |replica: &Replica| is_member(replica) && group.stored_id(replica, live.block) == stored;
    Ok(group.replicas.iter().any(stores).then_some(live))
}

impl Transaction<'_> {
    /// Requests the conversion of a file, or of all files, if a new block of `length` bytes in `group` is to be coded.
    pub fn convert_if_wanted(&mut self, lin: Option<Lin>, group: &PlacementGroup, length: u32) -> Result<()> {
        let is_wanted = length >= ErasurePolicy::BLOCK_LENGTH_MIN
            && self.row::<Pools>(&group.pool)?.is_some_and(|pool| pool.erasure.is_some());
        if is_wanted {
            self.convert_later(lin);
        }
        Ok(())
    }

    /// Requests the conversion of a file that has gained the blocks of another, which may be deleted before its own turn.
    pub fn convert_clone(&mut self, lin: Lin) -> Result<()> {
        if all_pools(self)?.iter().any(|pool| pool.erasure.is_some()) {
            self.convert_later(Some(lin));
        }
        Ok(())
    }

    /// Requests the conversion of a file or of all files, or restarts the pending one.
    pub fn convert_later(&mut self, lin: Option<Lin>) {
        let name = lin.map_or_else(|| ErasureCheck::ALL.to_owned(), |lin| lin.to_string());
        record::request::<ErasureCheck>(self, name);
    }
}
