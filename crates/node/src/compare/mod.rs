//! The comparison of the nodes' states: what a disk, a machine or a program has made wrong on one node is found, whether or
//! not anybody reads it there.
//!
//! Every ten seconds the leader puts a comparison into the log. At that entry each node notes the chained hash of all that
//! was ever written, and a hash of the next rows of its state ([`namespace::View::scan`]). Before the next comparison the
//! leader asks all nodes for these two, and that one names whose state differs, and the rows that come next. Every node
//! keeps it in its state ([`LastComparison`]). So every node can tell, and whoever leads next goes on from there.
//!
//! Right is what more than half of those have that answered. A node that is away or behind says nothing, and nothing is
//! said of it: what is known of it stays. Only one that was replaced, and so has no replicas, is forgotten in time.
//!
//! **Crash**: what is known is in the state, also in one that a node is sent. What a node found of itself is in its memory
//! alone: if the leader has lost it, the next comparison looks at the same rows again.
//!
//! **A wrong suspicion**, as of a leader whose own state is damaged, ends as every other: when the scan has come through all
//! rows, and the node did not differ.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use namespace::{Compared, LastComparison, View};
use runtime::blocking;
use types::{Comparison, NodeId, Operation, Suspicion};
use wire::v1;

use crate::NodeError;
use crate::member::Member;
use crate::services::survey;
use crate::ticks::Pace;

/// Between two comparisons: long enough for every node to have looked at its rows, and short beside the hours in which a
/// scan comes through a large state. An entry costs a cluster that has nothing to do a sync on each node.
const PERIOD: Duration = Duration::from_secs(10);
/// Between two looks: for so long a state waits to be scanned, and keeps what was written over since.
const PAUSE: Duration = Duration::from_secs(1);
/// Comparisons of which a node remembers what it found: the leader asks for the newest that it knows, and after a change
/// of leaders others may know newer ones.
const SAMPLES_MAX: usize = 4;
/// A node is trusted again when the scan has come to its end so often without finding a difference: the first end comes
/// too soon, because the scan had not begun with the first row.
const PASSES: u8 = 2;
/// Handing leadership over takes one election.
const LEADERSHIP: Duration = Duration::from_secs(3);

/// Whose state was found to differ.
type Suspects = BTreeMap<NodeId, Suspicion>;

/// What this node found of itself at the last comparisons.
#[derive(Debug, Default)]
pub struct Comparisons {
    noted: Mutex<Noted>,
}

#[derive(Debug, Default)]
struct Noted {
    /// What its own state was, the newest last.
    samples: VecDeque<v1::StateSample>,
    /// Where the next scan goes on, by its own rows.
    next: Bytes,
    /// Whether the last scan came to the end of all rows, so that the next one begins with the first.
    at_end: bool,
}

impl Comparisons {
    /// What the node found of its own state, the newest last.
    pub fn samples(&self) -> Vec<v1::StateSample> {
        self.noted().samples.iter().cloned().collect()
    }

    /// Looks at a state that is to be compared. Blocks.
    fn take_up(&self, Compared { view, comparison }: Compared) {
        let (rows, next, at_end) = match view.scan(&comparison.from) {
            Ok(scan) => (Bytes::copy_from_slice(&scan.digest), scan.next.clone(), scan.next.is_empty()),
            Err(error) => {
                tracing::error!(%error, "rows of this node's state cannot be read, so it counts as one that differs");
                (Bytes::new(), Bytes::new(), false)
            }
        };
        let written = Bytes::copy_from_slice(&view.digest());
        let mut noted = self.noted();
        noted.samples.push_back(v1::StateSample { index: view.applied_index(), written, rows });
        if noted.samples.len() > SAMPLES_MAX {
            noted.samples.pop_front();
        }
        (noted.next, noted.at_end) = (next, at_end);
    }

    /// It is locked for a moment, and never in the midst of a change.
    fn noted(&self) -> MutexGuard<'_, Noted> {
        self.noted.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What a node remembers as long as it leads.
struct Leading {
    /// When the next comparison is due.
    pace: Pace,
    /// Whether it has tried to hand leadership over.
    has_tried: bool,
}

impl Leading {
    /// It begins to lead, or does not lead yet.
    const fn new() -> Self {
        Self { pace: Pace::new(PERIOD), has_tried: false }
    }

    /// Whether it hands leadership over now. It tries once each time that it leads: if no other node can, this one has to.
    fn hands_over(&mut self, is_outvoted: bool) -> bool {
        is_outvoted && !std::mem::replace(&mut self.has_tried, true)
    }
}

/// Runs until the member stops.
pub async fn run(member: Arc<Member>) {
    let shutdown = member.front.shutdown();
    let mut leading = Leading::new();
    while !shutdown.is_cancelled() {
        if let Some(Err(error)) = shutdown.unless_cancelled(Box::pin(look(&member, &mut leading))).await {
            tracing::info!(%error, "cannot compare the states of the nodes now");
        }
        shutdown.unless_cancelled(member.platform.clock.sleep(PAUSE)).await;
    }
}

async fn look(member: &Arc<Member>, leading: &mut Leading) -> Result<(), NodeError> {
    if let Some(compared) = member.consensus.take_compared() {
        let taking = Arc::clone(member);
        blocking(move || taking.comparisons.take_up(compared)).await;
    }
    let is_alone = member.consensus.status().members.len() < 2;
    if is_alone || !member.consensus.is_leader() {
        *leading = Leading::new();
        return Ok(());
    }
    let newest = member.comparisons.samples().pop();
    match newest {
        Some(newest) if !leading.pace.is_due(newest.index, member.platform.clock.now()) => Ok(()),
        _ => compare(member, leading).await,
    }
}

/// Judges the last comparison, and begins the next one.
async fn compare(member: &Arc<Member>, leading: &mut Leading) -> Result<(), NodeError> {
    let read = |view: View| Ok::<_, NodeError>((last_comparison(&view), view.placement_groups()?));
    let (last, groups) = member.read(read).await?;
    let holders = groups.iter().flat_map(|group| &group.replicas).map(|replica| replica.node).collect();
    let known = advice(&last.comparison.suspects);
    let next = next_comparison(member, last, &holders).await?;
    for news in advice(&next.suspects).iter().filter(|sentence| !known.contains(sentence)) {
        tracing::error!("{news}");
    }
    let is_outvoted = next.suspects.get(&member.node()).is_some_and(|found| found.is_outvoted);
    member.propose(Operation::Compare(next)).await?;
    if leading.hands_over(is_outvoted) {
        tracing::info!("this node's state differs from that of the others, so it hands leadership over");
        member.consensus.transfer_leadership(LEADERSHIP).await?;
    }
    Ok(())
}

/// The last comparison. A leader that cannot read it goes on as if there was none: the next one writes it anew.
fn last_comparison(view: &View) -> LastComparison {
    view.last_comparison().unwrap_or_else(|error| {
        tracing::error!(%error, "whose state differs cannot be read, and has to be found again");
        LastComparison::default()
    })
}

/// What the next comparison says.
async fn next_comparison(
    member: &Arc<Member>,
    last: LastComparison,
    holders: &BTreeSet<NodeId>,
) -> Result<Comparison, NodeError> {
    let (newest, from, at_end) = {
        let noted = member.comparisons.noted();
        (noted.samples.back().cloned(), noted.next.clone(), noted.at_end)
    };
    let LastComparison { index, comparison } = last;
    // This node has started since, or was sent its state: nothing is judged, and the same rows are looked at again.
    let Some(newest) = newest.filter(|newest| newest.index == index) else { return Ok(comparison) };
    let nodes = survey::nodes(member).await?;
    let suspects = judge(&comparison.suspects, &answers(&nodes, newest.index), holders, u8::from(at_end));
    Ok(Comparison { from, suspects })
}

/// What the nodes found of their states at one entry.
fn answers(nodes: &[v1::NodeStatus], index: u64) -> BTreeMap<NodeId, &v1::StateSample> {
    let answers = nodes.iter().filter_map(|status| {
        let sample = status.state_samples.iter().find(|sample| sample.index == index)?;
        Some((NodeId(status.node.as_ref()?.id), sample))
    });
    answers.collect()
}

/// What more than half of them found. A state whose rows cannot be read is like no other.
fn majority<'a>(answers: &BTreeMap<NodeId, &'a v1::StateSample>) -> Option<&'a v1::StateSample> {
    let votes = |sample: &v1::StateSample| answers.values().filter(|other| **other == sample).count();
    answers.values().copied().find(|sample| !sample.rows.is_empty() && votes(sample) * 2 > answers.len())
}

/// Who is known to differ after a comparison. With it a scan may have come to its end, which is one pass for those that
/// answered, and for those that have no replicas: they stay members, and may never answer again.
fn judge(
    before: &Suspects,
    answers: &BTreeMap<NodeId, &v1::StateSample>,
    holders: &BTreeSet<NodeId>,
    passes: u8,
) -> Suspects {
    let right = majority(answers);
    let mut suspects = Suspects::new();
    for (node, known) in before {
        let is_away = holders.contains(node) && !answers.contains_key(node);
        let passes = known.passes.saturating_add(if is_away { 0 } else { passes });
        // Nobody knew who was right, and now this node is.
        let is_cleared = !known.is_outvoted && right.is_some() && answers.get(node).copied() == right;
        if passes < PASSES && !is_cleared {
            suspects.insert(*node, Suspicion { passes, ..*known });
        }
    }
    for (node, _) in answers.iter().filter(|(_, sample)| Some(**sample) != right) {
        let was_outvoted = before.get(node).is_some_and(|known| known.is_outvoted);
        suspects.insert(*node, Suspicion { is_outvoted: was_outvoted || right.is_some(), passes: 0 });
    }
    suspects
}

/// What an admin should know and do, one sentence each.
pub fn advice(suspects: &Suspects) -> Vec<String> {
    let (outvoted, unclear): (Vec<_>, Vec<_>) = suspects.iter().partition(|(_, found)| found.is_outvoted);
    let of_one = |(node, _): &(&NodeId, &Suspicion)| {
        format!(
            "The state of node {node} differs from that of the others: stop it, and let another node take its place with \
             `holdfast cluster replace {node}`."
        )
    };
    let mut sentences: Vec<String> = outvoted.iter().map(of_one).collect();
    if !unclear.is_empty() {
        let nodes: Vec<String> = unclear.iter().map(|(node, _)| node.to_string()).collect();
        let nodes = nodes.join(", ");
        sentences.push(format!(
            "The states of these nodes differ, and no majority says which one is right: {nodes}. Start the nodes that are \
             away, and it will show."
        ));
    }
    sentences
}

#[cfg(test)]
mod tests;
