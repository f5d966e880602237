//! Every kind of alert. `docs/alerts.md` lists the same codes.

use types::problem::{Kind, Remedy, Span, Text};

use crate::v1::{self, Severity};

/// Defines [`AlertCode`]. Each entry has the stable name, the severity, the kind of the subject, the usual risk, and the
/// remedies that follow from the subject alone. A check that knows more replaces the last two.
///
/// A subject of the kind `Path` or `Detail` is hidden from viewers and metrics. `Value` is for one that is empty, or that
/// combines several names of other kinds.
macro_rules! alert_codes {
    ($(
        $variant:ident = $name:literal, $severity:ident, $kind:ident, $risk:literal,
        |$subject:pat_param| [$($action:ident($($argument:expr),*)),*];
    )+) => {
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

            const fn traits(self) -> Traits {
                match self {
                    $(Self::$variant => Traits { severity: Severity::$severity, subject: Kind::$kind, risk: $risk },)+
                }
            }

            fn remedies(self, subject: &str) -> Vec<Remedy> {
                match (self, subject) {
                    $((Self::$variant, $subject) => vec![$(Remedy::$action($($argument),*)),*],)+
                }
            }
        }
    };
}

/// What all alerts of a kind have in common.
struct Traits {
    severity: Severity,
    subject: Kind,
    risk: &'static str,
}

impl AlertCode {
    /// Returns the kind with this name, unless only another release knows it.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|code| code.name() == name)
    }

    /// Returns an alert of this kind, with its usual risk and remedies. `subject` is empty for the whole cluster.
    ///
    /// The summary says what is wrong, and names no command. The things that it names become the alert's `subjects`.
    pub fn alert(self, subject: &str, summary: impl Into<Text>) -> v1::Alert {
        let Traits { severity, risk, .. } = self.traits();
        let alert = v1::Alert {
            code: self.name().to_owned(),
            subject: subject.to_owned(),
            severity: severity.into(),
            ..Default::default()
        };
        alert.about([self.subject(subject)]).with_summary(summary).with_risk(risk).with_remedies(self.remedies(subject))
    }

    /// Returns what identifies the alert of this kind about a subject, as `causes` lists it.
    pub fn key(self, subject: &str) -> String {
        super::key(self.name(), subject)
    }

    pub(super) fn subject(self, subject: &str) -> Span {
        Span::new(self.traits().subject, subject)
    }
}

alert_codes! {
    NoQuorum = "no_quorum", Critical, Value,
        "Files cannot be read or written here, and this node's status may be out of date.",
        |_| [connect_nodes(), force_new_cluster()];
    Forming = "cluster_forming", Critical, Value,
        "Files cannot be stored yet.",
        |_| [join_node()];
    DataUnreadable = "data_unreadable", Critical, Value,
        "Some files cannot be read.",
        |_| [list_unreadable_files()];
    PoolUnwritable = "pool_unwritable", Critical, Pool,
        "Saving files fails.",
        |_| [add_disk()];
    BlocksLost = "blocks_lost", Critical, Value,
        "That part of the files or snapshots can come back only from a backup.",
        |_| [list_damaged_files(), accept_loss()];
    RansomwareSuspected = "ransomware_suspected", Critical, Export,
        "The files may be unusable, and newer snapshots and backups contain them in that state.",
        |_| [stop_writer(), dismiss_alert("ransomware_suspected")];
    NodeDown = "node_down", Error, Node,
        "Another failure may make files unavailable, or destroy them.",
        |node| [start_node(node), remove_node(node)];
    FilesRestorable = "files_restorable", Error, Site,
        "Those files cannot be read until they are healed, restored or deleted.",
        |site| [heal_from_site(site), list_damaged_files()];
    NodeDiverged = "node_diverged", Error, Value,
        "The node may show wrong names, sizes or contents of files.",
        |name| [remove_diverged_node(name)];
    MetadataDamaged = "metadata_damaged", Error, Node,
        "Some files or settings may be unreadable on the node, and it may stop.",
        |node| [back_up_readable_files(), repair_metadata(node)];
    MetadataNotCopied = "metadata_not_copied", Warning, Node,
        "If all data directories are lost or damaged, the changes since the last backup may be lost too.",
        |_| [add_disk()];
    MetadataReverted = "metadata_reverted", Error, Value,
        "The later changes are missing, but their data is kept. No backup runs, and removing older files frees no space.",
        |_| [save_recent_changes(), put_back_data_directory(), release_hold("metadata_reverted")];
    BlocksHeld = "blocks_held", Warning, Value,
        "Removing older files frees no space. Erasure coding, tiering, balancing, prunes and the expiry of backups are \
         paused.",
        |name| [read_held_data(), release_hold(name)];
    BlocksCorrupt = "blocks_corrupt", Error, Node,
        "That data has fewer replicas until it is repaired.",
        |node| [wait_for_repair(), check_disks(node)];
    DiskFailed = "disk_failed", Error, Value,
        "Another failure may make files unavailable, or destroy them.",
        |_| [];
    DiskStalled = "disk_stalled", Error, Value,
        "Another failure may make files unavailable, or destroy them.",
        |_| [];
    VolumeFull = "volume_full", Error, Value,
        "Saving a file fails if half of the disks that it needs are full.",
        |_| [add_disk(), free_space()];
    DataDirFull = "data_dir_full", Error, Node,
        "Changes are refused unless most nodes have space, and the node stops if the disk fills up.",
        |node| [free_data_directory(node)];
    UnderReplicated = "under_replicated", Error, Value,
        "Another failure may make files unavailable, or destroy them.",
        |_| [wait_for_repair()];
    TooFewNodes = "too_few_nodes", Error, Pool,
        "The pool has less redundancy than configured.",
        |_| [join_node()];
    NoSpaceForReplicas = "no_space_for_replicas", Error, Value,
        "Lost replicas are not replaced.",
        |_| [add_disk(), free_space()];
    BackupFailing = "backup_failing", Error, Policy,
        "Recent changes are not backed up as the policy requires.",
        |policy| [retry_backup(policy)];
    BackupOverdue = "backup_overdue", Error, Policy,
        "Recent changes are not backed up.",
        |policy| [run_backup(policy), list_jobs()];
    BackupPartial = "backup_partial", Error, Policy,
        "Some files cannot be restored from the newest backup.",
        |policy| [list_policy_jobs(policy), run_backup(policy)];
    SnapshotsFailing = "snapshots_failing", Error, Schedule,
        "Recent versions of files are not kept.",
        |schedule| [show_schedule(schedule)];
    ProtectionLagging = "protection_lagging", Error, Value,
        "If the cluster is lost now, more changes are lost than the policy allows.",
        |_| [list_jobs()];
    StandbyLagging = "standby_lagging", Error, Job,
        "A promotion may take longer, or lose more changes than the primary has left unprotected.",
        |job| [show_job(job)];
    ClusterSuperseded = "cluster_superseded", Error, Value,
        "Files cannot be changed here, and the last changes may exist nowhere else.",
        |_| [move_clients(), follow_primary(), force_promotion()];
    SiteDamaged = "site_damaged", Error, Site,
        "Restores from the site may fail.",
        |site| [verify_site(site)];
    SiteUnreachable = "site_unreachable", Error, Site,
        "Recent changes are not backed up to the site.",
        |site| [test_site(site)];
    SiteFull = "site_full", Error, Site,
        "Backups to the site fail.",
        |site| [enlarge_site(site), prune_site_now(site)];
    BackupsDeleted = "backups_deleted", Error, Site,
        "These backups are lost for good when their soft-delete period ends.",
        |site| [undelete_backups(site), read_audit_log()];
    ProtectionWeakened = "protection_weakened", Error, Site,
        "Whoever has the site's credentials may be able to destroy its backups sooner than before.",
        |site| [restore_object_lock(site), accept_protection(site)];
    ChangesLost = "changes_lost", Error, Detail,
        "Programs were told that these changes had succeeded. Until this alert is dismissed, the mount cannot remove or \
         rename the files concerned. If it has rescued files, it refuses all changes.",
        |_| [merge_lost_changes(), dismiss_alert("changes_lost")];
    JobFailed = "job_failed", Error, Job,
        "The job's work is not done.",
        |job| [show_job(job), dismiss_job(job)];
    CheckFailed = "check_failed", Error, Value,
        "Problems in that area are not reported.",
        |_| [check_metadata()];
    TieringFailing = "tiering_failing", Error, Value,
        "Local space is not freed, or tiered files cannot be read.",
        |_| [list_jobs()];
    VolumeUnreconciled = "volume_unreconciled", Error, Node,
        "Some data may have fewer replicas than the cluster shows.",
        |_| [wait_for_repair()];
    AddressUnassigned = "address_unassigned", Error, Address,
        "Clients that use the address wait until a node has it.",
        |address| [show_address(address)];
    SmbUnavailable = "smb_unavailable", Error, Export,
        "SMB clients cannot use the share.",
        |export| [show_export(export)];
    ClockJumped = "clock_jumped", Error, Value,
        "New backups, snapshots and files may have wrong dates, and expiry is delayed.",
        |_| [synchronize_clocks()];
    ClusterTimeAhead = "cluster_time_ahead", Error, Value,
        "The cluster's time stands still: new snapshots and files have wrong dates, and expiry is delayed.",
        |_| [synchronize_clocks()];
    ClusterDemoted = "cluster_demoted", Warning, Value,
        "Files cannot be changed here.",
        |_| [promote_other_cluster(), undo_demotion(), follow_primary()];
    StandbyTesting = "standby_testing", Warning, Value,
        "Changes made here will be discarded. The primary's changes do not arrive, even those that take someone's access \
         away.",
        |_| [finish_standby_test(), end_standby_test(), promote_standby()];
    DiskSlow = "disk_slow", Warning, Value,
        "The disk may be about to fail. It is read last and avoided for new data, but keeps what it has.",
        |_| [];
    VolumeNearlyFull = "volume_nearly_full", Warning, Value,
        "Writes will fail when it is full.",
        |_| [add_disk(), free_space()];
    DataDirNearlyFull = "data_dir_nearly_full", Warning, Node,
        "Changes will be refused when it is full.",
        |node| [free_data_directory(node)];
    WithdrawalNotSaved = "withdrawal_not_saved", Warning, Site,
        "A recovery or a standby that uses the site may admit people whose access has been withdrawn.",
        |site| [test_site(site)];
    SiteNearlyFull = "site_nearly_full", Warning, Site,
        "Backups to the site will fail when it is full.",
        |site| [enlarge_site(site), prune_site(site)];
    QuotaNearlyFull = "quota_nearly_full", Warning, Detail,
        "Writes fail when the quota is full.",
        |_| [delete_quota_files()];
    SharesOnOneNode = "shares_on_one_node", Warning, Value,
        "If that node fails, the shares are down, although the other nodes have their files.",
        |_| [add_address_for_shares()];
    ExportMissing = "export_missing", Warning, Export,
        "Clients cannot use the export.",
        |export| [restore_missing_files(), delete_export(export)];
    FileAuditShort = "file_audit_short", Warning, Value,
        "Older changes cannot be looked up, or undone for one user.",
        |_| [];
    NoRedundancy = "no_redundancy", Warning, Pool,
        "The loss of one disk destroys data.",
        |pool| [join_node(), set_replicas(pool, 1)];
    TwoNodes = "two_nodes", Warning, Value,
        "The failure of either node interrupts service until it is back or an administrator acts.",
        |_| [join_node()];
    LocationEssential = "location_essential", Warning, Pool,
        "Files cannot be read while that location is down, and are lost with it.",
        |_| [add_location()];
    ParityWithoutBackup = "parity_without_backup", Warning, Value,
        "The loss of two nodes or disks destroys these files.",
        |_| [extend_policy()];
    ScrubOverdue = "scrub_overdue", Warning, Value,
        "Damaged data may stay unnoticed until its other replicas are lost too.",
        |_| [scrub_pool("default")];
    BackupWarning = "backup_warning", Warning, Policy,
        "The newest backup may protect less than intended.",
        |policy| [list_policy_jobs(policy)];
    JobPartial = "job_partial", Warning, Job,
        "Part of the job's work is not done.",
        |job| [show_job(job), dismiss_job(job)];
    LocksNotExtended = "locks_not_extended", Warning, Site,
        "Once the locks expire, whoever has the site's credentials can destroy its backups.",
        |site| [allow_retention(site)];
    DeletionRefused = "deletion_refused", Warning, Site,
        "The site keeps growing, and the store charges for data that no backup needs.",
        |site| [sweep_site(site), prune_site(site)];
    PruneOverdue = "prune_overdue", Warning, Site,
        "Expired backups keep their space.",
        |site| [prune_site(site), list_jobs()];
    ClockSkewed = "clock_skewed", Warning, Node,
        "Schedules, time stamps and certificate checks may be wrong.",
        |_| [synchronize_clocks()];
    TaskFailing = "task_failing", Warning, Node,
        "These tasks make no progress.",
        |node| [list_tasks(node)];
    SecretsMissing = "secrets_missing", Warning, Node,
        "The node cannot do the work that needs them.",
        |_| [connect_nodes()];
    PlacementUnmet = "placement_unmet", Warning, Path,
        "The files are on nodes or disks that the rule excludes. Saving files there may fail, unless only the class of the \
         disks is wrong.",
        |path| [add_matching_nodes(), delete_placement_rule(path)];
    ConversionWaiting = "conversion_waiting", Warning, Pool,
        "Some data keeps its former redundancy, and takes its former space.",
        |_| [add_disk(), free_space()];
    CertificateExpiring = "certificate_expiring", Warning, User,
        "The user cannot connect once it has expired.",
        |user| [renew_user(user), revoke_user(user)];
    NodeCertificateExpiring = "node_certificate_expiring", Warning, Node,
        "Other nodes and clients cannot connect to the node once it has expired.",
        |node| [connect_nodes(), read_node_log(node)];
    ListenerCertificateExpiring = "listener_certificate_expiring", Warning, Value,
        "Browsers refuse the node's console or links once it has expired.",
        |_| [];
    SiteCredentialsExpiring = "site_credentials_expiring", Warning, Site,
        "Backups fail, and tiered files cannot be read, once they have expired.",
        |site| [update_site_credentials(site)];
    AuthorityExpiring = "authority_expiring", Warning, Value,
        "No node or client can connect once it has expired.",
        |_| [rotate_authority()];
    NotificationFailing = "notification_failing", Warning, Notification,
        "Alerts do not reach this destination.",
        |notification| [test_notification(notification)];
    NotificationRemoved = "notification_removed", Warning, Notification,
        "Alerts no longer reach this destination.",
        |_| [read_audit_log()];
    ProtectionLowered = "protection_lowered", Warning, Value,
        "From then on, an administrator can destroy backups sooner.",
        |_| [restore_setting(), read_audit_log()];
    SiteMoved = "site_moved", Warning, Site,
        "The former place gets no more backups, and its locks are no longer extended.",
        |_| [keep_former_site(), read_audit_log()];
    SiteNotOwned = "site_not_owned", Warning, Site,
        "The site gets no backups of this cluster, and another cluster may still write to it.",
        |site| [check_other_cluster(), adopt_site(site)];
    SiteOwnerUnknown = "site_owner_unknown", Warning, Site,
        "If a standby has been promoted, both clusters accept changes.",
        |site| [test_site(site), check_other_cluster()];
    KitOutdated = "kit_outdated", Warning, Site,
        "After a disaster, the kit would not lead to the newest backups.",
        |site| [export_kit(site)];
    NoObjectLock = "no_object_lock", Info, Site,
        "Whoever has the site's credentials or controls a node can destroy its backups at once, despite soft delete.",
        |_| [use_object_lock()];
    SpaceNotFreed = "space_not_freed", Info, Site,
        "The store still charges for data that no backup needs.",
        |site| [sweep_site(site)];
    DisksNotMirrored = "disks_not_mirrored", Info, Value,
        "The loss of any one disk destroys data, because replicas are kept only on different nodes.",
        |_| [join_node(), mirror_disks()];
    NoPolicy = "no_policy", Info, Value,
        "These files are lost if the cluster is.",
        |_| [extend_policy()];
    BackupWaiting = "backup_waiting", Info, Value,
        "Changes are not backed up until a backup runs.",
        |_| [];
    BaseReleased = "base_released", Info, Policy,
        "The next backup examines every file. Until then, the status of a path cannot show that it is backed up.",
        |policy| [run_backup(policy)];
    NodeNotInService = "node_not_in_service", Info, Node,
        "The node receives no new replicas.",
        |node| [resume_node(node)];
    NodeCatchingUp = "node_catching_up", Info, Node,
        "Some data may have fewer replicas meanwhile.",
        |_| [wait_for_repair()];
    MixedReleases = "mixed_releases", Info, Value,
        "Features of the newer release are unavailable.",
        |_| [upgrade_nodes()];
    ClusterStandby = "cluster_standby", Info, Value,
        "Files cannot be changed here.",
        |_| [check_promotion(), promote_standby()];
    UpgradeUnfinished = "upgrade_unfinished", Info, Value,
        "Some features of the new release are unavailable.",
        |_| [];
}
