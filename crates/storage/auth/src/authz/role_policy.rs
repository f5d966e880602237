//! The access control table for RPC methods.
//!
//! Methods without a rule are denied. A test compares the table with the proto files, so every new method needs an
//! explicit rule.

use std::collections::HashMap;

use types::UserRole;

use crate::Caller;

/// Who may call a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Any client, even without a certificate. The request carries its own credentials.
    Anyone,
    /// An admin on the node's Unix socket.
    Local,
    /// An admin, with a certificate or on the Unix socket.
    Admin,
    /// A cluster node.
    Node,
    /// A node or an admin.
    Member,
    /// An operator or an admin.
    Operator,
    /// A node, or whoever [`Self::Operator`] admits.
    OperatorOrNode,
    /// A viewer, an operator or an admin.
    Viewer,
    /// A node, or whoever [`Self::Viewer`] admits.
    Monitor,
    /// A client, or whoever [`Self::Member`] admits. The service must confine a client to its exports.
    Client,
    /// Any caller with a valid certificate, or on the Unix socket.
    Authenticated,
}

/// The access rule for one method.
#[derive(Clone, Copy, Debug)]
pub struct Rule {
    /// The gRPC path: `/package.Service/Method`.
    pub method: &'static str,
    /// Who may call it.
    pub access: Access,
}

const fn rule(method: &'static str, access: Access) -> Rule {
    Rule { method, access }
}

/// Every method of the protocol.
const RULES: &[Rule] = &[
    rule("/holdfast.v1.Cluster/Initialize", Access::Local),
    rule("/holdfast.v1.Cluster/CreateTokens", Access::Admin),
    rule("/holdfast.v1.Cluster/Join", Access::Local),
    rule("/holdfast.v1.Cluster/Status", Access::Monitor),
    rule("/holdfast.v1.Cluster/GetCapacityHistory", Access::Viewer),
    rule("/holdfast.v1.Cluster/ListAddresses", Access::Authenticated),
    rule("/holdfast.v1.Cluster/RotateAuthority", Access::Admin),
    rule("/holdfast.v1.Cluster/ListHolds", Access::Viewer),
    rule("/holdfast.v1.Cluster/ReleaseHold", Access::Admin),
    rule("/holdfast.v1.Cluster/RaiseFormatLevel", Access::Admin),
    rule("/holdfast.v1.Cluster/AcceptTime", Access::Admin),
    rule("/holdfast.v1.Cluster/RewindTime", Access::Admin),
    rule("/holdfast.v1.Cluster/Fsck", Access::Operator),
    rule("/holdfast.v1.Console/CreateLink", Access::Viewer),
    rule("/holdfast.v1.Nodes/SetMode", Access::Admin),
    rule("/holdfast.v1.Nodes/Progress", Access::Admin),
    rule("/holdfast.v1.Nodes/ListUnusedDisks", Access::Admin),
    rule("/holdfast.v1.Nodes/AddVolume", Access::Admin),
    rule("/holdfast.v1.Nodes/RetireVolume", Access::Admin),
    rule("/holdfast.v1.Nodes/ReplaceVolume", Access::Admin),
    rule("/holdfast.v1.Activity/Get", Access::Monitor),
    rule("/holdfast.v1.Addresses/Create", Access::Admin),
    rule("/holdfast.v1.Addresses/List", Access::Viewer),
    rule("/holdfast.v1.Addresses/Update", Access::Admin),
    rule("/holdfast.v1.Addresses/Delete", Access::Admin),
    rule("/holdfast.v1.Smb/JoinDomain", Access::Admin),
    rule("/holdfast.v1.Smb/ListRealms", Access::Admin),
    rule("/holdfast.v1.Smb/GetDomain", Access::Viewer),
    rule("/holdfast.v1.Smb/RefreshDomain", Access::Admin),
    rule("/holdfast.v1.Smb/LeaveDomain", Access::Admin),
    rule("/holdfast.v1.Accounts/CreateAccount", Access::Admin),
    rule("/holdfast.v1.Accounts/ImportAccounts", Access::Admin),
    rule("/holdfast.v1.Accounts/UpdateAccount", Access::Admin),
    rule("/holdfast.v1.Accounts/GetAccount", Access::Admin),
    rule("/holdfast.v1.Accounts/GetAccess", Access::Admin),
    rule("/holdfast.v1.Accounts/ListAccounts", Access::Viewer),
    rule("/holdfast.v1.Accounts/DeleteAccount", Access::Admin),
    rule("/holdfast.v1.Accounts/SetPassword", Access::Admin),
    rule("/holdfast.v1.Accounts/CreateGroup", Access::Admin),
    rule("/holdfast.v1.Accounts/ListGroups", Access::Viewer),
    rule("/holdfast.v1.Accounts/DeleteGroup", Access::Admin),
    rule("/holdfast.v1.Accounts/Resolve", Access::Authenticated),
    rule("/holdfast.v1.Accounts/GetSignInPolicy", Access::Viewer),
    rule("/holdfast.v1.Accounts/SetSignInPolicy", Access::Admin),
    rule("/holdfast.v1.Permissions/GetAcl", Access::Admin),
    rule("/holdfast.v1.Permissions/SetAcl", Access::Admin),
    rule("/holdfast.v1.Permissions/PreviewAcl", Access::Admin),
    rule("/holdfast.v1.Permissions/CheckAccess", Access::Admin),
    rule("/holdfast.v1.Permissions/PreviewMove", Access::Admin),
    rule("/holdfast.v1.Trees/Delete", Access::Admin),
    rule("/holdfast.v1.Trees/ListPersonal", Access::Admin),
    rule("/holdfast.v1.Trees/HandOver", Access::Admin),
    rule("/holdfast.v1.Alerts/List", Access::Viewer),
    rule("/holdfast.v1.Alerts/Dismiss", Access::Admin),
    rule("/holdfast.v1.Notifications/Create", Access::Admin),
    rule("/holdfast.v1.Notifications/List", Access::Viewer),
    rule("/holdfast.v1.Notifications/Delete", Access::Admin),
    rule("/holdfast.v1.Notifications/Test", Access::Admin),
    rule("/holdfast.v1.Pools/List", Access::Monitor),
    rule("/holdfast.v1.Pools/Update", Access::Admin),
    rule("/holdfast.v1.Pools/Scrub", Access::Operator),
    rule("/holdfast.v1.Namespace/OpenSession", Access::Client),
    rule("/holdfast.v1.Namespace/CloseSession", Access::Client),
    rule("/holdfast.v1.Namespace/RaiseBlockMark", Access::Client),
    rule("/holdfast.v1.Namespace/Execute", Access::Client),
    rule("/holdfast.v1.Namespace/Lookup", Access::Client),
    rule("/holdfast.v1.Namespace/Describe", Access::Client),
    rule("/holdfast.v1.Namespace/ReadDirectory", Access::Client),
    rule("/holdfast.v1.Namespace/ListExtents", Access::Client),
    rule("/holdfast.v1.Namespace/SeekFile", Access::Client),
    rule("/holdfast.v1.Namespace/TestLock", Access::Client),
    rule("/holdfast.v1.Namespace/ListLocks", Access::Client),
    rule("/holdfast.v1.Namespace/ListLinks", Access::Client),
    rule("/holdfast.v1.Namespace/StatFs", Access::Client),
    rule("/holdfast.v1.Namespace/DiskUsage", Access::Client),
    rule("/holdfast.v1.Namespace/PlacementGroups", Access::Client),
    rule("/holdfast.v1.Leases/ApplyLog", Access::Client),
    rule("/holdfast.v1.Leases/PollRecalls", Access::Client),
    rule("/holdfast.v1.Leases/Reset", Access::Client),
    rule("/holdfast.v1.Leases/Headroom", Access::Client),
    rule("/holdfast.v1.Leases/ReportLoss", Access::Client),
    rule("/holdfast.v1.Leases/List", Access::Admin),
    rule("/holdfast.v1.Files/Stat", Access::Client),
    rule("/holdfast.v1.Files/List", Access::Client),
    rule("/holdfast.v1.Files/Read", Access::Client),
    rule("/holdfast.v1.Files/Write", Access::Client),
    rule("/holdfast.v1.Files/MakeDirectory", Access::Client),
    rule("/holdfast.v1.Files/Remove", Access::Client),
    rule("/holdfast.v1.Blocks/Replicate", Access::Client),
    rule("/holdfast.v1.Blocks/Fetch", Access::Client),
    rule("/holdfast.v1.Exports/Create", Access::Admin),
    rule("/holdfast.v1.Exports/Update", Access::Admin),
    rule("/holdfast.v1.Exports/Get", Access::Viewer),
    rule("/holdfast.v1.Exports/List", Access::Viewer),
    rule("/holdfast.v1.Exports/Delete", Access::Admin),
    rule("/holdfast.v1.Exports/Attach", Access::Client),
    rule("/holdfast.v1.Exports/ResolveAccess", Access::Client),
    rule("/holdfast.v1.Exports/VisibleSnapshots", Access::Client),
    rule("/holdfast.v1.Shares/Create", Access::Client),
    rule("/holdfast.v1.Shares/List", Access::Client),
    rule("/holdfast.v1.Shares/Get", Access::Client),
    rule("/holdfast.v1.Shares/Revoke", Access::Client),
    rule("/holdfast.v1.Shares/GetListener", Access::Admin),
    rule("/holdfast.v1.Shares/SetListener", Access::Admin),
    rule("/holdfast.v1.Shares/OfferSlot", Access::Client),
    rule("/holdfast.v1.Shares/WithdrawSlot", Access::Client),
    rule("/holdfast.v1.Shares/ListSlots", Access::Authenticated),
    rule("/holdfast.v1.Shares/BookSlot", Access::Operator),
    rule("/holdfast.v1.Shares/CancelBooking", Access::Operator),
    rule("/holdfast.v1.Users/Create", Access::Admin),
    rule("/holdfast.v1.Users/Renew", Access::Authenticated),
    rule("/holdfast.v1.Users/Update", Access::Admin),
    rule("/holdfast.v1.Users/Get", Access::Admin),
    rule("/holdfast.v1.Users/List", Access::Admin),
    rule("/holdfast.v1.Users/Revoke", Access::Admin),
    rule("/holdfast.v1.Users/ChangeConsolePassword", Access::Viewer),
    rule("/holdfast.v1.Snapshots/Create", Access::Operator),
    rule("/holdfast.v1.Snapshots/Get", Access::Viewer),
    rule("/holdfast.v1.Snapshots/List", Access::Viewer),
    rule("/holdfast.v1.Snapshots/GetSpace", Access::Viewer),
    rule("/holdfast.v1.Snapshots/Delete", Access::Admin),
    rule("/holdfast.v1.Snapshots/Lock", Access::Operator),
    rule("/holdfast.v1.Snapshots/Diff", Access::Operator),
    rule("/holdfast.v1.Sites/Add", Access::Admin),
    rule("/holdfast.v1.Sites/Update", Access::Admin),
    rule("/holdfast.v1.Sites/Get", Access::Viewer),
    rule("/holdfast.v1.Sites/List", Access::Viewer),
    rule("/holdfast.v1.Sites/Remove", Access::Admin),
    rule("/holdfast.v1.Sites/Adopt", Access::Admin),
    rule("/holdfast.v1.Sites/Relocate", Access::Admin),
    rule("/holdfast.v1.Sites/GetUsage", Access::Admin),
    rule("/holdfast.v1.Sites/Test", Access::Member),
    rule("/holdfast.v1.Sites/ReadKeyObjects", Access::Admin),
    rule("/holdfast.v1.Sites/KitExported", Access::Admin),
    rule("/holdfast.v1.Restores/Demote", Access::Admin),
    rule("/holdfast.v1.Restores/EndTest", Access::Admin),
    rule("/holdfast.v1.Restores/Promote", Access::Admin),
    rule("/holdfast.v1.Restores/Start", Access::Admin),
    rule("/holdfast.v1.Restores/StartFromSnapshot", Access::Admin),
    rule("/holdfast.v1.Restores/StartRollback", Access::Admin),
    rule("/holdfast.v1.Policies/Create", Access::Admin),
    rule("/holdfast.v1.Policies/Update", Access::Admin),
    rule("/holdfast.v1.Policies/Get", Access::Viewer),
    rule("/holdfast.v1.Policies/List", Access::Viewer),
    rule("/holdfast.v1.Policies/Delete", Access::Admin),
    rule("/holdfast.v1.Policies/Protect", Access::Admin),
    rule("/holdfast.v1.Schedules/Create", Access::Operator),
    rule("/holdfast.v1.Schedules/Update", Access::Operator),
    rule("/holdfast.v1.Schedules/Get", Access::Viewer),
    rule("/holdfast.v1.Schedules/List", Access::Viewer),
    rule("/holdfast.v1.Schedules/Delete", Access::Operator),
    rule("/holdfast.v1.Schedules/Status", Access::Viewer),
    rule("/holdfast.v1.Placement/SetLabels", Access::Admin),
    rule("/holdfast.v1.Placement/SetRule", Access::Admin),
    rule("/holdfast.v1.Placement/UnsetRule", Access::Admin),
    rule("/holdfast.v1.Placement/Defragment", Access::Admin),
    rule("/holdfast.v1.Placement/ListRules", Access::Viewer),
    rule("/holdfast.v1.Placement/Explain", Access::Viewer),
    rule("/holdfast.v1.Placement/ChoosePools", Access::Client),
    rule("/holdfast.v1.Diagnosis/DiagnoseMember", Access::Admin),
    rule("/holdfast.v1.Diagnosis/DiagnoseCandidate", Access::Local),
    rule("/holdfast.v1.Quotas/Set", Access::Admin),
    rule("/holdfast.v1.Quotas/Get", Access::Viewer),
    rule("/holdfast.v1.Quotas/List", Access::Viewer),
    rule("/holdfast.v1.Quotas/Delete", Access::Admin),
    rule("/holdfast.v1.Billing/Configure", Access::Admin),
    rule("/holdfast.v1.Billing/Invoices", Access::Viewer),
    rule("/holdfast.v1.Billing/Payouts", Access::Viewer),
    rule("/holdfast.v1.Billing/Prices", Access::Viewer),
    rule("/holdfast.v1.Verification/Verify", Access::Operator),
    rule("/holdfast.v1.Verification/Schedule", Access::Admin),
    rule("/holdfast.v1.Verification/RecordDrill", Access::Admin),
    rule("/holdfast.v1.Verification/AcceptProtection", Access::Admin),
    rule("/holdfast.v1.Verification/Status", Access::Viewer),
    rule("/holdfast.v1.Verification/DescribePath", Access::Viewer),
    rule("/holdfast.v1.Verification/FindLostBlocks", Access::Admin),
    rule("/holdfast.v1.Verification/RestoreBlock", Access::Admin),
    rule("/holdfast.v1.Verification/Heal", Access::Admin),
    rule("/holdfast.v1.Verification/ListLostFiles", Access::Admin),
    rule("/holdfast.v1.Verification/AcceptLoss", Access::Admin),
    rule("/holdfast.v1.Tiering/PrepareKey", Access::Admin),
    rule("/holdfast.v1.Tiering/ListMissingKeys", Access::Admin),
    rule("/holdfast.v1.Tiering/GrantKeys", Access::Admin),
    rule("/holdfast.v1.Tiering/Status", Access::Viewer),
    rule("/holdfast.v1.Tiering/Tier", Access::Admin),
    rule("/holdfast.v1.Tiering/Recall", Access::Admin),
    rule("/holdfast.v1.Tiering/SetPin", Access::Admin),
    rule("/holdfast.v1.Tiering/Describe", Access::Client),
    rule("/holdfast.v1.Backups/Run", Access::Operator),
    rule("/holdfast.v1.Backups/List", Access::Viewer),
    rule("/holdfast.v1.Jobs/Get", Access::Viewer),
    rule("/holdfast.v1.Jobs/List", Access::Viewer),
    rule("/holdfast.v1.Jobs/Watch", Access::Viewer),
    rule("/holdfast.v1.Jobs/Cancel", Access::Operator),
    rule("/holdfast.v1.Jobs/Dismiss", Access::Admin),
    rule("/holdfast.v1.Repositories/Prune", Access::Admin),
    rule("/holdfast.v1.Repositories/PreviewRetention", Access::Admin),
    rule("/holdfast.v1.Repositories/Rebuild", Access::Admin),
    rule("/holdfast.v1.Repositories/EditBackup", Access::Admin),
    rule("/holdfast.v1.Catalog/ListRetained", Access::Viewer),
    rule("/holdfast.v1.Catalog/Browse", Access::Operator),
    rule("/holdfast.v1.Audit/List", Access::Viewer),
    rule("/holdfast.v1.FileAudit/List", Access::Operator),
    rule("/holdfast.v1.FileAudit/Resize", Access::Admin),
    rule("/holdfast.v1.FileAudit/ListOpenFiles", Access::OperatorOrNode),
    rule("/holdfast.v1.FileAudit/CloseOpenFile", Access::Member),
    rule("/holdfast.v1.FileAudit/BlockUser", Access::Admin),
    rule("/holdfast.v1.FileAudit/GetIncident", Access::Operator),
    rule("/holdfast.peer.v1.Enrolment/Join", Access::Anyone),
    rule("/holdfast.peer.v1.Enrolment/Renew", Access::Anyone),
    rule("/holdfast.peer.v1.Enrolment/Diagnose", Access::Anyone),
    rule("/holdfast.peer.v1.Liveness/Announce", Access::Node),
    rule("/holdfast.peer.v1.Probes/Run", Access::Node),
    rule("/holdfast.peer.v1.Probes/Measure", Access::Node),
    rule("/holdfast.peer.v1.Probes/CheckAddress", Access::Node),
    rule("/holdfast.peer.v1.Replicas/Put", Access::Node),
    rule("/holdfast.peer.v1.Replicas/TakeAcknowledgements", Access::Node),
    rule("/holdfast.peer.v1.Replicas/Get", Access::Node),
    rule("/holdfast.peer.v1.Replicas/Find", Access::Node),
    rule("/holdfast.peer.v1.Replicas/Scrub", Access::Node),
    rule("/holdfast.peer.v1.Replicas/AddReplacement", Access::Node),
    rule("/holdfast.peer.v1.Replicas/ListUnusedDisks", Access::Node),
    rule("/holdfast.peer.v1.Replicas/FindPrevious", Access::Node),
    rule("/holdfast.peer.v1.Replicas/ReadPrevious", Access::Node),
    rule("/holdfast.peer.v1.Replicas/RemovePrevious", Access::Node),
    rule("/holdfast.peer.v1.Raft/Exchange", Access::Node),
    rule("/holdfast.peer.v1.Work/Pull", Access::Node),
    rule("/holdfast.peer.v1.Work/Report", Access::Node),
    rule("/holdfast.peer.v1.Work/Reserve", Access::Node),
    rule("/holdfast.peer.v1.Keys/Install", Access::Node),
    rule("/holdfast.peer.v1.Keys/Fetch", Access::Node),
    rule("/holdfast.peer.v1.Keys/List", Access::Node),
    rule("/grpc.health.v1.Health/Check", Access::Authenticated),
    rule("/grpc.health.v1.Health/Watch", Access::Authenticated),
    rule("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Access::Authenticated),
    rule("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", Access::Authenticated),
];

/// The access rules, indexed by method.
#[derive(Clone, Debug)]
pub struct RolePolicy {
    rules: HashMap<&'static str, Access>,
}

impl RolePolicy {
    /// Returns the policy for the Holdfast API.
    pub fn of_protocol() -> Self {
        Self { rules: RULES.iter().map(|rule| (rule.method, rule.access)).collect() }
    }

    /// Returns all rules in table order.
    pub fn rules() -> impl Iterator<Item = &'static Rule> {
        RULES.iter()
    }

    /// Returns whether `caller` may call `method`. Unknown methods are denied.
    pub fn allows(&self, method: &str, caller: &Caller) -> bool {
        self.rules.get(method).is_some_and(|access| access.admits(caller))
    }
}

impl Access {
    /// Returns whether this access level includes `caller`.
    pub const fn admits(self, caller: &Caller) -> bool {
        let role = caller.role();
        match self {
            Self::Anyone => true,
            Self::Local => matches!(caller, Caller::Local { .. }),
            Self::Node => matches!(caller, Caller::Node { .. }),
            Self::Admin => matches!(role, Some(UserRole::Admin)),
            Self::Operator => matches!(role, Some(UserRole::Admin | UserRole::Operator)),
            Self::Viewer => matches!(role, Some(UserRole::Admin | UserRole::Operator | UserRole::Viewer)),
            Self::Member => Self::Node.admits(caller) || Self::Admin.admits(caller),
            Self::OperatorOrNode => Self::Node.admits(caller) || Self::Operator.admits(caller),
            Self::Monitor => Self::Node.admits(caller) || Self::Viewer.admits(caller),
            Self::Client => Self::Member.admits(caller) || matches!(role, Some(UserRole::Client)),
            Self::Authenticated => !matches!(caller, Caller::Anonymous),
        }
    }
}
