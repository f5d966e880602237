//! The column families of the state store.

/// Defines [`Family`] from the variant, the tag and the name of each family, in tag order.
macro_rules! families {
    ($($(#[$doc:meta])* $variant:ident = $tag:literal, $name:literal;)+) => {
        /// A column family. The discriminant is its tag in deadlist keys and in the state hash, and must never change.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum Family {
            $($(#[$doc])* $variant = $tag,)+
        }

        impl Family {
            /// All families in tag order.
            pub const ALL: [Self; [$($name),+].len()] = [$(Self::$variant),+];

            /// Returns the RocksDB column family name.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)+
                }
            }
        }
    };
}

families! {
    /// Store metadata.
    Meta = 0, "meta";
    /// LIN → inode.
    Inode = 1, "inode";
    /// Directory, name → LIN, kind.
    Dentry = 2, "dentry";
    /// LIN, directory, name: the reverse index of directory entries.
    Link = 3, "link";
    /// LIN, content, offset → extent.
    Extent = 4, "extent";
    /// LIN, name → value.
    Xattr = 5, "xattr";
    /// Old versions of inodes.
    InodeHistory = 6, "inode_history";
    /// Old versions of directory entries.
    DentryHistory = 7, "dentry_history";
    /// Old versions of links.
    LinkHistory = 8, "link_history";
    /// Old versions of extents.
    ExtentHistory = 9, "extent_history";
    /// Old versions of extended attributes.
    XattrHistory = 10, "xattr_history";
    /// Revision, LIN → change flags.
    Changed = 11, "changed";
    /// Snapshot, family, history key: rows to release when the snapshot is deleted.
    Deadlist = 12, "deadlist";
    /// Snapshots.
    Snapshot = 13, "snapshot";
    /// Client sessions.
    Session = 14, "session";
    /// Session, sequence → cached result. The recent removals of NFS clients follow them.
    CachedResult = 15, "cached_result";
    /// PG, block, node: missing replicas.
    UnderReplicated = 16, "under_replicated";
    /// Node, tick, block: replicas to delete.
    Freed = 17, "freed";
    /// Cluster members.
    Node = 18, "node";
    /// Placement groups.
    Pg = 19, "pg";
    /// Pools.
    Pool = 20, "pool";
    /// Sites.
    Site = 21, "site";
    /// Policies.
    Policy = 22, "policy";
    /// Backup jobs.
    Job = 23, "job";
    /// Job, name → upload object.
    JobObject = 24, "job_object";
    /// Policy, site, job: each policy's jobs.
    PolicyJob = 25, "policy_job";
    /// Kind, name → id.
    Name = 26, "name";
    /// LIN, content, revision → offset from which extents await deletion.
    Orphan = 27, "orphan";
    /// Live blocks on the volumes: those that an extent in the head or the history uses, directly or through `location`.
    Block = 28, "block";
    /// Block, content, start: the mappings of cloned and packed blocks.
    Reference = 29, "reference";
    /// LIN, session: open handles.
    Open = 30, "open";
    /// LIN, kind, session, owner, offset → lock.
    Lock = 31, "lock";
    /// Directory, group and user quotas.
    Quota = 32, "quota";
    /// Usage per user, per directory quota, and per group while any group has a quota.
    Usage = 33, "usage";
    /// LIN, content → the total length of its tails in the head, including orphans.
    TailLength = 38, "tail_length";
    /// LIN → nearest ancestor with a quota.
    Scope = 40, "scope";
    /// Directories awaiting a quota recount, with their cursors.
    Recount = 41, "recount";
    /// Session, LIN: open handles by session.
    SessionHandle = 42, "session_handle";
    /// Session, LIN, kind: locks by session.
    Locked = 43, "locked";
    /// Snapshot, session: snapshot pins.
    Pin = 44, "pin";
    /// Revision → audit record.
    Audit = 45, "audit";
    /// Block, content, start → cursor of a pending search for uses of the block.
    Search = 46, "search";
    /// Node, replicas left, PG, block: each node's repair queue.
    Repair = 47, "repair";
    /// Node → number of missing replicas.
    Backlog = 48, "backlog";
    /// PG → its size, and what its replicas lack.
    GroupUsage = 49, "group_usage";
    /// Directory, depth, child: paths down to directory quotas.
    QuotaAncestor = 50, "quota_ancestor";
    /// Settings of snapshot schedules.
    SnapshotSchedule = 51, "snapshot_schedule";
    /// Progress of the schedules of policies and snapshots.
    ScheduleState = 52, "schedule_state";
    /// Kind, name → replicated record.
    Record = 53, "record";
    /// LIN → time of the last access.
    Accessed = 54, "accessed";
    /// Block → location, for blocks that have moved since their publication.
    Location = 56, "location";
    /// Site → the number and size of its tiered blocks.
    Tiered = 57, "tiered";
    /// PG, block → length: the live blocks by placement group.
    GroupBlock = 60, "group_block";
    /// Directory → the holders of leases on it.
    Lease = 61, "lease";
    /// Session, directory: leases by session.
    SessionLease = 62, "session_lease";
    /// Session, directory → outstanding recall.
    Recall = 63, "recall";
    /// Directory → when it can be leased again after a recall.
    Cooldown = 64, "cooldown";
    /// Class of audit records → their counters. The rows of the file audit follow them.
    AuditClass = 72, "audit_class";
}

impl Family {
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
