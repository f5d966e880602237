//! The column families of the state store.

/// A column family. The discriminant is its tag in deadlist keys and in the state hash, and must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Family {
    /// Store metadata.
    Meta = 0,
    /// LIN → inode.
    Inode = 1,
    /// Directory, name → LIN, kind.
    Dentry = 2,
    /// LIN, directory, name: the reverse index of directory entries.
    Link = 3,
    /// LIN, content, offset → extent.
    Extent = 4,
    /// LIN, name → value.
    Xattr = 5,
    /// Old versions of inodes.
    InodeHistory = 6,
    /// Old versions of directory entries.
    DentryHistory = 7,
    /// Old versions of links.
    LinkHistory = 8,
    /// Old versions of extents.
    ExtentHistory = 9,
    /// Old versions of extended attributes.
    XattrHistory = 10,
    /// Revision, LIN → change flags.
    Changed = 11,
    /// Snapshot, family, history key: rows to release when the snapshot is deleted.
    Deadlist = 12,
    /// Snapshots.
    Snapshot = 13,
    /// Client sessions.
    Session = 14,
    /// Session, sequence → cached result.
    CachedResult = 15,
    /// PG, block, node: missing replicas.
    UnderReplicated = 16,
    /// Node, tick, block: replicas to delete.
    Freed = 17,
    /// Cluster members.
    Node = 18,
    /// Placement groups.
    Pg = 19,
    /// Pools.
    Pool = 20,
    /// Sites.
    Site = 21,
    /// Policies.
    Policy = 22,
    /// Backup jobs.
    Job = 23,
    /// Job, name → upload object.
    JobObject = 24,
    /// Policy, site, job: each policy's jobs.
    PolicyJob = 25,
    /// Kind, name → id.
    Name = 26,
    /// LIN, content, revision → offset from which extents await deletion.
    Orphan = 27,
    /// Live blocks on the volumes: those that an extent in the head or the history uses, directly or through `location`.
    Block = 28,
    /// Block, content, start: the mappings of cloned and packed blocks.
    Reference = 29,
    /// LIN, session: open handles.
    Open = 30,
    /// LIN, kind, session, owner, offset → lock.
    Lock = 31,
    /// Directory, group and user quotas.
    Quota = 32,
    /// Usage per user, per directory quota, and per group while any group has a quota.
    Usage = 33,
    /// LIN, content → the total length of its tails in the head, including orphans.
    TailLength = 38,
    /// LIN → nearest ancestor with a quota.
    Scope = 40,
    /// Directories awaiting a quota recount, with their cursors.
    Recount = 41,
    /// Session, LIN: open handles by session.
    SessionHandle = 42,
    /// Session, LIN, kind: locks by session.
    Locked = 43,
    /// Snapshot, session: snapshot pins.
    Pin = 44,
    /// Revision → audit record.
    Audit = 45,
    /// Block, content, start → cursor of a pending search for uses of the block.
    Search = 46,
    /// Node, replicas left, PG, block: each node's repair queue.
    Repair = 47,
    /// Node → number of missing replicas.
    Backlog = 48,
    /// PG → its size, and what its replicas lack.
    GroupUsage = 49,
    /// Directory, depth, child: paths down to directory quotas.
    QuotaAncestor = 50,
    /// Settings of snapshot schedules.
    SnapshotSchedule = 51,
    /// Progress of the schedules of policies and snapshots.
    ScheduleState = 52,
    /// Kind, name → replicated record.
    Record = 53,
    /// LIN → time of the last access.
    Accessed = 54,
    /// Block → location, for blocks that have moved since their publication.
    Location = 56,
    /// Site → the number and size of its tiered blocks.
    Tiered = 57,
    /// PG, block → length: the live blocks by placement group.
    GroupBlock = 60,
    /// Directory → the holders of leases on it.
    Lease = 61,
    /// Session, directory: leases by session.
    SessionLease = 62,
    /// Session, directory → outstanding recall.
    Recall = 63,
    /// Directory → when it can be leased again after a recall.
    Cooldown = 64,
    /// Class of audit records → their counters. The rows of the file audit follow them.
    AuditClass = 72,
}

impl Family {
    /// All families in tag order.
    pub const ALL: [Self; 58] = [
        Self::Meta,
        Self::Inode,
        Self::Dentry,
        Self::Link,
        Self::Extent,
        Self::Xattr,
        Self::InodeHistory,
        Self::DentryHistory,
        Self::LinkHistory,
        Self::ExtentHistory,
        Self::XattrHistory,
        Self::Changed,
        Self::Deadlist,
        Self::Snapshot,
        Self::Session,
        Self::CachedResult,
        Self::UnderReplicated,
        Self::Freed,
        Self::Node,
        Self::Pg,
        Self::Pool,
        Self::Site,
        Self::Policy,
        Self::Job,
        Self::JobObject,
        Self::PolicyJob,
        Self::Name,
        Self::Orphan,
        Self::Block,
        Self::Reference,
        Self::Open,
        Self::Lock,
        Self::Quota,
        Self::Usage,
        Self::TailLength,
        Self::Scope,
        Self::Recount,
        Self::SessionHandle,
        Self::Locked,
        Self::Pin,
        Self::Audit,
        Self::Search,
        Self::Repair,
        Self::Backlog,
        Self::GroupUsage,
        Self::QuotaAncestor,
        Self::SnapshotSchedule,
        Self::ScheduleState,
        Self::Record,
        Self::Accessed,
        Self::Location,
        Self::Tiered,
        Self::GroupBlock,
        Self::Lease,
        Self::SessionLease,
        Self::Recall,
        Self::Cooldown,
        Self::AuditClass,
    ];

    /// Returns the RocksDB column family name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Meta => "meta",
            Self::Inode => "inode",
            Self::Dentry => "dentry",
            Self::Link => "link",
            Self::Extent => "extent",
            Self::Xattr => "xattr",
            Self::InodeHistory => "inode_history",
            Self::DentryHistory => "dentry_history",
            Self::LinkHistory => "link_history",
            Self::ExtentHistory => "extent_history",
            Self::XattrHistory => "xattr_history",
            Self::Changed => "changed",
            Self::Deadlist => "deadlist",
            Self::Snapshot => "snapshot",
            Self::Session => "session",
            Self::CachedResult => "cached_result",
            Self::UnderReplicated => "under_replicated",
            Self::Freed => "freed",
            Self::Node => "node",
            Self::Pg => "pg",
            Self::Pool => "pool",
            Self::Site => "site",
            Self::Policy => "policy",
            Self::Job => "job",
            Self::JobObject => "job_object",
            Self::PolicyJob => "policy_job",
            Self::Name => "name",
            Self::Orphan => "orphan",
            Self::Block => "block",
            Self::Reference => "reference",
            Self::Open => "open",
            Self::Lock => "lock",
            Self::Quota => "quota",
            Self::Usage => "usage",
            Self::TailLength => "tail_length",
            Self::Scope => "scope",
            Self::Recount => "recount",
            Self::SessionHandle => "session_handle",
            Self::Locked => "locked",
            Self::Pin => "pin",
            Self::Audit => "audit",
            Self::Search => "search",
            Self::Repair => "repair",
            Self::Backlog => "backlog",
            Self::GroupUsage => "group_usage",
            Self::GroupBlock => "group_block",
            Self::QuotaAncestor => "quota_ancestor",
            Self::SnapshotSchedule => "snapshot_schedule",
            Self::ScheduleState => "schedule_state",
            Self::Record => "record",
            Self::Accessed => "accessed",
            Self::Location => "location",
            Self::Tiered => "tiered",
            Self::Lease => "lease",
            Self::SessionLease => "session_lease",
            Self::Recall => "recall",
            Self::Cooldown => "cooldown",
            Self::AuditClass => "audit_class",
        }
    }

    /// Returns the tag used in keys and hashes.
    pub const fn tag(self) -> u8 {
        self as u8
    }

    /// Returns the family with the given tag.
    pub fn from_tag(tag: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|family| family.tag() == tag)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_round_trip() {
        for family in Family::ALL {
            assert_eq!(Family::from_tag(family.tag()), Some(family));
        }
        assert!(Family::ALL.is_sorted_by_key(|family| family.tag()), "ALL must be in tag order");
        assert_eq!(Family::from_tag(39), None);
    }
}
