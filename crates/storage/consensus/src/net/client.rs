//! openraft's network traits over a [`Transport`], including the sending side of snapshot transfer.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use futures::stream::BoxStream;
use futures::{FutureExt, Stream, StreamExt, TryStreamExt as _, stream};
use openraft::errors::ReplicationClosed;
use openraft::network::RPCOption;
use openraft::raft::SnapshotResponse;
use openraft::{BasicNode, OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use runtime::{Clock, blocking};
use tokio::sync::watch;
use types::NodeId;

use crate::apply::{SharedCheckpoint, Snapshot};
use crate::log::{CommitWatch, LogStore};
use crate::member::rollback::ElectionGate;
use crate::metrics::Metrics;
use crate::net::history::History;
use crate::net::message::{Message, Response, decode_response, encode_message};
use crate::net::pipeline::{self, CommitDelay};
use crate::raft::{
    AppendRequest, AppendResponse, RpcError, StreamAppendResult, StreamingError, TransferRequest, TransferResponse,
    TypeConfig, Unreachable, Vote, VoteRequest, VoteResponse, heartbeat,
};
use crate::read::ReadFloor;
use crate::snapshot::{CHUNK_BYTES, LaggingMembers};
use crate::state::{Checkpoint, FileEntry};
use crate::{MessageKind, Timing, Transport};

/// Snapshot files sent concurrently, to hide latency.
const FILES_IN_FLIGHT: usize = 4;
/// The slowest supported link, 1 Mbit/s. A message's deadline is extended by its transfer time at this rate; otherwise
/// an 8 MiB catch-up message could time out forever.
const BYTES_PER_SECOND_MIN: u32 = 125_000;

/// Creates clients for other members.
#[derive(Clone)]
pub(crate) struct Network {
    pub transport: Arc<dyn Transport>,
    pub timing: Timing,
    clock: Clock,
    pub metrics: Metrics,
    /// Signalled when a follower requests a read index.
    read_requested: watch::Receiver<()>,
    committed: CommitWatch,
    pub lagging: LaggingMembers,
    /// Closed at first.
    pub election_gate: ElectionGate,
    /// Covers every commit index that has been sent.
    pub read_floor: ReadFloor,
    pub history: Arc<History>,
}

/// A client for one member.
pub(crate) struct Peer {
    network: Network,
    node: NodeId,
    address: String,
    /// The channel for append requests; heartbeats have their own.
    appends: MessageKind,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> Peer {
        self.peer(target, node, MessageKind::Replication)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &BasicNode) -> Peer {
        self.peer(target, node, MessageKind::Heartbeat)
    }
}

impl Network {
    pub fn new(
        transport: &Arc<dyn Transport>,
        timing: Timing,
        clock: &Clock,
        metrics: &Metrics,
        read_requested: watch::Receiver<()>,
        log: &LogStore,
        lagging: &LaggingMembers,
    ) -> Self {
        Self {
            transport: Arc::clone(transport),
            timing,
            clock: clock.clone(),
            metrics: metrics.clone(),
            read_requested,
            committed: log.watch_committed(),
            lagging: lagging.clone(),
            election_gate: ElectionGate::default(),
            read_floor: ReadFloor::default(),
            history: Arc::new(History::new(log)),
        }
    }

    fn peer(&self, target: u64, node: &BasicNode, appends: MessageKind) -> Peer {
        Peer { network: self.clone(), node: NodeId(target), address: node.addr.clone(), appends }
    }
}

impl Peer {
    /// Sends a message and returns the response. Every failure maps to `Unreachable`, so openraft backs off.
    async fn call(&self, kind: MessageKind, message: Message, deadline: Duration) -> Result<Response, Unreachable> {
        if let Message::Append(AppendRequest { leader_commit: Some(commit), .. }) = &message {
            self.network.read_floor.raise(commit.index);
        }
        let bytes = encode_message(self.node, &message);
        let mut response = self.exchange(kind, bytes.clone(), deadline).await?;
        if let (Response::CompareFirst(excerpt), Some(vote)) = (&response, message.leader_vote()) {
            if !self.network.history.continues(self.node, vote.leader_id.term, excerpt).await {
                return Err(Unreachable::from_string(format!("the log of node {} conflicts with this one", self.node)));
            }
            response = self.exchange(kind, encode_message(self.node, &Message::Compared(bytes)), deadline).await?;
        }
        Ok(response)
    }

    fn unexpected_response(&self) -> Unreachable {
        Unreachable::from_string(format!("unexpected response from node {}", self.node))
    }

    async fn exchange(&self, kind: MessageKind, bytes: Bytes, deadline: Duration) -> Result<Response, Unreachable> {
        let deadline = deadline + Duration::from_secs(bytes.len() as u64) / BYTES_PER_SECOND_MIN;
        let sent = self.network.transport.send(self.node, &self.address, kind, bytes, deadline).await;
        decode_response(&sent.map_err(|error| Unreachable::new(&error))?).map_err(|error| Unreachable::new(&error))
    }

    async fn append(&self, request: AppendRequest, option: &RPCOption) -> Result<AppendResponse, RpcError> {
        // Only heartbeats use openraft's short timeout; replication requests can be large.
        let deadline = match self.appends {
            MessageKind::Heartbeat => option.hard_ttl(),
            _ => self.network.timing.message_deadline,
        };
        let carries_entries = !request.entries.is_empty();
        let started = self.network.clock.now();
        let previous = request.prev_log_id.as_ref().map(|previous| previous.index);
        let response = tokio::select! {
            biased;
            response = self.call(self.appends, Message::Append(request), deadline) => response?,
            // Heartbeats are never abandoned.
            () = self.network.lagging.abandoned(previous), if self.appends == MessageKind::Replication => {
                return Err(Unreachable::from_string("replication abandoned: the log exceeds its size limit").into());
            }
        };
        let Response::Append(response) = response else { return Err(self.unexpected_response().into()) };
        if carries_entries {
            let took = self.network.clock.now().saturating_duration_since(started);
            self.network.metrics.replication_seconds.observe(took.as_secs_f64());
        }
        Ok(response)
    }

    async fn request_vote(
        &self,
        message: fn(VoteRequest) -> Message,
        request: VoteRequest,
        option: &RPCOption,
    ) -> Result<VoteResponse, RpcError> {
        if !self.network.election_gate.admits(&request, self.network.clock.now()) {
            let reason = "this node may have been rolled back, and does not campaign yet";
            return Err(Unreachable::from_string(reason).into());
        }
        let response = self.call(MessageKind::Heartbeat, message(request), option.hard_ttl()).await?;
        if let Response::Vote(response) = response { Ok(response) } else { Err(self.unexpected_response().into()) }
    }

    async fn send_snapshot(&self, vote: Vote, checkpoint: &Arc<Checkpoint>) -> Result<Vote, Unreachable> {
        // openraft retries while a member is offline. Probe first, to avoid retaining the log and hashing files for it.
        let probe = Message::Append(heartbeat(vote));
        match self.call(MessageKind::Heartbeat, probe, self.network.timing.message_deadline).await? {
            Response::Append(AppendResponse::HigherVote(higher)) => return Ok(higher),
            Response::Append(_) => {}
            _ => return Err(self.unexpected_response()),
        }
        let mut guard =
            self.network.lagging.begin_transfer(self.node, checkpoint.position().map_or(0, |last| last.index));
        let described = Arc::clone(checkpoint);
        let manifest = blocking(move || described.verify().and_then(|_| described.manifest().cloned())).await;
        let manifest = manifest.map_err(|error| Unreachable::new(&error))?;
        let response = self.call_snapshot(Message::Offer { vote, manifest: manifest.clone() }).await?;
        guard.mark_accepted();
        checkpoint.mark_used();
        let (transfer, have) = match response {
            Response::Offered { transfer, have } => (transfer, have),
            // The member has a higher vote or already has this state.
            Response::Installed(Some(vote)) => return Ok(vote),
            _ => return Err(Unreachable::from_string("unexpected response to a snapshot offer")),
        };
        let mut files = Vec::new();
        for (number, (entry, have)) in (0..).zip(manifest.files.iter().zip(have)) {
            files.push(self.send_file(checkpoint, entry, transfer, number, have).boxed());
        }
        stream::iter(files).buffer_unordered(FILES_IN_FLIGHT).try_collect::<()>().await?;
        let Response::Installed(Some(vote)) = self.call_snapshot(Message::Install { vote, transfer }).await? else {
            return Err(Unreachable::from_string("snapshot was not installed and must be offered again"));
        };
        self.network.metrics.snapshots_sent.inc();
        Ok(vote)
    }

    /// Sends a file from offset `have`, one chunk at a time, because chunks must arrive in order.
    async fn send_file(
        &self,
        checkpoint: &Checkpoint,
        entry: &FileEntry,
        transfer: u64,
        number: u64,
        have: u64,
    ) -> Result<(), Unreachable> {
        let file = checkpoint.open_file(&entry.name).map_err(|error| Unreachable::new(&error))?;
        let mut offset = have;
        while offset < entry.length {
            let file = file.clone();
            let length = CHUNK_BYTES.min(entry.length - offset);
            let read = blocking(move || file.read_exact_at(offset, length as usize)).await;
            let bytes = Bytes::from(read.map_err(|error| Unreachable::new(&error))?);
            let crc = crc32fast::hash(&bytes);
            let chunk = Message::Chunk { transfer, file: number, offset, crc, bytes };
            self.network.metrics.snapshot_bytes.inc_by(length);
            offset += length;
            if !matches!(self.call_snapshot(chunk).await?, Response::ChunkAccepted(true)) {
                checkpoint.record_rejection(entry, offset);
                return Err(Unreachable::from_string("snapshot transfer was interrupted and must be offered again"));
            }
            checkpoint.mark_used();
        }
        Ok(())
    }

    async fn call_snapshot(&self, message: Message) -> Result<Response, Unreachable> {
        self.call(MessageKind::Snapshot, message, self.network.timing.snapshot_deadline).await
    }
}

impl RaftNetworkV2<TypeConfig> for Peer {
    type SnapshotData = SharedCheckpoint;

    async fn append_entries(&mut self, rpc: AppendRequest, option: RPCOption) -> Result<AppendResponse, RpcError> {
        self.append(rpc, &option).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<StreamAppendResult, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendRequest> + OptionalSend + Unpin + 'static,
    {
        let peer = &*self;
        let Network { clock, read_requested, committed, .. } = &self.network;
        let delay = CommitDelay::new(clock.clone(), read_requested.clone(), committed.clone());
        let responses = pipeline::responses(input, delay, move |request| {
            let option = option.clone();
            async move { peer.append(request, &option).await }.boxed()
        });
        ready(Ok(responses.boxed())).boxed()
    }

    async fn vote(&mut self, rpc: VoteRequest, option: RPCOption) -> Result<VoteResponse, RpcError> {
        self.request_vote(Message::Vote, rpc, &option).await
    }

    async fn pre_vote(&mut self, rpc: VoteRequest, option: RPCOption) -> Result<VoteResponse, RpcError> {
        self.request_vote(Message::PreVote, rpc, &option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError> {
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = self.send_snapshot(vote, &snapshot.snapshot) => Ok(SnapshotResponse::new(sent?)),
        }
    }

    async fn transfer_leader(&mut self, req: TransferRequest, option: RPCOption) -> Result<TransferResponse, RpcError> {
        let response = self.call(MessageKind::Heartbeat, Message::TransferLeader(req), option.hard_ttl()).await?;
        let Response::TransferLeader(response) = response else { return Err(self.unexpected_response().into()) };
        Ok(response)
    }
}
