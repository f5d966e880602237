//! Block locations: moves between placement groups, and to and from the cloud
//! (docs/protocols/storage-data.md#block-locations).
//!
//! Extents name a block by the ID that it was published with, and never change when it moves. A block that has moved
//! has a [`Locations`] row, which names a copy in a repository, or replicas stored under a new ID. To repair, backfill
//! and garbage collection, a move is therefore the death of one block and the publication of another. IDs are never
//! reused, so no pending deletion can hit the new replicas.

use types::{
    BlockId, BlockLocation, CloudCopy, Digest, FreedReplica, NewLocation, NewReplicas, OperationError, Outcome,
    Relocation, TieredUsage,
};

use super::publish::Form;
use super::replicas::check_count;
use crate::backup::site;
use crate::error::{Failure, Result};
use crate::schema::rows::{BlockRow, DigestPass, SessionRow};
use crate::schema::tables::{Blocks, Locations, Sessions, Sites, Tiered};
use crate::storage::{Read as _, Rows, Transaction};

/// Where an imported block is stored, if it has no replicas.
#[derive(Clone, Debug)]
pub enum Imported {
    Tiered(CloudCopy),
    Coded(NewReplicas),
}

/// Returns the location of a block, or `None` if it is dead or unpublished.
pub fn location_of(rows: &dyn Rows, block: BlockId) -> Result<Option<BlockLocation>> {
    match rows.row::<Blocks>(&block)? {
        Some(BlockRow { pg, .. }) => Ok(Some(BlockLocation::Replicas { pg, id: block })),
        None => rows.row::<Locations>(&block),
    }
}

/// Applies the moves whose conditions hold, and returns the number of the others.
pub fn relocate(tx: &mut Transaction<'_>, relocations: &[Relocation]) -> Result<Outcome, Failure> {
    check_count(relocations)?;
    tx.budget.charge(relocations.len());
    let mut skipped = 0;
    for Relocation { block, from, to } in relocations {
        if location_of(tx, *block)?.as_ref() != Some(from) || !is_safe_from_prune(tx, to)? {
            skipped += 1;
            continue;
        }
        match to {
            NewLocation::Replicas(new) | NewLocation::Shards(new) | NewLocation::Healed(new, _) => {
                let form = if matches!(to, NewLocation::Shards(_)) { Form::Shards } else { Form::Replicas };
                let digest =
                    if let NewLocation::Healed(_, known) = to { Some(*known) } else { tx.inherit_digest(from)? };
                tx.release_location(*block, from, tx.quarantine_start())?;
                tx.publish_replicas(new, form, digest)?;
                tx.put::<Locations>(block, &BlockLocation::Replicas { pg: new.pg, id: new.id });
            }
            NewLocation::Cloud { copy, .. } => {
                // Tiering is meant to free space, and readers follow the block, so there is no quarantine.
                tx.release_location(*block, from, FreedReplica::NO_QUARANTINE)?;
                tx.add_tiered(*block, copy)?;
            }
            NewLocation::Lost => {
                // No reader can use what is left of the block, so there is no quarantine.
                tx.release_location(*block, from, FreedReplica::NO_QUARANTINE)?;
                tx.put::<Locations>(block, &BlockLocation::Lost);
                tx.progress.last_loss = tx.revision();
            }
        }
    }
    Ok(Outcome::Remaining(skipped))
}

/// A prune reads the tiered blocks after it takes the lock, and ends with a commit.
fn is_safe_from_prune(tx: &Transaction<'_>, to: &NewLocation) -> Result<bool> {
    let NewLocation::Cloud { copy, commit } = to else { return Ok(true) };
    let Some(site) = tx.row::<Sites>(&copy.site)? else { return Ok(false) };
    Ok(site.state.maintenance.is_none() && site.state.head.is_some_and(|head| head.number == *commit))
}

impl Transaction<'_> {
    /// Records that a block's only copy is in a repository.
    pub fn add_tiered(&mut self, block: BlockId, copy: &CloudCopy) -> Result<(), Failure> {
        site::existing(self, copy.site)?;
        self.put::<Locations>(&block, &BlockLocation::Cloud(copy.clone()));
        Ok(self.count_tiered(copy, 1)?)
    }

    /// Records that a new block of `session` is stored as shards, as if it had been converted.
    pub fn add_coded(
        &mut self,
        block: BlockId,
        shards: &NewReplicas,
        digest: Digest,
        session: &mut SessionRow,
    ) -> Result<(), Failure> {
        let id = shards.id;
        if id.session != block.session || !id.sequence.is_multiple_of(BlockId::CODED_STRIDE) {
            return Err(OperationError::StaleBlock { block: id }.into());
        }
        // A writer that gives `block` the last ID of the stride leaves no gaps in its session, however long the file is.
        for offset in 0..BlockId::CODED_STRIDE - 1 {
            session.claim(BlockId { sequence: id.sequence + offset, ..id })?;
        }
        self.add_replicas(shards, Form::Shards, Some(digest))?;
        self.put::<Locations>(&block, &BlockLocation::Replicas { pg: shards.pg, id });
        Ok(())
    }

    /// Gives up a block's location. Its replicas are quarantined as if they were freed at the tick `since`.
    pub fn release_location(&mut self, block: BlockId, location: &BlockLocation, since: u64) -> Result<()> {
        if !matches!(location, BlockLocation::Replicas { id, .. } if *id == block) {
            self.delete::<Locations>(&block);
        }
        match location {
            BlockLocation::Replicas { pg, id } => self.free_block(*id, *pg, since),
            BlockLocation::Cloud(copy) => self.count_tiered(copy, -1),
            BlockLocation::Lost => Ok(()),
        }
    }

    /// Returns the digest for the new row of a block that leaves `from`.
    fn inherit_digest(&mut self, from: &BlockLocation) -> Result<Option<Digest>> {
        Ok(match from {
            BlockLocation::Replicas { id, .. } => self.row::<Blocks>(id)?.and_then(|row| row.digest),
            BlockLocation::Cloud(copy) => Some(copy.digest),
            BlockLocation::Lost => {
                // Only a log from release 0.4.0 has such a move. A block that was given up returns as `NewLocation::Healed`.
                self.progress.digest_pass = DigestPass::NotStarted;
                None
            }
        })
    }

    fn publish_replicas(&mut self, new: &NewReplicas, form: Form, digest: Option<Digest>) -> Result<(), Failure> {
        if form == Form::Shards && !new.id.sequence.is_multiple_of(BlockId::CODED_STRIDE) {
            return Err(OperationError::StaleBlock { block: new.id }.into());
        }
        let mut session = self.session(new.id.session)?;
        session.claim(new.id)?;
        self.put::<Sessions>(&new.id.session, &session);
        self.add_replicas(new, form, digest)
    }

    fn add_replicas(&mut self, new: &NewReplicas, form: Form, digest: Option<Digest>) -> Result<(), Failure> {
        let group = self.check_quorum(new, form)?;
        // The planner and repair count what each member holds.
        let share = new.length.div_ceil(group.scheme.map_or(1, |scheme| scheme.data.into()));
        self.add_block(new.id, BlockRow { pg: new.pg, digest }, share)?;
        // Nothing leads from a block to its files.
        self.convert_if_wanted(None, &group, new.length)?;
        Ok(self.queue_missing_replicas(new, &group)?)
    }

    fn count_tiered(&mut self, copy: &CloudCopy, blocks: i64) -> Result<()> {
        let usage = self.row::<Tiered>(&copy.site)?.unwrap_or_default();
        let bytes = usage.bytes.saturating_add_signed(blocks * i64::from(copy.length));
        let blocks = usage.blocks.saturating_add_signed(blocks);
        self.set::<Tiered>(&copy.site, (blocks > 0).then_some(&TieredUsage { blocks, bytes }));
        Ok(())
    }
}
