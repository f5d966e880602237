//! Detects nodes whose replicated state has diverged because of a disk, memory or software fault.
//!
//! Every ten seconds the leader appends a consistency check to the log. On applying it, each node samples the chained
//! hash of all writes and a hash of the next range of rows ([`namespace::View::scan`]). Before the next check the
//! leader collects the samples. That check names the divergent nodes and the next range, and is stored in the state
//! ([`LastConsistencyCheck`]), so the result survives restarts and leader changes.
//!
//! The correct sample is the one shared by a majority of the nodes that responded. A node that is offline or lagging
//! keeps its previous status, unless it has been replaced. A node is cleared once a full scan finds no difference,
//! which also corrects false accusations by a faulty leader. Samples are kept in memory only; if the leader has lost
//! its own, it repeats the range.
//!
//! Nothing is repaired automatically. The leader stops a node that is outvoted, or whose log has another history, and an
//! administrator replaces it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use control::Task;
use namespace::{LastConsistencyCheck, PendingCheck, View};
use parking_lot::Mutex;
use runtime::{Clock, blocking};
use types::{ConsistencyCheck, Divergence, NodeId, Operation};
use wire::v1;

use crate::gc::hold_for_diverged;
use crate::net::{Eviction, Peers, Survey};
use crate::time::Stopwatch;
use crate::{ClusterError, ReplicatedState, Result};

/// Long enough for all nodes to scan their range. Each check costs an idle cluster one sync per node.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Bounds how long a view waits to be scanned while pinning overwritten rows.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// After a leader change, the new leader may ask for an older sample than a node's newest.
const SAMPLES_MAX: usize = 4;
/// Scans that must end without a difference to clear a node. The first is only partial.
const PASSES: u8 = 2;
/// Enough for one election.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// The nodes whose state has diverged.
type Suspects = BTreeMap<NodeId, Divergence>;
/// The sample of each node that has responded.
type NodeSamples<'a> = BTreeMap<NodeId, &'a v1::StateSample>;

/// This node's samples from the latest consistency checks.
#[derive(Debug, Default)]
pub struct StateSamples(Mutex<Samples>);

#[derive(Debug, Default)]
struct Samples {
    /// Oldest first.
    samples: VecDeque<v1::StateSample>,
    /// The start of the next range.
    next: Bytes,
    /// Whether the last range reached the end of the state.
    at_end: bool,
}

impl StateSamples {
    /// Returns the samples, oldest first.
    pub fn samples(&self) -> Vec<v1::StateSample> {
        self.0.lock().samples.iter().cloned().collect()
    }

    /// Samples the state as of a consistency check. Blocks.
    fn record(&self, PendingCheck { view, check }: PendingCheck) {
        let (rows, next, at_end) = match view.scan(&check.from) {
            Ok(scan) => (Bytes::copy_from_slice(&scan.digest), scan.next.clone(), scan.next.is_empty()),
            Err(error) => {
                tracing::error!(%error, "failed to read state rows; this node will be reported as divergent");
                (Bytes::new(), Bytes::new(), false)
            }
        };
        let written = Bytes::copy_from_slice(&view.digest());
        let mut inner = self.0.lock();
        inner.samples.push_back(v1::StateSample { index: view.applied_index(), written, rows });
        if inner.samples.len() > SAMPLES_MAX {
            inner.samples.pop_front();
        }
        (inner.next, inner.at_end) = (next, at_end);
    }
}

/// State that is reset when the node stops being the leader.
#[derive(Default)]
struct LeaderState {
    stopwatch: Stopwatch<u64>,
    tried_transfer: bool,
}

impl LeaderState {
    /// Returns whether to transfer leadership now. Tries only once per term of office, since no other node may be able
    /// to lead.
    fn should_transfer(&mut self, is_outvoted: bool) -> bool {
        is_outvoted && !std::mem::replace(&mut self.tried_transfer, true)
    }
}

/// The evaluation of a check.
struct Verdict {
    next: ConsistencyCheck,
    /// See [`wrong_nodes`].
    wrong: Vec<NodeId>,
}

/// The task that samples the local state and, on the leader, runs the checks.
pub struct ConsistencyChecker {
    state: ReplicatedState,
    peers: Peers,
    survey: Survey,
    samples: Arc<StateSamples>,
    leader: LeaderState,
}

impl Task for ConsistencyChecker {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        let consensus = &self.state.consensus;
        for node in consensus.take_diverged().await {
            hold_for_diverged(&self.state, node).await?;
            consensus.expel(node).await;
        }
        if let Some(compared) = consensus.take_pending_check() {
            let samples = Arc::clone(&self.samples);
            blocking(move || samples.record(compared)).await;
        }
        let mut is_due = |index| self.leader.stopwatch.elapsed(index, CHECK_INTERVAL, clock.now()).is_some();
        if consensus.status().members.len() < 2 || !consensus.is_leader() {
            self.leader = LeaderState::default();
        } else if self.samples.samples().pop().is_none_or(|newest| is_due(newest.index)) {
            self.check().await?;
        }
        Ok(POLL_INTERVAL)
    }
}

impl ConsistencyChecker {
    /// Creates the task, which publishes its samples in `samples`.
    pub fn new(state: ReplicatedState, peers: Peers, survey: Survey, samples: Arc<StateSamples>) -> Self {
        Self { state, peers, survey, samples, leader: LeaderState::default() }
    }

    /// Evaluates the previous check and proposes the next.
    async fn check(&mut self) -> Result<()> {
        let read = |view: View| Ok::<_, ClusterError>((last_check(&view), view.placement_groups()?));
        let (last, groups) = self.state.read(read).await?;
        let replica_nodes = groups.iter().flat_map(|group| &group.replicas).map(|replica| replica.node).collect();
        let known = last.check.suspects.clone();
        let Verdict { next, wrong } = self.next_check(last, &replica_nodes).await?;
        for (node, found) in &next.suspects {
            if known.get(node).is_none_or(|known| known.is_outvoted != found.is_outvoted) {
                tracing::error!(%node, found.is_outvoted, "the state of a node has diverged; see `holdfast status`");
            }
        }
        let is_outvoted = next.suspects.get(&self.state.node).is_some_and(|found| found.is_outvoted);
        self.state.propose(Operation::CheckConsistency(next)).await?;
        for node in wrong.iter().filter(|node| **node != self.state.node) {
            self.state.consensus.expel(*node).await;
        }
        if wrong.contains(&self.state.node) {
            self.peers.processes.evict(Eviction::Diverged);
        } else if self.leader.should_transfer(is_outvoted) {
            tracing::info!("local state has diverged from the majority; transferring leadership");
            self.state.consensus.transfer_leadership(TRANSFER_TIMEOUT).await?;
        }
        Ok(())
    }

    async fn next_check(&self, last: LastConsistencyCheck, replica_nodes: &BTreeSet<NodeId>) -> Result<Verdict> {
        let (newest, from, at_end) = {
            let inner = self.samples.0.lock();
            (inner.samples.back().cloned(), inner.next.clone(), inner.at_end)
        };
        // After a restart or a Raft snapshot install there is no local sample, so the range is repeated.
        let Some(newest) = newest.filter(|newest| newest.index == last.index) else {
            return Ok(Verdict { next: last.check, wrong: Vec::new() });
        };
        let nodes = self.survey.nodes().await?;
        let samples = samples_at(&nodes, newest.index);
        let suspects = evaluate(&last.check.suspects, &samples, replica_nodes, u8::from(at_end));
        Ok(Verdict { next: ConsistencyCheck { from, suspects }, wrong: wrong_nodes(&samples) })
    }
}

/// Treats an unreadable record as absent; the next check overwrites it.
fn last_check(view: &View) -> LastConsistencyCheck {
    view.last_consistency_check().unwrap_or_else(|error| {
        tracing::error!(%error, "failed to read the last consistency check; starting over");
        LastConsistencyCheck::default()
    })
}

/// Returns each node's sample for the log entry at `index`.
fn samples_at(nodes: &[v1::NodeStatus], index: u64) -> NodeSamples<'_> {
    let samples = nodes.iter().filter_map(|status| {
        let sample = status.state_samples.iter().find(|sample| sample.index == index)?;
        Some((NodeId(status.node.as_ref()?.id), sample))
    });
    samples.collect()
}

/// Returns the sample shared by a majority. Samples of unreadable states never match.
fn majority<'a>(samples: &NodeSamples<'a>) -> Option<&'a v1::StateSample> {
    let votes = |sample: &v1::StateSample| samples.values().filter(|other| **other == sample).count();
    samples.values().copied().find(|sample| !sample.rows.is_empty() && votes(sample) * 2 > samples.len())
}

/// Returns the nodes that have read something else than the majority. One that could not read its state repairs itself.
fn wrong_nodes(samples: &NodeSamples<'_>) -> Vec<NodeId> {
    let Some(correct) = majority(samples) else { return Vec::new() };
    let wrong = samples.iter().filter(|(_, sample)| !sample.rows.is_empty() && **sample != correct);
    wrong.map(|(node, _)| *node).collect()
}

/// Returns the divergent nodes after a check. `passes` is 1 if the scan has just ended; it counts for nodes that
/// responded and for replaced nodes, which may never respond again.
fn evaluate(before: &Suspects, samples: &NodeSamples<'_>, replica_nodes: &BTreeSet<NodeId>, passes: u8) -> Suspects {
    let correct = majority(samples);
    let mut suspects = Suspects::new();
    for (node, known) in before {
        let is_offline = replica_nodes.contains(node) && !samples.contains_key(node);
        let passes = known.passes.saturating_add(if is_offline { 0 } else { passes });
        // There was no majority before, and this node is part of it now.
        let is_cleared = !known.is_outvoted && correct.is_some() && samples.get(node).copied() == correct;
        if passes < PASSES && !is_cleared {
            suspects.insert(*node, Divergence { passes, ..*known });
        }
    }
    for (node, _) in samples.iter().filter(|(_, sample)| Some(**sample) != correct) {
        let was_outvoted = before.get(node).is_some_and(|known| known.is_outvoted);
        suspects.insert(*node, Divergence { is_outvoted: was_outvoted || correct.is_some(), passes: 0 });
    }
    suspects
}

#[cfg(test)]
mod tests;
