//! The features that a cluster may use only from some format level (docs/protocols/base.md#format-growth).

/// Something that nodes of an earlier release would not decode, or would ignore. Below its level, nodes withhold it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// The promise that the learners of a cluster with fewer than three voters have the CA key.
    SpareAuthorityKey,
    /// A version of the volumes' identity files that keeps an earlier release from opening them.
    VolumeVersion,
    /// Records of the class, device and slowness of each disk; rules that name a class; jobs that replace a disk.
    DiskRecords,
    /// Records of when each file was last locked, and of the names that each directory has lost last.
    ContestedChanges,
    /// The digest of a block in its row.
    BlockDigests,
    /// A change of the mode also updates the file's ACL, in the same operation.
    AtomicChmod,
    /// Shared leases of SMB servers that a lock recalls, and that need not wait for a cooldown.
    SmbLeases,
    /// An NFS client's eviction fences its gateway, and its `flock` excludes a mount's. A revocation keeps open files.
    ClientFencing,
    /// Backup jobs that move to a fresh snapshot, and intervals of journals that record their progress.
    LongBackups,
    /// Records of the progress of prunes and lock extensions, and verification by presence.
    SiteUpkeep,
    /// A standby's copy of the primary's configuration, for a promotion without the bucket.
    KeptConfiguration,
    /// Every node converts blocks to shards, and not only the leader.
    DistributedCoding,
    /// Jobs that fetch what an earlier recovery has left out.
    RepeatedRecovery,
    /// A standby shares the blocks of clones, and follows recovery points that lack the data of some files.
    StandbyFiles,
    /// Tests of a standby, in which it is writable.
    StandbyTests,
    /// Access lists that are stored apart from the ACLs of files.
    AccessLists,
    /// Records of who created each account or set its password.
    AccountHistory,
    /// A share of the file audit for each export.
    FileAuditShares,
    /// Bandwidth limits of sites, and counts of their requests.
    SiteTraffic,
    /// Moves of sites, and the record that a recovery kit is outdated.
    SiteMoves,
    /// SMB shares with homes, with recycle bins, or with names beyond ASCII letters, digits and `._-@`.
    ShareOptions,
    /// SMB shares on a node's own addresses, and changes of floating addresses.
    OwnAddress,
    /// The full names of accounts, and jobs that change the owner of a tree.
    FullNamesAndOwners,
}

impl Feature {
    /// Returns the lowest format level that has the feature.
    pub const fn level(self) -> u32 {
        // Everything up to level 2 is always available, because that is the lowest level which this release opens.
        3
    }
}
