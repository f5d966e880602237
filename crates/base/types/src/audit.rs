//! The audit log of administrative actions and their results.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::named::named_enum;
use crate::{NodeId, OperationError, Origin, Revision, Timestamp};

/// The authenticated origin of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Author {
    /// Who sent the request.
    pub principal: Principal,
    /// The node that received and authenticated the request.
    pub node: NodeId,
    /// The request ID, which appears in node logs and is the same across retries.
    pub request_id: Option<String>,
    /// The user and host of a change that modifies or opens files.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub origin: Option<Origin>,
}

/// An authenticated identity.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, derive_more::Display)]
pub enum Principal {
    /// An administrator, identified by the name in the client certificate.
    #[display("admin {_0:?}")]
    Admin(String),
    /// A local user connected to the admin socket, identified by UID.
    #[display("user {_0}")]
    User(u32),
    /// The bearer of a join token, identified by the token's fingerprint.
    #[display("token {_0}")]
    Token(String),
    /// A node acting on its own behalf.
    #[display("node {_0}")]
    Node(NodeId),
    /// A user in the operator role, by name.
    #[display("operator {_0:?}")]
    Operator(String),
    /// A user in the viewer role, by name.
    #[display("viewer {_0:?}")]
    Viewer(String),
    /// A user in the client role, by name.
    #[display("client {_0:?}")]
    Client(String),
    /// A peer that has not authenticated.
    #[display("anonymous")]
    Anonymous,
}

// Variants are stored by index: add new ones at the end.
named_enum! {
    /// An administrative action. Its name appears in the audit log.
    Action {
        /// A node was registered, and its key became trusted.
        AddNode = "node.add",
        /// A node's address changed.
        MoveNode = "node.move",
        /// A learner was promoted to voter.
        PromoteNode = "node.promote",
        /// The first pool was created on the bootstrap nodes.
        FormPool = "pool.form",
        /// Join tokens were created.
        CreateTokens = "token.create",
        /// An administrator certificate was issued.
        CertifyAdmin = "admin.certify",
        /// A site was added.
        AddSite = "site.add",
        /// A site was removed.
        RemoveSite = "site.remove",
        /// The recovery kit of a site was exported.
        ExportKit = "kit.export",
        /// A policy was created.
        CreatePolicy = "policy.create",
        /// A policy was deleted.
        DeletePolicy = "policy.delete",
        /// A backup was started.
        StartBackup = "backup.start",
        /// A backup was cancelled.
        CancelBackup = "backup.cancel",
        /// A snapshot was taken.
        CreateSnapshot = "snapshot.create",
        /// A snapshot was deleted.
        DeleteSnapshot = "snapshot.delete",
        /// A quota was set.
        SetQuota = "quota.set",
        /// A quota was removed.
        RemoveQuota = "quota.remove",
        /// A clock jump was accepted.
        AcceptTime = "time.accept",
        /// The settings of a pool were changed.
        UpdatePool = "pool.update",
        /// A voter was demoted to learner.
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
        /// An export was created.
        CreateExport = "export.create",
        /// An export was changed.
        UpdateExport = "export.update",
        /// An export was deleted.
        DeleteExport = "export.delete",
        /// A user was created.
        CreateUser = "user.create",
        /// A user's certificate was renewed.
        RenewUser = "user.renew",
        /// A user's certificates were revoked.
        RevokeUser = "user.revoke",
        /// A repository was pruned.
        PruneRepository = "repo.prune",
        /// A repository was verified.
        VerifyRepository = "repo.verify",
        /// A backup was deleted.
        DeleteBackup = "backup.delete",
        /// A hold was placed on a backup.
        HoldBackup = "backup.hold",
        /// A hold on a backup was released.
        ReleaseBackup = "backup.release",
        /// A restore into the cluster was started.
        StartRestore = "restore.start",
        /// Disaster recovery was started.
        RecoverCluster = "cluster.recover",
        /// A node was drained, put into maintenance, scheduled for removal or returned to service.
        SetNodeMode = "node.mode",
        /// A node was marked out after the down timeout.
        MarkNodeOut = "node.out",
        /// A node was unregistered, and its key is no longer trusted.
        RemoveNode = "node.remove",
        /// A volume was added to a node.
        AddVolume = "disk.add",
        /// A volume was scheduled for removal.
        RetireVolume = "disk.retire",
        /// An empty volume was unregistered.
        RemoveVolume = "disk.remove",
        /// A site was rebuilt from other sites.
        RebuildSite = "site.rebuild",
        /// A recovered cluster took over the repository of a site.
        AdoptSite = "site.adopt",
        /// A node's labels were changed.
        LabelNode = "node.set",
        /// A directory's placement rule was set.
        SetPlacement = "placement.set",
        /// A directory's placement rule was removed.
        UnsetPlacement = "placement.unset",
        /// The nodes were given the private key of a site, for an instant recovery.
        GrantReadKey = "site.grant_read_key",
        /// The nodes gave up the private key of a site.
        RevokeReadKey = "site.revoke_read_key",
        /// A file or directory was exempted from tiering.
        PinFile = "file.pin",
        /// That exemption was removed.
        UnpinFile = "file.unpin",
        /// A share link was created.
        CreateShare = "share.create",
        /// A share link was revoked.
        RevokeShare = "share.revoke",
        /// A sponsor slot was offered, or its offer was changed.
        OfferSlot = "slot.offer",
        /// The offer of a sponsor slot was withdrawn.
        WithdrawSlot = "slot.withdraw",
        /// A sponsor slot was booked.
        BookSlot = "slot.book",
        /// A booking was cancelled.
        CancelBooking = "slot.cancel",
        /// Billing was enabled or disabled, or its settings were changed.
        ConfigureBilling = "billing.configure",
        /// A job other than a backup was cancelled.
        CancelJob = "job.cancel",
        /// The failure of a job was accepted.
        DismissJob = "job.dismiss",
        /// The schedule of a repository's verification was changed.
        ScheduleVerification = "repo.schedule_verification",
        /// The result of a restore drill was recorded.
        RecordDrill = "repo.drill",
        /// A job was started that tiers a file or directory.
        TierFiles = "file.tier",
        /// A job was started that recalls one.
        RecallFiles = "file.recall",
        /// A restore from a snapshot was started.
        RestoreSnapshot = "snapshot.restore",
        /// A notification was created.
        CreateNotification = "notify.create",
        /// A notification was deleted.
        DeleteNotification = "notify.delete",
        /// A rollback to a snapshot was started.
        RollBack = "snapshot.rollback",
        /// A restore over existing files was started.
        OverwriteFiles = "restore.overwrite",
        /// A user's exports, IDs, certificate lifetime or end date were changed.
        UpdateUser = "user.update",
        /// Cluster time was set back.
        RewindTime = "time.rewind",
        /// The tiering key of a site was created.
        CreateTieringKey = "site.create_tiering_key",
        /// It was replaced.
        ReplaceTieringKey = "site.replace_tiering_key",
        /// It was deleted, because nothing needed it.
        DeleteTieringKey = "site.delete_tiering_key",
        /// The keys of existing objects were wrapped to it.
        GrantObjectKeys = "site.grant_object_keys",
        /// A request or connection was denied.
        DenyAccess = "access.deny",
        /// A link that signs in to the console was issued.
        CreateConsoleLink = "console.link",
        /// A browser signed in to the console, or tried to.
        LogIn = "console.login",
        /// A site was tested.
        TestSite = "site.test",
        /// The key objects of a site were read.
        ReadSiteKeys = "site.read_keys",
        /// A test message was sent.
        TestNotification = "notify.test",
        /// The metadata was checked.
        CheckMetadata = "cluster.fsck",
        /// A node was diagnosed.
        DiagnoseNode = "node.diagnose",
        /// A lost block was restored, or a job was started that restores them.
        RestoreBlock = "block.restore",
        /// A deleted backup was brought back.
        UndeleteBackup = "backup.undelete",
        /// A snapshot was locked, or its lock was extended.
        LockSnapshot = "snapshot.lock",
        /// An alert was dismissed.
        DismissAlert = "alert.dismiss",
        /// A rotation of the certificate authority was started.
        RotateAuthority = "cluster.rotate_ca",
        /// A floating address was created.
        CreateAddress = "address.create",
        /// A floating address was deleted.
        DeleteAddress = "address.delete",
        /// An SMB user was created.
        CreateSmbUser = "smb.user_create",
        /// An SMB user's password was changed.
        SetSmbPassword = "smb.user_passwd",
        /// An SMB user was deleted.
        DeleteSmbUser = "smb.user_delete",
        /// The cluster joined an Active Directory domain.
        JoinDomain = "smb.join",
        /// The cluster left its Active Directory domain.
        LeaveDomain = "smb.leave",
        /// The cluster's format level was raised.
        RaiseFormatLevel = "cluster.upgrade",
        /// A user's console password was set or changed.
        SetConsolePassword = "user.passwd",
        /// A user's console password was removed.
        RemoveConsolePassword = "user.remove_passwd",
        /// A scrub of a pool was started.
        ScrubPool = "pool.scrub",
        /// Lost blocks were given up.
        AcceptLoss = "block.accept_loss",
        /// An account was created.
        CreateAccount = "account.create",
        /// An account's groups or rights were changed, or its one-time code was reset.
        UpdateAccount = "account.update",
        /// An account was deleted.
        DeleteAccount = "account.delete",
        /// An account's password was set, changed or removed.
        SetAccountPassword = "account.passwd",
        /// A group was created.
        CreateGroup = "group.create",
        /// A group was deleted.
        DeleteGroup = "group.delete",
        /// The sign-in policy was changed.
        SetSignInPolicy = "sign_in.policy",
        /// The ACL of a file or directory was changed.
        SetAcl = "fs.acl",
        /// An SMB client failed to log in.
        SmbLogIn = "smb.login",
        /// The size limit of the file audit was changed.
        ResizeFileAudit = "audit.resize",
        /// A user was blocked from accessing files.
        BlockUser = "user.block",
        /// A user was unblocked.
        UnblockUser = "user.unblock",
        /// A session or an SMB connection was ended, to close its files.
        CloseFile = "fs.close",
        /// The cluster became a standby.
        FollowRepository = "cluster.follow",
        /// The promotion of the cluster to the primary was started.
        PromoteCluster = "cluster.promote",
        /// The primary became read-only.
        DemoteCluster = "cluster.demote",
        /// A job was started that moves a site.
        MoveSite = "site.move",
        /// A floating address was changed.
        UpdateAddress = "address.update",
        /// A hold was released, so the blocks that it kept can be deleted.
        ReleaseHold = "hold.release",
        /// A job was started that defragments a file or directory, or estimates the cost of that.
        DefragmentFiles = "file.defragment",
        /// The weakened protection of a site was accepted.
        AcceptProtection = "site.accept_protection",
        /// The deletion of a directory tree was started.
        DeleteTree = "fs.delete_tree",
        /// A home or a recycle bin was given to another user.
        HandOver = "fs.hand_over",
        /// The listener for share links was turned on or off.
        SetLinkListener = "share.set_listener",
    }
}

/// An action and the resource that it targets.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AuditEvent {
    /// The action.
    pub action: Action,
    /// The resource, by its user-visible name.
    pub resource: String,
}

/// An entry of the audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRecord {
    /// State time of the operation.
    pub at: Timestamp,
    /// The origin of the request, if known.
    pub author: Option<Author>,
    /// What was requested.
    pub event: AuditEvent,
    /// The error, if the operation was rejected.
    pub error: Option<OperationError>,
    /// Set if a node has observed the event outside the state machine.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub observed: Option<Occurrences>,
}

/// The circumstances of an event that a node has observed, once or several times.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Occurrences {
    /// How often it happened.
    pub count: u64,
    /// The peer's IP address, if it came over the network.
    pub address: Option<String>,
    /// Why it was denied, if it was.
    pub denial: Option<String>,
}

/// An event that changes no replicated state, such as a denial or a login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observation {
    /// Who caused it.
    pub principal: Principal,
    /// From where.
    pub address: Option<IpAddr>,
    /// What happened.
    pub event: AuditEvent,
    /// Why it was denied, if it was.
    pub denial: Option<String>,
}

impl Observation {
    /// Describes a denied access to `resource`.
    pub fn denial(principal: Principal, address: Option<IpAddr>, resource: &str, reason: impl Into<String>) -> Self {
        let event = AuditEvent { action: Action::DenyAccess, resource: resource.to_owned() };
        Self { principal, address, event, denial: Some(reason.into()) }
    }
}

/// Takes observations to the audit log.
pub trait Auditor: Send + Sync {
    /// Queues an observation. It never waits, and may be called for every request of a flood.
    fn observe(&self, observation: Observation);
}

/// Describes the oldest records, which were dropped to keep the audit log bounded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditTruncation {
    /// The number of dropped records.
    pub records: u64,
    /// The revision of the newest dropped record.
    pub until: Revision,
}
