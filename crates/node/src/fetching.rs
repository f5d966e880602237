//! Getting a block from whoever has it.
//!
//! The replicas of its placement group should have it, and are asked first. But the only copy may be on a node without a
//! replica: it was lost, others took its replicas, and it came back. So when none of the replicas that are there has the block, the
//! other nodes are asked. Replicas that were not heard for a while come last, because each may cost a deadline.
//!
//! **When nobody gives it**, the newest state tells why. What nothing uses any more has gone: whoever knows it from a file lists
//! the extents of that file again. What is used comes back with a holder that did not answer, this node among them, and is
//! lost if all nodes say that they do not have it. What was put and is still to be published comes back as well: its
//! writer reads it to put it elsewhere.
//!
//! **Limits.** One replica after the other; of the other nodes some at a time, and all of them together get no longer than
//! one replica.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, Stream, StreamExt as _};
use namespace::View;
use runtime::Clock;
use types::{BlockId, BlockPart, ErrorKind, NodeId, OperationError, PgId, PlacementGroup};
use wire::{Failure, code, v1};

use crate::NodeError;
use crate::member::Member;
use crate::replication::{channel, no_answer};

/// A peer that has the block answers from its disk; after that the next one is asked.
const FETCH_DEADLINE: Duration = Duration::from_secs(10);
/// Nodes without a replica that are asked at a time.
const OTHERS_AT_ONCE: usize = 8;

/// Whom a question for a block may reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// The replicas that are there.
    Replicas,
    /// All nodes that are there, for whoever comes again.
    NodesThere,
    /// Also replicas that were not heard for a while, for whoever needs the block now.
    AllNodes,
}

/// One block, or a part of it: from this node's own disk, else from another node.
///
/// # Errors
/// Nobody gives it: it has gone, it may be had later, or it is lost.
pub async fn fetch_one(member: &Arc<Member>, pg: PgId, part: BlockPart) -> Result<v1::StoredBlock, NodeError> {
    let (id, mut failure) = (part.id, None);
    match member.volumes.get(part).await {
        Ok(Some(block)) => return Ok(message(id, block)),
        Ok(None) => {}
        Err(error) if error.kind() == ErrorKind::InvalidRequest => return Err(error),
        Err(error) => {
            // That a volume did not open or hangs is said elsewhere, and the block may never have been there. Of what is bad
            // another replica has a good copy, and whoever looks for bad copies repairs it.
            if matches!(error, NodeError::Blocks(_)) {
                tracing::warn!(%id, %error, "a local copy cannot be read");
            }
            keep(&mut failure, error);
        }
    }
    let group = member.read_local(move |view| view.placement_group(pg)).await?;
    match ask_others(member, &group, part, Reach::AllNodes).await {
        Ok(Some(found)) => return Ok(found),
        Ok(None) => {}
        Err(error) => keep(&mut failure, error),
    }
    let read = move |view: View| {
        let (is_used, may_be_used) = (view.uses_block(id)?, view.may_be_published(id)?);
        Ok::<_, NodeError>((is_used, may_be_used, view.placement_group(pg)?.version))
    };
    let (is_used, may_be_used, current) = member.read(read).await?;
    if current != group.version {
        // Others may have the block by now.
        keep(&mut failure, OperationError::StalePlacement { pg, given: group.version, current }.into());
    }
    let may_come_back = may_be_used && failure.is_some();
    let said = if is_used || may_come_back { not_given(id, pg, failure) } else { gone(id, pg) };
    Err(said.into())
}

/// What is said of a block that is needed and that nobody gave.
fn not_given(id: BlockId, pg: PgId, failure: Option<NodeError>) -> Failure {
    let Some(error) = failure else {
        let text = format!("no node has block {id} of placement group {pg}, which is in use: it is lost");
        return Failure::new(ErrorKind::Corrupt, code::LOST_BLOCK, text).with("block", id);
    };
    let failure = Failure::from(error);
    let kind = match failure.kind {
        // What is damaged, or lies outside of the block, does not get better when it is asked for again.
        lasting @ (ErrorKind::Corrupt | ErrorKind::InvalidRequest) => lasting,
        _ => ErrorKind::Unavailable,
    };
    let message = format!("block {id} of placement group {pg} cannot be had now: {}", failure.message);
    Failure { kind, message, ..failure }.with("block", id)
}

fn gone(id: BlockId, pg: PgId) -> Failure {
    let text = format!("no node has block {id} of placement group {pg}");
    Failure::new(ErrorKind::NotFound, code::NO_BLOCK, text).with("block", id)
}

/// Keeps a failure, if it leaves more hope than the one before: a damaged copy stays so, any other may be had later.
fn keep(failure: &mut Option<NodeError>, error: NodeError) {
    if failure.as_ref().is_none_or(|kept| kept.kind() == ErrorKind::Corrupt) {
        *failure = Some(error);
    }
}

/// One block from another node.
///
/// # Errors
/// None of them has it.
pub async fn fetch_from_others(
    member: &Member,
    group: &PlacementGroup,
    id: BlockId,
    reach: Reach,
) -> Result<v1::StoredBlock, NodeError> {
    ask_others(member, group, id.into(), reach).await?.ok_or_else(|| gone(id, group.id).into())
}

/// One block from the other nodes, if they have it; fails if one of them did not say that it does not.
async fn ask_others(
    member: &Member,
    group: &PlacementGroup,
    part: BlockPart,
    reach: Reach,
) -> Result<Option<v1::StoredBlock>, NodeError> {
    let nodes: Vec<_> = member.registry.nodes().into_iter().map(|node| node.id).collect();
    let sources = Sources::new(group, &nodes, member.node(), |node| member.liveness.is_alive(node));
    sources.within(reach).search(&member.platform.clock, |node| get_from(member, node, part)).await
}

/// The nodes that may have a block, in the order in which they are asked.
#[derive(Debug, PartialEq, Eq)]
struct Sources {
    /// Replicas that are there.
    replicas: Vec<NodeId>,
    /// Nodes without a replica that are there.
    others: Vec<NodeId>,
    /// Replicas that were not heard for a while.
    silent: Vec<NodeId>,
    /// Nodes without a replica that were not heard for a while. They are not asked, and may have the block all the same.
    passed_over: Vec<NodeId>,
}

impl Sources {
    /// All but the node that asks.
    fn new(group: &PlacementGroup, nodes: &[NodeId], asking: NodeId, is_alive: impl Fn(NodeId) -> bool) -> Self {
        let replicas = group.replicas.iter().map(|replica| replica.node).filter(|node| *node != asking);
        let (replicas, silent) = replicas.partition(|node| is_alive(*node));
        let others = nodes.iter().copied().filter(|node| *node != asking && group.replica_of(*node).is_none());
        let (others, passed_over) = others.partition(|node| is_alive(*node));
        Self { replicas, others, silent, passed_over }
    }

    fn within(mut self, reach: Reach) -> Self {
        if reach != Reach::AllNodes {
            self.silent.clear();
        }
        if reach == Reach::Replicas {
            self.others.clear();
        }
        self
    }

    /// The block from the first that has it; fails if one of them may have it and did not say so.
    async fn search<A>(&self, clock: &Clock, ask: impl Fn(NodeId) -> A) -> Result<Option<v1::StoredBlock>, NodeError>
    where
        A: Future<Output = Result<Option<v1::StoredBlock>, NodeError>>,
    {
        let mut failure = None;
        let answers = stream::iter(self.replicas.clone()).then(&ask);
        if let Some(found) = first_found(answers, &mut failure).await {
            return Ok(Some(found));
        }
        let answers = stream::iter(self.others.clone()).map(&ask).buffer_unordered(OTHERS_AT_ONCE);
        let found = clock.timeout(FETCH_DEADLINE, first_found(answers, &mut failure)).await;
        match found {
            Ok(Some(found)) => return Ok(Some(found)),
            Ok(None) => {}
            Err(_) => keep(&mut failure, late().into()),
        }
        let answers = stream::iter(self.silent.clone()).then(&ask);
        if let Some(found) = first_found(answers, &mut failure).await {
            return Ok(Some(found));
        }
        if let Some(node) = self.passed_over.first() {
            keep(&mut failure, away(*node).into());
        }
        failure.map_or(Ok(None), Err)
    }
}

fn away(node: NodeId) -> Failure {
    let text =
        format!("no node that is there has a good copy; node {node}, which is away and has no replica, may have one");
    Failure::new(ErrorKind::Unavailable, "no_answer", text)
}

fn late() -> Failure {
    let text = "the nodes without a replica did not all answer in time";
    Failure::new(ErrorKind::Unavailable, "no_answer", text)
}

/// The first block among some answers; keeps a failure.
async fn first_found(
    answers: impl Stream<Item = Result<Option<v1::StoredBlock>, NodeError>>,
    failure: &mut Option<NodeError>,
) -> Option<v1::StoredBlock> {
    let mut answers = pin!(answers);
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(Some(found)) => return Some(found),
            Ok(None) => {}
            Err(error) => keep(failure, error),
        }
    }
    None
}

async fn get_from(member: &Member, node: NodeId, part: BlockPart) -> Result<Option<v1::StoredBlock>, NodeError> {
    let BlockPart { id, range } = part;
    let mut client = channel(member, node)?.blocks();
    let asked = client.get(v1::GetRequest { ids: vec![id.into()], ranges: vec![range.into()] });
    let late = |_| no_answer(node);
    let answer = member.platform.clock.timeout(FETCH_DEADLINE, asked).await.map_err(late)??;
    Ok(answer.into_inner().blocks.into_iter().next().filter(|block| block.id == Some(id.into())))
}

/// A block of this node's disks as a message.
#[must_use]
pub fn message(id: BlockId, block: blockstore::StoredBlock) -> v1::StoredBlock {
    v1::StoredBlock { id: Some(id.into()), digest: Bytes::copy_from_slice(&block.digest.0), stored: block.stored }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::sync::Mutex;

    use types::{PgVersion, PoolId, Replica, ReplicaState, VolumeId};

    use super::*;

    /// Node 1 asks for a block of a group with replicas on the nodes 1 to 4. Some nodes are silent.
    fn sources(silent: &[u64]) -> Sources {
        let replica =
            |node| Replica { node: NodeId(node), volume: VolumeId(uuid::Uuid::nil()), state: ReplicaState::Full };
        let (id, version, pool) = (PgId(1), PgVersion(1), PoolId(1));
        let group = PlacementGroup { id, version, pool, replicas: [1, 2, 3, 4].map(replica).to_vec() };
        let nodes = [1, 2, 3, 4, 7, 8, 9].map(NodeId);
        Sources::new(&group, &nodes, NodeId(1), |node| !silent.contains(&node.0))
    }

    /// Gives who was asked, and whether the block was found.
    async fn search(silent: &[u64], has_it: Option<u64>, fails: Option<u64>) -> (Vec<u64>, Result<bool, NodeError>) {
        let asked = Mutex::new(Vec::new());
        let ask = |node: NodeId| {
            asked.lock().unwrap().push(node.0);
            ready(match Some(node.0) {
                node if node == fails => Err(NodeError::from(no_answer(NodeId(0)))),
                node if node == has_it => Ok(Some(v1::StoredBlock::default())),
                _ => Ok(None),
            })
        };
        let found = sources(silent).search(&Clock::real(), ask).await;
        (asked.into_inner().unwrap(), found.map(|found| found.is_some()))
    }

    #[tokio::test]
    async fn a_node_without_a_replica_is_asked_when_no_replica_that_is_there_has_the_block() {
        let (asked, found) = search(&[4, 9], Some(3), None).await;
        assert_eq!((asked, found.unwrap()), (vec![2, 3], true));
        let (asked, found) = search(&[4, 9], Some(8), Some(2)).await;
        assert_eq!((asked, found.unwrap()), (vec![2, 3, 7, 8], true));
        let (asked, found) = search(&[4, 9], Some(4), None).await;
        assert_eq!((asked, found.unwrap()), (vec![2, 3, 7, 8, 4], true), "a replica that is silent comes last");
    }

    #[tokio::test]
    async fn a_block_is_nowhere_only_if_all_nodes_say_that_they_do_not_have_it() {
        let (asked, found) = search(&[4], None, None).await;
        assert_eq!((asked, found.unwrap()), (vec![2, 3, 7, 8, 9, 4], false));
        for (silent, fails) in [(vec![4], Some(2)), (vec![4], Some(7)), (vec![4], Some(4)), (vec![4, 9], None)] {
            let (_, failed) = search(&silent, None, fails).await;
            assert_eq!(failed.unwrap_err().kind(), ErrorKind::Unavailable, "{fails:?} fails, {silent:?} are silent");
        }
        let said = search(&[9], None, None).await.1.unwrap_err().to_string();
        assert!(said.contains("node 9, which is away"), "{said}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_without_a_replica_that_does_not_answer_in_time_may_have_the_block() {
        let ask = |node: NodeId| async move {
            if node == NodeId(8) {
                pending::<()>().await;
            }
            Ok(None)
        };
        let failed = sources(&[]).search(&Clock::real(), ask).await.unwrap_err();
        assert_eq!(failed.kind(), ErrorKind::Unavailable, "{failed}");
    }

    #[test]
    fn a_block_that_is_used_and_that_nobody_gives_is_lost_only_if_all_have_answered() {
        let said = |failure| not_given(BlockId::default(), PgId(1), failure);
        let failed = |kind| NodeError::from(Failure::new(kind, "test", "it failed"));
        let lost = said(None);
        assert_eq!((lost.kind, lost.code.as_str()), (ErrorKind::Corrupt, code::LOST_BLOCK));
        assert!(said(Some(failed(ErrorKind::Internal))).is_transient());
        assert_eq!(said(Some(failed(ErrorKind::Corrupt))).kind, ErrorKind::Corrupt);

        let mut kept = None;
        for kind in [ErrorKind::Corrupt, ErrorKind::Unavailable, ErrorKind::Corrupt] {
            keep(&mut kept, failed(kind));
        }
        assert!(said(kept).is_transient(), "one of them may have a good copy");
    }

    #[test]
    fn a_question_goes_no_further_than_it_is_meant_to() {
        let asked = |reach| {
            let Sources { replicas, others, silent, .. } = sources(&[4, 9]).within(reach);
            [replicas, others, silent].concat().into_iter().map(NodeId::get).collect::<Vec<_>>()
        };
        assert_eq!(asked(Reach::Replicas), [2, 3]);
        assert_eq!(asked(Reach::NodesThere), [2, 3, 7, 8]);
        assert_eq!(asked(Reach::AllNodes), [2, 3, 7, 8, 4]);
    }
}
