//! Handles messages from other members.

use bytes::Bytes;
use futures::future::try_join_all;
use openraft::async_runtime::watch::WatchReceiver;
use runtime::blocking;
use types::ErrorKind;

use crate::apply::snapshot_of;
use crate::error::stopped;
use crate::member::LocalMember;
use crate::member::force::generation;
use crate::member::route::{Answer, LeaderRequest, LeaderResponse, ReadMode};
use crate::net::message::{Message, Part, Response, decode_message, encode_response};
use crate::raft::{AppendResponse, EncodedRequests, Rejection, Reply, Vote, VoteRequest, VoteResponse, heartbeat};
use crate::snapshot::Chunk;
use crate::state::Manifest;
use crate::{ConsensusError, Result};

impl LocalMember {
    /// Handles one message and returns the encoded response.
    pub async fn serve(&self, message: Bytes) -> Result<Bytes> {
        let (message, is_compared) = match decode_message(self.options.node, &message)? {
            Message::Compared(repeated) => (decode_message(self.options.node, &repeated)?, true),
            message => (message, false),
        };
        self.check_generation(&message)?;
        let response = match self.require_comparison(&message, is_compared).await? {
            Some(excerpt) => Response::CompareFirst(excerpt),
            None => self.dispatch(message).await?,
        };
        Ok(encode_response(&response))
    }

    async fn dispatch(&self, message: Message) -> Result<Response> {
        Ok(match message {
            Message::Append(request) => Response::Append(self.raft.append_entries(request).await.map_err(stopped)?),
            Message::Vote(request) | Message::PreVote(request) if self.must_withhold_vote(&request).await => {
                Response::Vote(VoteResponse::new(self.raft.metrics().borrow_watched().vote, None, false))
            }
            Message::Vote(request) => Response::Vote(self.raft.vote(request).await.map_err(stopped)?),
            Message::PreVote(request) => Response::Vote(self.raft.pre_vote(request).await.map_err(stopped)?),
            Message::TransferLeader(request) => {
                Response::TransferLeader(self.raft.handle_transfer_leader(request).await.map_err(stopped)?)
            }
            Message::Offer { vote, manifest } => self.handle_offer(vote, manifest).await?,
            Message::Chunk { transfer, file, offset, crc, bytes } => {
                let receiver = self.receiver.clone();
                let write =
                    move || receiver.chunk(&Chunk { transfer, file: file as usize, offset, crc, bytes: &bytes });
                Response::ChunkAccepted(blocking(write).await?)
            }
            Message::Install { vote, transfer } => self.install(vote, transfer).await?,
            Message::Propose { count, bytes } => Response::Proposed(self.propose_part(proposal(count, bytes)?).await?),
            Message::ReadIndex => self.read_index_for(ReadMode::Quorum).await?,
            Message::ReadLeased => self.read_index_for(ReadMode::Lease).await?,
            Message::Change(change) => {
                Response::Changed(self.forwarded(&LeaderRequest::Change(change)).await?.map(drop))
            }
            Message::ProposeAll(parts) => self.propose_all(parts).await?,
            Message::Mark { node, mark } => self.handle_mark(node, mark).await?,
            Message::VerifyState => Response::StateVerified(self.verify_state().await),
            Message::ReadState { digest, offset } => Response::StateChunk(self.read_state(digest, offset).await?),
            Message::SyncCopy { volume, index } => Response::CopySynced(self.sync_copy(volume, index).await),
            Message::Compared(_) => return Err(ConsensusError::Malformed { what: "repeated" }),
            Message::Expel => return Err(ConsensusError::Expelled),
        })
    }

    /// Rejects a leader or candidate of a replaced group before Raft sees it. Raft would answer with the current term,
    /// which the sender could then exceed (docs/protocols/storage-cluster.md#forced-new-cluster).
    fn check_generation(&self, message: &Message) -> Result<()> {
        let vote = match message {
            Message::Append(request) => &request.vote,
            Message::Vote(request) | Message::PreVote(request) => &request.vote,
            Message::Offer { vote, .. } | Message::Install { vote, .. } => vote,
            _ => return Ok(()),
        };
        if generation(vote) < generation(&self.raft.metrics().borrow_watched().vote) {
            return Err(ConsensusError::Superseded);
        }
        Ok(())
    }

    /// Proposes several callers' requests and returns one reply per caller.
    async fn propose_all(&self, parts: Vec<Part>) -> Result<Response> {
        if parts.len() > self.options.batching.entry_requests {
            return Err(ConsensusError::Malformed { what: "proposal list" });
        }
        for Part { name, count, .. } in &parts {
            // The RPC has its own request id, so log those of the original requests.
            tracing::debug!(request = name.as_deref(), count, "received forwarded requests");
        }
        let parts = parts.into_iter().map(|part| proposal(part.count, part.bytes)).collect::<Result<Vec<_>>>()?;
        let replies = try_join_all(parts.into_iter().map(|part| self.propose_part(part))).await?;
        Ok(Response::ProposedAll(replies))
    }

    async fn propose_part(&self, requests: EncodedRequests) -> Result<Reply> {
        Ok(match self.forwarded(&LeaderRequest::Propose(requests)).await? {
            Ok(LeaderResponse::Results(results)) => Ok(results),
            other => Err(rejection_of(other)),
        })
    }

    async fn read_index_for(&self, mode: ReadMode) -> Result<Response> {
        let index = match self.forwarded(&LeaderRequest::ReadIndex(mode)).await? {
            Ok(LeaderResponse::Index(index)) => Ok(index),
            other => Err(rejection_of(other)),
        };
        // The follower now waits for this commit, so send the notification immediately.
        self.read_requested.send_replace(());
        Ok(Response::ReadIndex(index))
    }

    /// Returns whether a leader's lease may still rely on this node from before its restart (see [`crate::read`]). A
    /// leadership transfer gives up that lease. A node that may have been rolled back usually withholds its vote too.
    async fn must_withhold_vote(&self, request: &VoteRequest) -> bool {
        (!request.leadership_transfer && self.clock.now() < self.votes_from) || !self.may_vote_for(request).await
    }

    /// Runs a forwarded request if this node is the leader. Requests are never forwarded twice.
    async fn forwarded(&self, request: &LeaderRequest) -> Result<Answer> {
        self.check_running()?;
        if !self.is_leader() {
            return Ok(Err(Rejection::NotLeader { leader: self.status().leader }));
        }
        Ok(Box::pin(self.run_locally(request, self.clock.now() + self.options.timing.request_deadline)).await)
    }

    async fn handle_offer(&self, vote: Vote, manifest: Manifest) -> Result<Response> {
        // The leader treats any response as an acknowledgement of its leadership, so check the vote first.
        if let AppendResponse::HigherVote(higher) = self.raft.append_entries(heartbeat(vote)).await.map_err(stopped)? {
            return Ok(Response::Installed(Some(higher)));
        }
        // Already installed; the earlier response was lost.
        if manifest.position.is_none_or(|last| last.index < *self.applied_end.borrow()) {
            return Ok(Response::Installed(Some(vote)));
        }
        let receiver = self.receiver.clone();
        let offered = blocking(move || receiver.offer(manifest)).await;
        if offered.as_ref().is_err_and(|error| error.kind() == ErrorKind::NoSpace) {
            self.metrics.snapshots_rejected.inc();
        }
        let (transfer, have) = offered?;
        Ok(Response::Offered { transfer, have })
    }

    async fn install(&self, vote: Vote, transfer: u64) -> Result<Response> {
        let receiver = self.receiver.clone();
        let Some(received) = blocking(move || receiver.finish_verified(transfer)).await? else {
            return Ok(Response::Installed(None));
        };
        let installed = self.raft.install_full_snapshot(vote, snapshot_of(received)?).await.map_err(stopped)?;
        Ok(Response::Installed(Some(installed.vote)))
    }
}

/// Validates forwarded requests, which enter the log without re-encoding.
fn proposal(count: u64, bytes: Bytes) -> Result<EncodedRequests> {
    EncodedRequests::received(count as usize, bytes).ok_or(ConsensusError::Malformed { what: "proposal" })
}

/// Returns the rejection; a response of the wrong type counts as an unknown outcome.
fn rejection_of(response: Answer) -> Rejection {
    response.err().unwrap_or(Rejection::OutcomeUnknown)
}
