//! The audit log: who administered what, and what came of it.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{NodeId, OperationError, Revision, Timestamp};

/// On whose behalf a request comes, as the node that took it has made sure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Author {
    /// Who it is.
    pub principal: Principal,
    /// The node that took the request.
    pub through: NodeId,
    /// The name that the request has in the logs of the nodes, if it has one. Tried again it has the same.
    pub request: Option<String>,
}

/// Who asks for something.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Principal {
    /// An admin with a certificate, by the name in it.
    Admin(String),
    /// A user of the node itself, by number, for whom the system opened the admin's socket.
    User(u32),
    /// Whoever has a join token, by the token's fingerprint.
    Token(String),
    /// A node, of its own accord.
    Node(NodeId),
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Admin(name) => write!(f, "admin {name:?}"),
            Self::User(uid) => write!(f, "user {uid}"),
            Self::Token(fingerprint) => write!(f, "token {fingerprint}"),
            Self::Node(node) => write!(f, "node {node}"),
        }
    }
}

macro_rules! actions {
    ($($(#[$doc:meta])* $action:ident = $name:literal,)+) => {
        /// What administers the cluster. Each has a name that never changes, for those who search the log.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Action {
            $($(#[$doc])* $action,)+
        }

        impl Action {
            /// Its name.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$action => $name,)+
                }
            }
        }
    };
}

// New ones come last: rows have their numbers.
actions! {
    /// A node was registered, by its address; with that its key counts.
    AddNode = "node.add",
    /// A node came to another address.
    MoveNode = "node.move",
    /// A node was given a vote.
    PromoteNode = "node.promote",
    /// Placement groups were made over the first nodes.
    FormPool = "pool.form",
    /// Join tokens were made, by their fingerprints.
    MakeTokens = "token.make",
    /// An admin was given a certificate, by the name in it.
    CertifyAdmin = "admin.certify",
    /// A site was added.
    AddSite = "site.add",
    /// A site was removed.
    RemoveSite = "site.remove",
    /// The recovery kit of a site was exported.
    ExportKit = "kit.export",
    /// A policy was made.
    CreatePolicy = "policy.create",
    /// A policy was deleted.
    DeletePolicy = "policy.delete",
    /// A backup was started, by its policy.
    StartBackup = "backup.start",
    /// A backup was cancelled, by its policy and job.
    CancelBackup = "backup.cancel",
    /// A snapshot was taken.
    CreateSnapshot = "snapshot.create",
    /// A snapshot was deleted.
    DeleteSnapshot = "snapshot.delete",
    /// A quota was set, with its limits.
    SetQuota = "quota.set",
    /// A quota was removed.
    RemoveQuota = "quota.remove",
    /// A jump of the clocks was accepted.
    AcceptTime = "time.accept",
    /// Replicas of a node that is lost were given to others.
    ReassignReplicas = "node.replace",
    /// The vote of a node was taken.
    DemoteNode = "node.demote",
    /// A policy was changed, paused or resumed.
    UpdatePolicy = "policy.update",
    /// A snapshot schedule was created.
    CreateSchedule = "schedule.create",
    /// A snapshot schedule was changed, paused or resumed.
    UpdateSchedule = "schedule.update",
    /// A snapshot schedule was deleted.
    DeleteSchedule = "schedule.delete",
    /// The settings or credentials of a site were changed.
    UpdateSite = "site.update",
}

/// An action and what it was done to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Act {
    /// What was done.
    pub action: Action,
    /// What it was done to, by the names that admins know.
    pub object: String,
}

/// What the audit log has of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRecord {
    /// State time of the operation.
    pub at: Timestamp,
    /// On whose behalf; nobody was named where there is none.
    pub author: Option<Author>,
    /// What was asked for.
    pub act: Act,
    /// Why it was refused, if it was.
    pub refused: Option<OperationError>,
}

/// The oldest operations that the audit log had, and has no more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forgotten {
    /// How many.
    pub records: u64,
    /// The last of them.
    pub until: Revision,
}
