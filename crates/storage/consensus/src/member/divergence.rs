//! Acts on the comparisons of [`crate::net::history`].

use runtime::blocking;
use types::NodeId;

use super::LocalMember;
use crate::error::stopped;
use crate::log::LogDir;
use crate::net::history::{Excerpt, Leadership};
use crate::net::message::{Message, encode_message};
use crate::{Handle, MessageKind, Result};

impl LocalMember {
    /// Returns the excerpt that the sender must compare before this member accepts its message, if it must.
    pub(super) async fn require_comparison(&self, message: &Message, is_compared: bool) -> Result<Option<Excerpt>> {
        let Some(vote) = message.leader_vote() else { return Ok(None) };
        let sender = Leadership { vote, process: self.transport.process(NodeId(vote.leader_id.node_id)) };
        if is_compared {
            *self.history.followed.lock() = Some(sender);
            return Ok(None);
        }
        if *self.history.followed.lock() == Some(sender) {
            return Ok(None);
        }
        self.history.excerpt(self.first_applied).await.map(Some).ok_or_else(|| stopped("the log is closed"))
    }

    /// Returns whether `leader` has this member's history. Its read index means nothing here otherwise.
    pub(super) fn follows(&self, leader: NodeId) -> bool {
        let followed = *self.history.followed.lock();
        followed.is_some_and(|known| {
            known.vote.leader_id.node_id == leader.get() && known.process == self.transport.process(leader)
        })
    }
}

impl Handle {
    /// Returns the members that this leader has found to have another history since the last call. They get no entries and serve
    /// no reads, and are found again at each heartbeat (docs/protocols/storage-cluster.md#diverged-histories).
    #[runtime::boxed]
    pub async fn take_diverged(&self) -> Vec<NodeId> {
        let conflicts = std::mem::take(&mut *self.member().history.conflicts.lock());
        // A deposed leader lacks committed entries too, but no quorum confirms it afterwards.
        if conflicts.is_empty() || self.member().leader_rounds.join().await.is_err() {
            return Vec::new();
        }
        let term = self.status().term;
        conflicts.into_iter().filter(|(_, found_in)| *found_in == term).map(|(node, _)| node).collect()
    }

    /// Lets this member know after a power failure which entries are committed by now, so that no leader with another history
    /// replaces them. A failure is only logged.
    #[runtime::boxed]
    pub async fn sync_commit_hint(&self) {
        let files = self.member().files.clone();
        let path = LogDir::new(&self.member().options.dir).committed;
        if let Err(error) = blocking(move || files.open_update(&path)?.sync_data()).await {
            tracing::debug!(%error, "cannot sync the commit hint");
        }
    }

    /// Tries once to tell another member that it has diverged. Its [`Handle::serve`] then returns
    /// [`crate::ConsensusError::Expelled`].
    #[runtime::boxed]
    pub async fn expel(&self, node: NodeId) {
        let Some(member) = self.status().members.into_iter().find(|member| member.node == node) else { return };
        let message = encode_message(node, &Message::Expel);
        let deadline = self.member().options.timing.message_deadline;
        // The response is always an error.
        let _ = self.member().transport.send(node, &member.address, MessageKind::Heartbeat, message, deadline).await;
    }
}
