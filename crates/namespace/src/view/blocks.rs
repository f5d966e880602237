//! Which blocks are published, and which never will be (rule P10).

use std::collections::BTreeMap;

use types::{BlockId, NodeId, PgId, Replica, ReplicaState, SessionId};

use super::View;
use crate::error::StoreError;
use crate::read::Read as _;
use crate::tables::{Blocks, Pgs, Sessions};

/// Which blocks of a session can still be published.
#[derive(Clone, Copy)]
enum Publishable {
    /// None: it has ended, or its lease has run out.
    None,
    /// Those from this number on.
    From(u64),
}

/// What the state knows of blocks. All calls block.
impl View {
    /// Whether something in the head or in a snapshot uses a block. As long as it does, nobody tells its holders to delete it.
    ///
    /// # Errors
    /// The store failed.
    pub fn uses_block(&self, block: BlockId) -> Result<bool, StoreError> {
        Ok(self.rows.row::<Blocks>(&block)?.is_some())
    }

    /// Whether a block may still be published, as one that was put just now: its session goes on, and has neither published
    /// it nor given it up.
    ///
    /// # Errors
    /// The store failed.
    pub fn may_be_published(&self, block: BlockId) -> Result<bool, StoreError> {
        let is_over = matches!(self.publishable(block.session)?, Publishable::None);
        let session = self.rows.row::<Sessions>(&block.session)?;
        Ok(!is_over && session.is_none_or(|session| !session.has_claimed(block.sequence)))
    }

    /// Those of some blocks that nothing in the head or in any snapshot uses, and that nothing ever will: their session
    /// has ended, or its mark has passed them.
    ///
    /// However old the view is, this does not change any more: a session that was over stays over, a mark never goes back,
    /// and a block whose last use is gone is not used again. A session that is not there counts as ended only if the view
    /// has seen its number go by; a younger one may just not have reached this node.
    ///
    /// # Errors
    /// The store failed.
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

    /// Those of some blocks that are in use, and of which a node's copy is one too many: it has no replica in their placement
    /// group, and every replica has its copy. Before that the node's may be the only one. The state does not know that a disk
    /// has died, so the caller says on which replicas' copies one can count.
    ///
    /// Unlike that of orphans, this judgement may change: the node may get its replica back, and others may lose their copies.
    /// So whoever removes copies asks the newest state.
    ///
    /// # Errors
    /// The store failed.
    pub fn surplus_copies(
        &self,
        node: NodeId,
        blocks: &[BlockId],
        is_sound: impl Fn(&Replica) -> bool,
    ) -> Result<Vec<BlockId>, StoreError> {
        let can_count_on =
            |replica: &Replica| replica.state == ReplicaState::Full && replica.node != node && is_sound(replica);
        let mut groups = BTreeMap::new();
        let mut surplus = Vec::new();
        for &block in blocks {
            let Some(pg) = self.rows.row::<Blocks>(&block)? else { continue };
            let can_do_without = match groups.get(&pg) {
                Some(&known) => known,
                None => *groups.entry(pg).or_insert(self.all_replicas(pg, can_count_on)?),
            };
            if can_do_without && self.short_of(pg, block)?.is_empty() {
                surplus.push(block);
            }
        }
        Ok(surplus)
    }

    /// Whether something holds for all replicas of a placement group.
    fn all_replicas(&self, pg: PgId, holds: impl Fn(&Replica) -> bool) -> Result<bool, StoreError> {
        Ok(self.rows.row::<Pgs>(&pg)?.is_some_and(|group| group.replicas.iter().all(holds)))
    }

    fn publishable(&self, session: SessionId) -> Result<Publishable, StoreError> {
        // A session's number is the revision of the operation that opened it.
        let known = session.0 <= self.progress.revision.0;
        Ok(match self.rows.row::<Sessions>(&session)? {
            Some(row) if !row.has_expired(self.progress.ticks) => Publishable::From(row.block_mark),
            None if !known => Publishable::From(0),
            Some(_) | None => Publishable::None,
        })
    }
}
