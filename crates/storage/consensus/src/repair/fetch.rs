//! Asks other members for an intact state (docs/protocols/storage-cluster.md#damaged-metadata).
//!
//! Raft sends state only from the leader, so the only voter must fetch that of a learner itself, while it is stopped. Its
//! own log supplies the later entries, so nothing is lost.
//!
//! The durable steps are: download and verify the copy, give it the next store's name, move the damaged store aside, and
//! replace the log if that is damaged. After a crash the next start removes the copy, or finds the remaining damage again.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use runtime::{Clock, Files, blocking};
use types::NodeId;

use super::Findings;
use super::markers::read_membership;
use crate::member::force::next_generation;
use crate::net::message::{Message, Response, decode_response, encode_message};
use crate::raft::Position;
use crate::state::{Checkpoint, FileEntry, Manifest, StateError, check_space, digest_of};
use crate::{Context, LogError, MessageKind, Options, Result, Transport, TransportError};

/// A verification reads the whole state. A member that stops responding meanwhile is given up much earlier.
const VERIFY_DEADLINE: Duration = Duration::from_hours(6);
const CHUNK_DEADLINE: Duration = Duration::from_secs(60);
const PING_DEADLINE: Duration = Duration::from_secs(10);
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// `None` if the response cannot be decoded.
type Answer = Result<Option<Response>, TransportError>;

/// Another member, whose state may replace a damaged one.
pub struct StateSource<'a> {
    /// The member that asks.
    pub from: NodeId,
    /// The member that is asked.
    pub node: NodeId,
    /// Its `host:port`.
    pub address: &'a str,
    /// The connection to it.
    pub transport: &'a dyn Transport,
    /// The time source.
    pub clock: &'a Clock,
}

impl StateSource<'_> {
    /// Returns whether the member's log reaches the entry at `index`, after a moment for those that are in flight.
    #[runtime::boxed]
    pub async fn has_entry(&self, index: Option<u64>) -> bool {
        let Ok(Some(Response::Mark(response))) = self.ping_after_pause().await else { return false };
        response.last_log.map(|last| last.index) >= index
    }

    /// Returns the last index of the member's log, or `None` if it does not answer, is new, or is still starting.
    pub(crate) async fn last_index(&self) -> Option<u64> {
        let Ok(Some(Response::Mark(response))) = self.ping().await else { return None };
        response.last_log.map(|last| last.index)
    }

    /// Makes the member verify its state now, and returns whether that is intact.
    #[runtime::boxed]
    pub async fn is_intact(&self) -> bool {
        self.verify().await.is_ok_and(|manifest| manifest.is_some())
    }

    /// Returns the description of a checkpoint that the member has just verified, or `None` if it has no intact state.
    pub(super) async fn verify(&self) -> Result<Option<Manifest>, TransportError> {
        let response = tokio::select! {
            biased;
            response = self.send(Message::VerifyState, MessageKind::Snapshot, VERIFY_DEADLINE) => response?,
            error = self.until_silent() => return Err(error),
        };
        Ok(if let Some(Response::StateVerified(manifest)) = response { manifest } else { None })
    }

    async fn until_silent(&self) -> TransportError {
        loop {
            if let Err(error) = self.ping_after_pause().await {
                return error;
            }
        }
    }

    async fn ping_after_pause(&self) -> Answer {
        self.clock.sleep(PING_INTERVAL).await;
        self.ping().await
    }

    async fn ping(&self) -> Answer {
        self.send(Message::Mark { node: self.from.get(), mark: 0 }, MessageKind::Heartbeat, PING_DEADLINE).await
    }

    async fn send(&self, message: Message, kind: MessageKind, deadline: Duration) -> Answer {
        let message = encode_message(self.node, &message);
        let response = self.transport.send(self.node, self.address, kind, message, deadline).await?;
        Ok(decode_response(&response).ok())
    }

    /// Returns a durable and verified copy of the member's state, unless it has none that the local log continues.
    async fn copy(&self, found: &Arc<Findings>) -> Result<Option<Checkpoint>, StateError> {
        let offered = self.verify().await.ok().flatten();
        let Some(manifest) = offered.filter(|manifest| manifest.position.is_some_and(|at| found.continues(at))) else {
            return Ok(None);
        };
        self.download(found, manifest).await.map(Some)
    }

    /// Returns a durable and verified copy of the checkpoint that [`Self::verify`] has described.
    pub(super) async fn download(&self, found: &Arc<Findings>, manifest: Manifest) -> Result<Checkpoint, StateError> {
        let entries = manifest.files.clone();
        let files = found.files.clone();
        let found = Arc::clone(found);
        let copy = blocking(move || found.prepare_copy(manifest)).await?;
        for entry in entries {
            self.copy_file(files.clone(), &copy.dir, entry).await?;
        }
        blocking(move || {
            files.sync_dir(&copy.dir)?;
            copy.verify()?;
            Ok(copy)
        })
        .await
    }

    async fn copy_file(&self, files: Files, dir: &Path, entry: FileEntry) -> Result<(), StateError> {
        let failure = StateError::Chunk { file: entry.name.clone() };
        if !entry.has_safe_name() {
            return Err(failure);
        }
        let path = dir.join(&entry.name);
        let file = Arc::new(blocking(move || files.open_write(&path)).await?);
        let mut offset = 0;
        while offset < entry.length {
            let request = Message::ReadState { digest: entry.digest, offset };
            let bytes = match self.send(request, MessageKind::Snapshot, CHUNK_DEADLINE).await {
                Ok(Some(Response::StateChunk(bytes))) if !bytes.is_empty() => bytes,
                _ => return Err(failure),
            };
            let length = bytes.len() as u64;
            let file = Arc::clone(&file);
            blocking(move || file.write_all_at(offset, &bytes)).await?;
            offset += length;
        }
        blocking(move || {
            file.sync_data()?;
            if digest_of(&file, offset)? == entry.digest { Ok(()) } else { Err(failure) }
        })
        .await
    }
}

/// Repairs the stopped only voter with the state of a learner, after [`heal`](super::heal) has returned
/// [`crate::ConsensusError::NeedsRepair`]. Returns false, and changes nothing, if no learner supplies a state that loses no entry.
///
/// # Errors
/// The member's files cannot be read or replaced.
#[runtime::boxed]
pub async fn fetch_state(options: Options, context: Context) -> Result<bool> {
    let Context { files, transport, clock, .. } = context;
    let from = options.node;
    let examine = move || {
        let others = other_members(&options, &files);
        let found = (!others.is_empty()).then(|| Findings::gather(&options, &files));
        (others, found)
    };
    let (others, Some(found)) = blocking(examine).await else { return Ok(false) };
    let found = Arc::new(found?);
    for (node, address) in others {
        let source = StateSource { from, node: NodeId(node), address: &address, transport: &*transport, clock: &clock };
        match source.copy(&found).await {
            Ok(Some(copy)) => {
                tracing::error!(reason = found.damage(), node, "the metadata is damaged; using another node's copy");
                let found = Arc::clone(&found);
                return blocking(move || found.install(copy)).await.map(|()| true);
            }
            Ok(None) => tracing::warn!(node, address, "the node does not respond, or has no intact and recent state"),
            Err(error) => tracing::warn!(node, address, %error, "cannot copy the node's state"),
        }
    }
    Ok(false)
}

/// Returns the addresses of the other members in the recorded membership. Blocks.
pub(super) fn other_members(options: &Options, files: &Files) -> BTreeMap<u64, String> {
    let mut nodes = read_membership(files, &options.dir).map(|membership| membership.nodes).unwrap_or_default();
    nodes.remove(&options.node.get());
    nodes
}

impl Findings {
    /// Returns whether the log completes another member's state. One from before a forced new group has another history.
    fn continues(&self, state: Position) -> bool {
        let is_same_history = |term: u64| state.term <= term && next_generation(state.term) == next_generation(term);
        !self.has_peers && self.log.term.is_some_and(is_same_history) && self.log.completes(Some(state))
    }

    /// Creates the empty directory for a copy, if the disk has room for it.
    fn prepare_copy(&self, manifest: Manifest) -> Result<Checkpoint, StateError> {
        let dir = self.store.current.with_file_name("incoming-fetched");
        self.files.remove_dir_all(&dir)?;
        check_space(&self.files, &self.options.dir, manifest.length(), self.options.reserve_bytes)?;
        self.files.create_dirs(&dir)?;
        Ok(Checkpoint::received(&self.files, &dir, manifest))
    }

    /// Durably gives a state the name under which it takes over once the current one has been moved aside.
    pub(super) fn stage(&self, copy: Checkpoint) -> Result<(), StateError> {
        let Self { files, store, options, .. } = self;
        files.remove_dir_all(&store.next)?;
        Arc::new(copy).move_to(&store.next)?;
        Ok(files.sync_dir(&options.dir.join("state"))?)
    }

    /// Replaces the state by one that the log completes.
    pub(super) fn install(&self, copy: Checkpoint) -> Result<()> {
        let Self { files, store, .. } = self;
        let base = copy.position();
        self.stage(copy)?;
        if files.exists(&store.current).map_err(LogError::from)? {
            self.put_aside(&store.current, "state")?;
        }
        Ok(self.replace_damaged_log(base)?)
    }
}
