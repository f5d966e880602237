//! Fuzz entry points and seed inputs for every decoder in this crate.

use bytes::Bytes;
use openraft::BasicNode;
use openraft::entry::RaftEntry;
use types::NodeId;

use crate::ConsensusError;
use crate::log::fuzzing;
pub use crate::log::fuzzing::segment;
use crate::member::start::{decode_marker, encode_marker};
use crate::net::message::{Message, Part, Response, decode_message, decode_response, encode_message, encode_response};
use crate::raft::payload::{self, EncodedRequests};
use crate::raft::position::{self, MembershipRecord, Position};
use crate::raft::{
    AppendRequest, AppendResponse, Change, Entry, EntryPayload, Membership, Payload, Rejection, Results,
    TransferRequest, Vote, VoteRequest, VoteResponse,
};
use crate::state::{FileEntry, Manifest, decode_pointer, encode_pointer};

/// The recipient of the messages.
const NODE: NodeId = NodeId(2);
const REQUEST: u8 = 0;
const RESPONSE: u8 = 1;

/// Returns a segment with one record of each kind.
pub fn segment_example() -> Vec<u8> {
    fuzzing::segment_with(at(6), &entries(&types::Batch::default()))
}

/// Fuzzes the vote file, commit hint, `CURRENT` pointer and marker.
pub fn small_files(bytes: &[u8]) {
    fuzzing::small_files(bytes);
    if let Some(number) = decode_pointer(bytes) {
        assert_eq!(decode_pointer(encode_pointer(number).as_bytes()), Some(number));
    }
    if let Some(node) = decode_marker(bytes) {
        assert_eq!(decode_marker(encode_marker(node).as_bytes()), Some(node));
    }
}

/// Returns valid examples for [`small_files`].
pub fn small_file_examples() -> Vec<Vec<u8>> {
    let texts = [encode_pointer(2), encode_marker(NODE)].map(String::into_bytes);
    fuzzing::small_file_examples().into_iter().chain(texts).collect()
}

/// Fuzzes entry payloads and forwarded requests.
pub fn payload(bytes: &[u8]) {
    if let Ok(batch) = payload::decode(bytes) {
        let part = EncodedRequests::new(&batch.requests);
        assert_eq!(part.decode().as_ref(), Some(&batch.requests));
        let again = payload::assemble(batch.proposed_at, [part].iter());
        assert_eq!(payload::decode(&again), Ok(batch), "batch must round-trip");
    }
    if let Some((count, bytes)) = bytes.split_first() {
        let _ = EncodedRequests::received(usize::from(*count) << 24, bytes.to_vec().into());
    }
}

/// Returns the entry payload for `batch`.
pub fn payload_example(batch: &types::Batch) -> Vec<u8> {
    payload::assemble(batch.proposed_at, [EncodedRequests::new(&batch.requests)].iter()).into()
}

/// Fuzzes the log positions and memberships kept in the state store.
pub fn position(bytes: &[u8]) {
    if let Some(found) = position::decode::<Position>(bytes) {
        assert_eq!(position::decode(&position::encode(&found)), Some(found));
    }
    if let Some(found) = position::decode::<MembershipRecord>(bytes) {
        assert_eq!(position::decode(&position::encode(&found)).as_ref(), Some(&found));
        let _ = found.membership();
    }
}

/// Returns an encoded position and a joint membership.
pub fn position_examples() -> Vec<Vec<u8>> {
    let at = Position { term: 3, leader: 2, index: 700 };
    let nodes = (1..=3).map(|node| (node, format!("node-{node}:7400"))).collect();
    let record = MembershipRecord { at: Some(at), voters: vec![[1, 2].into(), [1, 2, 3].into()], nodes };
    vec![position::encode(&at), position::encode(&record)]
}

/// Fuzzes peer messages. The first byte selects between request and response.
pub fn message(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else { return };
    match *kind {
        REQUEST => {
            check_round_trip(bytes, |bytes| decode_message(NODE, bytes).map(|message| encode_message(NODE, &message)))
        }
        RESPONSE => check_round_trip(bytes, |bytes| decode_response(bytes).map(|response| encode_response(&response))),
        _ => {}
    }
}

/// Checks that accepted input re-encodes to a stable form.
fn check_round_trip(bytes: &[u8], recode: impl Fn(&[u8]) -> Result<Bytes, ConsensusError>) {
    if let Ok(once) = recode(bytes) {
        assert_eq!(recode(&once).ok(), Some(once), "message must round-trip");
    }
}

/// Returns one request and one response of each kind.
pub fn message_examples(batch: &types::Batch) -> Vec<Vec<u8>> {
    let messages = messages(batch).into_iter().map(|message| (REQUEST, encode_message(NODE, &message)));
    let responses = responses().into_iter().map(|response| (RESPONSE, encode_response(&response)));
    messages.chain(responses).map(|(kind, bytes)| [&[kind], &bytes[..]].concat()).collect()
}

fn at(index: u64) -> Position {
    Position { term: 3, leader: 1, index }
}

/// Returns one entry of each kind, starting at index 7.
fn entries(batch: &types::Batch) -> Vec<Entry> {
    let nodes = [1, 2, 3].map(|node| (node, BasicNode::new(format!("node-{node}:7400"))));
    let voters = vec![[1, 2, 3].into()];
    let membership = Membership::new(voters, std::collections::BTreeMap::from(nodes)).expect("voters with addresses");
    let payloads = [
        EntryPayload::Blank,
        EntryPayload::Normal(Payload(payload_example(batch).into())),
        EntryPayload::Membership(membership),
    ];
    (7..).zip(payloads).map(|(index, payload)| Entry::new(at(index).into(), payload)).collect()
}

fn manifest() -> Manifest {
    let nodes = [(1, "node-1:7400".to_owned())].into();
    let file = FileEntry { name: "000012.sst".to_owned(), length: 70_000, digest: [4; 32] };
    let membership = Some(MembershipRecord { at: Some(at(2)), voters: vec![[1].into()], nodes });
    Manifest { position: Some(at(7)), membership, files: vec![file] }
}

fn messages(batch: &types::Batch) -> Vec<Message> {
    let vote = Vote::new_committed(3, 1);
    let last = Some(at(6).into());
    let EncodedRequests { count, bytes, .. } = EncodedRequests::new(&batch.requests);
    let part = Part { name: Some("a request".to_owned()), count: count as u64, bytes: bytes.clone() };
    vec![
        Message::Append(AppendRequest { vote, prev_log_id: last, entries: entries(batch), leader_commit: last }),
        Message::Vote(VoteRequest { vote: Vote::new(4, 3), last_log_id: last, leadership_transfer: false }),
        Message::PreVote(VoteRequest { vote: Vote::new(4, 3), last_log_id: None, leadership_transfer: true }),
        Message::TransferLeader(TransferRequest::new(vote, 3, last)),
        Message::Offer { vote, manifest: manifest() },
        Message::Chunk { transfer: 1, file: 0, offset: 9, crc: 5, bytes: Bytes::from_static(b"chunk") },
        Message::Install { vote, transfer: 1 },
        Message::Propose { count: count as u64, bytes },
        Message::ReadIndex,
        Message::Change(Change::AddLearner { node: NodeId(4), address: "node-4:7400".to_owned() }),
        Message::ReadLeased,
        Message::Mark { node: 2, mark: 9 },
        Message::ProposeAll(vec![part]),
    ]
}

fn responses() -> Vec<Response> {
    let rejected = types::OperationError::OutOfRange { what: types::Quantity::Xattrs, value: 1025, limit: 1024 };
    let results = Results(vec![Ok(types::Outcome::Done), Err(rejected)]).0;
    let rejection = Rejection::NotLeader { leader: Some(NodeId(1)) };
    vec![
        Response::Append(AppendResponse::Success),
        Response::Append(AppendResponse::HigherVote(Vote::new(9, 2))),
        Response::Vote(VoteResponse::new(Vote::new(9, 2), Some(at(3).into()), true)),
        Response::TransferLeader(Ok(())),
        Response::Offered { transfer: 1, have: vec![0, 70_000] },
        Response::ChunkAccepted(true),
        Response::Installed(Some(Vote::new(9, 2))),
        Response::Proposed(Ok(results.clone())),
        Response::ReadIndex(Ok(700)),
        Response::Changed(Err(Rejection::Busy { reason: "another change".to_owned() })),
        Response::ProposedAll(vec![Ok(results), Err(rejection)]),
    ]
}
