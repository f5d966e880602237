//! Makes a stopped member the only voter of a new group (docs/protocols/storage-cluster.md#forced-new-cluster).
//!
//! The durable steps are: vote for the first term of the next generation, append the new membership, append the
//! caller's operations, flush the state. No election ends in such a term, so a member that starts in one was
//! interrupted, and repeats the steps.

use std::collections::{BTreeMap, BTreeSet};

use namespace::View;
use openraft::entry::RaftEntry as _;
use openraft::storage::{RaftLogStorage as _, RaftLogStorageExt as _};
use openraft::{BasicNode, StorageHelper};
use runtime::blocking;
use types::{Author, Operation, Principal, Request};

use crate::apply::apply_committed;
use crate::error::stopped;
use crate::member::start::Stopped;
use crate::raft::{EncodedRequests, Entry, EntryPayload, LeaderId, Membership, Payload, Position, Vote, payload};
use crate::repair::Incomplete;
use crate::{ConsensusError, Result};

/// More than three decades of an election every second.
const TERMS_PER_GENERATION: u64 = 1_000_000_000;

/// Returns how many times a new group had been forced when `vote` was cast.
pub(super) const fn generation(vote: &Vote) -> u64 {
    vote.leader_id.term / TERMS_PER_GENERATION
}

/// Returns the term in which a member that has seen `term` forces a new group.
pub(crate) const fn next_generation(term: u64) -> u64 {
    (term / TERMS_PER_GENERATION + 1) * TERMS_PER_GENERATION
}

/// Returns whether a member that starts in `term` was interrupted while it forced a new group.
pub(crate) const fn is_forcing_term(term: u64) -> bool {
    term != 0 && term.is_multiple_of(TERMS_PER_GENERATION)
}

impl Stopped {
    /// Returns whether a repair has discarded the state, and the member has not caught up with a leader since.
    pub fn has_lost_state(&self) -> bool {
        self.incomplete.is_some_and(|incomplete| incomplete.has_lost_state)
    }

    /// Returns whether a repair has discarded entries, and the member has neither caught up nor left its group since.
    pub const fn is_incomplete(&self) -> bool {
        self.incomplete.is_some()
    }

    /// Returns the state after the last entry that is known to be committed.
    pub fn view(&self) -> Result<View> {
        Ok(self.machine.store.view()?)
    }

    /// Returns whether this member is a quorum by itself.
    pub async fn is_only_voter(&mut self) -> Result<bool> {
        let membership = StorageHelper::new(&mut self.log, &mut self.machine).get_membership().await;
        Ok(membership.map_err(stopped)?.effective().voter_ids().eq([self.options.node.get()]))
    }

    /// Returns whether [`Self::force_new_group`] was interrupted, and must be repeated before the member starts.
    pub fn is_forcing(&self) -> bool {
        self.log.vote().is_some_and(|vote| is_forcing_term(vote.leader_id.term))
    }

    /// Makes this member the only one, and commits the operations that `plan` derives from the resulting state. Their
    /// results are ignored.
    ///
    /// The whole log is committed, because the old group may have acknowledged any of its entries.
    pub async fn force_new_group<E: From<ConsensusError>>(
        &mut self,
        plan: impl FnOnce(&View) -> Result<Vec<Operation>, E>,
    ) -> Result<(), E> {
        let node = self.options.node;
        let current = self.log.vote().as_ref().map_or(0, generation);
        let term = (current + u64::from(!self.is_forcing())) * TERMS_PER_GENERATION;
        let vote = Vote { leader_id: LeaderId { term, node_id: node.get() }, committed: true };
        self.log.save_vote(&vote).await.map_err(stopped)?;
        if self.incomplete.take().is_some() {
            let files = self.context.files.clone();
            let dir = self.options.dir.clone();
            blocking(move || Incomplete::remove(&files, &dir)).await.map_err(ConsensusError::from)?;
        }

        let nodes = BTreeMap::from([(node.get(), BasicNode::new(&self.options.address))]);
        let membership = Membership::new(vec![BTreeSet::from([node.get()])], nodes).map_err(stopped)?;
        self.commit(term, EntryPayload::Membership(membership)).await?;

        let view = self.view()?;
        for operation in plan(&view)? {
            let author = Some(Author { principal: Principal::Node(node), node, request_id: None, origin: None });
            let requests = EncodedRequests::new(&[Request { key: None, author, operation }]);
            let batch = payload::assemble(view.state_time(), [requests].iter());
            self.commit(term, EntryPayload::Normal(Payload(batch))).await?;
        }
        // The commit hint is not synced, and the node must never again start with a state that admits the old members.
        let store = self.machine.store.clone();
        blocking(move || store.flush()).await.map_err(ConsensusError::from)?;
        Ok(())
    }

    async fn commit(&mut self, term: u64, payload: EntryPayload) -> Result<()> {
        let index = self.log.last().map_or(0, |last| last.index + 1);
        let id = Position { term, leader: self.options.node.get(), index }.into();
        self.log.blocking_append([Entry::new(id, payload)]).await.map_err(stopped)?;
        self.log.save_committed(Some(id)).await.map_err(stopped)?;
        apply_committed(&self.log, &mut self.machine).await
    }
}
