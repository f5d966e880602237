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
        "Only if most nodes are lost for good, or all run and still elect no leader: stop all nodes, and start the one \
         with the newest metadata as a new cluster. Changes that had not reached it are lost.",
        Means::Command("holdfastd --force-new-cluster"), destructive: true, guide: "runbooks.md#lost-quorum";
    BackUpReadableFiles = back_up_readable_files(), "Back up the files that can still be read.",
        Means::Manual, guide: "runbooks.md#damaged-metadata";
    RepairMetadata = repair_metadata(node: Node),
        "If no other node is intact, stop {node}, move its data directory aside, and start it for a recovery from the \
         backup. Changes since the backup are lost.",
        Means::Command("holdfastd --reuse-volumes"), destructive: true, guide: "runbooks.md#damaged-metadata";
    PutBackDataDirectory = put_back_data_directory(),
        "If you have a newer copy of the data directory, stop its node and put that copy back. Changes made since \
         this alert are then lost.",
        Means::Manual, destructive: true, guide: "runbooks.md#an-older-data-directory";
    SaveRecentChanges = save_recent_changes(),
        "Copy out any files that you need and that were changed since this alert, and then unmount the clients.",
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
    ShowStatus = show_status(), "Look at the status of the cluster, and at its alerts.",
        Means::Command("holdfast status");
    ShowNodes = show_nodes(), "Look at the state of the nodes, and bring back those that are down.",
        Means::Command("holdfast cluster status");
    ListHolds = list_holds(), "Look up what the hold keeps, and how it ends.",
        Means::Command("holdfast cluster holds"), guide: "runbooks.md#held-blocks";
    RecoverCluster = recover_cluster(), "If the cluster was replaced, recover it from its backup.",
        Means::Command("holdfast cluster recover --kit FILE");
    ListPeerAddresses = list_peer_addresses(),
        "Start the voters. If their addresses have changed, list the new ones in the configuration of each node.",
        Means::Manual, guide: "runbooks.md#lost-quorum";
    CreateCluster = create_cluster(), "Create a cluster on this node.", Means::Command("holdfast cluster init");
    JoinCluster = join_cluster(), "Join this node to a cluster, with a token from one of its nodes.",
        Means::Command("holdfast cluster join TOKEN");
    CreateJoinToken = create_join_token(), "Create a new join token on a node of the cluster.",
        Means::Command("holdfast cluster token");
    GiveJoinToken = give_join_token(), "Give a join token of the cluster that the node will join.",
        Means::Option { subcommand: "node diagnose", option: "--token TOKEN" };
    ReuseVolumes = reuse_volumes(),
        "If the metadata of the cluster that wrote these disks is lost, start the node so that it keeps their \
         blocks for a recovery.",
        Means::Command("holdfastd --reuse-volumes"), guide: "runbooks.md";
    AcceptInterruption = accept_interruption(), "Go on anyway. Files are then unavailable until the node is back.",
        Means::Option { subcommand: "node maintenance", option: "--force" }, destructive: true;
    GiveUpData = give_up_data(),
        "If the disk is lost for good, go on and give up the data that only it has. That can then come back \
         only from a backup.",
        Means::Option { subcommand: "disk replace", option: "--accept-loss" },
        destructive: true, guide: "runbooks.md#lost-blocks";
    RewindClusterTime = rewind_cluster_time(), "If the given time is the current one, set the cluster's time back.",
        Means::Option { subcommand: "cluster accept-time", option: "--rewind" };
    ImportDisks = import_disks(), "If the system disk of its node was lost, import that node's disks.",
        Means::Command("holdfastd --import DIR --kit FILE"), guide: "runbooks.md#a-lost-system-disk";
    FinishFencing = finish_fencing(), "Heal or delete the files with lost blocks. The fenced node is then removed.",
        Means::Command("holdfast fs damaged"), guide: "runbooks.md#lost-quorum";
    ListNodes = list_nodes(), "List the nodes.", Means::Command("holdfast node list");
    CheckConnection = check_connection(),
        "Check that the nodes run and can be reached, and that your certificate is still valid. Then try again.",
        Means::Manual;

    // Disks and pools
    RemountDisk = remount_disk(node: Node, disk: Disk),
        "If the disk is intact, mount it at {disk} again, and then restart {node}.",
        Means::Manual;
    CheckDisk = check_disk(node: Node, disk: Disk),
        "Check the disk {disk} of {node}: its cable, its SMART data and the kernel log.",
        Means::Manual;
    WaitForDisk = wait_for_disk(disk: Disk),
        "If {disk} is only slow or still opening, wait: it returns to service by itself.", Means::Manual;
    CheckDisks = check_disks(node: Node),
        "Check the SMART data and the kernel log of {node}, and replace a disk that keeps failing.",
        Means::Manual;
    ReplaceDisk = replace_disk(node: Node, disk: Disk), "Mount a new disk on {node}, and replace {disk} with it.",
        Means::Command("holdfast disk replace {node} {disk} NEW");
    AddFormerDisk = add_former_disk(node: Node), "If the disk still works, mount it on {node}, and add it there again.",
        Means::Command("holdfast disk add DIR");
    RefillDisk = refill_disk(node: Node, disk: Disk),
        "If {disk} is lost for good, mount a new disk on {node}, and refill it from the backups. That needs the recovery kit.",
        Means::Command("holdfast disk replace {node} {disk} NEW --kit FILE"),
        destructive: true, guide: "nodes.md#replace-a-disk";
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
    ChangePool = change_pool(pool: Pool),
        "Once there are enough nodes, choose the replicas or the erasure coding of the pool {pool} again.",
        Means::Command("holdfast pool set {pool} --replicas COUNT");
    UseLessRedundancy = use_less_redundancy(), "Choose fewer replicas, or erasure coding.",
        Means::Command("holdfast pool set default --replicas COUNT");
    LabelNode = label_node(), "Give the labels to the node that has taken its place.",
        Means::Command("holdfast node update NODE --location NAME");
    ListDisks = list_disks(), "List the disks, with their states and classes.", Means::Command("holdfast disk list");
    ListPools = list_pools(), "List the pools.", Means::Command("holdfast pool list");
    ShowSpace = show_space(), "Look at what takes the space.", Means::Command("holdfast fs df");
    ListPlacementRules = list_placement_rules(), "List the placement rules, and whether they are met.",
        Means::Command("holdfast placement list");
    AllowBestEffort = allow_best_effort(), "Let the rule give way while it cannot be met.",
        Means::Option { subcommand: "placement set", option: "--best-effort" };
    ReplaceADisk = replace_a_disk(), "To swap the drive of a disk, replace the disk.",
        Means::Command("holdfast disk replace NODE DISK NEW");
    RemoveADisk = remove_a_disk(node: Node), "Release the disk from {node}.",
        Means::Command("holdfast disk remove {node} DISK");
    RemoveDiskAcceptingLoss = remove_disk_accepting_loss(node: Node),
        "If the pool has enough other nodes and space, first remove the disk from {node}. Its blocks are found \
         again when it is added.",
        Means::Command("holdfast disk remove {node} DISK --accept-loss"), destructive: true;
    LowerReplicas = lower_replicas(pool: Pool), "Lower the number of replicas in the pool {pool}.",
        Means::Command("holdfast pool set {pool} --replicas COUNT");
    ChooseSmallerScheme = choose_smaller_scheme(pool: Pool),
        "Choose a smaller erasure coding scheme for the pool {pool}, or none, and wait for the conversion.",
        Means::Command("holdfast pool set {pool} --erasure SCHEME");

    // Files, snapshots and quotas
    ListDamagedFiles = list_damaged_files(), "List the damaged files, and the backups that have them.",
        Means::Command("holdfast fs damaged");
    AcceptLoss = accept_loss(), "If the data cannot be brought back, give it up.",
        Means::Command("holdfast fs damaged --accept-loss"), destructive: true, guide: "runbooks.md";
    ListUnreadableFiles = list_unreadable_files(),
        "List the files that cannot be read, and the backups that have them.",
        Means::Command("holdfast fs damaged --offline");
    HealFromSite = heal_from_site(site: Site),
        "Bring the lost data back from the backups at the site {site}. That needs its passphrase or its recovery kit.",
        Means::Command("holdfast repo heal --site {site}"), guide: "runbooks.md#lost-blocks";
    RaiseDirectoryQuota = raise_directory_quota(path: Path, bytes: Value),
        "Raise the quota of {path} to {bytes}.",
        Means::Command("holdfast quota set {path} --bytes {bytes}");
    RaiseUserQuota = raise_user_quota(user: User, bytes: Value),
        "Raise the quota of the user {user} to {bytes}.",
        Means::Command("holdfast quota set --user {user} --bytes {bytes}");
    RaiseGroupQuota = raise_group_quota(group: Group, bytes: Value),
        "Raise the quota of the group {group} to {bytes}.",
        Means::Command("holdfast quota set --group {group} --bytes {bytes}");
    RaiseDirectoryLimits = raise_directory_limits(path: Path, bytes: Value, inodes: Value),
        "Raise the quota of {path} to {bytes} and {inodes} files.",
        Means::Command("holdfast quota set {path} --bytes {bytes} --inodes {inodes}");
    RaiseUserLimits = raise_user_limits(user: User, bytes: Value, inodes: Value),
        "Raise the quota of the user {user} to {bytes} and {inodes} files.",
        Means::Command("holdfast quota set --user {user} --bytes {bytes} --inodes {inodes}");
    RaiseGroupLimits = raise_group_limits(group: Group, bytes: Value, inodes: Value),
        "Raise the quota of the group {group} to {bytes} and {inodes} files.",
        Means::Command("holdfast quota set --group {group} --bytes {bytes} --inodes {inodes}");
    RaiseDirectoryInodes = raise_directory_inodes(path: Path, inodes: Value),
        "Raise the quota of {path} to {inodes} files.",
        Means::Command("holdfast quota set {path} --inodes {inodes}");
    RaiseUserInodes = raise_user_inodes(user: User, inodes: Value),
        "Raise the quota of the user {user} to {inodes} files.",
        Means::Command("holdfast quota set --user {user} --inodes {inodes}");
    RaiseGroupInodes = raise_group_inodes(group: Group, inodes: Value),
        "Raise the quota of the group {group} to {inodes} files.",
        Means::Command("holdfast quota set --group {group} --inodes {inodes}");
    DeleteQuotaFiles = delete_quota_files(),
        "Delete files that count towards the quota, including those in recycle bins.",
        Means::Manual;
    EmptyRecycleBins = empty_recycle_bins(),
        "Empty the recycle bins that count towards the quota. Deleting a file over SMB only moves it there.",
        Means::Manual, guide: "smb.md#recycle-bins";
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
    RecallFiles = recall_files(), "Bring the tiered files back to the cluster's own disks.",
        Means::Command("holdfast fs recall /");
    RecallFromOtherSite = recall_from_other_site(),
        "Bring the tiered files back from another site, with its recovery kit.",
        Means::Command("holdfast fs recall / --kit FILE");
    TestTieringSite = test_tiering_site(),
        "Check the network, the credentials or the mount of the site that holds the file's data, and test it.",
        Means::Command("holdfast site test SITE");
    VerifyTieringSite = verify_tiering_site(),
        "Verify the site that holds the file's data, which also repairs what it can.",
        Means::Command("holdfast repo verify SITE");
    GrantTieringKeys = grant_tiering_keys(),
        "Tier or recall the file with the site's passphrase, which gives the nodes the keys.",
        Means::Command("holdfast fs recall PATH");
    AcceptEncryptedFiles = accept_encrypted_files(),
        "If the files are meant to look like that, accept them or their directories.",
        Means::Command("holdfast status --dismiss ransomware_suspected --accept PATH");
    RaiseQuota = raise_quota(),
        "Raise the quota's limit on bytes. If it also limits files, repeat that limit, or it is removed.",
        Means::Command("holdfast quota set PATH --bytes SIZE");
    RaiseInodeQuota = raise_inode_quota(),
        "Raise the quota's limit on files. If it also limits bytes, repeat that limit, or it is removed.",
        Means::Command("holdfast quota set PATH --inodes COUNT");
    RaiseQuotaOf = raise_quota_of(path: Path),
        "Raise the limit on bytes of {path}. If its quota also limits files, repeat that limit, or it is removed.",
        Means::Command("holdfast quota set {path} --bytes SIZE");
    RaiseInodeQuotaOf = raise_inode_quota_of(path: Path),
        "Raise the limit on files of {path}. If its quota also limits bytes, repeat that limit, or it is removed.",
        Means::Command("holdfast quota set {path} --inodes COUNT");
    MoveDirectoryAway = move_directory_away(), "Move that directory away, and restore again.",
        Means::Command("holdfast fs mv PATH NEW");
    RemoveDirectory = remove_directory(), "If nothing in that directory is needed, remove it, and restore again.",
        Means::Command("holdfast fs rm -r PATH"), destructive: true;
    DeleteSnapshot = delete_snapshot(snapshot: Snapshot),
        "Delete the snapshot {snapshot} to free its space. The files that only it has are lost.",
        Means::Command("holdfast snapshot delete {snapshot}"), destructive: true;
    SetPlacement = set_placement(), "Set the placement rule again.",
        Means::Command("holdfast placement set PATH --class CLASS");
    ChangePermissions = change_permissions(), "Change the permissions of the files.",
        Means::Command("holdfast fs acl PATH --set ENTRY");
    RestorePermissions = restore_permissions(),
        "To give the former access back, repeat the rollback or restore with its permissions.",
        Means::Option { subcommand: "snapshot rollback", option: "--restore-permissions" };
    SelectByAddress = select_by_address(), "Select the changes by the address that they came from.",
        Means::Option { subcommand: "snapshot rollback", option: "--changed-from ADDRESS" };
    ListSnapshots = list_snapshots(), "List the snapshots, with the ends of their locks.",
        Means::Command("holdfast snapshot list");
    ListLeases = list_leases(), "If that persists, look up which client has the lease.",
        Means::Command("holdfast fs leases");
    ListQuotas = list_quotas(), "Look at the quotas, and raise the one that is exhausted.",
        Means::Command("holdfast quota list");
    ShowQuotas = show_quotas(), "List the quotas that are set.", Means::Command("holdfast quota list");
    RollBackPath = roll_back_path(), "To replace it instead, roll it back to the snapshot.",
        Means::Command("holdfast snapshot rollback SNAPSHOT PATH"), destructive: true;
    ListOpenFiles = list_open_files(), "List the open files, with the IDs of those who have them open.",
        Means::Command("holdfast fs open");
    CloseOpenFile = close_open_file(holder: Value), "Close the files that {holder} has open.",
        Means::Command("holdfast fs open --close {holder}");
    HealLostData = heal_lost_data(), "Bring the lost data back from a backup, or delete the file.",
        Means::Command("holdfast repo heal --site SITE"), guide: "runbooks.md#lost-blocks";
    MoveAside = move_aside(path: Path, former: Path), "For a new home, rename {path} to {former}.",
        Means::Command("holdfast fs mv {path} {former}");

    // Sites and backups
    AllowHttp = allow_http(), "If the network to the store is trusted, allow unencrypted HTTP.",
        Means::Option { subcommand: "site add", option: "--allow-http" };
    RunBackup = run_backup(policy: Policy), "Start a backup of the policy {policy}.",
        Means::Command("holdfast backup run {policy}");
    RetryBackup = retry_backup(policy: Policy), "Once the cause is removed, start a backup of the policy {policy}.",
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
    VerifyWithKit = verify_with_kit(site: Site),
        "Verify the site {site} with its recovery kit, which gives the nodes the keys of the tiered data.",
        Means::Command("holdfast repo verify --kit FILE");
    VerifySiteData = verify_site_data(site: Site), "Read and verify all data at the site {site}.",
        Means::Command("holdfast repo verify {site} --read-data 100%");
    RepeatSiteMove = repeat_site_move(site: Site),
        "Repeat the move of the site {site}, so that its former place points to the new one.",
        Means::Manual, guide: "sites.md";
    RepeatDrill = repeat_drill(site: Site), "Then repeat the restore drill with the recovery kit of the site {site}.",
        Means::Command("holdfast repo drill --kit FILE");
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
    RestoreObjectLock = restore_object_lock(site: Site),
        "If that was not intended, give the site {site} its former default retention, and credentials that may read and \
         extend locks.",
        Means::Manual, guide: "sites.md#weakened-protection";
    FindOverwriter = find_overwriter(site: Site),
        "Find out who has overwritten objects at the site {site}, and replace those credentials. The bucket keeps the former \
         versions only until their locks end.",
        Means::Manual, guide: "sites.md#weakened-protection";
    AcceptProtection = accept_protection(site: Site),
        "If the protection that the site {site} has now is enough, accept it.",
        Means::Command("holdfast site accept-protection {site}");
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
    SaveKit = save_kit(site: Site), "Export the recovery kit of the site {site}, and keep it away from the cluster.",
        Means::Command("holdfast repo kit {site} --output FILE");
    AdoptOwnSite = adopt_own_site(site: Site),
        "Adopt the site {site} with its recovery kit, to resume the backups there.",
        Means::Command("holdfast site adopt {site} --kit FILE");
    AdoptMovedSite = adopt_moved_site(site: Site, url: Address),
        "If you have moved the site {site} to {url}, adopt it there.",
        Means::Command("holdfast site adopt {site} --kit FILE --url {url}");
    AdoptWithNewestKit = adopt_with_newest_kit(site: Site),
        "Adopt the site {site} with the recovery kit that was exported after its last move.",
        Means::Command("holdfast site adopt {site} --kit FILE");
    TrustSavedAddress = trust_saved_address(site: Site, url: Address),
        "If the site {site} is at {url}, with the settings that the former cluster has saved, adopt it there.",
        Means::Command("holdfast site adopt {site} --kit FILE --trust-address");
    OverruleStandby = overrule_standby(),
        "If the other cluster is a promoted standby, but this one is the one to keep, make this one writable again \
         before you take the site back.",
        Means::Command("holdfast cluster promote --force"), destructive: true, guide: "standby.md";
    TakeBackSite = take_back_site(),
        "If this cluster is the one to keep, take the site back with its recovery kit. That keeps the newer \
         backups, but no other cluster can then write there.",
        Means::Command("holdfast site adopt SITE --kit FILE"), destructive: true;
    StartNewestImage = start_newest_image(),
        "If this cluster was reverted to an earlier image, start the newest one instead. If another copy of it \
         still runs, retire this one.",
        Means::Manual, guide: "runbooks.md";
    SetSiteLocation = set_site_location(site: Site), "Say where the site {site} is.",
        Means::Command("holdfast site update {site} --location NAME");
    SetSiteOrganization = set_site_organization(site: Site), "Say who runs the site {site}.",
        Means::Command("holdfast site update {site} --organization NAME");
    UpdateSiteCredentials = update_site_credentials(site: Site),
        "If the credentials of the site {site} are wrong or missing, set them again.",
        Means::Command("holdfast site update {site} --credentials-file FILE");
    GiveCredentials = give_credentials(), "Give credentials for the store.",
        Means::Option { subcommand: "site add", option: "--credentials-file FILE" };
    UseRegion = use_region(region: Value), "Use the region {region}.",
        Means::Option { subcommand: "site add", option: "--region {region}" };
    TrustSiteAuthority = trust_site_authority(),
        "If the store's certificate is from a private authority, give that authority's certificate.",
        Means::Option { subcommand: "site add", option: "--ca-file FILE" };
    UseChecksum = use_checksum(checksum: Value), "Try the checksum {checksum} for uploads.",
        Means::Option { subcommand: "site add", option: "--checksum {checksum}" };
    FreeSiteSpace = free_site_space(),
        "Enlarge the site, or prune it. Deleted backups keep their space until they are purged.",
        Means::Manual, guide: "runbooks.md#a-full-site";
    AddOtherSite = add_other_site(), "If the site is lost for good, add another one.",
        Means::Command("holdfast site add NAME URL");
    MovePolicies = move_policies(), "To back up elsewhere, move the policies to another site.",
        Means::Command("holdfast policy update POLICY --site SITE");
    RemoveSite = remove_site(site: Site), "Once no policy uses the site {site}, remove it.",
        Means::Command("holdfast site remove {site}");
    RebuildSite = rebuild_site(site: Site),
        "Copy the backups to the site {site} from another site, with the recovery kit of that one.",
        Means::Command("holdfast site rebuild {site} --kit FILE");
    MoveSite = move_site(site: Site, url: Address),
        "Move the site {site} to {url} with its recovery kit, and with the same settings.",
        Means::Command("holdfast site move {site} {url} --kit FILE");
    AcceptOlderSite = accept_older_site(site: Site),
        "If the newest backups at the site {site} are lost for good, continue without them, by moving the site \
         to its own address.",
        Means::Command("holdfast site move {site} URL --kit FILE --accept-older"), destructive: true;
    CompleteCopy = complete_copy(),
        "Copy the missing objects to the new place, or make the old place reachable, and repeat the move.",
        Means::Manual, guide: "sites.md";
    AcceptOlderCopy = accept_older_copy(), "If the newest backups are lost for good, continue without them.",
        Means::Option { subcommand: "site move", option: "--accept-older" }, destructive: true;
    UseNewAddress = use_new_address(url: Address), "Use a newer recovery kit, or give the new address {url}.",
        Means::Option { subcommand: "restore", option: "--url {url}" };
    ReadOldLocation = read_old_location(),
        "To read the outdated copy anyway, say so.",
        Means::Option { subcommand: "restore", option: "--old-location" };
    ListPassphrases = list_passphrases(),
        "Check that no passphrase has come back which you removed after the copy was made.",
        Means::Command("holdfast repo key list --kit FILE");
    CheckRepository = check_repository(), "Check the repository for damage.",
        Means::Command("holdfast repo check --kit FILE");
    ListRepository = list_repository(), "List the backups that can be read.",
        Means::Command("holdfast repo list --kit FILE");
    ListBackups = list_backups(site: Site), "List the backups at the site {site}.",
        Means::Command("holdfast backup list --site {site}");
    ListDeletedBackups = list_deleted_backups(site: Site),
        "List the deleted backups that the site {site} has not purged yet.",
        Means::Command("holdfast backup list --site {site} --deleted");
    ReleaseBackup = release_backup(backup: Value),
        "Release the hold on the backup {backup}.",
        Means::Command("holdfast backup release {backup}");
    RestoreBeforeDeletion = restore_before_deletion(),
        "If you still need files of such a backup, first restore those that can be read.",
        Means::Manual, guide: "restore.md";
    DeleteBackup = delete_backup(backup: Value, site: Site),
        "Finish the deletion of the backup {backup} at the site {site}.",
        Means::Command("holdfast backup delete {backup} --site {site}"), destructive: true;
    RunFullBackup = run_full_backup(policy: Policy),
        "Start a backup of the policy {policy} that uploads everything again.",
        Means::Command("holdfast backup run {policy} --full");
    AcceptShrunk = accept_shrunk(policy: Policy),
        "If the files were removed on purpose, back up the policy {policy} without them.",
        Means::Command("holdfast backup run {policy} --accept-shrunk");
    ChangePolicyPaths = change_policy_paths(), "If the path is no longer needed, give the policy its other paths.",
        Means::Command("holdfast policy update POLICY PATH");
    GrantPolicyKeys = grant_policy_keys(),
        "Save the policy again with the site's passphrase, which gives the nodes the keys.",
        Means::Command("holdfast policy update POLICY");
    VerifyMoreData = verify_more_data(site: Site),
        "To read everything within 30 days, verify 4% of the data at the site {site} every day.",
        Means::Command("holdfast repo verify {site} --every 1d --read-data 4%");
    ListSites = list_sites(), "List the sites, and adopt those that await it.", Means::Command("holdfast site list");
    ShowSites = show_sites(), "List the sites.", Means::Command("holdfast site list");
    ShowPolicies = show_policies(), "List the backup policies.", Means::Command("holdfast policy list");
    AdoptOtherSites = adopt_other_sites(), "Add any other site with its recovery kit.",
        Means::Command("holdfast site adopt SITE --kit FILE");
    ListPolicies = list_policies(), "Look at the backup policies, and resume or create one.",
        Means::Command("holdfast policy list");
    ReplaceSiteCredentials = replace_site_credentials(), "If this cluster has the same credentials, replace them.",
        Means::Command("holdfast site update SITE --credentials-file FILE");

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
    RestoreElsewhere = restore_elsewhere(), "To keep what is there, choose a destination that does not exist yet.",
        Means::Manual;
    OverwriteFiles = overwrite_files(), "To replace the files that are there, choose to overwrite them.",
        Means::Option { subcommand: "restore", option: "--overwrite" }, destructive: true;
    RestoreEarlierPoint = restore_earlier_point(time: Value), "Restore the last recovery point before the gap.",
        Means::Option { subcommand: "restore", option: "--at {time}" };
    ListBackupFiles = list_backup_files(), "List the files in the backup.",
        Means::Command("holdfast repo ls --kit FILE");
    RestoreUnfinished = restore_unfinished(backup: Value),
        "Restore the files that the unfinished backup {backup} has, to a local directory.",
        Means::Command("holdfast restore --partial --backup {backup} --kit FILE DIR");
    FetchFromBackup = fetch_from_backup(backup: Value),
        "Restore each missing path from the backup {backup}. For a directory, a dry run with overwriting lists \
         what it lacks.",
        Means::Command("holdfast restore --kit KIT --backup {backup} --path PATH --to-cluster PATH");
    FetchFromJournal = fetch_from_journal(policy: Policy, time: Value),
        "Restore each missing path from the later changes of the policy {policy}. For a directory, a dry run \
         with overwriting lists what it lacks.",
        Means::Command("holdfast restore --kit KIT --policy {policy} --at {time} --path PATH --to-cluster PATH");
    RestorePath = restore_path(), "Restore the missing paths from a backup into this cluster.",
        Means::Command("holdfast restore --kit KIT --backup NUMBER --path PATH --to-cluster PATH");
    RestoreBeside = restore_beside(), "Restore the path from a backup under a new name, and take what you need from there.",
        Means::Command("holdfast restore --kit KIT --path PATH --to-cluster NEW");
    RestoreOverPath = restore_over_path(), "Restore the path from a backup, over what is there.",
        Means::Command("holdfast restore --kit KIT --path PATH --to-cluster PATH --overwrite"), destructive: true;
    RestoreUnfinishedBackup = restore_unfinished_backup(),
        "If a backup was unfinished, restore its files to a local directory.",
        Means::Command("holdfast restore --kit FILE --partial DIR");
    RepeatRecovery = repeat_recovery(), "Repeat the recovery, to fetch what has become readable.",
        Means::Command("holdfast cluster recover --kit FILE");
    ThawObjects = thaw_objects(), "Repeat the restore, and have it thaw the archived objects.",
        Means::Option { subcommand: "restore", option: "--thaw" };
    UseDeletedBackups = use_deleted_backups(), "Use the backups that are deleted, but not purged yet.",
        Means::Option { subcommand: "cluster recover", option: "--deleted" };
    RecoverEarlier = recover_earlier(), "Recover to an earlier time.",
        Means::Option { subcommand: "cluster recover", option: "--at TIME" };
    RecoverInstantly = recover_instantly(),
        "Recover instantly, so that the files of policies that tier stay at the site.",
        Means::Option { subcommand: "cluster recover", option: "--instant" };
    RehearseRecovery = rehearse_recovery(), "To rehearse without write access, recover without adopting the site.",
        Means::Option { subcommand: "cluster recover", option: "--no-adopt" };
    ChoosePolicy = choose_policy(), "Choose the policy to follow.",
        Means::Option { subcommand: "cluster follow", option: "--policy NAME" };
    FollowWithKit = follow_with_kit(), "Follow the repository with its recovery kit.",
        Means::Command("holdfast cluster follow --kit FILE");
    FollowMovedSite = follow_moved_site(),
        "First follow the repository at its new address, with a recovery kit from after the move.",
        Means::Command("holdfast cluster follow --kit FILE");
    ResumeFollowing = resume_following(), "Follow the primary again. That discards the changes of a test.",
        Means::Command("holdfast cluster follow"), destructive: true;
    PromoteHere = promote_here(), "Make this cluster the primary.",
        Means::Command("holdfast cluster promote"), destructive: true, guide: "standby.md";
    PromoteWithoutSites = promote_without_sites(),
        "Make this cluster writable without its sites. It then makes no backups until they are adopted.",
        Means::Command("holdfast cluster promote --no-adopt"), destructive: true, guide: "standby.md";
    PromoteApart = promote_apart(),
        "Make this cluster writable without its sites, and with a new certificate authority. It then makes no \
         backups until they are adopted.",
        Means::Command("holdfast cluster promote --no-adopt --new-authority"), destructive: true, guide: "standby.md";
    PromoteAnyway = promote_anyway(),
        "Make this cluster writable although another cluster may be, or although it lacks the last changes.",
        Means::Command("holdfast cluster promote --force"), destructive: true, guide: "standby.md";
    StartStandbyTest = start_standby_test(), "Make this standby writable for a rehearsal.",
        Means::Command("holdfast cluster promote --test");
    DemoteCluster = demote_cluster(), "Make this cluster read-only.", Means::Command("holdfast cluster demote");
    GiveWriteCredentials = give_write_credentials(), "Give credentials that may write to the site.",
        Means::Option { subcommand: "cluster promote", option: "--credentials-file FILE" };
    ReconnectMounts = reconnect_mounts(), "Reconnect those mounts, so that they send their changes, and try again.",
        Means::Manual;
    DemoteAnyway = demote_anyway(),
        "Go on without those mounts. They then move their unsent changes to their rescue directories.",
        Means::Option { subcommand: "cluster demote", option: "--force" }, destructive: true;
    KeepPartialStandby = keep_partial_standby(job: Job),
        "To make this cluster writable with the files that it has so far, cancel the job {job}.",
        Means::Command("holdfast job cancel {job}"), destructive: true;
    ListPrimaryDamage = list_primary_damage(), "On the primary, list the damaged files.",
        Means::Command("holdfast fs damaged");
    RecoverOutdatedCopy = recover_outdated_copy(),
        "To recover a cluster from the outdated copy, do not adopt the site. The cluster then makes no backups to it.",
        Means::Option { subcommand: "cluster recover", option: "--no-adopt" };
    ReturnToOutdatedCopy = return_to_outdated_copy(),
        "If the new place is lost for good, continue without its newer backups, by moving the site back.",
        Means::Command("holdfast site move SITE URL --kit FILE --accept-older"), destructive: true;
    RemoveMovePointer = remove_move_pointer(),
        "If the new place and the cluster are both lost, delete the folder moved/ in the outdated copy, and recover \
         from that copy without the newer backups.",
        Means::Manual, destructive: true, guide: "sites.md";
    CheckTarget = check_target(),
        "Check the disk, the free space and the permissions of the target directory, and try again.", Means::Manual;
    RestorePathAsOf = restore_path_as_of(),
        "If the job says that the files are as of a time, restore the missing paths as of that time instead.",
        Means::Command("holdfast restore --kit KIT --at TIME --path PATH --to-cluster PATH");

    // Accounts, exports and addresses
    EnableBilling = enable_billing(), "To get invoices and sponsor slots, turn billing on.",
        Means::Command("holdfast billing update --enable");
    RenewUser = renew_user(user: User), "Issue a new certificate for {user}, and hand it over.",
        Means::Command("holdfast user renew {user} --output DIR");
    ExtendAccount = extend_account(user: User), "Extend the account of {user} by a year, and let its certificates last that long.",
        Means::Command("holdfast user update {user} --valid-for 365d --certificate-lifetime 365d");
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
    AddAddressForShares = add_address_for_shares(),
        "Create a floating address, and move the shares to it. Their clients must then connect to that address.",
        Means::Command("holdfast address create ADDRESS --take-shares"), guide: "addresses.md";
    EnableLinks = enable_links(), "Turn links on.", Means::Command("holdfast link serve"), guide: "sharing.md";
    ShowExport = show_export(export: Export),
        "Look at the state of the share {export}, and at the log of the node that serves it.",
        Means::Command("holdfast export show {export}"), guide: "smb.md";
    ShowAddress = show_address(address: Address),
        "Look up why no node can take the address {address}, and remove that obstacle on one of them.",
        Means::Command("holdfast address show {address}"), guide: "addresses.md";
    UseNodeSocket = use_node_socket(), "Do this in a shell on a node, as root.",
        Means::Option { subcommand: "cluster status", option: "--socket PATH" };
    SetPassword = set_password(), "Set a new password for each of these users.",
        Means::Command("holdfast user passwd NAME");
    UnblockUsers = unblock_users(), "Unblock those users who should have access.",
        Means::Command("holdfast user unblock NAME");
    RenewCertificates = renew_certificates(), "Issue a new certificate for each user who needs one.",
        Means::Command("holdfast user renew NAME --output DIR");
    RecreateUsers = recreate_users(), "Give a role again to those users who should have one.",
        Means::Command("holdfast user create NAME --role ROLE");
    ShowUsers = show_users(), "Look at what these users may do.", Means::Command("holdfast user show NAME");
    RevokeCertificates = revoke_certificates(), "Revoke the users whose certificates must not work.",
        Means::Command("holdfast user revoke NAME");
    AddToGroups = add_to_groups(), "If the permissions of a file deny such a group, add the user to it again.",
        Means::Command("holdfast group add GROUP NAME");
    DropCodeRequirement = drop_code_requirement(), "If that was not intended, stop requiring one-time codes.",
        Means::Command("holdfast user require-code off");
    ReviewExports = review_exports(), "Look at who may use each of these exports.",
        Means::Command("holdfast export show EXPORT");
    ReopenExports = reopen_exports(), "Open the exports that are still needed.",
        Means::Command("holdfast export update EXPORT --unblock 0.0.0.0/0 --unblock ::/0");
    ServeOverNfs = serve_over_nfs(),
        "Turn NFS on for each export that should have it, and allow unprivileged ports if its clients need that.",
        Means::Command("holdfast export update EXPORT --nfs");
    ServeOverSmb = serve_over_smb(export: Export), "If {export} should be shared, turn SMB on.",
        Means::Command("holdfast export update {export} --smb");
    ListUsers = list_users(), "List the users.", Means::Command("holdfast user list");
    ListGroups = list_groups(), "List the groups.", Means::Command("holdfast group list");
    RefreshDomain = refresh_domain(), "After a change in the domain, fetch its users and groups again.",
        Means::Command("holdfast smb refresh");
    BlockHost = block_host(), "Block the address of the host at each export.",
        Means::Command("holdfast export update EXPORT --block ADDRESS");
    UnblockHost = unblock_host(export: Export),
        "If the host should have access to {export} again, unblock its address.",
        Means::Command("holdfast export update {export} --unblock ADDRESS");
    AdmitHost = admit_host(export: Export),
        "If the host should have access to {export}, add its network to the export's clients.",
        Means::Command("holdfast export update {export} --clients NETWORKS");
    AllowUser = allow_user(), "Allow the user or a group in the export's access list.",
        Means::Command("holdfast export update EXPORT --allow ENTRY");
    CreateAdmin = create_admin(), "Create another admin first.",
        Means::Command("holdfast user create NAME --role admin");
    CreateUser = create_user(user: User), "Create the user {user}.", Means::Command("holdfast user create {user}");
    CreateClient = create_client(), "Create the client on its own, with a certificate.",
        Means::Command("holdfast user create NAME --role client --export EXPORT --output DIR");
    ShowUserAccess = show_user_access(user: User), "Look up what {user} has created or changed.",
        Means::Command("holdfast user access {user}");
    RevokeWithCreations = revoke_with_creations(user: User),
        "Revoke {user}, together with what that admin has created.",
        Means::Command("holdfast user revoke {user} --cascade");
    BlockUser = block_user(user: User), "Block {user} from all files.", Means::Command("holdfast user block {user}");
    UnblockUser = unblock_user(user: User), "If {user} should have access, unblock the user.",
        Means::Command("holdfast user unblock {user}");
    ShowUser = show_user(user: User), "Look at the account of {user}.", Means::Command("holdfast user show {user}");
    SetUserPassword = set_user_password(user: User), "Set a new password for {user}.",
        Means::Command("holdfast user passwd {user}");
    DeleteUser = delete_user(user: User), "Delete the user {user}.", Means::Command("holdfast user delete {user}");
    DeleteGroup = delete_group(group: Group), "Delete the group {group}.",
        Means::Command("holdfast group delete {group}");
    RemoveMember = remove_member(group: Group, user: User), "Remove {user} from the group {group}.",
        Means::Command("holdfast group remove {group} {user}");
    ReuseId = reuse_id(), "If it is the same person or group, take over the former ID, with its files and permissions.",
        Means::Option { subcommand: "user create", option: "--reuse-id" };
    UseNewId = use_new_id(), "Otherwise start with a new ID, and without the former files.",
        Means::Option { subcommand: "user create", option: "--new-id" };
    MakeFileAdmin = make_file_admin(), "Make the user an administrator of all files instead.",
        Means::Option { subcommand: "user create", option: "--file-admin" };
    ListAddresses = list_addresses(), "List the floating addresses.", Means::Command("holdfast address list");
    CreateAddress = create_address(), "Create the floating address first.",
        Means::Command("holdfast address create ADDRESS --interface NAME");
    ListExports = list_exports(), "Look at the state of the exports and their SMB servers.",
        Means::Command("holdfast export list");
    JoinDomain = join_domain(), "Join the cluster to a domain.",
        Means::Command("holdfast smb join DOMAIN --user NAME");
    LeaveDomain = leave_domain(), "Leave the present domain first.", Means::Command("holdfast smb leave");
    KeepFormerDomain = keep_former_domain(),
        "Join the former domain again, or first give the files of its users to other owners.",
        Means::Manual, guide: "smb.md";
    ReplaceDomain = replace_domain(), "Once the owners of those files have been changed, replace the former domain.",
        Means::Option { subcommand: "smb join", option: "--replace-domain" }, destructive: true;
    ProtectParent = protect_parent(path: Path), "Let everyone else only read {path}.",
        Means::Command("holdfast fs acl {path} --only everyone=read --only owning-group=read");
    WidenPermissions = widen_permissions(path: Path, entry: Value), "Give {entry} in {path} and everything below it.",
        Means::Command("holdfast fs acl {path} --set {entry} --recursive");
    NameAllWhoKeepAccess = name_all_who_keep_access(), "Name everyone who keeps access.",
        Means::Option { subcommand: "fs acl", option: "--only ENTRY" };
    ForcePermissions = force_permissions(), "Make the change anyway.",
        Means::Option { subcommand: "fs acl", option: "--force" };
    CheckAccess = check_access(), "Check who may use a file.", Means::Command("holdfast fs access PATH --user NAME");
    ListSlots = list_slots(), "List the sponsor slots and their bookings.", Means::Command("holdfast link slot list");
    OfferSlot = offer_slot(), "The owner of the link can offer a sponsor slot.",
        Means::Command("holdfast link slot offer LINK --price AMOUNT");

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
    CancelJob = cancel_job(job: Job), "If the job {job} need not finish, cancel it.",
        Means::Command("holdfast job cancel {job}");
    ShowJobs = show_jobs(), "List the running and recent jobs.", Means::Command("holdfast job list");
}
