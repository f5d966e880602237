//! Provokes each kind of alert, follows its remedy as printed, and sees that the cause is gone.
//!
//! The table below generates the tests. Each fails unless its function has cured exactly the alerts that are listed for it, and
//! the table does not compile unless it lists every [`AlertCode`] once.

mod admin;
mod alert;
mod backups;
mod disks;
mod files;
mod nodes;
mod sites;
mod standbys;

use sim::cluster::simulate;
use wire::AlertCode;

pub use self::admin::Admin;
use crate::cluster::rollbacks;

macro_rules! remedy_tests {
    (
        cured { $($module:ident::$test:ident: $($code:ident),+;)+ }
        exceptions { $($exception:ident: $reason:literal;)+ }
    ) => {
        $(
            #[test]
            fn $test() {
                simulate(|| alert::check_cures(&[$(AlertCode::$code),+], $module::$test));
            }
        )+

        /// Returns why no test cures this kind of alert, unless one does.
        #[deny(unreachable_patterns)]
        const fn exception(code: AlertCode) -> Option<&'static str> {
            match code {
                $($(AlertCode::$code)|+)|+ => None,
                $(AlertCode::$exception => Some($reason),)+
            }
        }
    };
}

remedy_tests! {
    cured {
        nodes::forming_cluster_gets_its_nodes: Forming;
        nodes::quorum_returns_or_is_forced: NoQuorum, BlocksHeld, NoRedundancy;
        nodes::node_returns_or_is_removed: NodeDown, UnderReplicated, NodeCatchingUp, NodeNotInService;
        nodes::lone_node_gets_two_others: DisksNotMirrored, TwoNodes, TooFewNodes;
        nodes::diverged_node_is_removed: NodeDiverged;
        nodes::damaged_metadata_is_recovered: MetadataDamaged;
        nodes::reverted_metadata_is_put_back_or_accepted: MetadataReverted;
        nodes::skewed_clock_is_corrected: ClockSkewed;
        nodes::time_is_corrected_accepted_or_set_back: ClockJumped, ClusterTimeAhead;
        nodes::upgrade_is_finished: MixedReleases, UpgradeUnfinished;
        nodes::failing_task_gets_its_server: TaskFailing;
        nodes::node_with_the_authority_key_returns: SecretsMissing, NodeCertificateExpiring;
        nodes::authority_is_rotated: AuthorityExpiring;
        nodes::certificate_of_the_console_is_replaced: ListenerCertificateExpiring;
        nodes::floating_address_gets_its_interface_back: AddressUnassigned;
        rollbacks::rolled_back_voter_elects_no_leader_that_lacks_a_file: VolumeUnreconciled;

        disks::only_disk_is_mounted_again: DataUnreadable, PoolUnwritable;
        disks::failed_disk_is_mounted_again_or_replaced: DiskFailed;
        disks::lost_blocks_are_healed_or_given_up: BlocksLost;
        disks::files_that_were_given_up_are_healed: FilesRestorable;
        disks::corrupt_replicas_are_repaired: BlocksCorrupt;
        disks::stalled_disk_gets_a_new_cable: DiskStalled;
        disks::slow_disk_is_replaced: DiskSlow;
        disks::full_disk_gets_another_or_loses_files: VolumeFull, VolumeNearlyFull;
        disks::copy_of_the_metadata_gets_another_disk: MetadataNotCopied;
        disks::full_data_directory_gets_space: DataDirFull, DataDirNearlyFull;
        disks::replicas_get_a_disk_with_space: NoSpaceForReplicas;
        disks::conversion_gets_a_disk_with_space: ConversionWaiting;
        disks::overdue_scrub_is_run: ScrubOverdue;
        disks::placement_rule_is_met_or_deleted: PlacementUnmet;
        disks::shards_get_another_location: LocationEssential;
        disks::single_parity_gets_its_backup_back: ParityWithoutBackup;

        backups::unprotected_files_get_a_policy: NoPolicy;
        backups::waiting_policy_is_run_scheduled_and_resumed: BackupWaiting;
        backups::failing_policy_gets_its_kit_and_its_directory: BackupFailing;
        backups::overdue_backup_gets_more_bandwidth: BackupOverdue;
        backups::partial_backup_gets_its_file: BackupPartial;
        backups::backup_with_a_warning_is_repeated: BackupWarning;
        backups::released_base_is_replaced: BaseReleased;
        backups::deleted_backups_and_their_protection_come_back: BackupsDeleted, ProtectionLowered;
        backups::failed_job_is_repeated: JobFailed;
        backups::snapshot_schedule_gets_its_quorum: SnapshotsFailing;

        sites::unreachable_site_returns: SiteUnreachable, SiteOwnerUnknown, WithdrawalNotSaved;
        sites::journal_gets_its_site_back: ProtectionLagging;
        sites::tiering_gets_its_site_back: TieringFailing;
        sites::full_site_is_enlarged_or_pruned: SiteFull;
        sites::nearly_full_site_is_enlarged: SiteNearlyFull;
        sites::damaged_site_is_repaired: SiteDamaged;
        sites::partial_rebuild_gets_its_source: JobPartial;
        sites::expiring_signature_is_replaced: SiteCredentialsExpiring;
        sites::moved_site_gets_a_new_kit: KitOutdated;
        sites::bucket_gets_locks_that_are_extended: NoObjectLock, LocksNotExtended;
        sites::prune_gets_its_turn: PruneOverdue;
        sites::space_is_freed_with_other_credentials: DeletionRefused, SpaceNotFreed;
        sites::weakened_protection_is_restored_or_accepted: ProtectionWeakened;

        standbys::standby_is_tested_and_promoted: ClusterStandby, StandbyTesting;
        standbys::lagging_standby_gets_its_policy_back: StandbyLagging;
        standbys::demoted_cluster_resumes_or_follows: ClusterDemoted;
        standbys::superseded_cluster_is_forced_or_follows: ClusterSuperseded, SiteNotOwned;

        files::quotas_are_raised_or_emptied: QuotaNearlyFull;
        files::export_is_restored_or_deleted: ExportMissing;
        files::encrypted_files_are_rolled_back: RansomwareSuspected;
        files::file_audit_is_enlarged: FileAuditShort;
        files::certificate_is_renewed_or_revoked: CertificateExpiring;
        files::notification_gets_its_server_back: NotificationFailing;
    }
    exceptions {
        ChangesLost: "Only a person can merge conflicting versions, and only a dismissal ends the alert.";
        CheckFailed: "It takes a defect or a damaged record, which the remedy can only find.";
        NotificationRemoved: "It is a last message to the removed destination, and not a condition.";
        SharesOnOneNode: "It needs Samba, so the tests of real SMB shares provoke it and follow its remedy.";
        SiteMoved: "It is a notice that ends by itself, so that an intruder cannot end it.";
        SmbUnavailable: "It needs Samba, so the tests of real SMB shares provoke it and follow its remedy.";
    }
}

/// The table has this alert's other remedies.
#[test]
fn dead_disk_is_refilled_from_the_backup() {
    simulate(|| alert::check_cures(&[AlertCode::DiskFailed], disks::dead_disk_is_refilled_from_the_backup));
}

/// No remedy ends these alerts, but they must be as well worded as the others.
#[test]
fn exceptions_that_the_simulator_can_provoke_are_well_worded() {
    simulate(|| {
        alert::check_cures(&[], || {
            let seen = [files::lost_changes(), sites::moved_site(), nodes::failed_check()];
            assert!(seen.into_iter().all(|code| exception(code).is_some()));
        });
    });
}
