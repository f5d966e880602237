//! The write path: replicates blocks to all replicas of a placement group.
//!
//! A replica counts as acknowledged only once the block is durable on it. The write quorum is ⌊r / 2⌋ + 1 active
//! replicas, where r is the pool's replica count, however many nodes are online
//! (docs/protocols/storage-data.md#write-quorum and docs/protocols/storage-data.md#replica-moves). After the quorum,
//! the remaining replicas get a short grace period, because each one that is left out has to be repaired later. Writes
//! still in flight then continue in the background.
//!
//! A replica that keeps responding long after the quorum, because of its link or its disk, is *lagging*. Writes do not
//! wait for it, and it is sent only one at a time unless the quorum needs it. It gets the other blocks by repair, at
//! its own pace, and stops lagging with its first timely response.
//!
//! A large write travels along a chain of the replicas (`forward`), so that this node sends it only once.
//!
//! A replica whose memory budget stays exhausted for five seconds counts as failed. So does one that a placement rule
//! excludes, which is sent nothing (docs/protocols/storage-data.md#pool-assignment).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use blockstore::NewBlock;
use blockstore::volumes::{Requester, Volumes, WRITE_TIMEOUT};
use bytes::Bytes;
use control::hold::Hold;
use runtime::{Clock, OnError, Tasks};
use tokio::sync::mpsc;
use tokio::time::Instant;
use types::problem::{Remedy, Span};
use types::{
    BlockId, Digest, ErrorKind, NodeId, OperationError, PgId, PlacementGroup, Pool, Replica, ReplicaSet, WritePriority,
    text,
};
use wire::{ErrorCode, Failure, InvalidMessage, peer, v1};

use super::background::empty_request;
use super::in_flight::{InFlight, LARGE_BYTES, ReplicaWrites};
use super::invalid_block;
use crate::net::{Peers, Traffic, timed_out};
use crate::{ClusterError, ReplicatedState, Result, rules};

/// How long to wait for slow replicas after the quorum is reached, unless that took longer.
const GRACE: Duration = Duration::from_millis(500);
/// How long a write waits for a replica's memory budget. A hard disk takes most of this to store all writes that can be ahead.
const BUDGET_WAIT_MAX: Duration = Duration::from_secs(5);
/// A response is late if it follows the quorum by more than this, and by more than the quorum itself took.
const LATE: Duration = Duration::from_millis(100);

/// An encoded block in transit between clients, nodes and volumes.
#[derive(Clone, Debug)]
pub struct StoredBlock {
    /// The block's ID.
    pub id: BlockId,
    /// The digest of the uncompressed bytes.
    pub digest: Digest,
    /// The encoded bytes, which are passed on unchanged.
    pub stored: Bytes,
}

impl StoredBlock {
    /// Prepares the block for writing to a volume as part of placement group `pg`.
    pub fn into_new(self, pg: PgId) -> NewBlock {
        NewBlock { id: self.id, pg, digest: self.digest, stored: self.stored }
    }

    /// Checks that the block both claims and has this digest (docs/protocols/storage-data.md#block-integrity).
    pub(crate) async fn verify(&self, expected: Digest) -> Result<()> {
        let Self { id, digest: found, stored } = self.clone();
        let verified = if found == expected {
            runtime::blocking(move || block::decode_shared(&stored, &expected).map(drop)).await
        } else {
            Err(block::BlockError::WrongDigest { expected, found })
        };
        Ok(verified.map_err(|error| invalid_block(id, &error))?)
    }
}

impl TryFrom<v1::StoredBlock> for StoredBlock {
    type Error = InvalidMessage;

    fn try_from(block: v1::StoredBlock) -> Result<Self, InvalidMessage> {
        let invalid = || InvalidMessage::Length { field: "digest", found: block.digest.len(), expected: 32 };
        let digest = Digest(block.digest.as_ref().try_into().map_err(|_| invalid())?);
        let id = block.id.ok_or(InvalidMessage::Missing { field: "id" })?.into();
        Ok(Self { id, digest, stored: block.stored })
    }
}

impl From<&StoredBlock> for v1::StoredBlock {
    fn from(block: &StoredBlock) -> Self {
        let digest = Bytes::copy_from_slice(&block.digest.0);
        Self { id: Some(block.id.into()), digest, stored: block.stored.clone() }
    }
}

/// A write of blocks to one placement group.
#[derive(Clone)]
pub struct Put {
    /// The placement group, at the version that the client named.
    pub group: PlacementGroup,
    /// The blocks.
    pub blocks: Vec<StoredBlock>,
}

impl Put {
    pub(super) fn bytes(&self) -> u64 {
        self.blocks.iter().map(|block| block.stored.len() as u64).sum()
    }
}

/// Writes blocks to their replicas. Clones share the memory budgets.
#[derive(Clone)]
pub struct BlockWriter {
    pub(super) state: ReplicatedState,
    pub(super) peers: Peers,
    pub(super) volumes: Arc<Volumes>,
    tasks: Tasks,
    pub(super) in_flight: Arc<InFlight>,
}

impl BlockWriter {
    /// Creates a writer whose per-replica writes run in `tasks`.
    pub fn new(state: ReplicatedState, peers: Peers, volumes: Arc<Volumes>, tasks: Tasks) -> Self {
        Self { state, peers, volumes, tasks, in_flight: Arc::default() }
    }

    /// Writes the blocks to all replicas and returns the replicas that acknowledged all of them.
    ///
    /// # Errors
    /// Fewer than a write quorum of active replicas acknowledged, or are allowed by the pool's placement rule.
    #[runtime::boxed]
    pub async fn replicate(&self, put: Put) -> Result<ReplicaSet> {
        self.replicate_with(put, WritePriority::Client).await
    }

    pub(super) async fn replicate_with(&self, put: Put, priority: WritePriority) -> Result<ReplicaSet> {
        let (pool, excluded) = self.check_rule(&put.group).await?;
        let needed = put.group.write_quorum(&pool);
        let overdue = self.peers.liveness.overdue();
        let chain = self.chain(&put, priority, &(&excluded | &overdue));
        let send = move |put: Arc<Put>, replica: Replica| {
            let (writer, chain) = (self.clone(), chain.clone());
            async move { writer.write_member(&put, &replica, chain, priority).await }
        };
        let Self { tasks, state, in_flight, .. } = self;
        let write = QuorumWrite { tasks, clock: &state.clock, in_flight, needed, overdue, excluded };
        write.run(put, send).await.map_err(|error| rules::with_rule(self.with_hold(error), &pool))
    }

    /// Names a hold in an error about full volumes, because deleting files may then free nothing.
    fn with_hold(&self, error: ClusterError) -> ClusterError {
        if error.kind() != ErrorKind::NoSpace {
            return error;
        }
        let Some(hold) = self.state.peek(|view| view.records::<Hold>()).unwrap_or_default().pop() else { return error };
        let failure = Failure::from(error);
        let message = text!("{}; the hold {} keeps unused blocks", failure.message, Span::value(&hold.name));
        Failure { message, ..failure }.remedy(Remedy::list_holds()).into()
    }

    /// Returns a group's pool and the members that its constraint excludes, if the others are a write quorum.
    pub(super) async fn check_rule(&self, group: &PlacementGroup) -> Result<(Pool, BTreeSet<NodeId>)> {
        let (pool, excluded) = self.state.peek(|view| {
            let pool = view.pool(group.pool)?;
            let excluded = rules::excluded_members(&view, &pool, group)?;
            Ok::<_, ClusterError>((pool, excluded))
        })?;
        let needed = group.write_quorum(&pool);
        let counted = group.replicas.iter().filter(|member| member.state.counts_towards_quorum());
        if excluded.is_empty() || counted.filter(|member| !excluded.contains(&member.node)).count() >= needed.into() {
            return Ok((pool, excluded));
        }
        Err(self.state.read_local(move |view| rules::refusal(&view, &pool, needed)).await?.into())
    }

    pub(super) async fn write_replica(&self, put: &Put, replica: &Replica, priority: WritePriority) -> Result<()> {
        if replica.node != self.state.node {
            return self.send(put, replica, &[], priority).await.map(drop);
        }
        let writing = self.write_locally(put, replica, priority);
        self.state.clock.timeout(WRITE_TIMEOUT, writing).await.map_err(|_| timed_out(replica.node))?
    }

    pub(super) async fn write_locally(&self, put: &Put, replica: &Replica, priority: WritePriority) -> Result<()> {
        let blocks = put.blocks.iter().map(|block| block.clone().into_new(put.group.id)).collect();
        Ok(self.volumes.put_for(replica.volume, blocks, priority, Requester::of_put(&put.group)).await?)
    }

    /// Sends a put to a replica on another node, which passes it on to `forward_to`.
    #[runtime::boxed]
    pub(super) async fn send(
        &self,
        put: &Put,
        replica: &Replica,
        forward_to: &[NodeId],
        priority: WritePriority,
    ) -> Result<peer::PutResponse> {
        let connection = self.peers.connect(replica.node, Traffic::Bulk)?;
        let blocks = put.blocks.iter().map(v1::StoredBlock::from).collect();
        let forward_to = forward_to.iter().map(|node| node.0).collect();
        let request = peer::PutRequest { blocks, forward_to, ..empty_request(&put.group, priority) };
        let response = self.peers.call(replica.node, WRITE_TIMEOUT, connection.call(request)).await?;
        if put.bytes() >= LARGE_BYTES {
            self.in_flight.replica(replica).record_answer(self.state.clock.now());
        }
        Ok(response)
    }
}

/// How a replica has acknowledged a write.
#[derive(Clone, Copy, Debug)]
pub(super) enum Acknowledgement {
    /// By a response of its own, which is late if it comes long after the quorum.
    Direct,
    /// As a member of a chain. All members are reported at once, so only the report tells which of them were late.
    Chained { is_late: bool },
}

/// The fan-out of one write to its replicas.
struct QuorumWrite<'a> {
    tasks: &'a Tasks,
    clock: &'a Clock,
    in_flight: &'a InFlight,
    /// The write quorum.
    needed: u16,
    /// Nodes that are probably down, and not worth waiting for after the quorum.
    overdue: BTreeSet<NodeId>,
    /// Nodes that may not receive the blocks.
    excluded: BTreeSet<NodeId>,
}

impl QuorumWrite<'_> {
    async fn run<C>(&self, put: Put, send: impl Fn(Arc<Put>, Replica) -> C) -> Result<ReplicaSet>
    where
        C: Future<Output = Result<Acknowledgement>> + Send + 'static,
    {
        let _permit = self.in_flight.total.for_write(put.bytes()).acquire(put.bytes()).await;
        let put = Arc::new(put);
        let (sender, mut responses) = mpsc::channel(put.group.replicas.len().max(1));
        let started = self.clock.now();
        let quorum = Arc::new(OnceLock::new());
        let mut awaited = BTreeMap::new();
        for (index, replica) in put.group.replicas.iter().cloned().enumerate() {
            if self.excluded.contains(&replica.node) {
                continue;
            }
            let writes = self.in_flight.replica(&replica);
            if !writes.is_lagging() && !self.overdue.contains(&replica.node) {
                awaited.insert(index, Arc::clone(&writes));
            }
            let sending = send(Arc::clone(&put), replica.clone());
            let bytes = put.bytes();
            let quorum = Arc::clone(&quorum);
            let clock = self.clock.clone();
            let write = ReplicaWrite { index, replica, bytes, writes, started, quorum, clock };
            self.tasks.spawn("put", OnError::Log, write.run(sending, sender.clone()));
        }
        drop(sender);
        let mut tally = Tally { needed: self.needed, ..Tally::default() };
        while !tally.has_quorum()
            && let Some((index, replica, response)) = responses.recv().await
        {
            awaited.remove(&index);
            tally.count(index, &replica, response);
        }
        quorum.get_or_init(|| self.clock.now());
        let stragglers = async {
            while !(awaited.is_empty() && responses.is_empty())
                && let Some((index, replica, response)) = responses.recv().await
            {
                awaited.remove(&index);
                tally.count(index, &replica, response);
            }
        };
        // A busy hard disk that is one sync behind the others should not have to be repaired.
        let grace = (self.clock.now() - started).clamp(GRACE, 4 * GRACE);
        let _late = self.clock.timeout(grace, stragglers).await;
        // A replica that never responds must become lagging too.
        awaited.values().for_each(|writes| writes.record(true));
        tally.result(put.blocks.first().map(|block| block.id).unwrap_or_default())
    }
}

/// A replica's index in its placement group, the replica, and its response.
type ReplicaResponse = (usize, Replica, Result<()>);

/// The part of a write that goes to one replica. It may outlive the request.
struct ReplicaWrite {
    index: usize,
    replica: Replica,
    bytes: u64,
    writes: Arc<ReplicaWrites>,
    started: Instant,
    /// When the request reached its quorum.
    quorum: Arc<OnceLock<Instant>>,
    clock: Clock,
}

impl ReplicaWrite {
    async fn run(self, send: impl Future<Output = Result<Acknowledgement>>, request: mpsc::Sender<ReplicaResponse>) {
        let budget = &self.writes.budget;
        let is_behind = self.writes.is_lagging() && budget.used() > 0;
        if is_behind && self.clock.timeout(GRACE, request.closed()).await.is_ok() {
            return;
        }
        let permit = tokio::select! {
            biased;
            permit = self.clock.timeout(BUDGET_WAIT_MAX, budget.for_write(self.bytes).acquire(self.bytes)) => permit,
            // No budget accounts for the blocks any more.
            () = request.closed() => return,
        };
        let Replica { node, volume, .. } = self.replica;
        let response = match permit {
            Ok(_permit) => send.await,
            Err(_) => Err(ClusterError::BusyReplica { node, volume, bytes: budget.used() }),
        };
        let response = response.map(|acknowledgement| match acknowledgement {
            Acknowledgement::Direct => self.writes.record(self.is_late()),
            Acknowledgement::Chained { is_late } => self.writes.record_chained(is_late, self.clock.now()),
        });
        // The request may already have reached its quorum and returned.
        let _gone = request.send((self.index, self.replica, response)).await;
    }

    fn is_late(&self) -> bool {
        self.quorum.get().is_some_and(|quorum| self.clock.now() - *quorum > LATE.max(*quorum - self.started))
    }
}

/// The responses of the replicas so far.
#[derive(Default)]
struct Tally {
    needed: u16,
    active: u16,
    acknowledged: ReplicaSet,
    /// Replicas that failed for a reason other than lack of space.
    failed: u16,
    last_error: Option<ClusterError>,
}

impl Tally {
    fn count(&mut self, index: usize, replica: &Replica, response: Result<()>) {
        match response {
            Ok(()) => {
                self.acknowledged = self.acknowledged.with(index);
                self.active += u16::from(replica.state.counts_towards_quorum());
            }
            Err(error) => {
                tracing::info!(node = %replica.node, %error, "replica write failed");
                self.failed += u16::from(error.kind() != ErrorKind::NoSpace);
                self.last_error = Some(error);
            }
        }
    }

    const fn has_quorum(&self) -> bool {
        self.active >= self.needed
    }

    fn result(self, block: BlockId) -> Result<ReplicaSet> {
        if self.has_quorum() {
            return Ok(self.acknowledged);
        }
        // A request that every replica rejects, such as a malformed block, would fail elsewhere too.
        let last = self.last_error.map(Failure::from);
        match last.clone().filter(|failure| matches!(failure.kind, ErrorKind::InvalidRequest | ErrorKind::Conflict)) {
            Some(failure) if self.active == 0 => Err(failure.into()),
            // Retrying does not help when the volumes are full.
            None if self.failed == 0 => {
                let last = last.map(|failure| format!(" ({failure})")).unwrap_or_default();
                let remedies = [Remedy::show_space(), Remedy::free_space(), Remedy::add_disk()];
                Err(Failure::new(ErrorKind::NoSpace, ErrorCode::NoSpace, text!("volumes are full{}", last))
                    .with_remedies(remedies)
                    .into())
            }
            _ => {
                let rejected = OperationError::TooFewReplicas { block, acknowledged: self.active, needed: self.needed };
                let last = last.map(|failure| format!("; last error: {failure}")).unwrap_or_default();
                let message = format!("{rejected}{last}");
                Err(Failure::new(ErrorKind::Unavailable, ErrorCode::TooFewReplicas, message).into())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use tokio::sync::watch;
    use types::{PgVersion, PoolId, ReplicaState, VolumeId};

    use super::*;
    use crate::data::in_flight::REPLICA_BYTES;

    fn replica(state: ReplicaState) -> Replica {
        Replica { node: NodeId(1), volume: VolumeId(uuid::Uuid::from_u128(1)), state, shard: 0 }
    }

    fn rejected(kind: ErrorKind) -> Result<(), ClusterError> {
        Err(Failure::new(kind, ErrorCode::Node, "refused").into())
    }

    /// Three active replicas whose volume IDs equal their node IDs.
    fn group() -> PlacementGroup {
        let replica = |number| Replica {
            node: NodeId(number),
            volume: VolumeId(uuid::Uuid::from_u128(number.into())),
            state: ReplicaState::Active,
            shard: 0,
        };
        let id = PgId(1);
        let version = PgVersion(1);
        let pool = PoolId(1);
        PlacementGroup { id, version, pool, replicas: [1, 2, 3].map(replica).to_vec(), scheme: None }
    }

    fn quorum_of_two<'a>(tasks: &'a Tasks, clock: &'a Clock, in_flight: &'a InFlight) -> QuorumWrite<'a> {
        QuorumWrite { tasks, clock, in_flight, needed: 2, overdue: BTreeSet::new(), excluded: BTreeSet::new() }
    }

    #[tokio::test]
    async fn hung_replica_holds_bounded_memory() {
        const PUT_BYTES: u64 = 8 << 20;
        let tasks = Tasks::new("test");
        let clock = Clock::real();
        let in_flight = InFlight::default();
        let (open, gate) = watch::channel(false);
        let sent = Arc::new(AtomicU64::new(0));
        let write = quorum_of_two(&tasks, &clock, &in_flight);
        let stored = Bytes::from(vec![0; PUT_BYTES as usize]);
        let put = || {
            let block = StoredBlock { id: BlockId::default(), digest: Digest::default(), stored: stored.clone() };
            let gate = gate.clone();
            let sent = Arc::clone(&sent);
            write.run(Put { group: group(), blocks: vec![block] }, move |put, replica| {
                let mut gate = gate.clone();
                let sent = Arc::clone(&sent);
                async move {
                    if replica.node == NodeId(3) {
                        sent.fetch_add(put.bytes(), Ordering::Relaxed);
                        let _open = gate.wait_for(|open| *open).await;
                    }
                    Ok(Acknowledgement::Direct)
                }
            })
        };

        let responses = futures::future::join_all((0..64).map(|_| put())).await;
        let two = ReplicaSet::default().with(0).with(1);
        assert!(
            responses.iter().all(|response| response.as_ref().is_ok_and(|replicas| *replicas == two)),
            "{responses:?}"
        );
        let waiting = sent.load(Ordering::Relaxed);
        assert!((PUT_BYTES..=REPLICA_BYTES).contains(&waiting), "{waiting} bytes are in flight to the replica");

        open.send_replace(true);
        tasks.wait_idle().await;
        put().await.unwrap();
        tasks.wait_idle().await;
        assert_eq!(put().await.unwrap(), two.with(2), "a recovered replica receives writes again");
    }

    #[tokio::test(start_paused = true)]
    async fn writes_of_several_clients_queue_for_hard_disks() {
        let tasks = Tasks::new("test");
        let clock = Clock::real();
        let in_flight = InFlight::default();
        let write = quorum_of_two(&tasks, &clock, &in_flight);
        let block = StoredBlock { id: BlockId::default(), digest: Digest::default(), stored: vec![0; 8 << 20].into() };
        let store = |_, _| async {
            Clock::real().sleep(Duration::from_secs(1)).await;
            Ok(Acknowledgement::Direct)
        };
        let puts = (0..100).map(|_| write.run(Put { group: group(), blocks: vec![block.clone()] }, store));
        let all = ReplicaSet::default().with(0).with(1).with(2);
        assert_eq!(futures::future::try_join_all(puts).await.unwrap(), [all; 100]);
    }

    #[tokio::test(start_paused = true)]
    async fn small_write_does_not_wait_for_the_budgets_of_a_stream() {
        let tasks = Tasks::new("test");
        let clock = Clock::real();
        let in_flight = InFlight::default();
        let write = quorum_of_two(&tasks, &clock, &in_flight);
        let put = |length: usize| {
            let stored = Bytes::from(vec![0; length]);
            Put {
                group: group(),
                blocks: vec![StoredBlock { id: BlockId::default(), digest: Digest::default(), stored }],
            }
        };
        let store = |put: Arc<Put>, _| async move {
            Clock::real().sleep(Duration::from_millis(if put.bytes() < LARGE_BYTES { 1 } else { 1000 })).await;
            Ok(Acknowledgement::Direct)
        };
        let large = put(8 << 20);
        let stream = futures::future::try_join_all((0..100).map(|_| write.run(large.clone(), store)));
        let small = async {
            clock.sleep(Duration::from_millis(10)).await;
            let started = clock.now();
            write.run(put(4096), store).await.unwrap();
            clock.now() - started
        };
        let (stream, waited) = futures::future::join(stream, small).await;
        stream.unwrap();
        assert_eq!(waited, Duration::from_millis(1));
    }

    #[tokio::test(start_paused = true)]
    async fn distant_replica_is_not_waited_for_unless_quorum_needs_it() {
        let tasks = Tasks::new("test");
        let clock = Clock::real();
        let in_flight = InFlight::default();
        let write = quorum_of_two(&tasks, &clock, &in_flight);
        let sent = Arc::new(AtomicU64::new(0));
        let put = |third_ms: u64, second_fails: bool| {
            let stored = Bytes::from_static(b"block");
            let block = StoredBlock { id: BlockId::default(), digest: Digest::default(), stored };
            let sent = Arc::clone(&sent);
            write.run(Put { group: group(), blocks: vec![block] }, move |_, replica| {
                let sent = Arc::clone(&sent);
                async move {
                    let is_third = replica.node == NodeId(3);
                    sent.fetch_add(is_third.into(), Ordering::Relaxed);
                    Clock::real().sleep(Duration::from_millis(if is_third { third_ms } else { 1 })).await;
                    if second_fails && replica.node == NodeId(2) {
                        rejected(ErrorKind::Unavailable)?;
                    }
                    Ok(Acknowledgement::Direct)
                }
            })
        };
        let two = ReplicaSet::default().with(0).with(1);
        for _ in 0..3 {
            assert_eq!(put(400, false).await.unwrap(), two.with(2));
        }
        for _ in 0..100 {
            assert_eq!(put(400, false).await.unwrap(), two);
        }
        assert_eq!(sent.load(Ordering::Relaxed), 4, "one write at a time");
        assert_eq!(put(400, true).await.unwrap(), ReplicaSet::default().with(0).with(2));
        assert_eq!(put(50, false).await.unwrap(), two.with(2), "it was in time for the last quorum");
    }

    #[test]
    fn only_active_replicas_count_towards_quorum() {
        let mut tally = Tally { needed: 2, ..Tally::default() };
        tally.count(0, &replica(ReplicaState::Backfilling), Ok(()));
        tally.count(1, &replica(ReplicaState::Active), Ok(()));
        assert!(!tally.has_quorum());
        tally.count(2, &replica(ReplicaState::Active), Ok(()));
        assert!(tally.has_quorum());
        let all = ReplicaSet::default().with(0).with(1).with(2);
        assert_eq!(tally.result(BlockId::default()).unwrap(), all);
    }

    #[test]
    fn missed_quorum_is_retryable() {
        let mut tally = Tally { needed: 2, ..Tally::default() };
        tally.count(0, &replica(ReplicaState::Active), Ok(()));
        tally.count(1, &replica(ReplicaState::Active), rejected(ErrorKind::NoSpace));
        tally.count(2, &replica(ReplicaState::Active), rejected(ErrorKind::Unavailable));
        let failure = Failure::from(tally.result(BlockId::default()).unwrap_err());
        assert_eq!((failure.kind, failure.code.as_str()), (ErrorKind::Unavailable, "too_few_replicas"));
    }

    #[test]
    fn full_volumes_report_no_space() {
        let mut tally = Tally { needed: 2, ..Tally::default() };
        tally.count(0, &replica(ReplicaState::Active), Ok(()));
        tally.count(1, &replica(ReplicaState::Active), rejected(ErrorKind::NoSpace));
        tally.count(2, &replica(ReplicaState::Active), rejected(ErrorKind::NoSpace));
        let failure = Failure::from(tally.result(BlockId::default()).unwrap_err());
        assert_eq!((failure.kind, failure.code.as_str()), (ErrorKind::NoSpace, "no_space"));
    }

    #[test]
    fn block_rejected_by_all_replicas_is_not_retryable() {
        let mut tally = Tally { needed: 2, ..Tally::default() };
        tally.count(0, &replica(ReplicaState::Active), rejected(ErrorKind::InvalidRequest));
        tally.count(1, &replica(ReplicaState::Active), rejected(ErrorKind::InvalidRequest));
        assert_eq!(tally.result(BlockId::default()).unwrap_err().kind(), ErrorKind::InvalidRequest);
    }
}
