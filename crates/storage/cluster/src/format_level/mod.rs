//! The cluster's format level, and raising it (docs/protocols/base.md#format-growth).
//!
//! One record holds the level, and the level that each node has declared when it last joined or started. A declaration and
//! a raise are conditional updates of that record, so one of them comes first: either the raise is refused, or the node is.

pub mod conversion;

use std::collections::BTreeMap;
use std::time::Duration;

use control::{By, State, StateError};
use namespace::{StoreError, View};
use serde::{Deserialize, Serialize};
use types::problem::Remedy;
use types::{Action, Condition, Errno, ErrorKind, Node, NodeId, Principal, Record, RecordUpdate, Stored, text};
use wire::{AlertCode, ErrorCode, Failure, v1};

use crate::net::{Survey, node_id};
use crate::{ClusterError, ReplicatedState};

/// The lowest level at which this release runs a cluster. The [`conversion`] raises a cluster of release 0.4.0 to it.
pub const FLOOR: u32 = 4;

const NAME: &str = "cluster";
/// How often a node compares its level with that in its copy of the state.
const INTERVAL: Duration = Duration::from_secs(1);

/// Every release must be able to decode this record, because it tells older ones to stop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Levels {
    /// The level whose formats the nodes may write.
    level: u32,
    /// The newest level that each node supports.
    #[serde(default)]
    declared: BTreeMap<NodeId, u32>,
    /// If the cluster has been converted, the last entry of the previous release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    converted_log_end: Option<consensus::Position>,
}

impl Record for Levels {
    const KIND: &'static str = "format level";
}

impl Default for Levels {
    fn default() -> Self {
        Self { level: FLOOR, declared: BTreeMap::new(), converted_log_end: None }
    }
}

/// Returns the cluster's format level. It only grows, so a stale view errs on the safe side.
pub fn current(view: &View) -> Result<u32, StoreError> {
    Ok(view.cached_record::<Levels>(NAME)?.map(|stored| stored.value).unwrap_or_default().level)
}

/// Checks that a release whose newest level is `supported` may be a member of a cluster at `level`.
///
/// # Errors
/// `Conflict` if the release is too old.
pub fn admit(level: u32, supported: u32) -> Result<(), Failure> {
    if supported >= level {
        return Ok(());
    }
    let message = format!(
        "the cluster is at format level {level}, but this node's release supports only level {supported}: upgrade \
         Holdfast on this node"
    );
    Err(Failure::new(ErrorKind::Conflict, ErrorCode::ReleaseTooOld, message))
}

/// Checks that a node whose release supports levels up to `supported` may start on a state.
///
/// # Errors
/// `Conflict` if the release is too old, or if the state has been put back to a copy from before the conversion.
pub fn check_state(view: &View, supported: u32) -> Result<(), ClusterError> {
    let level = current(view)?;
    if level >= FLOOR {
        return Ok(admit(level, supported)?);
    }
    let message = format!(
        "the Raft directory is at format level {level}, but the identity file beside it has been converted: put back the \
         whole data directory as it was at one time, or join this machine as a new node"
    );
    Err(Failure::new(ErrorKind::Conflict, ErrorCode::FormatLevelNotRaised, message).into())
}

/// Checks that a client may open a session. `supported` is the newest level of its release, or 0 for another user of the API.
///
/// # Errors
/// `Denied` if the client is of release 0.4.0. A running mount of that release then moves its uncommitted changes to its rescue
/// directory, whereas it would retry for ever after an error that it reports as `EIO`.
pub fn admit_client(supported: u32) -> Result<(), Failure> {
    if supported == 0 || supported >= FLOOR {
        return Ok(());
    }
    let message = "this client is of release 0.4.0, which cannot use a converted cluster: upgrade Holdfast on this machine, \
                   and mount again";
    Err(Failure { errno: Some(Errno::EACCES), ..Failure::new(ErrorKind::Denied, ErrorCode::ReleaseTooOld, message) })
}

/// Returns whether a node that reports this status can take part in the cluster. One that runs release 0.4.0 cannot.
pub(crate) const fn takes_part(status: &v1::NodeStatus) -> bool {
    status.format_level >= FLOOR
}

/// Returns the error for a node that tries to join a cluster below [`FLOOR`].
pub fn cluster_too_old() -> Failure {
    let message = "the cluster runs release 0.4.0 or an earlier one, which this release cannot join: upgrade the cluster \
                   first, or install its release on this machine";
    Failure::new(ErrorKind::Conflict, ErrorCode::FormatLevelNotRaised, message).remedy(Remedy::upgrade_nodes())
}

/// Returns the update that starts a new cluster at the newest level that its first node supports.
pub fn initial(node: NodeId, level: u32) -> RecordUpdate {
    let levels = Levels { level, declared: BTreeMap::from([(node, level)]), ..Levels::default() };
    RecordUpdate::default().put(NAME, &levels, Condition::Any)
}

/// Records the newest level that a node supports, and returns the cluster's level for [`admit`].
pub async fn declare(state: &dyn State, node: NodeId, supported: u32) -> Result<u32, StateError> {
    let change = |levels: &mut Levels| {
        levels.declared.insert(node, supported);
        levels.level
    };
    state.update(NAME, By::NODE, change).await
}

/// Declares this node's level, and returns only with the reason for which the node must stop.
///
/// The checks at startup are not enough: the node may have been downgraded before it had applied a raise, or may have
/// had no state to judge.
pub async fn enforce(state: ReplicatedState, supported: u32) -> Failure {
    let mut is_declared = false;
    loop {
        if let Ok(level) = state.read_local(|view| current(&view)).await
            && let Err(refusal) = admit(level, supported)
        {
            return refusal;
        }
        if !is_declared && state.consensus.status().leader.is_some() {
            is_declared = declare(&state, state.node, supported).await.is_ok();
        }
        state.clock.sleep(INTERVAL).await;
    }
}

/// Raises the cluster to `level`, and returns its former level. Does nothing if the two are equal.
///
/// # Errors
/// `Conflict` if the cluster's level is higher, or if a member is offline or does not support `level`.
pub async fn raise(state: &dyn State, survey: &Survey, principal: Principal, level: u32) -> Result<u32, Failure> {
    let statuses = survey.nodes().await?;
    let by = By::user(principal, Action::RaiseFormatLevel, format!("format level {level}"));
    let read = |view: &View| Ok::<_, StoreError>((view.record::<Levels>(NAME)?, view.nodes()?));
    let plan = |(stored, members): (Option<Stored<Levels>>, Vec<Node>)| -> Result<(RecordUpdate, u32), Failure> {
        let condition = Condition::as_read(stored.as_ref());
        let levels = stored.map(|stored| stored.value).unwrap_or_default();
        let former = levels.level;
        if former == level {
            return Ok((RecordUpdate::default(), former));
        }
        levels.check_raise(level, &members, &statuses)?;
        Ok((RecordUpdate::default().put(NAME, &Levels { level, ..levels }, condition), former))
    };
    state.transact(by, read, plan).await
}

impl Levels {
    fn check_raise(&self, level: u32, members: &[Node], statuses: &[v1::NodeStatus]) -> Result<(), Failure> {
        let refuse = |message: String| Err(Failure::new(ErrorKind::Conflict, ErrorCode::FormatLevelNotRaised, message));
        if level < self.level {
            return refuse(format!("the cluster is at format level {}, which cannot be lowered", self.level));
        }
        let obstacles: Vec<_> = members.iter().filter_map(|node| self.obstacle(level, node, statuses)).collect();
        if obstacles.is_empty() {
            return Ok(());
        }
        let obstacles = obstacles.join(", ");
        refuse(format!(
            "cannot raise the format level to {level}: {obstacles}; upgrade and start every node, or remove it"
        ))
    }

    /// Says why a member prevents a raise to `level`, if it does.
    fn obstacle(&self, level: u32, node: &Node, statuses: &[v1::NodeStatus]) -> Option<String> {
        let name = &node.name;
        let Some(status) = statuses.iter().find(|status| status.reachable && node_id(status) == node.id) else {
            return Some(format!("node {name} is offline"));
        };
        if status.format_level < level {
            return Some(format!("node {name} supports only level {}", status.format_level));
        }
        let is_declared = self.declared.get(&node.id).is_some_and(|declared| *declared >= level);
        (!is_declared).then(|| format!("node {name} is still starting"))
    }
}

/// Returns an alert if all nodes are online and support a higher level than the cluster's.
pub(crate) fn alert(status: &v1::ClusterStatus) -> Option<v1::Alert> {
    let level = status.format_level;
    let possible = status.supported_format_level().filter(|supported| *supported > level)?;
    let summary = text!(
        "The upgrade is not finished: the cluster is at format level {}, and all nodes support level {}.",
        level,
        possible
    );
    Some(AlertCode::UpgradeUnfinished.alert("", summary).with_remedies([Remedy::raise_format_level(possible)]))
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn member(id: u64) -> Node {
        Node {
            id: NodeId(id),
            name: format!("n{id}"),
            address: String::new(),
            volumes: Vec::new(),
            incarnation: types::Incarnation::default(),
            key_fingerprint: String::new(),
        }
    }

    fn upgraded(id: u64) -> v1::NodeStatus {
        v1::NodeStatus { node: Some(member(id).into()), reachable: true, format_level: 2, ..Default::default() }
    }

    #[test]
    fn only_a_client_that_declares_an_earlier_level_is_refused() {
        assert!(admit_client(0).is_ok() && admit_client(FLOOR).is_ok() && admit_client(FLOOR + 1).is_ok());
        let refusal = admit_client(FLOOR - 1).unwrap_err();
        assert_eq!(refusal.code, ErrorCode::ReleaseTooOld);
        assert_eq!(refusal.errno, Some(Errno::EACCES), "a running mount would not rescue its changes");
    }

    #[test]
    fn node_that_is_downgraded_or_joins_after_the_survey_prevents_a_raise() {
        let survey = [upgraded(1), upgraded(2)];
        let mut levels =
            Levels { level: 1, declared: BTreeMap::from([(NodeId(1), 2), (NodeId(2), 2)]), ..Levels::default() };
        assert!(levels.check_raise(2, &[member(1), member(2)], &survey).is_ok());

        let joined = levels.check_raise(2, &[member(1), member(2), member(3)], &survey).unwrap_err();
        assert!(joined.to_string().contains("node n3"), "{joined}");

        levels.declared.insert(NodeId(2), 1);
        let downgraded = levels.check_raise(2, &[member(1), member(2)], &survey).unwrap_err();
        assert!(downgraded.to_string().contains("node n2"), "{downgraded}");
    }

    #[test]
    fn raise_is_offered_and_accepted_only_while_every_node_is_online() {
        let levels =
            Levels { level: 1, declared: BTreeMap::from([(NodeId(1), 2), (NodeId(2), 2)]), ..Levels::default() };
        let offline = v1::NodeStatus { reachable: false, format_level: 0, ..upgraded(2) };
        let refusal = levels.check_raise(2, &[member(1), member(2)], &[upgraded(1), offline.clone()]).unwrap_err();
        assert!(refusal.to_string().contains("node n2 is offline"), "{refusal}");

        let is_offered = |format_level, second| {
            alert(&v1::ClusterStatus { format_level, nodes: vec![upgraded(1), second], ..Default::default() }).is_some()
        };
        assert!(is_offered(1, upgraded(2)) && !is_offered(1, offline) && !is_offered(2, upgraded(2)));
    }
}
