//! Putting blocks on all replicas of a placement group.
//!
//! **Durable when acknowledged.** A replica's bit is set only when its node has answered that the block is on disk. The
//! quorum is counted over the replicas that are full (rules P12 and P13): ⌊r / 2⌋ + 1 of the pool's count r, never of the
//! number alive. After the quorum the others get a short grace, because a replica that is missing from the publication has
//! to be repaired; then the answer goes out, and the calls that are still out go on in the background.
//!
//! **Limits.** One task a call and a peer; the bytes of all calls, and those on their way to each replica, have budgets. A
//! replica that has used up its own, and answers nothing for the grace, counts as one that does not acknowledge.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use runtime::{Clock, OnError, Tasks};
use tokio::sync::mpsc;
use types::{BlockId, Digest, ErrorKind, NodeId, OperationError, PlacementGroup, Replica, ReplicaSet, ReplicaState};
use wire::{Failure, InvalidMessage, code, v1};

use crate::NodeError;
use crate::in_flight::InFlight;
use crate::member::Member;
use crate::peers::Traffic;

/// Long enough for a node that is only busy, and short beside a put that waits for a disk.
const GRACE: Duration = Duration::from_millis(500);
/// A replica that has not answered by then is counted as failed.
pub const PUT_DEADLINE: Duration = Duration::from_secs(30);

/// A block on its way: stored form, as it came and as it goes on.
#[derive(Clone, Debug)]
pub struct StoredBlock {
    /// Its id.
    pub id: BlockId,
    /// The digest of its plain bytes.
    pub digest: Digest,
    /// Its stored form.
    pub stored: Bytes,
}

impl TryFrom<v1::StoredBlock> for StoredBlock {
    type Error = InvalidMessage;

    fn try_from(block: v1::StoredBlock) -> Result<Self, InvalidMessage> {
        let wrong = || InvalidMessage::Length { field: "digest", found: block.digest.len(), expected: 32 };
        let digest = Digest(block.digest.as_ref().try_into().map_err(|_| wrong())?);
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

/// Blocks for one placement group.
pub struct Put {
    /// The group, in the version under which the blocks are put.
    pub group: PlacementGroup,
    /// The blocks.
    pub blocks: Vec<StoredBlock>,
}

impl Put {
    /// Stored bytes of its blocks.
    fn bytes(&self) -> u64 {
        self.blocks.iter().map(|block| block.stored.len() as u64).sum()
    }
}

/// Puts blocks on all replicas and gives the replicas that acknowledged all of them.
///
/// # Errors
/// Too few full replicas acknowledged.
pub async fn replicate(member: &Arc<Member>, put: Put) -> Result<ReplicaSet, NodeError> {
    let needed = quorum(member, &put.group).await?;
    let by = Arc::clone(member);
    let carry = move |put: Arc<Put>, replica: Replica| {
        let member = Arc::clone(&by);
        async move { put_on_replica(&member, &put, &replica).await }
    };
    let (tasks, clock, in_flight) = (&member.front, &member.platform.clock, &member.in_flight);
    let spread = Spread { tasks, clock, in_flight, needed };
    spread.run(put, carry).await
}

/// How a put goes to all replicas of its group.
struct Spread<'a> {
    tasks: &'a Tasks,
    clock: &'a Clock,
    in_flight: &'a InFlight,
    /// Full replicas that have to acknowledge.
    needed: u16,
}

impl Spread<'_> {
    async fn run<C>(&self, put: Put, carry: impl Fn(Arc<Put>, Replica) -> C) -> Result<ReplicaSet, NodeError>
    where
        C: Future<Output = Result<(), NodeError>> + Send + 'static,
    {
        let _room = self.in_flight.call(put.bytes()).await;
        let put = Arc::new(put);
        let (sender, mut answers) = mpsc::channel(put.group.replicas.len().max(1));
        let mut tally = Tally { needed: self.needed, ..Tally::default() };
        for (index, replica) in put.group.replicas.iter().cloned().enumerate() {
            let (carried, sender) = (carry(Arc::clone(&put), replica.clone()), sender.clone());
            let (bytes, budget, clock) = (put.bytes(), self.in_flight.replica(&replica), self.clock.clone());
            self.tasks.spawn("put", OnError::Log, async move {
                let answer = match clock.timeout(GRACE, budget.acquire(bytes)).await {
                    Ok(_permit) => carried.await,
                    Err(_) => Err(NodeError::BusyReplica {
                        node: replica.node,
                        volume: replica.volume,
                        bytes: budget.taken(),
                    }),
                };
                // Whoever asked may have its quorum and be gone.
                let _gone = sender.send((index, replica, answer)).await;
            });
        }
        drop(sender);
        while let Some((index, replica, answer)) = answers.recv().await {
            tally.count(index, &replica, answer);
            if tally.has_quorum() {
                break;
            }
        }
        let rest = async {
            while let Some((index, replica, answer)) = answers.recv().await {
                tally.count(index, &replica, answer);
            }
        };
        // The grace is over when everybody has answered, or when it is over.
        let _late = self.clock.timeout(GRACE, rest).await;
        tally.result(put.blocks.first().map(|block| block.id).unwrap_or_default())
    }
}

/// What the replicas have answered.
#[derive(Default)]
struct Tally {
    needed: u16,
    full: u16,
    acknowledged: ReplicaSet,
    /// Replicas that failed for another reason than that they are full.
    failed: u16,
    last_error: Option<NodeError>,
}

impl Tally {
    fn count(&mut self, index: usize, replica: &Replica, answer: Result<(), NodeError>) {
        match answer {
            Ok(()) => {
                self.acknowledged = self.acknowledged.with(index);
                self.full += u16::from(replica.state == ReplicaState::Full);
            }
            Err(error) => {
                tracing::info!(node = %replica.node, %error, "a replica did not take blocks");
                self.failed += u16::from(error.kind() != ErrorKind::NoSpace);
                self.last_error = Some(error);
            }
        }
    }

    const fn has_quorum(&self) -> bool {
        self.full >= self.needed
    }

    fn result(self, block: BlockId) -> Result<ReplicaSet, NodeError> {
        if self.has_quorum() {
            return Ok(self.acknowledged);
        }
        // What every replica says, such as that a block is malformed, will not get better elsewhere.
        let last = self.last_error.map(Failure::from);
        match last.clone().filter(|failure| matches!(failure.kind, ErrorKind::InvalidRequest | ErrorKind::Conflict)) {
            Some(failure) if self.full == 0 => Err(failure.into()),
            // Waiting does not make room.
            None if self.failed == 0 => Err(Failure::new(ErrorKind::NoSpace, "no_space", full(&last)).into()),
            _ => {
                let refused = OperationError::TooFewCopies { block, acknowledged: self.full, needed: self.needed };
                let mut message = refused.to_string();
                if let Some(failure) = last {
                    message = format!("{message}; last: {failure}");
                }
                Err(Failure::new(ErrorKind::Unavailable, code::TOO_FEW_COPIES, message).into())
            }
        }
    }
}

/// What a writer is told when the holders of its blocks are full.
fn full(last: &Option<Failure>) -> String {
    let last = last.as_ref().map(|failure| format!(" ({failure})")).unwrap_or_default();
    format!("the volumes are full: remove files or snapshots, or give the nodes more room{last}")
}

async fn quorum(member: &Member, group: &PlacementGroup) -> Result<u16, NodeError> {
    let pool = group.pool;
    let pool = member.read_local(move |view| view.pool(pool)).await?;
    Ok(pool.replicas / 2 + 1)
}

async fn put_on_replica(member: &Arc<Member>, put: &Put, replica: &Replica) -> Result<(), NodeError> {
    let putting = async {
        if replica.node == member.node() {
            return member.volumes.put(replica.volume, put.group.id, put.blocks.clone()).await;
        }
        let mut client = channel(member, replica.node)?.blocks();
        let blocks = put.blocks.iter().map(v1::StoredBlock::from).collect();
        let request = v1::PutRequest { pg: put.group.id.0, pg_version: put.group.version.0, blocks };
        client.put(request).await?;
        Ok(())
    };
    let late = |_| no_answer(replica.node);
    member.platform.clock.timeout(PUT_DEADLINE, putting).await.map_err(late)?
}

/// The way to another node for blocks.
///
/// # Errors
/// The node is not known, or its address is none.
pub fn channel(member: &Member, node: NodeId) -> Result<wire::Connection, NodeError> {
    let known = member.registry.node(node).ok_or(OperationError::NoNode { node })?;
    Ok(member.peers.channel(node, &known.address, Traffic::Bulk)?)
}

/// What is said of a node that took too long.
pub fn no_answer(node: NodeId) -> Failure {
    Failure::new(ErrorKind::Unavailable, "no_answer", format!("node {node} did not answer in time"))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use tokio::sync::watch;
    use types::{PgId, PgVersion, PoolId, VolumeId};

    use super::*;
    use crate::in_flight::REPLICA_BYTES;

    fn replica(state: ReplicaState) -> Replica {
        Replica { node: NodeId(1), volume: VolumeId(uuid::Uuid::from_u128(1)), state }
    }

    fn refused(kind: ErrorKind) -> Result<(), NodeError> {
        Err(Failure::new(kind, "test", "refused").into())
    }

    /// A group of three full replicas; the volume of each is its node's.
    fn group() -> PlacementGroup {
        let replica = |number| Replica {
            node: NodeId(number),
            volume: VolumeId(uuid::Uuid::from_u128(number.into())),
            state: ReplicaState::Full,
        };
        let (id, version, pool) = (PgId(1), PgVersion(1), PoolId(1));
        PlacementGroup { id, version, pool, replicas: [1, 2, 3].map(replica).to_vec() }
    }

    #[tokio::test]
    async fn a_holder_that_hangs_keeps_a_bounded_number_of_bytes_in_memory() {
        const PUT_BYTES: u64 = 8 << 20;
        let (tasks, clock, in_flight) = (Tasks::new("test"), Clock::real(), InFlight::default());
        let (open, gate) = watch::channel(false);
        let sent = Arc::new(AtomicU64::new(0));
        let spread = Spread { tasks: &tasks, clock: &clock, in_flight: &in_flight, needed: 2 };
        let stored = Bytes::from(vec![0; PUT_BYTES as usize]);
        let put = || {
            let block = StoredBlock { id: BlockId::default(), digest: Digest::default(), stored: stored.clone() };
            let (gate, sent) = (gate.clone(), Arc::clone(&sent));
            spread.run(Put { group: group(), blocks: vec![block] }, move |put, replica| {
                let (mut gate, sent) = (gate.clone(), Arc::clone(&sent));
                async move {
                    if replica.node == NodeId(3) {
                        sent.fetch_add(put.bytes(), Ordering::Relaxed);
                        let _open = gate.wait_for(|open| *open).await;
                    }
                    Ok(())
                }
            })
        };

        let answers = futures::future::join_all((0..64).map(|_| put())).await;
        let two = ReplicaSet::default().with(0).with(1);
        assert!(answers.iter().all(|answer| answer.as_ref().is_ok_and(|replicas| *replicas == two)), "{answers:?}");
        let waiting = sent.load(Ordering::Relaxed);
        assert!((PUT_BYTES..=REPLICA_BYTES).contains(&waiting), "{waiting} bytes wait for the replica");

        open.send_replace(true);
        tasks.wait_idle().await;
        assert_eq!(put().await.unwrap(), two.with(2), "a replica that answers again is sent puts again");
    }

    #[test]
    fn only_full_replicas_count_towards_the_quorum_and_all_are_named() {
        let mut tally = Tally { needed: 2, ..Tally::default() };
        tally.count(0, &replica(ReplicaState::Joining), Ok(()));
        tally.count(1, &replica(ReplicaState::Full), Ok(()));
        assert!(!tally.has_quorum());
        tally.count(2, &replica(ReplicaState::Full), Ok(()));
        assert!(tally.has_quorum());
        let all = ReplicaSet::default().with(0).with(1).with(2);
        assert_eq!(tally.result(BlockId::default()).unwrap(), all);
    }

    #[test]
    fn too_few_copies_may_be_tried_elsewhere() {
        let mut tally = Tally { needed: 2, ..Tally::default() };
        tally.count(0, &replica(ReplicaState::Full), Ok(()));
        tally.count(1, &replica(ReplicaState::Full), refused(ErrorKind::NoSpace));
        tally.count(2, &replica(ReplicaState::Full), refused(ErrorKind::Unavailable));
        let failure = Failure::from(tally.result(BlockId::default()).unwrap_err());
        assert_eq!((failure.kind, failure.code.as_str()), (ErrorKind::Unavailable, code::TOO_FEW_COPIES));
    }

    #[test]
    fn replicas_that_are_all_full_are_no_space() {
        let mut tally = Tally { needed: 2, ..Tally::default() };
        tally.count(0, &replica(ReplicaState::Full), Ok(()));
        tally.count(1, &replica(ReplicaState::Full), refused(ErrorKind::NoSpace));
        tally.count(2, &replica(ReplicaState::Full), refused(ErrorKind::NoSpace));
        let failure = Failure::from(tally.result(BlockId::default()).unwrap_err());
        assert_eq!((failure.kind, failure.code.as_str()), (ErrorKind::NoSpace, "no_space"));
    }

    #[test]
    fn a_block_that_every_replica_refuses_is_not_tried_elsewhere() {
        let mut tally = Tally { needed: 2, ..Tally::default() };
        tally.count(0, &replica(ReplicaState::Full), refused(ErrorKind::InvalidRequest));
        tally.count(1, &replica(ReplicaState::Full), refused(ErrorKind::InvalidRequest));
        assert_eq!(tally.result(BlockId::default()).unwrap_err().kind(), ErrorKind::InvalidRequest);
    }
}
