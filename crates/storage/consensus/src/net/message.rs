//! The wire format between members: a version byte, the recipient's id and a body in [`types::encoding`].
//!
//! Messages embed openraft types, so an openraft upgrade must preserve their encoding
//! (docs/protocols/base.md#format-growth).

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use types::{NodeId, VolumeId, encoding};

use crate::net::history::Excerpt;
use crate::raft::{
    AppendRequest, AppendResponse, Change, Position, Rejection, Reply, TransferRequest, TransferResponse, Vote,
    VoteRequest, VoteResponse,
};
use crate::state::Manifest;
use crate::{ConsensusError, Result, TransportError};

pub(crate) const VERSION: u8 = 8;
/// The memory that the lists of one decoded message may take, in bytes. The contents of entries are opaque here.
const LIST_BYTES_MAX: usize = 64 << 20;

/// A request from one member to another.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Message {
    Append(AppendRequest),
    Vote(VoteRequest),
    PreVote(VoteRequest),
    TransferLeader(TransferRequest),
    /// Offers a snapshot.
    Offer {
        vote: Vote,
        manifest: Manifest,
    },
    /// Carries part of a snapshot file.
    Chunk {
        transfer: u64,
        file: u64,
        offset: u64,
        crc: u32,
        bytes: Bytes,
    },
    /// Asks the recipient to install a fully transferred snapshot.
    Install {
        vote: Vote,
        transfer: u64,
    },
    /// Forwards one caller's encoded requests to the leader.
    Propose {
        count: u64,
        bytes: Bytes,
    },
    /// Requests a read index, confirmed by a quorum round.
    ReadIndex,
    /// Forwards a membership change to the leader.
    Change(Change),
    /// Requests a read index, using the leader's lease if it is valid.
    ReadLeased,
    /// Forwards several callers' requests to the leader.
    ProposeAll(Vec<Part>),
    /// Announces a committed index that the sender has synced; 0 only asks for the last one.
    Mark {
        node: u64,
        mark: u64,
    },
    /// Asks the recipient to verify a new checkpoint of its state.
    VerifyState,
    /// Requests a chunk of the file with this digest in the checkpoint that was verified last.
    ReadState {
        digest: [u8; 32],
        offset: u64,
    },
    /// Repeats an encoded message after [`Response::CompareFirst`], since the logs agree.
    Compared(Bytes),
    /// Tells the recipient that it has diverged, and must stop.
    Expel,
    /// Asks the recipient to sync its copy of the metadata on this volume, up to the committed entry at `index`.
    SyncCopy {
        volume: VolumeId,
        index: u64,
    },
}

impl Message {
    /// Returns the sender's vote, if it acts as the recipient's leader.
    pub const fn leader_vote(&self) -> Option<Vote> {
        match self {
            Self::Append(AppendRequest { vote, .. }) | Self::Offer { vote, .. } | Self::Install { vote, .. } => {
                Some(*vote)
            }
            _ => None,
        }
    }
}

/// One caller's requests within [`Message::ProposeAll`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Part {
    /// The client's request id, for tracing.
    pub name: Option<String>,
    /// The number of requests.
    pub count: u64,
    /// The encoded requests.
    pub bytes: Bytes,
}

/// The response to a [`Message`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    Append(AppendResponse),
    Vote(VoteResponse),
    TransferLeader(TransferResponse),
    /// The transfer id, and the bytes of each file already received.
    Offered {
        transfer: u64,
        have: Vec<u64>,
    },
    /// False if the chunk was unexpected or completed a file with the wrong digest. The leader must then offer again.
    ChunkAccepted(bool),
    /// The recipient's vote after installing the snapshot or finding it unnecessary; `None` if the transfer is
    /// incomplete.
    Installed(Option<Vote>),
    Proposed(Reply),
    ReadIndex(Result<u64, Rejection>),
    Changed(Result<(), Rejection>),
    /// One reply per [`Part`].
    ProposedAll(Vec<Reply>),
    Mark(MarkResponse),
    /// `None` if the state is damaged, incomplete or cannot be verified.
    StateVerified(Option<Manifest>),
    /// Empty if the checkpoint is gone.
    StateChunk(Bytes),
    /// The message was ignored, because its sender has yet to compare its log with this one.
    CompareFirst(Excerpt),
    /// Whether the copy has synced the entry.
    CopySynced(bool),
}

/// What a member needs to know from another if it may have been rolled back.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MarkResponse {
    /// The highest mark that the sender of [`Message::Mark`] had announced before.
    pub mark: u64,
    /// The end of the responder's log.
    pub last_log: Option<Position>,
    /// The voters according to the responder, ordered by id. Empty while it lacks entries that a repair has discarded.
    pub voters: Vec<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Envelope<M> {
    to: u64,
    message: M,
}

pub(crate) fn encode_message(to: NodeId, message: &Message) -> Bytes {
    encode(&Envelope { to: to.get(), message })
}

/// Decodes a message and checks that it is addressed to `node`.
pub(crate) fn decode_message(node: NodeId, bytes: &[u8]) -> Result<Message> {
    let Envelope { to, message } = decode::<Envelope<Message>>(bytes, "member")?;
    if to == node.get() { Ok(message) } else { Err(ConsensusError::WrongNode { to: NodeId(to), node }) }
}

pub(crate) fn encode_response(response: &Response) -> Bytes {
    encode(response)
}

pub(crate) fn decode_response(bytes: &[u8]) -> Result<Response> {
    decode(bytes, "response")
}

/// Decodes the response to a forwarded request. `unanswered` is the rejection for one that may have been delivered.
pub fn leader_response(sent: Result<Bytes, TransportError>, unanswered: Rejection) -> Result<Response, Rejection> {
    match sent {
        Ok(bytes) => decode_response(&bytes).map_err(|_| Rejection::OutcomeUnknown),
        Err(TransportError::Unreachable { .. } | TransportError::Rejected { .. }) => Err(Rejection::Unreachable),
        Err(TransportError::NoAnswer { .. }) => Err(unanswered),
    }
}

fn encode(value: &impl Serialize) -> Bytes {
    encoding::append(value, vec![VERSION]).into()
}

fn decode<T: DeserializeOwned>(bytes: &[u8], what: &'static str) -> Result<T> {
    let mut allowance = LIST_BYTES_MAX;
    match bytes.split_first() {
        Some((&VERSION, body)) => match encoding::take_within::<T>(body, &mut allowance) {
            Ok((value, [])) => Ok(value),
            _ => Err(ConsensusError::Malformed { what }),
        },
        Some((&version, _)) => Err(ConsensusError::UnknownVersion { version }),
        None => Err(ConsensusError::Malformed { what }),
    }
}

#[cfg(test)]
mod tests {
    use openraft::entry::RaftEntry;

    use super::*;
    use crate::raft::position::Position;
    use crate::raft::{Entry, EntryPayload, LogId, Payload};

    #[test]
    fn rejects_message_for_another_node() {
        let bytes = encode_message(NodeId(2), &Message::ReadIndex);
        assert!(matches!(decode_message(NodeId(2), &bytes), Ok(Message::ReadIndex)));
        let wrong = decode_message(NodeId(3), &bytes);
        assert!(matches!(wrong, Err(ConsensusError::WrongNode { to: NodeId(2), node: NodeId(3) })));
    }

    /// Fails if an upgrade of openraft changes what the previous release expects.
    #[test]
    fn openraft_types_keep_their_encoding() {
        let vote = Vote::new_committed(3, 2);
        let id = LogId::from(Position { term: 3, leader: 2, index: 9 });
        let entries = vec![Entry::new(id, EntryPayload::Normal(Payload(Bytes::from_static(b"a"))))];
        let append = AppendRequest { vote, prev_log_id: Some(id), entries, leader_commit: None };
        const VOTE: &[u8] = &[3, 3, 3, 2, 1];
        const ID: &[u8] = &[3, 3, 3, 2, 9];
        let check = |bytes: Bytes, parts: &[&[u8]]| assert_eq!(bytes[1..], parts.concat());
        check(encode(&Message::Append(append)), &[&[0, 15], VOTE, &[1], ID, &[1, 3], ID, &[1, 1, b'a', 0]]);
        check(encode(&Message::Vote(VoteRequest::new(vote, Some(id)))), &[&[1, 7], VOTE, &[1], ID, &[0]]);
        check(encode(&Response::Append(AppendResponse::HigherVote(vote))), &[&[0, 3], VOTE]);
        check(encode(&Response::Vote(VoteResponse::new(vote, Some(id), true))), &[&[1, 7], VOTE, &[1, 1], ID]);
    }

    #[test]
    fn rejects_message_whose_lists_take_too_much_memory() {
        let part = Part { name: None, count: 0, bytes: Bytes::new() };
        let bytes = encode_message(NodeId(1), &Message::ProposeAll(vec![part; LIST_BYTES_MAX / size_of::<Part>() + 1]));
        assert!(matches!(decode_message(NodeId(1), &bytes), Err(ConsensusError::Malformed { .. })));
    }

    #[test]
    fn invalid_bytes_return_typed_errors() {
        assert!(matches!(decode_message(NodeId(1), &[]), Err(ConsensusError::Malformed { .. })));
        assert!(matches!(decode_message(NodeId(1), &[9, 1]), Err(ConsensusError::UnknownVersion { version: 9 })));
        assert!(matches!(decode_response(&[VERSION, 200, 200]), Err(ConsensusError::Malformed { .. })));
    }
}
