//! Every kind of alert, with its severity, risk and remedy. `docs/alerts.md` lists the same codes.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt::Display;

use crate::v1::{self, Severity};

macro_rules! alert_codes {
    ($($variant:ident = $name:literal, $severity:ident, $risk:literal, $remedy:literal;)+) => {
        /// A kind of alert.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum AlertCode {
            $(#[doc = $risk] $variant,)+
        }

        impl AlertCode {
            /// All kinds.
            pub const ALL: &[Self] = &[$(Self::$variant),+];

            /// Returns the stable name used in the API, metrics and notifications.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)+
                }
            }

            /// Returns an alert of this kind. `subject` is empty for the whole cluster.
            pub fn alert(self, subject: &str, summary: impl Into<String>) -> v1::Alert {
                let (severity, risk, remedy) = match self {
                    $(Self::$variant => (Severity::$severity, $risk, $remedy),)+
                };
                v1::Alert {
                    code: self.name().to_owned(),
                    subject: subject.to_owned(),
                    severity: severity.into(),
                    start_time: None,
                    summary: summary.into(),
                    risk: risk.to_owned(),
                    remedy: remedy.replace("SUBJECT", subject),
                    causes: Vec::new(),
                }
            }
        }
    };
}

alert_codes! {
    NoQuorum = "no_quorum", Critical,
        "Files cannot be read or written here, and this node's status may be out of date.",
        "Start or reconnect the other nodes. Only if a majority is lost for good, start one survivor with \
         `holdfastd --force-new-cluster`: see docs/runbooks.md.";
    Forming = "cluster_forming", Critical,
        "Files cannot be stored yet.",
        "Run `holdfast cluster join` on the remaining nodes.";
    DataUnreadable = "data_unreadable", Critical,
        "Some files cannot be read.",
        "Bring back the nodes or disks that are down. `holdfast fs damaged --offline` lists the files, and their backups.";
    PoolUnwritable = "pool_unwritable", Critical,
        "Saving files fails.",
        "Bring back the nodes or disks that are down, and check `holdfast placement list`.";
    BlocksLost = "blocks_lost", Critical,
        "Parts of some files or snapshots cannot be read, and exist at most in backups.",
        "List them with `holdfast fs damaged`. Bring back their disks, heal them with `holdfast repo heal`, or give them \
         up with `holdfast fs damaged --accept-loss`: see docs/runbooks.md.";
    RansomwareSuspected = "ransomware_suspected", Critical,
        "The files may be unusable, and newer snapshots and backups contain them in that state.",
        "Stop the writer and roll back, then run `holdfast status --dismiss ransomware_suspected`: see docs/runbooks.md.";
    NodeDown = "node_down", Error,
        "Another failure may make files unavailable, or destroy them.",
        "Bring the node back, or run `holdfast node remove SUBJECT`.";
    NodeDiverged = "node_diverged", Error,
        "The node may serve wrong metadata.",
        "If the other nodes agree with each other, stop the node and run `holdfast node remove SUBJECT`.";
    MetadataDamaged = "metadata_damaged", Error,
        "Some files or settings may be unreadable on the node, and it may stop.",
        "If another node is intact, start it: the node then repairs itself. Otherwise back up what is readable, stop the \
         node and run `holdfastd --repair`: see docs/runbooks.md.";
    MetadataReverted = "metadata_reverted", Error,
        "The later changes are missing, but their blocks are kept. No backup runs, and removing older files frees no space.",
        "If there is none, give up the missing files with `holdfast cluster holds --release metadata_reverted`: see \
         docs/runbooks.md.";
    BlocksHeld = "blocks_held", Warning,
        "Removing older files frees no space. Erasure coding, tiering, balancing, prunes and the expiry of backups are paused.",
        "Once you do not need the kept blocks, run `holdfast cluster holds --release SUBJECT`: see docs/runbooks.md.";
    BlocksCorrupt = "blocks_corrupt", Error,
        "These blocks have fewer replicas until they are repaired.",
        "Repair is automatic. Check the node's disks, and replace one that keeps failing.";
    DiskFailed = "disk_failed", Error,
        "Another failure may make files unavailable, or destroy them.",
        "If the disk is intact, mount it again and restart its node. Otherwise run `umount --lazy`, and replace it with \
         `holdfast disk replace`.";
    DiskStalled = "disk_stalled", Error,
        "Another failure may make files unavailable, or destroy them.",
        "Check the disk, its cable and the node's kernel log.";
    VolumeFull = "volume_full", Error,
        "Saving a file fails if half of the disks that it needs are full.",
        "See `holdfast fs df`. Delete files and snapshots, or add capacity with `holdfast disk add`.";
    DataDirFull = "data_dir_full", Error,
        "Changes are refused unless a majority of the voters has space, and the node stops if the disk fills up.",
        "Free space on the disk of the node's data directory, or enlarge it.";
    UnderReplicated = "under_replicated", Error,
        "Another failure may make files unavailable, or destroy them.",
        "Bring back the nodes or disks that are down, and follow the recovery with `holdfast cluster status`.";
    TooFewNodes = "too_few_nodes", Error,
        "The pool has less redundancy than configured.",
        "Add nodes, or lower the replica count with `holdfast pool set`.";
    NoSpaceForReplicas = "no_space_for_replicas", Error,
        "Lost replicas are not replaced.",
        "Add capacity or delete data.";
    BackupFailing = "backup_failing", Error,
        "Recent changes are not backed up as the policy requires.",
        "Remove the cause, then run `holdfast backup run SUBJECT`.";
    BackupOverdue = "backup_overdue", Error,
        "Recent changes are not backed up.",
        "Look for a slow or waiting job with `holdfast job list`.";
    BackupPartial = "backup_partial", Error,
        "Some files cannot be restored from the newest backup.",
        "Make the files readable again, then run `holdfast backup run SUBJECT`.";
    SnapshotsFailing = "snapshots_failing", Error,
        "Recent versions of files are not kept.",
        "See `holdfast snapshot schedule show SUBJECT`.";
    ProtectionLagging = "protection_lagging", Error,
        "The recovery point at the site is older than the policy promises.",
        "Check the site with `holdfast site test`.";
    StandbyLagging = "standby_lagging", Error,
        "A promotion may take longer, or lose more changes than the primary has left unprotected.",
        "See `holdfast job show SUBJECT`.";
    ClusterSuperseded = "cluster_superseded", Error,
        "Files cannot be changed here, and the last changes may exist nowhere else.",
        "Move the clients to the new primary, then run `holdfast cluster follow --kit FILE` here: see docs/standby.md.";
    SiteDamaged = "site_damaged", Error,
        "Restores from the site may fail.",
        "Remove the cause, then run `holdfast repo verify SUBJECT`.";
    SiteUnreachable = "site_unreachable", Error,
        "Recent changes are not backed up to the site.",
        "Check the network, the site's credentials or its mount with `holdfast site test SUBJECT`. This alert ends with \
         the next backup to the site.";
    SiteFull = "site_full", Error,
        "Backups to the site fail.",
        "Enlarge the site, or keep fewer backups and run `holdfast repo prune SUBJECT --grace 0s`. Then back up again: \
         see docs/runbooks.md.";
    BackupsDeleted = "backups_deleted", Error,
        "These backups are lost for good when their soft-delete period ends.",
        "If that was not intended, find who did it with `holdfast audit`, and bring them back with \
         `holdfast backup undelete`: see docs/retention.md.";
    ChangesLost = "changes_lost", Error,
        "Programs were told that these changes had succeeded. After a rescue, the mount refuses further changes.",
        "Merge the conflict copies, and repeat what was skipped. After a rescue, mount again and copy the rescued files \
         back. End the programs that hold a lost lock, which can change no file. \
         The mount cannot remove or rename what another client has won until you run \
         `holdfast status --dismiss changes_lost`. The mount's log lists all paths: see docs/semantics.md.";
    JobFailed = "job_failed", Error,
        "The job's work is not done.",
        "See `holdfast job show SUBJECT`.";
    CheckFailed = "check_failed", Error,
        "Problems in that area are not reported.",
        "Run `holdfast fsck`, and look for the cause in the log of the node.";
    TieringFailing = "tiering_failing", Error,
        "Local space is not freed, or tiered files cannot be read.",
        "Remove the cause; tiering retries by itself.";
    VolumeUnreconciled = "volume_unreconciled", Error,
        "Some blocks may have fewer replicas than is known.",
        "Wait: the node checks 10,000 blocks per second, and fetches those that are missing.";
    AddressUnassigned = "address_unassigned", Error,
        "Clients that use the address wait until a node has it.",
        "See `holdfast address show SUBJECT`, and remove the obstacle on a node: see docs/addresses.md.";
    SmbUnavailable = "smb_unavailable", Error,
        "SMB clients cannot use the share.",
        "See `holdfast export show SUBJECT`, and the log of the node that has its address: see docs/smb.md.";
    ClockJumped = "clock_jumped", Error,
        "New backups, snapshots and files may have wrong dates, and expiry is delayed.",
        "Correct the clocks, or run `holdfast cluster accept-time` if they are right: see docs/runbooks.md.";
    ClusterTimeAhead = "cluster_time_ahead", Error,
        "Cluster time stands still: new snapshots and files have wrong dates, and expiry is delayed.",
        "Correct the clocks, or run `holdfast cluster accept-time --rewind` if they are right: see docs/runbooks.md.";
    ClusterDemoted = "cluster_demoted", Warning,
        "Files cannot be changed here.",
        "Promote the standby and run `holdfast cluster follow --kit FILE` here, or undo this with `holdfast cluster promote`.";
    StandbyTesting = "standby_testing", Warning,
        "Changes made here will be discarded. The primary's changes and withdrawals of access do not arrive.",
        "End the test with `holdfast cluster follow`, or take over with `holdfast cluster promote`.";
    DiskSlow = "disk_slow", Warning,
        "The disk may be about to fail. It is read last and avoided for new data, but keeps what it has.",
        "Check it with `smartctl`, and replace it with `holdfast disk replace`. If it is a hard disk of the class ssd, \
         run `holdfast disk add DIR --class hdd` on its node.";
    VolumeNearlyFull = "volume_nearly_full", Warning,
        "Writes will fail when it is full.",
        "See `holdfast fs df`. Delete files and snapshots, or add capacity with `holdfast disk add`.";
    DataDirNearlyFull = "data_dir_nearly_full", Warning,
        "Changes will be refused when it is full.",
        "Free space on the disk of the node's data directory, or enlarge it.";
    WithdrawalNotSaved = "withdrawal_not_saved", Warning,
        "A recovery or a standby that uses the site may admit people whose access has been withdrawn.",
        "Check the site with `holdfast site test SUBJECT`. The upload is repeated until it succeeds.";
    SiteNearlyFull = "site_nearly_full", Warning,
        "Backups to the site will fail when it is full.",
        "Enlarge the site, or keep fewer backups and run `holdfast repo prune SUBJECT`.";
    QuotaNearlyFull = "quota_nearly_full", Warning,
        "Writes fail when the quota is full.",
        "See `holdfast quota list`. Delete files, or raise the limit with `holdfast quota set`.";
    ExportMissing = "export_missing", Warning,
        "Clients cannot use the export.",
        "Restore its directory with `holdfast snapshot restore`, or remove the export with `holdfast export delete`.";
    FileAuditShort = "file_audit_short", Warning,
        "Older changes cannot be looked up, or undone for one user.",
        "Enlarge the file audit with `holdfast audit --files --set-size`.";
    NoRedundancy = "no_redundancy", Warning,
        "The loss of one disk destroys data.",
        "Join more nodes. If one replica is intended, run `holdfast pool set SUBJECT --replicas 1`.";
    TwoNodes = "two_nodes", Warning,
        "The failure of either node interrupts service until it is back or an administrator acts.",
        "Join a third node. If one of the two is lost for good, see docs/runbooks.md.";
    LocationEssential = "location_essential", Warning,
        "Files cannot be read while that location is down, and are lost with it.",
        "Add nodes in other locations, or choose more replicas or parity shards with `holdfast pool set`.";
    ParityWithoutBackup = "parity_without_backup", Warning,
        "The loss of two nodes or disks destroys these files.",
        "Back them up and run `holdfast repo verify --read-data`, or change the scheme with `holdfast pool set`: see \
         docs/erasure.md.";
    ScrubOverdue = "scrub_overdue", Warning,
        "Damaged blocks may stay unnoticed until their other replicas are lost too.",
        "Run `holdfast pool scrub default`. If the alert returns, raise `blocks.scrub_days` on the node, or remove its `blocks.scrub_mib_per_second`.";
    BackupWarning = "backup_warning", Warning,
        "The newest backup may protect less than intended.",
        "See `holdfast job list --subject SUBJECT`.";
    JobPartial = "job_partial", Warning,
        "Part of the job's work is not done.",
        "See `holdfast job show SUBJECT`.";
    LocksNotExtended = "locks_not_extended", Warning,
        "Once the locks expire, whoever has the site's credentials can destroy its backups.",
        "Check the site with `holdfast site test SUBJECT`, and that its credentials may get and put the retention of objects.";
    PruneOverdue = "prune_overdue", Warning,
        "Expired backups keep their space.",
        "Let the backups to the site finish, and leave a gap between them; `holdfast job list` shows them.";
    ClockSkewed = "clock_skewed", Warning,
        "Schedules, time stamps and certificate checks may be wrong.",
        "Synchronize the clocks of all nodes with NTP.";
    TaskFailing = "task_failing", Warning,
        "These tasks make no progress.",
        "Run `holdfast node tasks SUBJECT`, and remove the causes of the errors.";
    SecretsMissing = "secrets_missing", Warning,
        "The node cannot do the work that needs them.",
        "Start a node that has them; they are fetched automatically.";
    PlacementUnmet = "placement_unmet", Warning,
        "The files are on nodes or disks that the rule excludes. Writes may fail, unless only its class is unmet.",
        "Add nodes that meet the rule, or disks of its class with `holdfast disk add --class`, which also corrects a \
         class. Or change the rule with `holdfast placement set`.";
    ConversionWaiting = "conversion_waiting", Warning,
        "Some blocks keep their former replicas or shards.",
        "Delete files and snapshots, or add capacity with `holdfast disk add`. The conversion then continues by itself.";
    CertificateExpiring = "certificate_expiring", Warning,
        "The user cannot connect once it has expired.",
        "Renew it with `holdfast user renew`, after `holdfast user update` if the account ends then too, or run `holdfast user revoke SUBJECT`.";
    NodeCertificateExpiring = "node_certificate_expiring", Warning,
        "Other nodes and clients cannot connect to the node once it has expired.",
        "Renewal is automatic, but needs a voter that has the CA key. Start one; the node's log says why it fails.";
    ListenerCertificateExpiring = "listener_certificate_expiring", Warning,
        "Browsers refuse the node's console or share links once it has expired.",
        "Replace the certificate and key files that the node's configuration names. The node loads them within a minute; if \
         it cannot, its log says why.";
    AuthorityExpiring = "authority_expiring", Warning,
        "No node or client can connect once it has expired.",
        "Replace it with `holdfast cluster rotate-ca`.";
    NotificationFailing = "notification_failing", Warning,
        "Alerts do not reach this destination.",
        "Check it with `holdfast notify test SUBJECT`.";
    NotificationRemoved = "notification_removed", Warning,
        "Alerts no longer reach this destination.",
        "If that was not intended, find who did it with `holdfast audit`, and check `holdfast status`.";
    ProtectionLowered = "protection_lowered", Warning,
        "From then on, an administrator can destroy backups sooner.",
        "If that was not intended, set the former value again, and find who did it with `holdfast audit`.";
    SiteMoved = "site_moved", Warning,
        "The former place gets no more backups, and its locks are no longer extended.",
        "If that was not intended, keep the former place, and find who did it with `holdfast audit`. This alert ends by \
         itself.";
    SiteNotOwned = "site_not_owned", Warning,
        "The site gets no backups of this cluster, and another cluster may still write to it.",
        "If this cluster is the primary, run `holdfast site adopt SUBJECT --kit FILE`, which fences the other one.";
    SiteOwnerUnknown = "site_owner_unknown", Warning,
        "If a standby has been promoted, both clusters accept changes.",
        "Run `holdfast site test SUBJECT`. If a standby has been promoted, keep clients away from this cluster.";
    KitOutdated = "kit_outdated", Warning,
        "After a disaster, the kit would not lead to the newest backups.",
        "Run `holdfast repo kit SUBJECT --output FILE`, replace every copy of the old kit, and repoint any standby.";
    NoObjectLock = "no_object_lock", Info,
        "Whoever has the site's credentials or controls a node can destroy its backups at once, despite soft delete.",
        "Use an S3 bucket with Object Lock and a default retention, or credentials that cannot delete or overwrite: \
         see docs/sites.md.";
    SpaceNotFreed = "space_not_freed", Info,
        "The store still charges for data that no backup needs.",
        "Give a versioned bucket a lifecycle rule that expires noncurrent versions. If the credentials may not delete, run \
         `holdfast repo sweep` with others. Locked objects are deleted when their locks end.";
    DisksNotMirrored = "disks_not_mirrored", Info,
        "The loss of any one disk destroys data, because replicas are kept only on different nodes.",
        "Join more nodes, or put a single volume on a RAID mirror.";
    NoPolicy = "no_policy", Info,
        "These files are lost if the cluster is.",
        "See `holdfast policy create --help`.";
    BackupWaiting = "backup_waiting", Info,
        "Changes are not backed up until a backup runs.",
        "Run `holdfast backup run SUBJECT`, and give the policy a schedule that is not paused.";
    BaseReleased = "base_released", Info,
        "The next backup examines every file. Until then, the status of a path cannot show that it is backed up.",
        "Run `holdfast backup run SUBJECT`, or wait for the policy's schedule.";
    NodeNotInService = "node_not_in_service", Info,
        "The node receives no new replicas.",
        "See `holdfast node show SUBJECT`.";
    NodeCatchingUp = "node_catching_up", Info,
        "Some blocks may have fewer replicas meanwhile.",
        "Wait; `holdfast cluster status` shows the progress.";
    MixedReleases = "mixed_releases", Info,
        "Features of the newer release are unavailable.",
        "Finish the upgrade.";
    ClusterStandby = "cluster_standby", Info,
        "Files cannot be changed here.",
        "To take over from the primary, run `holdfast cluster promote`: see docs/standby.md.";
    UpgradeUnfinished = "upgrade_unfinished", Info,
        "Some features of the new release are unavailable.",
        "Once you will not go back to the previous release, raise the level: see `holdfast cluster upgrade`.";
}

impl Severity {
    /// Returns the name of the severity, such as `warning`.
    pub fn name(self) -> String {
        self.as_str_name().trim_start_matches("SEVERITY_").to_ascii_lowercase()
    }
}

impl v1::NotificationKind {
    /// Returns the name of the kind, such as `email`.
    pub fn name(self) -> String {
        self.as_str_name().trim_start_matches("NOTIFICATION_KIND_").to_ascii_lowercase()
    }
}

impl v1::Alert {
    /// Returns the alerts that the check of an area, such as `quotas`, has found. If the check has failed, returns one alert
    /// about that instead, so that the failure neither looks healthy nor hides the alerts of other areas.
    pub fn of_check(area: &str, found: Result<impl IntoIterator<Item = Self>, impl Display>) -> Vec<Self> {
        let failed = |error| AlertCode::CheckFailed.alert(area, format!("The check of {area} has failed: {error}."));
        found.map_or_else(|error| vec![failed(error)], Vec::from_iter)
    }

    /// Returns whether the alert is of this kind.
    pub fn is(&self, code: AlertCode) -> bool {
        self.code == code.name()
    }

    /// Returns whether something has failed.
    pub fn is_failure(&self) -> bool {
        self.severity() >= Severity::Error
    }

    /// Returns what identifies the alert: its code and its subject.
    pub fn key(&self) -> String {
        format!("{} {}", self.code, self.subject).trim_end().to_owned()
    }

    /// Sets when the condition began.
    #[must_use]
    pub fn since(self, start_time: Option<v1::Timestamp>) -> Self {
        Self { start_time, ..self }
    }
}

/// A cause with its consequences, which people are shown as one alert.
#[derive(Clone, Debug)]
pub struct AlertGroup<'a> {
    /// The alert that no other explains.
    pub cause: &'a v1::Alert,
    /// The alerts that it explains, directly or through each other, most severe first.
    pub consequences: Vec<&'a v1::Alert>,
}

impl<'a> AlertGroup<'a> {
    /// Groups alerts by their `causes`, most severe group first. Every alert is in a group: one with several causes is in
    /// each of theirs, and one whose causes are not among `alerts` has its own.
    pub fn all(alerts: &'a [v1::Alert]) -> Vec<Self> {
        let keys: BTreeSet<String> = alerts.iter().map(v1::Alert::key).collect();
        let (explained, causes): (Vec<&v1::Alert>, Vec<&v1::Alert>) =
            alerts.iter().partition(|alert| alert.causes.iter().any(|cause| keys.contains(cause)));
        let mut groups: Vec<Self> = causes.into_iter().map(|cause| Self::of(cause, explained.clone())).collect();
        // Alerts that only explain each other must not vanish.
        for cause in explained {
            if !groups.iter().flat_map(Self::members).any(|member| member == cause) {
                groups.push(Self { cause, consequences: Vec::new() });
            }
        }
        groups.sort_by_key(|group| Reverse(group.severity()));
        groups
    }

    fn of(cause: &'a v1::Alert, mut others: Vec<&'a v1::Alert>) -> Self {
        let mut consequences = Vec::new();
        let mut pending = vec![cause.key()];
        while let Some(key) = pending.pop() {
            for consequence in others.extract_if(.., |other| other.causes.contains(&key)) {
                pending.push(consequence.key());
                consequences.push(consequence);
            }
        }
        consequences.sort_by_key(|alert| Reverse(alert.severity));
        Self { cause, consequences }
    }

    /// Returns the cause, and then the consequences.
    pub fn members(&self) -> impl Iterator<Item = &'a v1::Alert> {
        std::iter::once(self.cause).chain(self.consequences.iter().copied())
    }

    /// Returns the highest severity of the members.
    pub fn severity(&self) -> Severity {
        self.members().map(v1::Alert::severity).max().unwrap_or_default()
    }

    /// Returns what is at risk: what a critical cause says, or else what the most severe members say.
    pub fn risk(&self) -> String {
        if self.cause.severity() == Severity::Critical {
            return self.cause.risk.clone();
        }
        let severity = self.severity();
        let mut seen = BTreeSet::new();
        let risks = self.members().filter(|alert| alert.severity() == severity).map(|alert| alert.risk.as_str());
        risks.filter(|risk| seen.insert(*risk)).collect::<Vec<_>>().join(" ")
    }
}
