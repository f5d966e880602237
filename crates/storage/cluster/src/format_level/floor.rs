//! Recognizes a cluster whose upgrade from release 0.2.0 is unfinished. Only release 0.3.0 can finish it, so this release
//! refuses to run such a cluster.

use namespace::{StoreError, View};
use serde::{Deserialize, Serialize};
use types::{ErrorKind, NodeId, Record, User, UserRole};
use wire::{ErrorCode, Failure};

use super::{Levels, NAME};

/// The oldest format level at which this release runs a cluster. The state machine still applies entries of lower levels,
/// because a node that joins replays the log from its start.
pub const FLOOR: u32 = 2;

/// The step of the upgrade from release 0.2.0 that a cluster lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unfinished {
    /// The format level has not been raised to [`FLOOR`].
    #[error(
        "the cluster is at format level 1, which this release no longer supports: run release 0.3.0 on every node, \
         raise the level with `holdfast cluster upgrade --to 2`, and then upgrade to this release"
    )]
    Level,
    /// The leader has not converted these records yet, which it does within seconds of the raise.
    #[error(
        "the cluster still has {0} of release 0.2.0, which this release cannot convert: run release 0.3.0 on this \
         node and on the leader for a minute, and then upgrade to this release"
    )]
    Records(&'static str),
}

impl From<Unfinished> for Failure {
    fn from(unfinished: Unfinished) -> Self {
        Self::new(ErrorKind::Conflict, ErrorCode::FormatLevelNotRaised, unfinished.to_string())
    }
}

/// A console password of format level 1, without its hash. The record has the user's name.
#[derive(Serialize, Deserialize)]
struct FormerPassword {
    generation: u64,
    role: UserRole,
}

impl Record for FormerPassword {
    const KIND: &'static str = "console password";
}

/// A restore job of release 0.2.0, without its fields.
#[derive(Serialize, Deserialize)]
struct FormerRestore;

impl Record for FormerRestore {
    const KIND: &'static str = "restore job";
}

/// Judges the state to which `node` has applied its log. Performs blocking I/O.
///
/// Returns `None` for a state that lacks the level or the node. It is empty, or a new node has replayed only the start of
/// the log, so it says nothing about the cluster today.
pub fn unfinished_upgrade(view: &View, node: NodeId) -> Result<Option<Unfinished>, StoreError> {
    let Some(levels) = view.record::<Levels>(NAME)?.filter(|_| node <= view.last_node_id()) else { return Ok(None) };
    if levels.value.level < FLOOR {
        return Ok(Some(Unfinished::Level));
    }
    for password in view.records::<FormerPassword>()? {
        // Release 0.3.0 never converts or deletes the password of an earlier user of the same name.
        let is_owner = |user: &User| user.generation == password.value.generation && user.role == password.value.role;
        if view.record::<User>(&password.name)?.is_some_and(|user| is_owner(&user.value)) {
            return Ok(Some(Unfinished::Records("console passwords")));
        }
    }
    let restore = view.raw_records(FormerRestore::KIND, "").next().transpose()?;
    Ok(restore.map(|_| Unfinished::Records("restore jobs")))
}

#[cfg(test)]
mod tests {
    use control::LocalCluster;
    use types::{Condition, NewNode, Operation, RecordUpdate, Registration, VolumeId};

    use super::*;
    use crate::format_level::{Feature, initial, nodes_without};

    const FIRST: NodeId = NodeId(1);

    fn cluster_of_one() -> LocalCluster {
        let cluster = LocalCluster::default();
        let volumes = vec![VolumeId(runtime::Seed::from_os().uuid())];
        let node = NewNode { name: "n1".into(), address: "n1:1".into(), volumes, key_fingerprint: "1".into() };
        cluster.apply(None, Operation::Register(Registration::AddNode(node))).unwrap();
        cluster
    }

    fn after(cluster: &LocalCluster, update: RecordUpdate) -> Option<Unfinished> {
        cluster.apply(None, update.into()).unwrap();
        unfinished_upgrade(&cluster.view(), FIRST).unwrap()
    }

    #[test]
    fn level_is_judged_only_in_a_state_that_has_it_and_the_node() {
        let cluster = cluster_of_one();
        assert_eq!(unfinished_upgrade(&cluster.view(), FIRST).unwrap(), None);
        assert_eq!(after(&cluster, initial(FIRST, 1)), Some(Unfinished::Level));
        assert_eq!(unfinished_upgrade(&cluster.view(), NodeId(2)).unwrap(), None, "it has joined later in the log");
        assert_eq!(after(&cluster, initial(FIRST, FLOOR)), None);
    }

    #[test]
    fn node_lacks_a_feature_until_it_declares_its_level() {
        let cluster = cluster_of_one();
        for (declared, expected) in [(FLOOR, vec!["n1"]), (Feature::AccessLists.level(), Vec::new())] {
            let levels = Levels { level: FLOOR, declared: [(FIRST, declared)].into() };
            after(&cluster, RecordUpdate::default().put(NAME, &levels, Condition::Any));
            assert_eq!(nodes_without(&cluster.view(), Feature::AccessLists).unwrap(), expected);
        }
    }

    #[test]
    fn only_records_that_the_previous_release_converts_count() {
        let cluster = cluster_of_one();
        let user = User {
            name: "ann".to_owned(),
            role: UserRole::Viewer,
            generation: 2,
            exports: Vec::new(),
            run_as: None,
            lifetime_seconds: 1,
            expires: cluster.view().state_time(),
            revoked: false,
            inherited: Vec::new(),
            keys: Vec::new(),
            ends: None,
            certified_by: Vec::new(),
            login: None,
        };
        assert_eq!(after(&cluster, initial(FIRST, FLOOR).put("ann", &user, Condition::Any)), None);

        let password = |generation| {
            RecordUpdate::default().put("ann", &FormerPassword { generation, role: user.role }, Condition::Any)
        };
        assert_eq!(after(&cluster, password(2)), Some(Unfinished::Records("console passwords")));
        assert_eq!(after(&cluster, password(1)), None, "it belongs to an earlier user");

        let restore = RecordUpdate::default().put("1", &FormerRestore, Condition::Any);
        assert_eq!(after(&cluster, restore), Some(Unfinished::Records("restore jobs")));
    }
}
