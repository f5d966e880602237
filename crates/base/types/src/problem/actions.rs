//! Every action that a remedy can advise. The names are part of the API, so they never change.

use std::fmt::Display;

use super::{Definition, Kind, Means, Parameter, Remedy, Span};

/// Defines [`Action`], and a constructor of [`Remedy`] for each one. The constructor's name is the action's stable name.
macro_rules! actions {
    ($(
        $variant:ident = $name:ident($($parameter:ident: $kind:ident),*), $description:literal, $means:expr
        $(, destructive: $is_destructive:literal)? $(, guide: $guide:literal)?;
    )+) => {
        /// Something that an administrator can do about a problem.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Action {
            $(#[doc = $description] $variant,)+
        }

        impl Action {
            /// All actions.
            pub const ALL: &[Self] = &[$(Self::$variant),+];

            /// Returns what the action does, and how.
            pub fn definition(self) -> Definition {
                match self {
                    $(Self::$variant => Definition {
                        name: stringify!($name),
                        parameters: &[$(Parameter { name: stringify!($parameter), kind: Kind::$kind }),*],
                        description: $description,
                        means: $means,
                        is_destructive: false $(| $is_destructive)?,
                        guide: None $(.or(Some($guide)))?,
                    },)+
                }
            }
        }

        impl Remedy {
            $(
                #[doc = $description]
                pub fn $name($($parameter: impl Display),*) -> Self {
                    let arguments = vec![$(Span::new(Kind::$kind, $parameter)),*];
                    Self { action: stringify!($name).to_owned(), arguments }
                }
            )+
        }
    };
}

actions! {
    // Nodes and the cluster
    StartNode = start_node(node: Node), "Start {node}, or reconnect it to the network.", Means::Manual;
    RemoveNode = remove_node(node: Node), "If {node} is lost for good, remove it from the cluster.",
        Means::Command("holdfast node remove {node}");
    RestartNode = restart_node(node: Node), "Restart the server {node}, or the Holdfast service on it.", Means::Manual;
    ConnectNodes = connect_nodes(), "Start all nodes, and check the network between them.", Means::Manual;
    ReadNodeLog = read_node_log(node: Node), "Look for the cause in the log of {node}.", Means::Manual;
    JoinNode = join_node(), "Create a join token, and join another node to the cluster with it.",
        Means::Command("holdfast cluster token"), guide: "nodes.md";
    JoinReplacement = join_replacement(node: Node),
        "If {node} is lost for good, first create a join token, and join a new node that can take its data.",
        Means::Command("holdfast cluster token"), guide: "nodes.md";
    RestoreKeystore = restore_keystore(node: Node),
        "Put the missing files back into the keystore of {node}, or set up again what needs them.", Means::Manual;
    WaitForRemoval = wait_for_removal(node: Node), "Wait until the data of {node} has moved to the other nodes.",
        Means::Manual;
    ResumeNode = resume_node(node: Node), "When your work on {node} is done, return it to service.",
        Means::Command("holdfast node resume {node}");
    RemoveNodeAcceptingLoss = remove_node_accepting_loss(node: Node),
        "If {node} is lost for good, remove it, and give up the data that only it has.",
        Means::Command("holdfast node remove {node} --accept-loss"),
        destructive: true, guide: "runbooks.md#lost-blocks";
    RemoveDivergedNode = remove_diverged_node(node: Node),
        "If the other nodes agree with each other, stop {node} and remove it from the cluster.",
        Means::Command("holdfast node remove {node}"), guide: "runbooks.md#diverged-metadata";
    ChooseMetadata = choose_metadata(),
        "If damaged metadata is being repaired, wait for that. Otherwise choose the node whose files the cluster \
         keeps.",
        Means::Manual, guide: "runbooks.md#diverged-metadata";
    ForceNewCluster = force_new_cluster(),
        "Only if most nodes are lost for good: stop all nodes, and start the one with the newest metadata as a new \
         cluster. Changes that had not reached it are lost.",
        Means::Command("holdfastd --force-new-cluster"), destructive: true, guide: "runbooks.md#lost-quorum";
    BackUpReadableFiles = back_up_readable_files(), "Back up the files that can still be read.",
        Means::Manual, guide: "runbooks.md#damaged-metadata";
    RepairMetadata = repair_metadata(node: Node),
        "If no other node is intact, stop {node} and repair its metadata. What cannot be read is lost.",
        Means::Command("holdfastd --repair"), destructive: true, guide: "runbooks.md#damaged-metadata";
    PutBackDataDirectory = put_back_data_directory(),
        "If you have a newer copy of the data directory, stop its node and put that copy back. Changes made since \
         this alert are then lost.",
        Means::Manual, guide: "runbooks.md#an-older-data-directory";
    ReadHeldData = read_held_data(),
        "To read the files whose data is kept, start a separate node on a copy of these disks, with the data \
         directory that wrote them.",
        Means::Manual, guide: "runbooks.md#held-blocks";
    RestoreMissingFiles = restore_missing_files(), "Restore the missing files from a backup.",
        Means::Manual, guide: "restore.md";
    RejoinNodes = rejoin_nodes(), "Join the other surviving nodes again, with their disks.",
        Means::Manual, guide: "runbooks.md#the-former-members";
    RejoinDivergedNode = rejoin_diverged_node(),
        "To keep the cluster's files, move the data directory of the stopped node aside, and join that node again.",
        Means::Manual, guide: "runbooks.md#diverged-metadata";
    ContinueFromDivergedNode = continue_from_diverged_node(),
        "To go back to the stopped node's files instead, stop all nodes and start that one as a new cluster. The \
         changes made without it are lost.",
        Means::Command("holdfastd --force-new-cluster"), destructive: true, guide: "runbooks.md#diverged-metadata";
    ReleaseHold = release_hold(hold: Value),
        "Once you are sure that no missing file is needed, let the data that is kept for them be deleted for good.",
        Means::Command("holdfast cluster holds --release {hold}"), destructive: true, guide: "runbooks.md#held-blocks";
    FreeDataDirectory = free_data_directory(node: Node),
        "Free space on the disk that has the data directory of {node}, or enlarge it.",
        Means::Manual, guide: "runbooks.md#data-directories";
    SynchronizeClocks = synchronize_clocks(), "Correct the clocks of the nodes, and keep them synchronized with NTP.",
        Means::Manual, guide: "runbooks.md#a-wrong-clock";
    AcceptTime = accept_time(time: Time), "If it really is {time} now, accept the new time.",
        Means::Command("holdfast cluster accept-time {time}");
    RewindTime = rewind_time(time: Time), "If it really is {time} now, set the cluster's time back.",
        Means::Command("holdfast cluster accept-time {time} --rewind");
    ListTasks = list_tasks(node: Node), "List the background tasks of {node}, and remove the causes of their errors.",
        Means::Command("holdfast node tasks {node}");
    CheckMetadata = check_metadata(), "Check the metadata for damage.", Means::Command("holdfast fsck");
    UpgradeNodes = upgrade_nodes(), "Install the newer release on the remaining nodes.",
        Means::Manual, guide: "upgrades.md";
    RaiseFormatLevel = raise_format_level(level: Value),
        "Once you will not go back to the previous release, finish the upgrade.",
        Means::Command("holdfast cluster upgrade --to {level}");
    RotateAuthority = rotate_authority(),
        "Replace the cluster's certificate authority. Everything keeps running meanwhile.",
        Means::Command("holdfast cluster rotate-ca");
    ReplaceListenerCertificate = replace_listener_certificate(node: Node),
        "Replace the certificate and key files that the configuration of {node} names. The node loads them within a \
         minute.",
        Means::Manual;
    WaitForRepair = wait_for_repair(), "Wait: the cluster repairs this by itself.", Means::Manual;

    // Disks and pools
    RemountDisk = remount_disk(node: Node, disk: Disk),
        "If the disk is intact, mount it at {disk} again, and then restart {node}.",
        Means::Manual;
    CheckDisk = check_disk(node: Node, disk: Disk),
        "Check the disk {disk} of {node}: its cable, its SMART data and the kernel log.",
        Means::Manual;
    CheckDisks = check_disks(node: Node),
        "Check the SMART data and the kernel log of {node}, and replace a disk that keeps failing.",
        Means::Manual;
    ReplaceDisk = replace_disk(node: Node, disk: Disk), "Mount a new disk on {node}, and replace {disk} with it.",
        Means::Command("holdfast disk replace {node} {disk} NEW");
    ReplaceDiskAcceptingLoss = replace_disk_accepting_loss(node: Node, disk: Disk),
        "If {disk} is lost for good, mount a new disk on {node} and replace it. The data that only it had can then \
         come back only from a backup.",
        Means::Command("holdfast disk replace {node} {disk} NEW --accept-loss"),
        destructive: true, guide: "runbooks.md#lost-blocks";
    RemoveFormerDisk = remove_former_disk(node: Node, volume: Value), "Remove the former disk from {node}.",
        Means::Command("holdfast disk remove {node} {volume}");
    RemoveFormerDiskAcceptingLoss = remove_former_disk_accepting_loss(node: Node, volume: Value),
        "Remove the former disk from {node}. The data that only it had can then come back only from a backup.",
        Means::Command("holdfast disk remove {node} {volume} --accept-loss"), destructive: true;
    AddDisk = add_disk(), "Mount another disk on a node, and add it there.", Means::Command("holdfast disk add DIR");
    AddDiskOfClass = add_disk_of_class(class: Value),
        "Mount a disk of the class {class} on a node, and add it there. Adding a disk again corrects its class.",
        Means::Command("holdfast disk add DIR --class {class}");
    MarkHardDisk = mark_hard_disk(node: Node, disk: Disk), "If {disk} is a hard disk, correct its class on {node}.",
        Means::Command("holdfast disk add {disk} --class hdd");
    MirrorDisks = mirror_disks(), "Or put the data on a RAID mirror instead of separate disks.",
        Means::Manual, guide: "sizing.md";
    FreeSpace = free_space(), "Delete files and snapshots that are no longer needed.",
        Means::Manual, guide: "runbooks.md#a-full-cluster";
    SetReplicas = set_replicas(pool: Pool, count: Value),
        "If no node will be added, set the number of replicas in the pool {pool} to {count}.",
        Means::Command("holdfast pool set {pool} --replicas {count}");
    AddLocation = add_location(), "Add nodes in other locations, or choose more replicas or parity shards.",
        Means::Manual, guide: "pools.md";
    StopErasureCoding = stop_erasure_coding(pool: Pool),
        "If there is room for it, convert the data of the pool {pool} back to whole replicas.",
        Means::Command("holdfast pool set {pool} --erasure off");
    ScrubPool = scrub_pool(pool: Pool), "Check all data of the pool {pool} now.",
        Means::Command("holdfast pool scrub {pool}");
    AddMatchingNodes = add_matching_nodes(), "Add nodes or disks that meet the placement rule.",
        Means::Manual, guide: "placement.md";
    DeletePlacementRule = delete_placement_rule(path: Path),
        "If the placement rule of {path} is no longer needed, delete it.",
        Means::Command("holdfast placement delete {path}");

    // Files, snapshots and quotas
    ListDamagedFiles = list_damaged_files(), "List the damaged files, and the backups that have them.",
        Means::Command("holdfast fs damaged");
    AcceptLoss = accept_loss(), "If the data cannot be brought back, give it up.",
        Means::Command("holdfast fs damaged --accept-loss"), destructive: true, guide: "runbooks.md";
    ListUnreadableFiles = list_unreadable_files(),
        "List the files that cannot be read, and the backups that have them.",
        Means::Command("holdfast fs damaged --offline");
    HealFromSite = heal_from_site(site: Site),
        "Bring the lost data back from the backups at the site {site}. That needs its passphrase.",
        Means::Command("holdfast repo heal --site {site}"), guide: "runbooks.md#lost-blocks";
    RaiseDirectoryQuota = raise_directory_quota(path: Path, bytes: Value, inodes: Value),
        "Raise the quota of {path} to {bytes} and {inodes} files.",
        Means::Command("holdfast quota set {path} --bytes {bytes} --inodes {inodes}");
    RaiseUserQuota = raise_user_quota(user: User, bytes: Value, inodes: Value),
        "Raise the quota of the user {user} to {bytes} and {inodes} files.",
        Means::Command("holdfast quota set --user {user} --bytes {bytes} --inodes {inodes}");
    RaiseGroupQuota = raise_group_quota(group: Group, bytes: Value, inodes: Value),
        "Raise the quota of the group {group} to {bytes} and {inodes} files.",
        Means::Command("holdfast quota set --group {group} --bytes {bytes} --inodes {inodes}");
    DeleteQuotaFiles = delete_quota_files(),
        "Delete files that count towards the quota, including those in recycle bins.",
        Means::Manual;
    ShowSchedule = show_schedule(schedule: Schedule),
        "Look at the last error of the snapshot schedule {schedule}, and remove its cause.",
        Means::Command("holdfast snapshot schedule show {schedule}");
    StopWriter = stop_writer(), "Disconnect the computer that encrypts the files, or block its user.",
        Means::Manual, guide: "runbooks.md#ransomware";
    BlockSuspect = block_suspect(user: User), "Block the user {user}.", Means::Command("holdfast user block {user}");
    BlockSuspectHost = block_suspect_host(export: Export, address: Address),
        "Block the computer {address} from the export {export}.",
        Means::Command("holdfast export update {export} --block {address}");
    PreviewRollBackUser = preview_roll_back_user(snapshot: Snapshot, path: Path, user: User),
        "List what {user} has changed in {path} since the snapshot {snapshot}.",
        Means::Command("holdfast snapshot rollback {snapshot} {path} --changed-by {user} --dry-run");
    PreviewRollBackHost = preview_roll_back_host(snapshot: Snapshot, path: Path, address: Address),
        "List what the computer {address} has changed in {path} since the snapshot {snapshot}.",
        Means::Command("holdfast snapshot rollback {snapshot} {path} --changed-from {address} --dry-run");
    RollBackHost = roll_back_host(snapshot: Snapshot, path: Path, address: Address),
        "Undo what the computer {address} has changed in {path} since the snapshot {snapshot}.",
        Means::Command("holdfast snapshot rollback {snapshot} {path} --changed-from {address}"),
        destructive: true, guide: "runbooks.md#ransomware";
    RollBack = roll_back(snapshot: Snapshot, path: Path),
        "Roll {path} back to the snapshot {snapshot}. That undoes the later changes of all users there.",
        Means::Command("holdfast snapshot rollback {snapshot} {path}"),
        destructive: true, guide: "runbooks.md#ransomware";
    RollBackUser = roll_back_user(snapshot: Snapshot, path: Path, user: User),
        "Undo what {user} has changed in {path} since the snapshot {snapshot}.",
        Means::Command("holdfast snapshot rollback {snapshot} {path} --changed-by {user}"),
        destructive: true, guide: "runbooks.md#ransomware";
    MergeLostChanges = merge_lost_changes(),
        "Merge the conflict copies, and repeat the changes that were skipped; the mount's log lists all paths. End \
         any program that has lost a lock. If files were rescued, mount again and copy them back.",
        Means::Manual, guide: "semantics.md";
    DismissAlert = dismiss_alert(code: Value), "Once the files are in order again, dismiss this alert.",
        Means::Command("holdfast status --dismiss {code}");

    // Sites and backups
    AllowHttp = allow_http(), "If the network to the store is trusted, allow unencrypted HTTP.",
        Means::Option { subcommand: "site add", option: "--allow-http" };
    RunBackup = run_backup(policy: Policy), "Start a backup of the policy {policy}.",
        Means::Command("holdfast backup run {policy}");
    ProtectFiles = protect_files(), "Set up backups of all files.",
        Means::Command("holdfast protect / URL --kit FILE"), guide: "first-day.md";
    ExtendPolicy = extend_policy(), "Add these files to a backup policy, or create one for them.",
        Means::Manual, guide: "policies.md";
    ResumePolicy = resume_policy(policy: Policy),
        "Resume the policy {policy}. If a promotion has paused it, restore its missing files first.",
        Means::Command("holdfast policy resume {policy}");
    SchedulePolicy = schedule_policy(policy: Policy), "Have the policy {policy} run every day.",
        Means::Command("holdfast policy update {policy} --schedule @daily");
    ListPolicyJobs = list_policy_jobs(policy: Policy),
        "Look at the recent backups of the policy {policy}, and remove the cause.",
        Means::Command("holdfast job list --subject {policy}");
    TestSite = test_site(site: Site),
        "Check the network, the credentials or the mount of the site {site}, and test it.",
        Means::Command("holdfast site test {site}");
    VerifySite = verify_site(site: Site), "Verify the backups at the site {site}, which also repairs what it can.",
        Means::Command("holdfast repo verify {site}");
    VerifySiteData = verify_site_data(site: Site), "Read and verify all data at the site {site}.",
        Means::Command("holdfast repo verify {site} --read-data 100%");
    RepeatSiteMove = repeat_site_move(site: Site),
        "Repeat the move of the site {site}, so that its former place points to the new one.",
        Means::Manual, guide: "sites.md";
    EnlargeSite = enlarge_site(site: Site), "Give the site {site} more space, or have its policies keep fewer backups.",
        Means::Manual, guide: "runbooks.md#a-full-site";
    PruneSite = prune_site(site: Site), "Free the space of the expired backups at the site {site}.",
        Means::Command("holdfast repo prune {site}");
    PruneSiteNow = prune_site_now(site: Site),
        "If no restore from the site {site} is running, free the space of its expired backups at once.",
        Means::Command("holdfast repo prune {site} --grace 0s");
    SweepSite = sweep_site(site: Site), "Delete the unused data at the site {site} with credentials that may delete.",
        Means::Command("holdfast repo sweep --site {site}");
    ExpireOldVersions = expire_old_versions(), "Give the bucket a lifecycle rule that expires noncurrent versions.",
        Means::Manual, guide: "sites.md";
    WaitForLocks = wait_for_locks(), "Wait: locked objects are deleted when their locks end.", Means::Manual;
    AllowRetention = allow_retention(site: Site),
        "Allow the credentials of the site {site} to get and put the retention of objects.",
        Means::Manual, guide: "sites.md";
    UseObjectLock = use_object_lock(),
        "Use an S3 bucket with Object Lock and a default retention, or credentials that cannot delete or overwrite.",
        Means::Manual, guide: "sites.md";
    UndeleteBackups = undelete_backups(site: Site),
        "If that was not intended, bring the deleted backups of the site {site} back.",
        Means::Command("holdfast backup undelete BACKUP --site {site}"), guide: "retention.md#mass-deletion";
    RestoreSetting = restore_setting(), "If that was not intended, set the former value again.", Means::Manual;
    KeepFormerSite = keep_former_site(),
        "If that was not intended, keep the data at the former address. This alert ends by itself.",
        Means::Manual;
    ExportKit = export_kit(site: Site),
        "Export a new recovery kit of the site {site}. Replace every copy of the old one, and give it to any standby.",
        Means::Command("holdfast repo kit {site} --output FILE");
    CheckOtherCluster = check_other_cluster(),
        "Find out whether another cluster uses the site. Until you know, keep clients away from one of the two.",
        Means::Manual, guide: "standby.md";
    AdoptSite = adopt_site(site: Site),
        "If this cluster is the one to keep, take over the site {site} with its recovery kit. No other cluster can \
         then write to it.",
        Means::Command("holdfast site adopt {site} --kit FILE"), destructive: true;

    // Restores and standbys
    MoveClients = move_clients(), "Move the clients to the new primary, unless an intruder has promoted it.",
        Means::Manual, guide: "standby.md";
    PromoteOtherCluster = promote_other_cluster(), "Promote the standby cluster, and move the clients to it.",
        Means::Manual, guide: "standby.md";
    FollowPrimary = follow_primary(),
        "Make this cluster a standby of the new primary, with the recovery kit. Changes that exist only here are \
         discarded.",
        Means::Command("holdfast cluster follow --kit FILE"), destructive: true, guide: "standby.md";
    FinishStandbyTest = finish_standby_test(), "Finish your test, and copy out any file that you want to keep.",
        Means::Manual, guide: "standby.md";
    EndStandbyTest = end_standby_test(), "End the test, which discards the changes made here.",
        Means::Command("holdfast cluster follow"), destructive: true;
    CheckPromotion = check_promotion(), "Before you take over from the primary, check what a promotion needs.",
        Means::Command("holdfast cluster promote --dry-run");
    PromoteStandby = promote_standby(),
        "To take over from the primary, promote this cluster. The primary then becomes read-only.",
        Means::Command("holdfast cluster promote"), destructive: true, guide: "standby.md";
    UndoDemotion = undo_demotion(), "If this cluster should stay the primary, make it writable again.",
        Means::Command("holdfast cluster promote");
    ForcePromotion = force_promotion(), "Only if the new primary is lost for good, make this cluster writable again.",
        Means::Command("holdfast cluster promote --force"), destructive: true, guide: "standby.md";

    // Accounts, exports and addresses
    EnableBilling = enable_billing(), "To get invoices and sponsor slots, turn billing on.",
        Means::Command("holdfast billing update --enable");
    RenewUser = renew_user(user: User), "Issue a new certificate for {user}, and hand it over.",
        Means::Command("holdfast user renew {user} --output DIR");
    ExtendAccount = extend_account(user: User), "Extend the account of {user} by a year.",
        Means::Command("holdfast user update {user} --valid-for 365d");
    RevokeUser = revoke_user(user: User), "If {user} no longer needs access, revoke the certificates.",
        Means::Command("holdfast user revoke {user}");
    RestoreDirectory = restore_directory(snapshot: Snapshot, path: Path),
        "Restore {path} from the snapshot {snapshot}.",
        Means::Command("holdfast snapshot restore {snapshot} {path}");
    DeleteExport = delete_export(export: Export), "If {export} is no longer needed, stop sharing it.",
        Means::Command("holdfast export delete {export}");
    MoveShareToNode = move_share_to_node(export: Export, address: Address),
        "Or serve the share {export} on a node's own addresses instead.",
        Means::Command("holdfast export update {export} --smb --address {address}");
    MoveSharesToAddress = move_shares_to_address(), "Or move the shares to a floating address.",
        Means::Command("holdfast address update ADDRESS --take-shares");
    ShowExport = show_export(export: Export),
        "Look at the state of the share {export}, and at the log of the node that serves it.",
        Means::Command("holdfast export show {export}"), guide: "smb.md";
    ShowAddress = show_address(address: Address),
        "Look up why no node can take the address {address}, and remove that obstacle on one of them.",
        Means::Command("holdfast address show {address}"), guide: "addresses.md";

    // Jobs, notifications and the audit
    ShowJob = show_job(job: Job), "Look at the errors of the job {job}, remove their cause, and start it again.",
        Means::Command("holdfast job show {job}");
    WaitForJob = wait_for_job(job: Job), "Wait for the job {job} to end.", Means::Command("holdfast job wait {job}");
    DismissJob = dismiss_job(job: Job), "If the work of the job {job} is no longer needed, dismiss it.",
        Means::Command("holdfast job dismiss {job}");
    ListJobs = list_jobs(), "Look for a job that is slow or waiting.", Means::Command("holdfast job list");
    TestNotification = test_notification(notification: Notification),
        "Check the server of the notification {notification}, and send a test message.",
        Means::Command("holdfast notify test {notification}");
    ReadAuditLog = read_audit_log(), "If that was not intended, look up who did it in the audit log.",
        Means::Command("holdfast audit");
    EnlargeFileAudit = enlarge_file_audit(size: Value), "Let the file audit grow to {size}.",
        Means::Command("holdfast audit --files --set-size {size}");
}
