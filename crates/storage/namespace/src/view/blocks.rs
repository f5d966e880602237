//! Block liveness queries, used to find orphaned blocks and stray replicas.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use types::{BlockId, Replica, ReplicaState, SessionId, VolumeId};

use super::View;
use crate::blocks::shards::{LiveBlock, assigned_block, live_block};
use crate::error::Result;
use crate::schema::tables::{Pgs, Sessions};
use crate::storage::Read as _;

/// Block liveness.
impl View {
    /// Returns whether the head or any snapshot uses a block. Such a block is never freed.
    pub fn uses_block(&self, block: BlockId) -> Result<bool> {
        Ok(self.block_location(block)?.is_some())
    }

    /// Returns whether an ID is taken by a live block: as its extents name it, or as volumes store it or one of its shards.
    pub fn is_id_in_use(&self, id: BlockId) -> Result<bool> {
        Ok(self.uses_block(id)? || live_block(&*self.rows, id)?.is_some())
    }

    /// Returns whether a block can still be published: its session is live and has neither published nor abandoned it.
    pub fn may_be_published(&self, block: BlockId) -> Result<bool> {
        Ok(self.publishable_in(block.session)?(block.sequence))
    }

    /// Returns [`Self::may_be_published`] as a function of the sequence number, to test many blocks of one session.
    pub fn publishable_in(&self, session: SessionId) -> Result<impl Fn(u64) -> bool + use<>> {
        let has_ended = self.first_publishable(session)?.is_none();
        let session = self.rows.row::<Sessions>(&session)?;
        Ok(move |sequence| !has_ended && session.as_ref().is_none_or(|session| !session.has_claimed(sequence)))
    }

    /// Returns the given blocks that are not, or not yet, live and assigned to `volume`. Only these can be orphans or stray
    /// replicas. The others stay assigned until they are freed or their placement group moves.
    pub fn unassigned_blocks(&self, volume: VolumeId, blocks: &[BlockId]) -> Result<Vec<BlockId>> {
        let mut unassigned = Vec::new();
        for &block in blocks {
            if assigned_block(&*self.rows, block, |replica| replica.volume == volume)?.is_none() {
                unassigned.push(block);
            }
        }
        Ok(unassigned)
    }

    /// Returns the given blocks that are unused and can never be published, because their session has ended or its
    /// block mark has passed them (docs/protocols/storage-data.md#orphans).
    ///
    /// The answer is final even from a stale view: sessions do not revive, marks do not decrease, and dead blocks are
    /// not reused. An unknown session counts as ended only if its id is not newer than the view.
    pub fn orphaned_blocks(&self, blocks: &[BlockId]) -> Result<Vec<BlockId>> {
        let mut sessions = BTreeMap::new();
        let mut orphaned = Vec::new();
        for &block in blocks {
            let first = match sessions.get(&block.session) {
                Some(&known) => known,
                None => *sessions.entry(block.session).or_insert(self.first_publishable(block.session)?),
            };
            if first.is_none_or(|first| block.sequence < first) && live_block(&*self.rows, block)?.is_none() {
                orphaned.push(block);
            }
        }
        Ok(orphaned)
    }

    /// Returns the given live blocks whose replica on `volume` is redundant: the volume is not in the placement group,
    /// or is there for another shard, and every member has the block. The state does not track disk failures, so `is_reliable` says which replicas to
    /// trust.
    ///
    /// The answer can change, so callers must use a current view before deleting anything.
    pub fn stray_replicas(
        &self,
        volume: VolumeId,
        blocks: &[BlockId],
        is_reliable: impl Fn(&Replica) -> bool,
    ) -> Result<Vec<BlockId>> {
        let mut groups = BTreeMap::new();
        let mut stray = Vec::new();
        for &stored in blocks {
            let Some(LiveBlock { block, pg }) = live_block(&*self.rows, stored)? else { continue };
            let group = match groups.entry(pg) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(unknown) => unknown.insert(self.rows.row::<Pgs>(&pg)?),
            };
            let Some(group) = group.as_ref() else { continue };
            let makes_redundant = |replica: &Replica| {
                let is_this = replica.volume == volume && group.stored_id(replica, block) == stored;
                replica.state == ReplicaState::Active && !is_this && is_reliable(replica)
            };
            if group.replicas.iter().all(makes_redundant) && self.nodes_missing(pg, block)?.is_empty() {
                stray.push(stored);
            }
        }
        Ok(stray)
    }

    /// Returns the first sequence number that a session can still publish, or `None` if it has ended or expired.
    fn first_publishable(&self, session: SessionId) -> Result<Option<u64>> {
        // A session's id is the revision that opened it.
        let known = session.0 <= self.progress.revision.0;
        Ok(match self.rows.row::<Sessions>(&session)? {
            Some(row) if !row.has_expired(self.progress.ticks) => Some(row.block_mark),
            None if !known => Some(0),
            Some(_) | None => None,
        })
    }
}
