//! Every error code. The names are part of the API and of the CLI's JSON output, and job records store them, so they never change.

use std::fmt;

use types::Quantity;

macro_rules! error_codes {
    ($($variant:ident = $name:literal, $meaning:literal;)+) => {
        /// What went wrong, where an [`ErrorKind`](types::ErrorKind) is too coarse.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum ErrorCode {
            $(#[doc = $meaning] $variant,)+
            /// A quantity is outside its limits. The code is the quantity's name.
            Limit(Quantity),
            /// A code of a newer release. Other crates get one only from [`Self::from_name`], so it never has a known name.
            #[non_exhaustive]
            Unknown(String),
        }

        impl ErrorCode {
            /// Returns the stable name, in snake case.
            pub fn as_str(&self) -> &str {
                match self {
                    $(Self::$variant => $name,)+
                    Self::Limit(quantity) => quantity.name(),
                    Self::Unknown(name) => name,
                }
            }

            /// Returns a sentence that says what the code means, unless it is a limit or of a newer release.
            pub const fn meaning(&self) -> Option<&'static str> {
                match self {
                    $(Self::$variant => Some($meaning),)+
                    Self::Limit(_) | Self::Unknown(_) => None,
                }
            }

            /// Returns the code with a name that was received or stored.
            pub fn from_name(name: &str) -> Self {
                match name {
                    $($name => Self::$variant,)+
                    _ => match Quantity::ALL.iter().find(|quantity| quantity.name() == name) {
                        Some(quantity) => Self::Limit(*quantity),
                        None => Self::Unknown(name.to_owned()),
                    },
                }
            }
        }
    };
}

error_codes! {
    // Requests, connections and nodes
    InvalidMessage = "invalid_message", "The message is malformed.";
    InvalidResponse = "invalid_response", "A node's response is malformed, or does not match the request.";
    InvalidSetting = "invalid_setting", "A setting has an invalid value.";
    InvalidPath = "invalid_path", "A path in the request is invalid.";
    OutOfRange = "out_of_range", "The directory has too many hard-linked files to sum its usage.";
    TooLarge = "too_large", "The change does not fit in a log entry.";
    OverLimit = "over_limit", "The caller has reached one of the node's limits, and should repeat the request later.";
    Transport = "transport", "The peer is unreachable, or the connection was lost.";
    Timeout = "timeout", "The client received no response in time.";
    NoAnswer = "no_answer", "A node received no usable response from another node in time.";
    OutcomeUnknown = "outcome_unknown", "The response to a request that is not safe to retry was lost.";
    Interrupted = "interrupted", "The operation or job was interrupted.";
    Starting = "starting", "The node is starting.";
    Stopping = "stopping", "The node is shutting down.";
    Node = "node", "A failure of a node that has no code of its own.";
    Network = "network", "A node cannot configure its network interfaces.";
    Warning = "warning", "The request has succeeded, but has an effect that the caller may not expect.";
    DiagnosisFailed = "diagnosis_failed", "A diagnostic test failed.";

    // Authentication and authorization
    Unauthenticated = "unauthenticated", "The method requires authentication.";
    UnknownAuthority = "unknown_authority", "The client does not trust the node's certificate authority.";
    Denied = "denied", "The caller may not do this.";
    AdminOnly = "admin_only", "Only an admin may do this.";
    NotANode = "not_a_node", "Only nodes may call the method.";
    Confined = "confined", "The node's configuration does not let a remote caller name this directory or address.";
    Revoked = "revoked", "The user or certificate has been revoked.";
    Blocked = "blocked", "The user, certificate or address has been blocked from accessing files.";
    AccountEnded = "account_ended", "The user's account has ended.";
    WrongPassword = "wrong_password", "The user name or password is wrong.";
    CodeRequired = "code_required", "The sign-in needs a one-time code.";
    UnknownAccount = "unknown_account", "No user or group has that name.";
    FormerAccount = "former_account", "A deleted user or group had that name, so the request must choose its ID or a new one.";
    BadToken = "bad_token", "The join token is malformed.";
    TokenRejected = "token_rejected", "The cluster does not accept the join token.";
    UnknownKey = "unknown_key", "No node of the cluster has the key.";
    FalseSender = "false_sender", "A Raft message names another sender than the calling node.";
    NotAuthority = "not_authority", "The node lacks the CA key, which voters have.";
    Keystore = "keystore", "A node's keystore failed.";
    MissingSecret = "missing_secret", "A node's keystore lacks a secret that the node needs to start.";
    NoSecret = "no_secret", "The shared secret does not exist.";
    WrongSecret = "wrong_secret", "A secret does not match the cluster's.";

    // Membership and the replicated state
    NoCluster = "no_cluster", "The node has neither initialized nor joined a cluster.";
    ClusterForming = "cluster_forming", "The cluster is waiting for its bootstrap nodes.";
    ClusterNotFound = "cluster_not_found", "The cluster that the join token names was not reached.";
    AlreadyMember = "already_member", "The node already belongs to a cluster.";
    BootstrapExpect = "bootstrap_expect", "A cluster cannot bootstrap with that number of nodes.";
    Identity = "identity", "The node's identity file is unusable.";
    UnexplainedData = "unexplained_data", "A directory contains data that the node's identity does not account for.";
    NoNode = "no_node", "The node is not registered.";
    NodeRemoved = "node_removed", "The node has been removed from the cluster.";
    Quorum = "quorum", "The change would leave too few voters or replicas running.";
    QuorumLost = "quorum_lost", "The node has long been unable to reach a majority of the voters.";
    Consensus = "consensus", "Raft could not serve the request.";
    Contended = "contended", "A conditional update lost against other updates too often.";
    ConditionFailed = "condition_failed", "A record does not satisfy the condition of an update.";
    StateStore = "state_store", "A node's copy of the replicated state failed.";
    DataDirFull = "data_dir_full", "A node's data directory is full.";
    NoRecord = "no_record", "No resource of this kind has that name or ID.";
    RecordExists = "record_exists", "A resource of this kind already has that name.";
    Exists = "exists", "A notification or the target of a restore already exists.";
    InUse = "in_use", "The resource is in use.";
    ReleaseTooOld = "release_too_old", "The node's release does not support the cluster's format level.";
    FormatLevelNotRaised = "format_level_not_raised", "The format level cannot be raised now, or is too low for a node to join.";
    TimeAhead = "time_ahead", "The cluster's time is ahead of the time that the administrator gave.";
    TimeNotAccepted = "time_not_accepted", "The leader's clock is far from the time that the administrator gave.";
    TimeNotRewound = "time_not_rewound", "The cluster's time cannot be set back now.";
    FsckRunning = "fsck_running", "A file system check is already running.";

    // Files
    NoInode = "no_inode", "The inode does not exist.";
    NoEntry = "no_entry", "The directory entry does not exist.";
    EntryExists = "entry_exists", "The directory entry already exists.";
    NotDirectory = "not_directory", "The inode is not a directory.";
    IsDirectory = "is_directory", "The inode is a directory.";
    NotEmpty = "not_empty", "The directory is not empty.";
    WrongKind = "wrong_kind", "The operation does not apply to this file type.";
    WrongContent = "wrong_content", "The link target or content does not suit the type of the new file.";
    Cycle = "cycle", "A directory would become its own descendant.";
    TooDeep = "too_deep", "The directory is nested too deeply to contain another.";
    TooManyLinks = "too_many_links", "The inode has the maximum number of hard links.";
    DirectoryLink = "directory_link", "Directories cannot be hard-linked.";
    Unlinked = "unlinked", "An unlinked inode cannot gain links or entries.";
    BadName = "bad_name", "The file name is invalid.";
    EmptyPath = "empty_path", "The path is empty.";
    PathTooLong = "path_too_long", "The path is too long.";
    Root = "root", "The operation does not apply to the root directory.";
    TooManySymlinks = "too_many_symlinks", "The path leads through too many symbolic links.";
    NoXattr = "no_xattr", "The extended attribute does not exist.";
    XattrExists = "xattr_exists", "The extended attribute already exists.";
    AccessDenied = "access_denied", "Mode bits or an ACL deny the access.";
    NotPermitted = "not_permitted", "The operation is reserved for the owner or the superuser.";
    MalformedExtents = "malformed_extents", "The extents of a write are unsorted, overlap, or exceed their blocks.";
    TailFull = "tail_full", "The file's tail must be flushed to blocks before another append.";
    RangeChanged = "range_changed", "The range changed after it was read for a rewrite.";
    FileChanged = "file_changed", "The file changed while it was read.";
    NotCloneable = "not_cloneable", "The range cannot be cloned.";
    NotInBlocks = "not_in_blocks", "The data to be cloned is not in a block yet.";
    CloneConflict = "clone_conflict", "The source of a clone kept changing.";
    FileError = "file_error", "A call of the `Files` service failed with an error number.";
    OverQuota = "over_quota", "A quota would be exceeded.";
    CrossesAccessList = "crosses_access_list", "An inode would be moved or linked between directories with different access lists.";
    NotCovered = "not_covered", "The path is outside the directory that the snapshot covers.";
    NoDirectory = "no_directory", "The path of a snapshot or a snapshot schedule names no directory.";
    CrossesQuota = "crosses_quota", "An inode with contents or several links would move between directory quotas.";
    QuotaTooDeep = "quota_too_deep", "A directory quota would be nested too deeply.";
    NoQuota = "no_quota", "The account has no quota.";
    FilesEncrypted = "files_encrypted", "Files of a suspected ransomware attack still look encrypted.";
    AuditGap = "audit_gap", "The file audit lacks some of the changes that the request depends on.";
    SnapshotPinned = "snapshot_pinned", "A session has pinned the snapshot.";

    // Sessions, locks and leases
    NoSession = "no_session", "The session has expired or never existed.";
    TooManySessions = "too_many_sessions", "The cluster or the caller has the maximum number of sessions.";
    SessionFull = "session_full", "Older blocks of the session must be published or abandoned first.";
    OutsideWindow = "outside_window", "The sequence number is too far ahead, or its result is no longer cached.";
    TooManyOpenHandles = "too_many_open_handles", "The session has the maximum number of open handles.";
    TooManyPins = "too_many_pins",
        "The maximum number of pinned snapshots, or of paths pinned against tiering, has been reached.";
    Locked = "locked", "A conflicting lock is held.";
    TooManyLocks = "too_many_locks", "The file has the maximum number of locks of one type.";
    TooManyLocksOfSession = "too_many_locks_of_session", "The session has the maximum number of locks.";
    Leased = "leased", "Another session has a conflicting lease. The request should be repeated.";
    Deferred = "deferred", "The request directly follows one that has to wait for a lease.";
    LogFenced = "log_fenced", "The session's leases were revoked, so the rest of its change log is void.";
    LogGap = "log_gap", "An earlier change in the session's log has not been applied.";
    LinNotReserved = "lin_not_reserved", "The session has not reserved the LIN, or has already used it.";

    // Blocks, volumes and placement
    NoBlock = "no_block", "The block is no longer referenced, and no node has a replica.";
    LostBlock = "lost_block", "The block is still referenced, but no node has a replica.";
    StaleBlock = "stale_block", "The block's session has ended, or the block is below the session's block mark.";
    BadBlock = "bad_block", "An uploaded block is malformed or fails verification.";
    BadExtent = "bad_extent", "An extent points outside its block.";
    DamagedBlock = "damaged_block", "A block failed the client's verification.";
    CorruptBlock = "corrupt_block", "A block could not be converted to shards, or rebuilt from them.";
    WrongDigest = "wrong_digest", "The data does not have the block's digest.";
    BlockMoved = "block_moved", "The block moved while it was read or healed.";
    BlockStore = "block_store", "A node's block store failed.";
    NoSpace = "no_space", "No eligible volume has space.";
    NoVolume = "no_volume", "The node has no such volume.";
    VolumeNotOpen = "volume_not_open", "The volume is not open.";
    LastVolume = "last_volume", "The volume is the last one of its node.";
    UnusableDirectory = "unusable_directory", "The directory cannot hold a volume.";
    NoPlacement = "no_placement", "No placement group accepts writes.";
    StalePlacement = "stale_placement", "The placement group's membership has changed.";
    WrongPool = "wrong_pool", "The placement group is not in the pool that the file's placement rule requires.";
    TooFewReplicas = "too_few_replicas", "The block is not on a quorum of active replicas.";
    NoReplica = "no_replica", "The node has no replica in the placement group.";
    HasReplica = "has_replica", "The node already has a replica in the placement group.";
    LastActiveReplica = "last_active_replica", "Too few other replicas have all blocks of the placement group.";
    LastReplicas = "last_replicas", "The node or volume has the last replicas of some data.";
    CannotDrain = "cannot_drain", "The replicas cannot be moved elsewhere.";
    BadPoolSetting = "bad_pool_setting", "A setting of a pool is invalid.";
    SchemeUnsatisfiable = "scheme_unsatisfiable", "The cluster cannot satisfy the erasure coding scheme.";
    NoRule = "no_rule", "The directory has no placement rule.";
    TooManyRules = "too_many_rules", "The cluster has the maximum number of placement rules.";
    RuleUnsatisfiable = "rule_unsatisfiable", "The cluster cannot satisfy the placement rule.";
    RuleNotMet = "rule_not_met", "Too few of the nodes that a placement rule allows are left to store the blocks.";
    NotMeasured = "not_measured", "The distances that a placement rule needs have not been measured yet.";

    // Jobs, backups and tiering
    Job = "job", "A job failed or was cancelled.";
    JobRunning = "job_running", "The job has not ended.";
    JobEnded = "job_ended", "The job has already ended.";
    TooManyJobs = "too_many_jobs", "The cluster has the maximum number of open jobs.";
    UnsupportedJob = "unsupported_job", "This release does not know the kind of job.";
    Fenced = "fenced", "Another coordinator has taken over the job, or the node has been fenced.";
    WrongPhase = "wrong_phase", "The job's phase does not allow the step.";
    WrongCommit = "wrong_commit", "The commit does not extend the current head of its set and site.";
    ForeignWorker = "foreign_worker", "A worker's request names another node than the caller.";
    WorkRejected = "work_rejected", "The coordinator rejected a worker's request.";
    Site = "site", "A site failed, or cannot be used. A node has already retried it, so clients do not.";
    SiteFull = "site_full", "The site has no space left, or is over its quota.";
    SiteMoved = "site_moved", "The site has been moved to another place.";
    Held = "held", "A hold keeps blocks, and pauses the work that could delete them.";
    Unreadable = "unreadable", "The cluster cannot read the data of a file.";
    Shrunk = "shrunk", "A backup would lack most of the files that the previous one had.";
    Overdue = "overdue", "A scheduled run has not completed in time.";
    Withdrawn = "withdrawn", "Access was withdrawn after the backup that is restored, and stays withdrawn.";
    AfterTest = "after_test", "The end of a standby's test could not undo something, or has undone a block.";
    NotPrimary = "not_primary", "The cluster's role does not accept the request.";
    TooFewSites = "too_few_sites", "The backup would have too few sites.";
    SiteUnusable = "site_unusable", "Some nodes cannot use the site.";
    PartialBackup = "partial_backup", "The backup lacks files that could not be read.";
    TooFewCopies = "too_few_copies", "A run made fewer copies than its policy requires.";
    Damaged = "damaged", "The repository is damaged, so files cannot be restored.";
    WrongKeys = "wrong_keys", "The keys do not belong to the site's repository.";
    NoRecoveryKit = "no_recovery_kit", "The site's recovery kit has not been saved.";
    NoGrant = "no_grant", "No administrator has granted the nodes the key that the job needs.";
    Repository = "repository", "A repository could not be opened or read.";
    Backup = "backup", "A failure of the backup service that has no code of its own.";
    Restore = "restore", "A restore failed.";
    Catalog = "catalog", "Backups could not be browsed or searched.";
    Exposure = "exposure", "The changes that no backup covers could not be determined.";
    Verification = "verification", "A verification failed.";
    MaintenanceFailed = "maintenance_failed", "The maintenance of a site failed.";
    Tiering = "tiering", "Tiering failed, or is busy.";
    Tiered = "tiered", "The block is at a site, and not on a node.";
    Block = "block", "A tiered block could not be decoded.";
    TieringKey = "tiering_key", "The site's tiering key cannot be changed in that way.";
    NoTieringKey = "no_tiering_key", "The site has no tiering key.";
    NoObjectKey = "no_object_key", "The nodes lack the key of an object that has blocks to be tiered.";

    // Exports, addresses, links and billing
    ReadOnlyExport = "read_only_export", "The export rejects changes.";
    ExportRemoved = "export_removed", "The export has been removed.";
    PathExported = "path_exported", "Another export has the same path.";
    SmbNotApplied = "smb_not_applied", "An SMB server has not applied a saved change.";
    ConsoleDisabled = "console_disabled", "The console is disabled.";
    SharingDisabled = "sharing_disabled", "Links are disabled.";
    NoShare = "no_share", "The link does not exist.";
    ShareInactive = "share_inactive", "The link is not active.";
    TooManyShares = "too_many_shares", "The maximum number of links has been reached.";
    NoSlot = "no_slot", "The sponsor slot does not exist.";
    SlotBooked = "slot_booked", "The sponsor slot is already booked.";
    NoBooking = "no_booking", "The booking does not exist.";
    BillingDisabled = "billing_disabled", "Billing has never been enabled.";
    NoStatement = "no_statement", "The billing period has no statement.";

    // Only in the JSON output of the CLI
    Usage = "usage", "The command line is invalid.";
    Configuration = "configuration", "The CLI's configuration file is invalid.";
    NoContext = "no_context", "No cluster is selected.";
    CertificateExpired = "certificate_expired", "The certificate of the selected context has expired.";
    Passphrase = "passphrase", "The passphrase could not be read.";
    Key = "key", "A private key or signing request could not be read or generated.";
    Kit = "kit", "A recovery kit is invalid.";
    File = "file", "I/O on a local file failed.";
    Target = "target", "Writing to the local target directory failed.";
    Output = "output", "Writing to standard output failed.";
    Mount = "mount", "The mount failed.";
    Start = "start", "The async runtime or the signal handlers could not be set up.";
    Stopped = "stopped", "The command received SIGINT or SIGTERM.";
    Partial = "partial", "Some of the command's items failed.";
    Unhealthy = "unhealthy", "The status shows problems.";
    NotDrained = "not_drained", "A drain ended or stopped making progress before it was complete.";
    NotTiered = "not_tiered", "Some of the data could not be tiered.";
    OtherRepository = "other_repository", "The repository at the site's URL is not the one registered in the cluster.";
    SiteInUse = "site_in_use", "Policies use the site.";
    DamageFound = "damage_found", "A check found damage.";
    Archived = "archived", "Some files need objects in an offline storage class.";
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::{Failure, v1};

    #[test]
    fn no_other_code_has_the_name_of_a_limit() {
        for &quantity in Quantity::ALL {
            assert_eq!(ErrorCode::from_name(quantity.name()), ErrorCode::Limit(quantity));
        }
    }

    #[test]
    fn every_reason_in_the_api_is_a_known_code() {
        let descriptors = prost_types::FileDescriptorSet::decode(crate::FILE_DESCRIPTOR_SETS[0]).unwrap();
        let mut enumerations = descriptors.file.iter().flat_map(|file| &file.enum_type);
        let reasons = enumerations.find(|enumeration| enumeration.name() == "ErrorReason").unwrap();
        for reason in reasons.value.iter().filter(|reason| reason.number() != 0) {
            let code = ErrorCode::from_name(&reason.name().trim_start_matches("ERROR_REASON_").to_ascii_lowercase());
            assert!(!matches!(code, ErrorCode::Unknown(_)), "{code}");
            assert_eq!(v1::Error::from(Failure::new(types::ErrorKind::Conflict, code, "")).reason, reason.number());
        }
    }

    #[test]
    fn unknown_code_is_carried_and_displayed() {
        let kind = v1::ErrorKind::Conflict.into();
        let received = v1::Error { kind, code: "newer_code".to_owned(), ..Default::default() };
        let failure = Failure::try_from(received.clone()).unwrap();
        let forwarded = Failure::from(tonic::Status::from(failure));
        assert_eq!(forwarded.code.to_string(), "newer_code");
        assert_eq!(v1::Error::from(forwarded), received);
    }
}
