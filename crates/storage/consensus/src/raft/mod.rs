//! openraft's type configuration, and types shared by the other modules.

mod busy_timer;
pub(crate) mod payload;
pub(crate) mod position;
mod request;
pub(crate) mod status;

use bytes::Bytes;
use openraft::declare_raft_types;
use openraft::type_config::alias;
use serde::{Deserialize, Serialize};
use types::{OperationError, Outcome};

pub(crate) use self::busy_timer::BusyTimer;
pub(crate) use self::payload::EncodedRequests;
pub(crate) use self::position::{MembershipRecord, Position};
pub use self::request::RequestResult;
pub(crate) use self::request::{Change, Rejection, Reply, not_leader};
pub use self::status::Status;
pub(crate) use self::status::{leads_in, status_of};

declare_raft_types!(
    /// The openraft type configuration.
    pub(crate) TypeConfig:
        D = Payload,
        R = Results,
        NodeId = u64,
        Node = openraft::BasicNode,
);

/// An encoded [`types::Batch`]; see [`payload`].
#[derive(Clone, derive_more::Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[debug("Payload({} bytes)", self.0.len())]
#[display("{} bytes", self.0.len())]
pub(crate) struct Payload(pub Bytes);

/// The results of applying an entry: one per request, up to the last one applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Results(pub Vec<Result<Outcome, OperationError>>);

pub(crate) type Entry = alias::EntryOf<TypeConfig>;
pub(crate) type EntryPayload = alias::PayloadOf<TypeConfig>;
/// Spelled out, because the public [`Position`] converts to it, and [`TypeConfig`] is private.
pub(crate) type LogId = openraft::LogId<openraft::impls::leader_id_adv::LeaderId<u64, u64>>;
pub(crate) type LeaderId = alias::LeaderIdOf<TypeConfig>;
pub(crate) type Vote = alias::VoteOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<u64, openraft::BasicNode>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type IoFlushed = openraft::storage::IOFlushed<TypeConfig>;
pub(crate) type LogState = openraft::LogState<TypeConfig>;
pub(crate) type AppendRequest = openraft::raft::AppendEntriesRequest<TypeConfig>;
pub(crate) type AppendResponse = openraft::raft::AppendEntriesResponse<TypeConfig>;
pub(crate) type StreamAppendResult = openraft::raft::StreamAppendResult<TypeConfig>;
pub(crate) type VoteRequest = openraft::raft::VoteRequest<TypeConfig>;
pub(crate) type VoteResponse = openraft::raft::VoteResponse<TypeConfig>;
pub(crate) type TransferRequest = openraft::raft::TransferLeaderRequest<TypeConfig>;
pub(crate) type TransferResponse = openraft::raft::TransferLeaderResponse<TypeConfig>;
pub(crate) type WriteError = openraft::errors::ClientWriteError<TypeConfig>;
pub(crate) type WriteResult = openraft::raft::ClientWriteResult<TypeConfig>;
pub(crate) type Fatal = openraft::errors::Fatal<TypeConfig>;
pub(crate) type RpcError = openraft::errors::RPCError<TypeConfig>;
pub(crate) type StreamingError = openraft::errors::StreamingError<TypeConfig>;
pub(crate) type Unreachable = openraft::errors::Unreachable<TypeConfig>;

/// Builds an empty append request that matches any log.
pub(crate) fn heartbeat(vote: Vote) -> AppendRequest {
    AppendRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None }
}
