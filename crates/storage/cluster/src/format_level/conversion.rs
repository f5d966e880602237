//! Converts a stopped cluster of release 0.4.0 to [`FLOOR`], before Raft runs (docs/protocols/base.md#conversion).
//!
//! Each node tells the others where its log ends. Once all have answered, no log can grow, so the newest one has every entry that
//! was acknowledged. Its node converts, and the others fetch the result. No two nodes therefore apply the entries of the previous
//! release to states that must stay equal.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use consensus::{ConsensusError, Conversion, Position, StateSource};
use futures::future::join_all;
use namespace::{StoreError, View};
use runtime::{Clock, blocking};
use types::{Action, Condition, Node, NodeId, Operation, Principal, RecordUpdate};
use wire::peer::{AnnounceRequest, AnnounceResponse, LogPosition};

use super::{FLOOR, Levels, NAME};
use crate::ClusterError;
use crate::net::{Peers, Traffic};

/// The only level that can be converted. Release 0.4.0 starts new clusters at it.
const PREVIOUS_LEVEL: u32 = FLOOR - 1;
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the writes that give one crate's records their present shape. The view has the records of release 0.4.0.
pub type ConvertRecords = fn(&View) -> Result<RecordUpdate, Box<dyn std::error::Error + Send + Sync>>;

/// Why a node's metadata has not been converted. Its files are then as the previous release has left them.
#[derive(Debug, thiserror::Error)]
pub enum ConversionError {
    /// The state is below level 3.
    #[error(
        "this node's metadata is at format level {level}, but this release converts only level {PREVIOUS_LEVEL}. Nothing \
         has changed. Finish the upgrade to release 0.4.0 first: {}run 0.4.0 on every node, raise the level with `holdfast \
         cluster upgrade --to {PREVIOUS_LEVEL}`, and stop the nodes in an orderly way. Or recover a new cluster from the \
         backup, with `holdfast cluster recover`; see docs/upgrades.md",
        if *level < 2 { "run 0.3.0 on every node and raise the level to 2; then " } else { "" }
    )]
    TooOld {
        /// The level of the state.
        level: u32,
    },
    /// Only the previous release can complete or repair something.
    #[error(
        "cannot convert the metadata of release 0.4.0: {reason}. Nothing has changed. Run 0.4.0 on every node until \
         that is resolved and `holdfast status` reports no problem, stop the nodes in an orderly way, and upgrade again. Or recover a new \
         cluster from the backup, with `holdfast cluster recover`; see docs/upgrades.md"
    )]
    Unfinished {
        /// What is unfinished or damaged.
        reason: String,
    },
    /// The previous release has run on a majority again, after one node had been converted.
    #[error(
        "node {node} has been converted, but this node has run release 0.4.0 since, so each may have changes that the \
         other lacks. Nothing has changed here. To keep this node's, run 0.4.0 on the nodes that it accepts, remove the \
         others with `holdfast node remove`, upgrade again, and then join those as new nodes; see docs/upgrades.md"
    )]
    Overtaken {
        /// The name of the converted node.
        node: String,
    },
    /// A local file cannot be read or written.
    #[error(transparent)]
    Cluster(ClusterError),
}

impl From<ConsensusError> for ConversionError {
    fn from(error: ConsensusError) -> Self {
        match error {
            ConsensusError::NotConvertible { reason } => Self::Unfinished { reason },
            other => Self::Cluster(other.into()),
        }
    }
}

impl From<StoreError> for ConversionError {
    fn from(error: StoreError) -> Self {
        Self::Cluster(error.into())
    }
}

fn recorded_level(view: &View) -> Result<Option<u32>, StoreError> {
    Ok(view.cached_record::<Levels>(NAME)?.map(|stored| stored.value.level))
}

/// Returns whether the conversion has committed on this node, so that only [`Conversion::finish`] remains.
pub fn is_converted(view: &View) -> Result<bool, StoreError> {
    Ok(recorded_level(view)? >= Some(FLOOR))
}

/// Returns the last entry of the previous release in a converted state, for the answer to a probe.
pub fn converted_log_end(view: &View) -> Result<Option<LogPosition>, StoreError> {
    let end = view.cached_record::<Levels>(NAME)?.and_then(|stored| stored.value.converted_log_end);
    Ok(end.map(position_message))
}

/// Returns a position in the form that answers to probes have.
pub const fn position_message(Position { term, leader, index }: Position) -> LogPosition {
    LogPosition { term, leader, index }
}

/// Applies the log to the scratch copy of the state, and returns where the log ends. Performs blocking I/O.
///
/// # Errors
/// The state, or an entry that it lacks, is from below level 3, whose rules this release does not have.
pub fn replay(conversion: &Conversion) -> Result<Position, ConversionError> {
    // The few entries that found a cluster precede the record, and mean the same at every level.
    conversion.replay(|view| match recorded_level(view)? {
        Some(level) if level < PREVIOUS_LEVEL => Err(ConversionError::TooOld { level }),
        _ => Ok(()),
    })?;
    let has_level = recorded_level(&conversion.view()?)?.is_some();
    let reason = "this node has not received the cluster's metadata yet".to_owned();
    conversion.log_end().filter(|_| has_level).ok_or(ConversionError::Unfinished { reason })
}

/// Returns the operations that convert a state which has applied the whole log, up to `log_end`.
fn operations(view: &View, log_end: Position, records: &[ConvertRecords]) -> Result<Vec<Operation>, ConversionError> {
    let unfinished = |reason: String| ConversionError::Unfinished { reason };
    if !view.has_all_digests()? {
        return Err(unfinished("its leader has not yet logged \"finished copying the digests of blocks\"".to_owned()));
    }
    let mut operations = Vec::new();
    for convert in records {
        operations.push(convert(view).map_err(|error| unfinished(error.to_string()))?.into());
    }
    // A client of the previous release is refused when it opens a session, so it must not keep its old one. The sessions of
    // nodes and of their NFS clients continue.
    let is_of_client = |owner: &Principal| !matches!(owner, Principal::Node(_) | Principal::Anonymous);
    let sessions = view.find_sessions(|session| session.owner.as_ref().is_none_or(is_of_client))?;
    operations.extend(sessions.iter().map(|session| Operation::CloseSession { session: session.id }));
    let levels = Levels { level: FLOOR, declared: BTreeMap::new(), converted_log_end: Some(log_end) };
    let raise = RecordUpdate::default().put(NAME, &levels, Condition::Any);
    operations.push(raise.audited(Action::RaiseFormatLevel, format!("format level {FLOOR}")).into());
    Ok(operations)
}

/// What another member has answered.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Answer {
    /// It waits for the conversion, with a log that ends here.
    Waiting(Position),
    /// It runs on a converted state, for which the log of the previous release ended here.
    Converted(Position),
    /// It knows that this node has been removed from the cluster.
    Removed,
    /// It runs the previous release.
    Outdated,
    /// It has not answered, for this reason.
    Silent(String),
}

impl From<AnnounceResponse> for Answer {
    fn from(response: AnnounceResponse) -> Self {
        let position = |LogPosition { term, leader, index }| Position { term, leader, index };
        match (response.unconverted_log_end, response.converted_log_end) {
            (Some(end), _) => Self::Waiting(position(end)),
            (None, Some(end)) => Self::Converted(position(end)),
            (None, None) if response.format_level < FLOOR => Self::Outdated,
            (None, None) => Self::Silent("it is fetching its own metadata".to_owned()),
        }
    }
}

/// Another member and its answer.
#[derive(Debug)]
struct Member {
    node: Node,
    answer: Answer,
}

/// What a node does next.
#[derive(Debug, PartialEq, Eq)]
enum Step<'a> {
    Convert,
    Fetch(&'a Node),
    /// This node has entries that the state of that converted node lacks.
    Refuse(&'a Node),
    Leave,
    /// The text tells an administrator for whom the node waits.
    Wait(String),
}

/// Decides for the node `own`, whose log ends at `log_end`. Among equal logs, the lowest node ID converts.
fn next_step(own: NodeId, log_end: Position, others: &[Member]) -> Step<'_> {
    if others.iter().any(|member| member.answer == Answer::Removed) {
        return Step::Leave;
    }
    for Member { node, answer } in others {
        if let Answer::Converted(converted_end) = answer {
            // The position of that node's state would prove nothing, because its terms have advanced since.
            return if log_end <= *converted_end { Step::Fetch(node) } else { Step::Refuse(node) };
        }
    }
    let obstacles: Vec<_> = others.iter().filter_map(Member::obstacle).collect();
    if !obstacles.is_empty() {
        return Step::Wait(format!(
            "{}. Stop holdfastd there, and start it with this release; if addresses have changed, list them in \
             `[network.peers]`. Nothing has changed yet, so you can also go back to 0.4.0, for example to remove a lost node",
            obstacles.join(", and ")
        ));
    }
    let rank = |member: &Member| match member.answer {
        Answer::Waiting(end) => Some((end, Reverse(member.node.id))),
        Answer::Converted(_) | Answer::Removed | Answer::Outdated | Answer::Silent(_) => None,
    };
    let newest = others.iter().max_by_key(|member| rank(member));
    match newest.filter(|newest| rank(newest) > Some((log_end, Reverse(own)))) {
        Some(newest) => Step::Wait(format!("node {} has the newest log, and converts it", newest.node.name)),
        None => Step::Convert,
    }
}

impl Member {
    /// Says why this member prevents the conversion, if it does.
    fn obstacle(&self) -> Option<String> {
        let Node { name, address, .. } = &self.node;
        match &self.answer {
            Answer::Outdated => Some(format!("node {name} still runs release 0.4.0")),
            Answer::Silent(reason) => Some(format!("node {name} does not respond at {address} ({reason})")),
            Answer::Waiting(_) | Answer::Converted(_) | Answer::Removed => None,
        }
    }
}

/// The result of [`Converter::step`].
#[derive(Debug, PartialEq, Eq)]
pub enum Progress {
    /// The node's state is converted.
    Done,
    /// The node is no longer a member, so its state is of no use.
    Removed,
    /// The text tells an administrator for whom the node waits, and what to do.
    Waiting(String),
}

/// One node's part in the conversion.
pub struct Converter {
    /// The node's files, after [`replay`].
    pub conversion: Arc<Conversion>,
    /// Where its log ends.
    pub log_end: Position,
    /// Its ID.
    pub node: NodeId,
    /// The `host:port` that it advertises, which may have changed with the upgrade.
    pub address: String,
    /// The members that its log names.
    pub peers: Peers,
    /// The time source.
    pub clock: Clock,
    /// The conversions of the crates above this one.
    pub records: &'static [ConvertRecords],
}

impl Converter {
    /// Asks every other member once, and converts or fetches the state if that is due.
    ///
    /// # Errors
    /// The node cannot be converted, however long it waits.
    #[runtime::boxed]
    pub async fn step(&self) -> Result<Progress, ConversionError> {
        let nodes = self.peers.others().into_iter().filter(|node| !self.peers.registry.is_fenced(node.id));
        let others = join_all(nodes.map(|node| self.ask(node))).await;
        match next_step(self.node, self.log_end, &others) {
            Step::Wait(reason) => Ok(Progress::Waiting(reason)),
            Step::Fetch(node) => Ok(self.fetch(node).await),
            Step::Refuse(node) => Err(ConversionError::Overtaken { node: node.name.clone() }),
            Step::Leave => Ok(Progress::Removed),
            Step::Convert => {
                let conversion = Arc::clone(&self.conversion);
                let Self { records, log_end, .. } = *self;
                let convert = move || -> Result<(), ConversionError> {
                    let operations = operations(&conversion.view()?, log_end, records)?;
                    Ok(conversion.convert(operations)?)
                };
                blocking(convert).await.map(|()| Progress::Done)
            }
        }
    }

    async fn ask(&self, node: Node) -> Member {
        let request = AnnounceRequest { address: self.address.clone(), stamp: None, probe: true };
        let answer = match self.peers.channel(&node, Traffic::Urgent) {
            Ok(channel) => match self.clock.timeout(PROBE_TIMEOUT, channel.liveness().announce(request)).await {
                Ok(Ok(response)) => response.into_inner().into(),
                Ok(Err(status)) if auth::is_removal(&status) => Answer::Removed,
                Ok(Err(status)) => Answer::Silent(wire::Failure::from(status).message.to_string()),
                Err(_) => Answer::Silent("timed out".to_owned()),
            },
            Err(error) => Answer::Silent(error.to_string()),
        };
        Member { node, answer }
    }

    async fn fetch(&self, from: &Node) -> Progress {
        let Node { id, name, address, .. } = from;
        let source = StateSource { from: self.node, node: *id, address, transport: &self.peers, clock: &self.clock };
        let reason = match self.conversion.fetch(&source).await {
            Ok(true) => return Progress::Done,
            Ok(false) => "it has not supplied an intact copy".to_owned(),
            Err(error) => error.to_string(),
        };
        Progress::Waiting(format!("cannot fetch it from node {name}: {reason}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(term: u64, index: u64) -> Position {
        Position { term, leader: 1, index }
    }

    /// Returns members with these answers, and IDs from 1.
    fn members(answers: impl IntoIterator<Item = Answer>) -> Vec<Member> {
        (1..).zip(answers).map(|(id, answer)| Member { node: super::super::tests::member(id), answer }).collect()
    }

    #[test]
    fn exactly_the_node_with_the_newest_log_converts() {
        for (ends, expected) in [
            ([at(2, 7), at(2, 9), at(2, 8)], 2),
            ([at(2, 90), at(2, 90), at(3, 8)], 3),
            ([at(2, 5), at(2, 9), at(2, 9)], 2),
        ] {
            for (own, log_end) in (1..).zip(ends) {
                let mut others = members(ends.map(Answer::Waiting));
                others.retain(|member| member.node.id != NodeId(own));
                assert_eq!(next_step(NodeId(own), log_end, &others) == Step::Convert, own == expected, "{ends:?}");
            }
        }
    }

    #[test]
    fn majority_waits_for_a_member_that_may_still_run_and_names_it() {
        for answer in [Answer::Outdated, Answer::Silent("timed out".to_owned())] {
            let others = members([Answer::Waiting(at(1, 1)), answer]);
            let Step::Wait(reason) = next_step(NodeId(3), at(2, 9), &others) else { panic!("it must wait") };
            assert!(reason.contains("node n2") && !reason.contains("node n1"), "{reason}");
        }
    }

    #[test]
    fn converted_member_is_fetched_from_whatever_the_others_answer() {
        let others = members([Answer::Silent("timed out".to_owned()), Answer::Converted(at(2, 9))]);
        assert_eq!(next_step(NodeId(3), at(2, 9), &others), Step::Fetch(&others[1].node));
    }

    #[test]
    fn node_that_has_run_the_previous_release_again_keeps_its_changes() {
        let others = members([Answer::Converted(at(2, 9))]);
        assert_eq!(next_step(NodeId(3), at(3, 5), &others), Step::Refuse(&others[0].node));
    }

    #[test]
    fn removed_node_does_not_wait() {
        assert_eq!(next_step(NodeId(3), at(2, 9), &members([Answer::Outdated, Answer::Removed])), Step::Leave);
    }
}
