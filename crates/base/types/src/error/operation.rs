//! The reasons why the state machine rejects an operation.
//!
//! An [`OperationError`] is replicated state: sessions cache it for retries and the audit log records it. It therefore
//! holds only names, numbers and codes. Messages are formatted when it is displayed, so releases that word an error
//! differently still have identical state.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::detail::or_none;
use crate::problem::{Problem, Remedy, Span, Text};
use crate::{
    Account, BlockId, CloneFault, CommitPart, ConditionFault, ExtentFault, Fence, FileKind, HeldLock, JobId, JobStep,
    LeaseConflict, Lin, NameError, NodeId, PgId, PgVersion, PhaseFault, Quantity, RecordKind, Resource, SessionId,
    Timestamp, UseKind, text,
};

/// The reason why the state machine rejected an operation.
///
/// Variants are stored by index: add new ones at the end, and to `crates/storage/namespace/FORMAT.md`. See
/// [`OperationError::errno`] for the POSIX equivalents.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the messages explain the fields that have no comment")]
pub enum OperationError {
    /// The inode does not exist (`ESTALE`).
    #[error("inode {lin} does not exist")]
    NoInode { lin: Lin },
    /// The directory entry does not exist (`ENOENT`).
    #[error("{name:?} does not exist in directory {parent}")]
    NoEntry {
        /// The directory.
        parent: Lin,
        /// The name, with non-printable bytes escaped.
        name: String,
    },
    /// The directory entry already exists (`EEXIST`).
    #[error("{name:?} already exists in directory {parent}")]
    EntryExists {
        /// The directory.
        parent: Lin,
        /// The name, with non-printable bytes escaped.
        name: String,
    },
    /// The inode is not a directory (`ENOTDIR`).
    #[error("inode {lin} is not a directory")]
    NotDirectory { lin: Lin },
    /// The inode is a directory (`EISDIR`).
    #[error("inode {lin} is a directory")]
    IsDirectory { lin: Lin },
    /// The directory is not empty (`ENOTEMPTY`).
    #[error("directory {lin} is not empty")]
    NotEmpty { lin: Lin },
    /// The operation does not apply to this file type (`EINVAL`).
    #[error("inode {lin} is a {kind}, which does not support this operation")]
    WrongKind { lin: Lin, kind: FileKind },
    /// A directory would become its own descendant (`EINVAL`).
    #[error("cannot move directory {lin} into itself or one of its subdirectories")]
    Cycle { lin: Lin },
    /// The inode has the maximum number of hard links (`EMLINK`).
    #[error("inode {lin} has too many hard links")]
    TooManyLinks { lin: Lin },
    /// The file name is invalid (`EINVAL`, `ENOENT` or `ENAMETOOLONG`).
    #[error("{0}")]
    Name(#[from] NameError),
    /// A value is out of range (`EINVAL`, `EFBIG` and others).
    #[error("{what} is {value}, but the limit is {limit}: {}", what.advice())]
    OutOfRange {
        /// The quantity that is out of range.
        what: Quantity,
        value: u64,
        limit: u64,
    },
    /// No such extended attribute (`ENODATA`).
    #[error("inode {lin} has no extended attribute {name:?}")]
    NoXattr {
        lin: Lin,
        /// The attribute's name, with non-printable bytes escaped.
        name: String,
    },
    /// The extended attribute already exists (`EEXIST`).
    #[error("inode {lin} already has extended attribute {name:?}")]
    XattrExists {
        lin: Lin,
        /// The attribute's name, with non-printable bytes escaped.
        name: String,
    },
    /// The extents of a write are unsorted, overlap, or exceed their blocks.
    #[error("invalid extent at offset {offset}: {reason}")]
    MalformedExtents {
        /// The file offset of the first invalid extent.
        offset: u64,
        /// What is wrong with it.
        reason: ExtentFault,
    },
    /// The session has expired or never existed.
    #[error("session {session} has expired: open a new one")]
    NoSession { session: SessionId },
    /// The sequence number is too far ahead, or its result is no longer cached.
    #[error("request {sequence} is outside the retry window of session {session}")]
    OutsideWindow { session: SessionId, sequence: u64 },
    /// The block may have been garbage collected: its session has ended, or it is below the session's block mark
    /// (docs/protocols/storage-data.md#orphans).
    #[error("block {block} can no longer be published: write it again in an active session")]
    StaleBlock { block: BlockId },
    /// The placement group's membership changed after the block was stored.
    #[error("placement group {pg} changed from version {given} to {current}: refresh the placement map and retry")]
    StalePlacement {
        pg: PgId,
        /// The version in the request.
        given: PgVersion,
        /// The current version.
        current: PgVersion,
    },
    /// The block is not on a quorum of active replicas, which publishing requires
    /// (docs/protocols/storage-data.md#write-quorum).
    #[error("block {block} has no write quorum: {acknowledged} of {needed} required replicas acknowledged it")]
    TooFewReplicas {
        block: BlockId,
        /// The number of active replicas that acknowledged it.
        acknowledged: u16,
        /// The quorum size.
        needed: u16,
    },
    /// No resource of this kind has that name or ID.
    #[error("{what} {name:?} does not exist")]
    NoRecord {
        /// The kind of resource.
        what: RecordKind,
        /// Its name or ID.
        name: String,
    },
    /// A resource of this kind already has that name.
    #[error("{what} {name:?} already exists")]
    RecordExists {
        /// The kind of resource.
        what: RecordKind,
        name: String,
    },
    /// The resource is in use.
    #[error("{what} {name:?} is in use: {}", by.by(user))]
    InUse {
        /// The kind of resource.
        what: RecordKind,
        name: String,
        /// How it is used.
        by: UseKind,
        /// The name or ID of the user, if there is one.
        user: String,
    },
    /// Another coordinator has taken over the job.
    #[error("job {job} has a new coordinator: fencing token {given} was superseded by {current}")]
    Fenced {
        job: JobId,
        /// The fencing token in the request.
        given: Fence,
        /// The current fencing token.
        current: Fence,
    },
    /// The job's phase does not allow the step.
    #[error("job {job} cannot {step}: {reason}")]
    WrongPhase { job: JobId, step: JobStep, reason: PhaseFault },
    /// Backups to the site would be unrecoverable without its recovery kit
    /// (docs/protocols/protection-repository.md#write-only-nodes).
    #[error("the recovery kit of site {site:?} has not been exported")]
    NoRecoveryKit { site: String },
    /// The node is not registered.
    #[error("node {node} does not exist")]
    NoNode { node: NodeId },
    /// The session has published too many blocks out of order.
    #[error("session {session} has {gaps} gaps in its published blocks: publish or abandon older blocks, then retry")]
    SessionFull { session: SessionId, gaps: u64 },
    /// The directory is nested too deeply to contain another (`ENAMETOOLONG`).
    #[error("directory {lin} is more than {limit} levels deep and cannot contain subdirectories")]
    TooDeep { lin: Lin, limit: u64 },
    /// The leader's clock is far from the time that the administrator gave.
    #[error("the leader's clock (Unix time {seconds}) is far from the given time")]
    TimeNotAccepted {
        /// The leader's clock, in seconds since the Unix epoch.
        seconds: i64,
    },
    /// The range cannot be cloned (`EINVAL`).
    #[error("cannot clone the range of inode {lin}: {reason}")]
    NotCloneable { lin: Lin, reason: CloneFault },
    /// A quota would be exceeded (`EDQUOT`).
    #[error("quota exceeded for {account}: {used} of {limit} {resource} used, {needed} more needed")]
    OverQuota {
        /// The account whose quota would be exceeded.
        account: Account,
        /// The exhausted resource.
        resource: Resource,
        /// The usage before the operation.
        used: u64,
        /// The additional amount needed.
        needed: u64,
        limit: u64,
    },
    /// An inode with contents or several links would move between directory quotas (`EXDEV`).
    #[error("cannot move inode {lin} across a directory quota boundary: copy it and remove the original")]
    CrossesQuota { lin: Lin },
    /// The session has the maximum number of open handles (`ENFILE`).
    #[error("session {session} has reached the limit of {limit} open files: close some first")]
    TooManyOpenHandles { session: SessionId, limit: u64 },
    /// The file's tail must be flushed to blocks before another small append. If there is no tail, the append itself
    /// must be written as a block.
    #[error("the tail of inode {lin} is full: flush it to blocks from offset {from}, then append again")]
    TailFull {
        /// The file.
        lin: Lin,
        /// The offset of the first byte to flush.
        from: u64,
    },
    /// The range changed after it was read for a rewrite.
    #[error("inode {lin} changed at offset {offset} during a rewrite: read it again")]
    RangeChanged {
        /// The file.
        lin: Lin,
        /// The start of the range.
        offset: u64,
    },
    /// A conflicting lock is held (`EAGAIN`).
    #[error("inode {lin} is locked: {held}")]
    Locked {
        /// The file.
        lin: Lin,
        /// The conflicting lock, as `F_GETLK` would report it.
        held: HeldLock,
    },
    /// The file has the maximum number of locks of one type (`ENOLCK`).
    #[error("inode {lin} has reached the limit of {limit} locks")]
    TooManyLocks { lin: Lin, limit: u64 },
    /// The session has the maximum number of locks (`ENOLCK`).
    #[error("session {session} has reached the limit of {limit} locks: release some first")]
    TooManyLocksOfSession { session: SessionId, limit: u64 },
    /// A session has pinned the snapshot (`EBUSY`).
    #[error(
        "snapshot {name:?} is in use by {label:?} (session {session}): wait for it to finish, then delete it again"
    )]
    SnapshotPinned {
        /// The snapshot's name.
        name: String,
        /// The session that pins it.
        session: SessionId,
        /// The reason that the session gave for the pin.
        label: String,
    },
    /// Too few other replicas have all blocks of the placement group.
    #[error("placement group {pg} has too few complete replicas to lose the one on node {node}: wait for repair")]
    LastActiveReplica {
        pg: PgId,
        /// The node that has the replica.
        node: NodeId,
    },
    /// The session has pinned the maximum number of snapshots (`ENFILE`).
    #[error("session {session} has reached the limit of {limit} pinned snapshots: unpin some first")]
    TooManyPins { session: SessionId, limit: u64 },
    /// The data to be cloned is still in the file's tail.
    #[error("cannot clone inode {lin} at offset {offset}: the data is not in a block yet, so copy it instead")]
    NotInBlocks {
        /// The file.
        lin: Lin,
        /// The offset of the first such byte.
        offset: u64,
    },
    /// The cluster has the maximum number of sessions.
    #[error(
        "the cluster has reached the limit of {limit} sessions: close some clients, or wait for abandoned sessions \
         to expire"
    )]
    TooManySessions { limit: u64 },
    /// An unlinked inode cannot gain links or entries (`ENOENT`).
    #[error("inode {lin} has been removed and cannot gain links or entries")]
    Unlinked { lin: Lin },
    /// The link target or content does not suit the type of the new file (`EINVAL`).
    #[error("the link target or content is not valid for a new {kind}")]
    WrongContent { kind: FileKind },
    /// The node has no replica in the placement group.
    #[error("node {node} has no replica in placement group {pg}")]
    NoReplica { pg: PgId, node: NodeId },
    /// The node already has a replica in the placement group.
    #[error("node {node} already has a replica in placement group {pg}")]
    HasReplica { pg: PgId, node: NodeId },
    /// The account has no quota.
    #[error("{account} has no quota")]
    NoQuota { account: Account },
    /// The commit does not extend the current head of its set and site
    /// (docs/protocols/protection-backups.md#linear-history and
    /// docs/protocols/protection-repository.md#commit-protocol).
    #[error("job {job} cannot prepare its commit: {part} is {}, expected {}", or_none(*given), or_none(*current))]
    WrongCommit {
        job: JobId,
        /// The field that does not match.
        part: CommitPart,
        /// The value in the request.
        given: Option<u64>,
        /// The expected value.
        current: Option<u64>,
    },
    /// A directory quota would be nested too deeply. Depth is limited because every write updates all enclosing quotas.
    #[error(
        "directory {lin} would have or contain a quota more than {limit} levels deep: set quotas on directories \
         closer to the root"
    )]
    QuotaTooDeep {
        /// The directory being moved or given a quota.
        lin: Lin,
        limit: u64,
    },
    /// Directories cannot be hard-linked (`EPERM`).
    #[error("cannot create a hard link to directory {lin}")]
    DirectoryLink { lin: Lin },
    /// A replicated record does not satisfy the condition of an update.
    #[error("{kind} {name:?} {fault}")]
    ConditionFailed {
        /// The record's kind.
        kind: String,
        name: String,
        /// How it violates the condition.
        fault: ConditionFault,
    },
    /// The mode bits or the ACL of the inode, or of a directory above it, deny the access (`EACCES`).
    #[error("permission denied for inode {lin}")]
    AccessDenied { lin: Lin },
    /// The operation is reserved for the owner or the superuser (`EPERM`).
    #[error("operation not permitted on inode {lin}")]
    NotPermitted { lin: Lin },
    /// The export rejects changes (`EROFS`).
    #[error("the export is read-only")]
    ReadOnlyExport,
    /// A new block is outside the pool that the placement rule requires
    /// (docs/protocols/storage-data.md#pool-assignment).
    #[error("the placement rule of inode {lin} excludes placement group {pg}: refresh the placement map and retry")]
    WrongPool {
        /// The file, or the directory of a new file.
        lin: Lin,
        /// The block's placement group.
        pg: PgId,
    },
    /// Another session has a conflicting lease. Not cached: the node recalls the lease and proposes the request again.
    #[error("another client has not yet returned its lease on a directory: retry")]
    Leased(LeaseConflict),
    /// The request directly follows one that has to wait for a lease. Not cached: the node proposes it again.
    #[error("an earlier change is waiting for another client's lease: retry")]
    Deferred,
    /// The session's leases were revoked, so the rest of its change log is void.
    #[error("session {session} has lost its leases: epoch {given} of its change log was superseded by {current}")]
    LogFenced {
        session: SessionId,
        /// The epoch of the change.
        given: u64,
        /// The current epoch.
        current: u64,
    },
    /// An earlier change in the session's log has not been applied.
    #[error("change {given} in the log of session {session} is out of order: send change {next} first")]
    LogGap {
        session: SessionId,
        /// The index of the change.
        given: u64,
        /// The expected index.
        next: u64,
    },
    /// The session has not reserved the LIN, or has already used it or a higher one.
    #[error("inode number {lin} is not reserved: reserve more, and use them in ascending order")]
    LinNotReserved { lin: Lin },
    /// The change fits a quota only with the room that allowances have reserved. Not cached: the node recalls them and
    /// proposes the request again.
    #[error("another client has reserved the rest of the quota of {account}: retry")]
    Reserved { account: Account },
    /// A client's link or rename would take an inode into or out of a directory with an access list (`EXDEV`).
    #[error("cannot move or link inode {lin} between directories with different access lists: copy it instead")]
    CrossesAccessList { lin: Lin },
    /// A directory snapshot was asked for something outside its directory (`ENOENT`).
    #[error(
        "snapshot {snapshot:?} covers only one directory, and not this: use the path in the list of snapshots, or another snapshot"
    )]
    NotCovered { snapshot: String },
    /// The path of a directory snapshot names no directory (`ENOENT`).
    #[error("{path} {}: give the path of an existing directory", if *exists { "is not a directory" } else { "does not exist" })]
    NoDirectory {
        path: String,
        /// Whether it names another kind of file, such as a symbolic link.
        exists: bool,
    },
}

impl OperationError {
    /// Returns the error as people should read it, with its remedies.
    ///
    /// Unlike the message for logs, it leaves out the numbers of inodes: whoever made the request knows the path, and puts it first.
    pub fn explain(&self) -> Problem {
        let whole = || Problem::opaque(self.to_string());
        match self {
            Self::NoRecord { what, name } => {
                text!("{} {} does not exist", Span::value(what), what.subject(name)).into()
            }
            Self::RecordExists { what, name } => {
                text!("{} {} already exists", Span::value(what), what.subject(name)).into()
            }
            // These concern the whole cluster, whichever resource the error names.
            Self::InUse {
                by: by @ (UseKind::NotPrimary | UseKind::Recovery | UseKind::Following | UseKind::Test),
                ..
            } => by.explain(),
            Self::InUse { what, name, by, user } => {
                let text =
                    text!("{} {} is in use: {}", Span::value(what), what.subject(name), Span::value(by.by(user)));
                Problem { text, ..by.explain() }
            }
            Self::OverQuota { account, .. } => {
                let owner = if let Account::Directory(_) = account {
                    Text::from("the directory")
                } else {
                    Span::value(account).into()
                };
                self.explain_quota(owner).unwrap_or_else(whole)
            }
            Self::NoRecoveryKit { site } => whole().remedy(Remedy::save_kit(site)),
            Self::TimeNotAccepted { seconds } => {
                let clock = Span::time(Timestamp { seconds: *seconds, nanoseconds: 0 });
                text!("the leader's clock ({}) is far from the given time: correct it, or give the current time", clock)
                    .remedy(Remedy::synchronize_clocks())
            }
            Self::Leased(_) => whole().remedy(Remedy::list_leases()),
            Self::OutOfRange { what: Quantity::Lin, .. } => whole().remedy(Remedy::check_repository()),
            _ => self.about_file().map_or_else(whole, Problem::opaque),
        }
    }

    /// Returns the error of an exceeded quota with the name of its owner, or `None` for any other error.
    pub fn explain_quota(&self, owner: Text) -> Option<Problem> {
        let &Self::OverQuota { account, resource, used, needed, limit } = self else { return None };
        let amount =
            |number| if resource == Resource::Bytes { Span::bytes(number) } else { Span::count(number, "file") };
        let text = text!(
            "quota exceeded for {}: it may hold {}, has {}, and needs {} more",
            owner,
            amount(limit),
            amount(used),
            amount(needed)
        );
        let raise = match (account, resource) {
            (Account::Directory(_), Resource::Bytes) => Remedy::raise_quota(),
            (Account::Directory(_), Resource::Inodes) => Remedy::raise_inode_quota(),
            _ => Remedy::list_quotas(),
        };
        Some(text.remedy(Remedy::delete_quota_files()).remedy(raise))
    }

    /// Words an error about a file without the file's number. These errors are frequent, so they stay plain strings.
    fn about_file(&self) -> Option<String> {
        let words = match self {
            Self::NoEntry { name, .. } => return Some(format!("{name:?} does not exist")),
            Self::EntryExists { name, .. } => return Some(format!("{name:?} already exists")),
            Self::WrongKind { kind, .. } => {
                return Some(format!("it is a {kind}, which does not support this operation"));
            }
            Self::NoXattr { name, .. } => return Some(format!("it has no extended attribute {name:?}")),
            Self::XattrExists { name, .. } => return Some(format!("it already has extended attribute {name:?}")),
            Self::Locked { held, .. } => return Some(format!("the file is locked: {held}")),
            Self::NotCloneable { reason, .. } => return Some(format!("cannot clone that range: {reason}")),
            Self::TooManyLocks { limit, .. } => {
                return Some(format!("the file has reached the limit of {limit} locks"));
            }
            Self::TooDeep { limit, .. } => {
                return Some(format!("a directory more than {limit} levels deep cannot contain subdirectories"));
            }
            Self::QuotaTooDeep { limit, .. } => {
                return Some(format!(
                    "a directory with a quota may be at most {limit} levels deep: set quotas closer to the root"
                ));
            }
            Self::NoInode { .. } => "the file or directory does not exist",
            Self::NotDirectory { .. } => "it is not a directory",
            Self::IsDirectory { .. } => "it is a directory",
            Self::NotEmpty { .. } => "the directory is not empty",
            Self::Cycle { .. } => "cannot move a directory into itself or one of its subdirectories",
            Self::TooManyLinks { .. } => "the file has too many hard links",
            Self::DirectoryLink { .. } => "cannot create a hard link to a directory",
            Self::Unlinked { .. } => "it has been removed and cannot gain links or entries",
            Self::AccessDenied { .. } => "permission denied",
            Self::NoQuota { account: Account::Directory(_) } => "the directory has no quota",
            Self::NotPermitted { .. } => "operation not permitted",
            Self::CrossesQuota { .. } => {
                "cannot move it across a directory quota boundary: copy it and remove the original"
            }
            Self::CrossesAccessList { .. } => {
                "cannot move or link it between directories with different access lists: copy it instead"
            }
            _ => return None,
        };
        Some(words.to_owned())
    }
}

impl RecordKind {
    /// Returns the quoted name of a resource of this kind.
    fn subject(self, name: &str) -> Text {
        let name = name.escape_debug();
        let span = match self {
            Self::Snapshot => Span::snapshot(name),
            Self::Site => Span::site(name),
            Self::Policy => Span::policy(name),
            Self::Pool => Span::pool(name),
            Self::SnapshotSchedule => Span::schedule(name),
            Self::Job | Self::PlacementGroup | Self::Volume | Self::VolumeOfNode => Span::value(name),
            Self::File => Span::path(name),
        };
        text!("\"{}\"", span)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exceeded_quota_advises_the_limit_that_is_exhausted() {
        let account = Account::Directory(Lin::ROOT);
        let raise = |resource| {
            let error = OperationError::OverQuota { account, resource, used: 1, needed: 1, limit: 1 };
            error.explain().remedies[1].command().unwrap()
        };
        assert_eq!(raise(Resource::Bytes), "holdfast quota set PATH --bytes SIZE");
        assert_eq!(raise(Resource::Inodes), "holdfast quota set PATH --inodes COUNT");
    }

    #[test]
    fn state_of_a_standby_is_not_blamed_on_the_resource() {
        for by in [UseKind::Following, UseKind::Test] {
            let error = OperationError::InUse { what: RecordKind::File, name: "/".to_owned(), by, user: String::new() };
            assert_eq!(error.explain(), by.explain());
        }
    }

    #[test]
    fn read_only_cluster_gives_only_the_reason() {
        for by in [UseKind::NotPrimary, UseKind::Recovery] {
            let error = OperationError::InUse { what: RecordKind::File, name: "/".to_owned(), by, user: String::new() };
            assert!(error.explain().to_string().starts_with("the cluster is read-only"), "{by}");
        }
    }
}
