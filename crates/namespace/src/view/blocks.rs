//! Block liveness queries, used to find orphaned blocks and stray replicas.

use std::collections::BTreeMap;

use types::{BlockId, PgId, Replica, ReplicaState, SessionId, VolumeId};

use super::View;
use crate::error::StoreError;
use crate::schema::tables::{Blocks, Pgs, Sessions};
use crate::storage::read::Read as _;

/// The blocks that a session can still publish.
#[derive(Clone, Copy)]
enum Publishable {
    /// The session has ended or expired.
    None,
    /// Blocks from this sequence number on.
    From(u64),
}

/// Block liveness.
impl View {
    /// Returns whether the head or any snapshot uses a block. Such a block is never freed.
    pub fn uses_block(&self, block: BlockId) -> Result<bool, StoreError> {
        Ok(self.block_location(block)?.is_some())
    }

    /// Returns whether a block can still be published: its session is live and has neither published nor abandoned it.
    pub fn may_be_published(&self, block: BlockId) -> Result<bool, StoreError> {
        Ok(self.publishable_in(block.session)?(block.sequence))
    }

    /// Returns [`Self::may_be_published`] as a function of the sequence number, to test many blocks of one session.
    pub fn publishable_in(&self, session: SessionId) -> Result<impl Fn(u64) -> bool + use<>, StoreError> {
        let has_ended = matches!(self.publishable(session)?, Publishable::None);
        let session = self.rows.row::<Sessions>(&session)?;
        Ok(move |sequence| !has_ended && session.as_ref().is_none_or(|session| !session.has_claimed(sequence)))
    }

    /// Returns the given blocks that are unused and can never be published, because their session has ended or its
    /// block mark has passed them (docs/protocols.md#orphans).
    ///
    /// The answer is final even from a stale view: sessions do not revive, marks do not decrease, and dead blocks are
    /// not reused. An unknown session counts as ended only if its id is not newer than the view.
    pub fn orphaned_blocks(&self, blocks: &[BlockId]) -> Result<Vec<BlockId>, StoreError> {
        let mut sessions = BTreeMap::new();
        let mut orphaned = Vec::new();
        for &block in blocks {
            let publishable = match sessions.get(&block.session) {
                Some(&known) => known,
                None => *sessions.entry(block.session).or_insert(self.publishable(block.session)?),
            };
            let over = match publishable {
                Publishable::None => true,
                Publishable::From(mark) => block.sequence < mark,
            };
            if over && self.rows.row::<Blocks>(&block)?.is_none() {
                orphaned.push(block);
            }
        }
        Ok(orphaned)
    }

    /// Returns the given live blocks whose replica on `volume` is redundant: the volume is not in the placement group,
    /// and every member has the block. The state does not track disk failures, so `is_reliable` says which replicas to
    /// trust.
    ///
    /// The answer can change, so callers must use a current view before deleting anything.
    pub fn stray_replicas(
        &self,
        volume: VolumeId,
        blocks: &[BlockId],
        is_reliable: impl Fn(&Replica) -> bool,
    ) -> Result<Vec<BlockId>, StoreError> {
        let is_reliable = |replica: &Replica| {
            replica.state == ReplicaState::Active && replica.volume != volume && is_reliable(replica)
        };
        let mut groups = BTreeMap::new();
        let mut stray = Vec::new();
        for &block in blocks {
            let Some(pg) = self.rows.row::<Blocks>(&block)? else { continue };
            let is_redundant = match groups.get(&pg) {
                Some(&known) => known,
                None => *groups.entry(pg).or_insert(self.all_replicas(pg, is_reliable)?),
            };
            if is_redundant && self.nodes_missing(pg, block)?.is_empty() {
                stray.push(block);
            }
        }
        Ok(stray)
    }

    /// Returns whether all replicas of a placement group satisfy a predicate.
    fn all_replicas(&self, pg: PgId, predicate: impl Fn(&Replica) -> bool) -> Result<bool, StoreError> {
        Ok(self.rows.row::<Pgs>(&pg)?.is_some_and(|group| group.replicas.iter().all(predicate)))
    }

    fn publishable(&self, session: SessionId) -> Result<Publishable, StoreError> {
        // A session's id is the revision that opened it.
        let known = session.0 <= self.progress.revision.0;
        Ok(match self.rows.row::<Sessions>(&session)? {
            Some(row) if !row.has_expired(self.progress.ticks) => Publishable::From(row.block_mark),
            None if !known => Publishable::From(0),
            Some(_) | None => Publishable::None,
        })
    }
}
