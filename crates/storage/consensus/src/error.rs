//! The crate's error type.

use std::path::PathBuf;
use std::time::Duration;

use thiserror::Error;
use types::{ErrorKind, NodeId};

use crate::log::LogError;
use crate::state::StateError;

/// A result whose error is a [`ConsensusError`], unless it names another.
pub(crate) type Result<T, E = ConsensusError> = std::result::Result<T, E>;

/// A consensus error.
///
/// A failed request was not applied unless [`ConsensusError::maybe_applied`] returns true. In that case it is safe to
/// retry only if it has a [`types::RequestKey`], which makes a retry return the original result.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "the messages explain the fields that have no comment")]
pub enum ConsensusError {
    /// No leader was reachable before the deadline. Nothing was proposed.
    #[error("no leader within {waited:?}: a majority of voters must be running and able to reach each other")]
    NoLeader { waited: Duration },
    /// Too many voters have long been unreachable. Nothing was proposed.
    #[error("no quorum: this node cannot reach a majority of the voters, so files can be neither read nor changed")]
    NoQuorum,
    /// A message came from a member of the group that this one has replaced.
    #[error("the sender belongs to a cluster that was replaced by a forced new one")]
    Superseded,
    /// The leader has called [`crate::Handle::expel`] for this member, whose process must end.
    #[error("this node has diverged from the cluster")]
    Expelled,
    /// A leader exists, but it or this node made no progress before the deadline. Nothing was proposed.
    #[error(
        "no response within {waited:?}: the leader has lost its quorum, or it or this node is overloaded or has a hung \
         disk"
    )]
    Stalled {
        /// The time waited.
        waited: Duration,
    },
    /// This node is not the leader.
    #[error("this node is not the leader; {}", leader_hint(*leader))]
    NotLeader {
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// The proposal was sent but no result arrived. It may have been applied, or may be applied later.
    #[error("outcome unknown: the leader changed or stopped responding before it replied")]
    OutcomeUnknown,
    /// The proposal queue stayed full until the deadline. Nothing was proposed.
    #[error("proposal queue was full for {waited:?}")]
    Overloaded { waited: Duration },
    /// A single proposal exceeds the limits of a log entry.
    #[error("proposal of {bytes} bytes and {requests} requests exceeds the log entry limit")]
    TooLarge {
        /// The encoded length in bytes.
        bytes: usize,
        /// The number of requests.
        requests: usize,
    },
    /// The membership change is not allowed in the current configuration.
    #[error("cannot change membership: {reason}")]
    Membership { reason: String },
    /// Another membership change must complete first.
    #[error("membership change in progress: {reason}")]
    ChangeInProgress { reason: String },
    /// The node is already a member of a group.
    #[error("node {node} already belongs to a group")]
    AlreadyInitialized { node: NodeId },
    /// No other voter accepted a leadership transfer.
    #[error("no other voter took over leadership within {waited:?}")]
    TransferFailed { waited: Duration },
    /// The Raft core has stopped, and the process is shutting down.
    #[error("consensus has stopped: {reason}")]
    Stopped { reason: String },
    /// A message was addressed to another node, because the sender has a stale address.
    #[error("message for node {to} arrived at node {node}")]
    WrongNode { to: NodeId, node: NodeId },
    /// A message could not be decoded.
    #[error("malformed {what} message")]
    Malformed {
        /// The expected message type.
        what: &'static str,
    },
    /// A message uses an unsupported protocol version.
    #[error("unsupported Raft message version {version}: the peer runs a different release")]
    UnknownVersion { version: u8 },
    /// A member's log or vote is missing. It must not vote again under its old id
    /// (docs/protocols/storage-cluster.md#node-identity).
    #[error(
        "{} is missing, but node {node} is a cluster member; a node that lost its Raft log must not vote. Move \
         {} aside and join it as a new node with a new token, or start it with --import DISK if it was the only one",
        missing.display(),
        data_dir.display()
    )]
    LogLost {
        node: NodeId,
        /// The missing path.
        missing: PathBuf,
        /// The node's data directory.
        data_dir: PathBuf,
    },
    /// The log ends before a committed entry that had been synced: the disk lost acknowledged writes.
    #[error(
        "Raft log ends at entry {last:?}, but {} shows that entry {committed} was synced: the disk lost acknowledged \
         writes, so this node must not vote. Move {} aside and join it as a new node with \
         a new token. If it is the only voter, remove that file to continue with the remaining entries",
        hint.display(),
        data_dir.display()
    )]
    EntriesLost {
        /// The last entry present.
        last: Option<u64>,
        /// The last entry known to be committed.
        committed: u64,
        /// The commit hint file.
        hint: PathBuf,
        /// The node's data directory.
        data_dir: PathBuf,
    },
    /// A new member must start with an empty log, but one exists.
    #[error("{} already exists, but a new member must start with an empty log: move it aside", path.display())]
    LogExists { path: PathBuf },
    /// A log exists without its marker, so its owner is unknown.
    #[error(
        "{} is missing, but a Raft log exists: restore the file, or remove the log and join as a new node",
        marker.display()
    )]
    MarkerLost {
        /// The missing marker.
        marker: PathBuf,
    },
    /// The directory belongs to another node.
    #[error("{} belongs to node {found}, not to node {node}", marker.display())]
    ForeignDir {
        /// This node.
        node: NodeId,
        /// The node named in the marker.
        found: NodeId,
        /// The marker file.
        marker: PathBuf,
    },
    /// The state store ends before the log begins: it was lost, or one of the two was restored from an older copy.
    #[error(
        "state store of node {node} {}, but its log begins after entry {purged}, so the state cannot be rebuilt \
         locally. Move {} aside, join it as a new node with a new token, then run \
         `holdfast node remove {node}`",
        describe_applied(*applied),
        data_dir.display()
    )]
    StateBehindLog {
        node: NodeId,
        /// The last entry applied to the state store.
        applied: Option<u64>,
        /// The last purged entry.
        purged: u64,
        /// The node's data directory.
        data_dir: PathBuf,
    },
    /// The log or state is damaged, and only a [`crate::LossyRepair`] can continue.
    #[error(
        "the metadata is damaged, and no other node has supplied an intact copy ({reason}). If the cluster has other \
         nodes, start them and then this one. Otherwise run holdfastd with its \
         usual --config or --data-dir and with --repair; see docs/runbooks.md"
    )]
    NeedsRepair {
        /// Describes the damage.
        reason: String,
        /// Whether the log and the vote are intact, so that a start with [`crate::Options::state_damage`] is safe.
        is_log_intact: bool,
    },
    /// Both copies of the vote are damaged, so the member could vote twice in one term.
    #[error(
        "{} and its second copy are damaged, so this node must not vote again. Move {} aside, and join \
         it with a new token; see docs/runbooks.md",
        path.display(),
        data_dir.display()
    )]
    VoteLost { path: PathBuf, data_dir: PathBuf },
    /// A [`crate::LossyRepair`] is not needed.
    #[error("the repair was refused: {reason}")]
    RepairRefused { reason: &'static str },
    /// Neither the state nor a copy of it is intact, and the log cannot rebuild it.
    #[error(
        "the metadata is damaged, and none of this node's disks has an intact copy; nothing was discarded ({reason})"
    )]
    BeyondRepair { reason: String },
    /// A [`crate::Conversion`] cannot use the files as the previous release has left them.
    #[error("{reason}")]
    NotConvertible { reason: String },
    /// The options are inconsistent.
    #[error("invalid consensus options: {reason}")]
    Options { reason: String },
    /// The log failed.
    #[error("Raft log failed: {0}")]
    Log(#[from] LogError),
    /// The state store failed.
    #[error(transparent)]
    State(#[from] StateError),
}

impl ConsensusError {
    /// Returns the error category.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::NotLeader { .. } => ErrorKind::NotLeader,
            Self::NoLeader { .. }
            | Self::NoQuorum
            | Self::Stalled { .. }
            | Self::OutcomeUnknown
            | Self::Overloaded { .. }
            | Self::TransferFailed { .. }
            | Self::Stopped { .. } => ErrorKind::Unavailable,
            Self::TooLarge { .. } | Self::WrongNode { .. } | Self::Malformed { .. } | Self::Options { .. } => {
                ErrorKind::InvalidRequest
            }
            Self::Membership { .. }
            | Self::Superseded
            | Self::Expelled
            | Self::ChangeInProgress { .. }
            | Self::AlreadyInitialized { .. }
            | Self::RepairRefused { .. }
            | Self::NotConvertible { .. }
            | Self::LogExists { .. } => ErrorKind::Conflict,
            Self::UnknownVersion { .. } => ErrorKind::Unsupported,
            Self::LogLost { .. }
            | Self::EntriesLost { .. }
            | Self::MarkerLost { .. }
            | Self::ForeignDir { .. }
            | Self::NeedsRepair { .. }
            | Self::VoteLost { .. }
            | Self::BeyondRepair { .. }
            | Self::StateBehindLog { .. } => ErrorKind::Corrupt,
            Self::Log(error) => error.kind(),
            Self::State(error) => error.kind(),
        }
    }

    /// Returns whether the error shows damage to this member's files, for which [`crate::heal`] is the next step.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Log(error) => error.is_damage(),
            Self::State(error) => error.damage().is_some(),
            other => matches!(other, Self::EntriesLost { .. } | Self::StateBehindLog { .. } | Self::LogLost { .. }),
        }
    }

    /// Returns whether the requests may have been applied, or may be applied later.
    ///
    /// If so, only requests with a key are safe to retry.
    pub fn maybe_applied(&self) -> bool {
        matches!(self, Self::OutcomeUnknown | Self::Stopped { .. })
    }
}

fn describe_applied(applied: Option<u64>) -> String {
    applied.map_or_else(|| "is empty".to_owned(), |entry| format!("ends at entry {entry}"))
}

fn leader_hint(leader: Option<NodeId>) -> String {
    leader.map_or_else(|| "no leader is known".to_owned(), |node| format!("the leader is node {node}"))
}

/// Converts an error after which the member cannot continue.
pub(crate) fn stopped(reason: impl ToString) -> ConsensusError {
    ConsensusError::Stopped { reason: reason.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follower_names_the_leader_if_it_knows_one() {
        let message = |leader| ConsensusError::NotLeader { leader }.to_string();
        assert_eq!(message(None), "this node is not the leader; no leader is known");
        assert_eq!(message(Some(NodeId(3))), "this node is not the leader; the leader is node 3");
    }
}
