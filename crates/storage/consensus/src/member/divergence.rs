//! Acts on the comparisons of [`crate::net::history`].

use runtime::blocking;
use types::NodeId;

use super::LocalMember;
use crate::log::LogDir;
use crate::net::history::{Excerpt, Leadership};
use crate::net::message::{Message, encode_message};
use crate::{ConsensusError, MessageKind};

impl LocalMember {
    /// Returns the excerpt that the sender must compare before this member accepts its message, if it must.
    pub(super) async fn require_comparison(
        &self,
        message: &Message,
        is_compared: bool,
    ) -> Result<Option<Excerpt>, ConsensusError> {
        let Some(vote) = message.leader_vote() else { return Ok(None) };
        let sender = Leadership { vote, process: self.transport.process(NodeId(vote.leader_id.node_id)) };
        if is_compared || sender.process.is_none() {
            *self.history.followed.lock() = Some(sender);
            return Ok(None);
        }
        if *self.history.followed.lock() == Some(sender) {
            return Ok(None);
        }
        let excerpt = self.history.excerpt(self.first_applied).await;
        excerpt.map(Some).ok_or_else(|| ConsensusError::Stopped { reason: "the log is closed".to_owned() })
    }

    /// Returns whether `leader` has this member's history. Its read index means nothing here otherwise.
    pub(super) fn follows(&self, leader: NodeId) -> bool {
        let followed = *self.history.followed.lock();
        followed.is_some_and(|known| {
            known.vote.leader_id.node_id == leader.get() && known.process == self.transport.process(leader)
        })
    }

    pub(super) async fn take_diverged(&self) -> Vec<NodeId> {
        let conflicts = std::mem::take(&mut *self.history.conflicts.lock());
        // A deposed leader lacks committed entries too, but no quorum confirms it afterwards.
        if conflicts.is_empty() || self.leader_rounds.join().await.is_err() {
            return Vec::new();
        }
        let term = self.status().term;
        conflicts.into_iter().filter(|(_, found_in)| *found_in == term).map(|(node, _)| node).collect()
    }

    pub(super) async fn sync_commit_hint(&self) {
        let (files, path) = (self.files.clone(), LogDir::new(&self.options.dir).committed);
        if let Err(error) = blocking(move || files.open_update(&path)?.sync_data()).await {
            tracing::debug!(%error, "cannot sync the commit hint");
        }
    }

    pub(super) async fn expel(&self, node: NodeId) {
        let Some(member) = self.status().members.into_iter().find(|member| member.node == node) else { return };
        let message = encode_message(node, &Message::Expel);
        let deadline = self.options.timing.message_deadline;
        // The response is always an error.
        let _ = self.transport.send(node, &member.address, MessageKind::Heartbeat, message, deadline).await;
    }
}
