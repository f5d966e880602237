//! Alerts about disks, their space, and the redundancy of the data on them.

use std::fs;
use std::time::Duration;

use sim::cluster::patient::eventually;
use sim::cluster::{Cluster, sleep, world};
use sim::disk::Timing;
use types::problem::Action;
use wire::AlertCode;

use super::admin::{Admin, MIB, ONE_BLOCK, SHORT_TICKS, form, form_with_spares, jump_clocks, restart};
use crate::cluster::runbooks::corrupt_replica;
use crate::support::runbooks::until_copies;
use crate::support::runbooks::{start, stop};

const CODE_AT_ONCE: &str = "pool set default --erasure 2+1 --erasure-after 0s";

/// Leaves an empty mount point in the place of a node's disk.
fn unmount(cluster: &Cluster, node: usize) {
    let dir = cluster.path(&format!("n{node}/volume"));
    fs::rename(&dir, cluster.path("unmounted")).unwrap();
    fs::create_dir(dir).unwrap();
}

fn mount_and_restart(cluster: &mut Cluster, node: usize) {
    fs::rename(cluster.path("unmounted"), cluster.path(&format!("n{node}/volume"))).unwrap();
    restart(cluster, node);
}

fn is_coded(admin: &Admin, name: &str) -> bool {
    admin.row(&format!("fs stat /payroll/payroll-{name}"))["placement"]["coded_bytes"]["2+1"].is_u64()
}

pub fn only_disk_is_mounted_again() {
    let (mut cluster, admin) = form(1, "");
    admin.put("first", ONE_BLOCK);
    unmount(&cluster, 1);
    let [unreadable, unwritable] = [AlertCode::DataUnreadable, AlertCode::PoolUnwritable].map(|code| admin.sees(code));
    unreadable.look_up(Action::ListUnreadableFiles, "/payroll/payroll-first");
    unreadable.by_hand(Action::RemountDisk, || mount_and_restart(&mut cluster, 1));
    unreadable.assert_cured(|| admin.can_read("first"));
    unwritable.assert_cured(|| admin.can_write());
}

pub fn failed_disk_is_mounted_again_or_replaced() {
    let (mut cluster, _) = form(3, "");
    let admin = Admin::on(&cluster, 2);
    admin.put("first", ONE_BLOCK);
    unmount(&cluster, 2);
    let alert = admin.sees(AlertCode::DiskFailed);
    alert.by_hand(Action::RemountDisk, || mount_and_restart(&mut cluster, 2));
    alert.assert_cured(|| admin.survives(2));

    unmount(&cluster, 2);
    let alert = admin.sees(AlertCode::DiskFailed);
    alert.run_with(Action::ReplaceDisk, &[("NEW", &admin.new_dir("n2/new"))]);
    alert.assert_cured(|| admin.survives(2));
}

pub fn lost_blocks_are_healed_or_given_up() {
    let (cluster, admin) = form(1, "");
    admin.protect_on_disk("");
    admin.put("unsaved", ONE_BLOCK);
    unmount(&cluster, 1);
    let disk = admin.is_advised(AlertCode::DiskFailed, Action::ReplaceDiskAcceptingLoss);
    disk.run_with(Action::ReplaceDiskAcceptingLoss, &[("NEW", &admin.new_dir("n1/new"))]);

    let alert = admin.sees(AlertCode::BlocksLost);
    alert.look_up(Action::HealFromSite, "payroll-first: healed");
    assert!(admin.can_read("first"));
    eventually("the healed block to be repaired", || !admin.run("fs damaged").text().contains("payroll-first"));
    alert.look_up(Action::ListDamagedFiles, "/payroll/payroll-unsaved");
    alert.run(Action::AcceptLoss);
    alert.assert_cured(|| admin.succeeds("cluster status --check") && admin.succeeds("fsck") && admin.can_write());
}

pub fn dead_disk_is_refilled_from_the_backup() {
    let (cluster, admin) = form(1, "");
    admin.protect_on_disk("");
    unmount(&cluster, 1);
    let alert = admin.is_advised(AlertCode::DiskFailed, Action::RefillDisk);
    alert.run_with(Action::RefillDisk, &[("NEW", &admin.new_dir("n1/new")), ("FILE", &admin.path("kit"))]);
    alert.assert_cured(|| admin.can_read("first") && admin.succeeds("cluster status --check"));
}

pub fn files_that_were_given_up_are_healed() {
    let (cluster, admin) = form(1, "");
    admin.protect_on_disk("");
    unmount(&cluster, 1);
    let disk = admin.is_advised(AlertCode::DiskFailed, Action::ReplaceDiskAcceptingLoss);
    disk.run_with(Action::ReplaceDiskAcceptingLoss, &[("NEW", &admin.new_dir("n1/new"))]);
    admin.sees(AlertCode::BlocksLost).run(Action::AcceptLoss);
    let alert = admin.sees(AlertCode::FilesRestorable);
    alert.run(Action::HealFromSite);
    alert.assert_cured(|| admin.can_read("first") && admin.succeeds("cluster status --check"));
}

pub fn corrupt_replicas_are_repaired() {
    let (mut cluster, admin) = form(3, "");
    admin.put("first", ONE_BLOCK);
    eventually("three replicas", || admin.survives(2));
    // The repair would otherwise be over before anyone sees the alert.
    stop(&mut cluster, &[3]);
    [1, 2].into_iter().for_each(|node| corrupt_replica(&cluster, node, "first"));
    assert!(!admin.can_read("first"));
    let alert = admin.sees(AlertCode::BlocksCorrupt);
    alert.by_hand(Action::WaitForRepair, || start(&mut cluster, &[3]));
    alert.assert_cured(|| admin.survives(2) && admin.can_read("first"));
}

pub fn stalled_disk_gets_a_new_cable() {
    const STALL: Duration = Duration::from_secs(6);
    let (mut cluster, admin) = form(1, "");
    let device = cluster.nodes()[0].machine().device("volume");
    admin.put("first", ONE_BLOCK);
    stop(&mut cluster, &[1]);
    device.set_timing(Timing { seek: STALL, flush: STALL, ..Timing::SSD });
    start(&mut cluster, &[1]);
    let alert = admin.sees(AlertCode::DiskStalled);
    alert.by_hand(Action::CheckDisk, || device.set_timing(Timing::SSD));
    alert.assert_cured(|| admin.can_read("first") && admin.can_write());
}

pub fn slow_disk_is_replaced() {
    world().enable_fault_point("short-disk-interval", 1);
    let (cluster, admin) = form(3, "");
    for (node, timing) in cluster.nodes().iter().zip([Timing::SLOW, Timing::HDD, Timing::HDD]) {
        node.machine().device("volume").set_timing(timing);
    }
    // A disk is judged only by the requests that it serves.
    let is_judged = (0..40).any(|_| {
        admin.put("first", 10_000);
        sleep(Duration::from_millis(400));
        admin.rows("disk list").iter().any(|disk| disk["state"] == "slow")
    });
    assert!(is_judged, "{}", admin.ok("disk list"));
    let alert = admin.sees(AlertCode::DiskSlow);
    alert.run_with(Action::ReplaceDisk, &[("NEW", &admin.new_dir("n1/new"))]);
    alert.assert_cured(|| !admin.ok("disk list").contains("n1/volume") && admin.survives(2));
}

pub fn full_disk_gets_another_or_loses_files() {
    let (_cluster, admin) = form(1, &format!("{SHORT_TICKS}[blocks]\nreserve_mib = 1\ncapacity_mib = 32\n"));
    let fill = || {
        assert!((0..17).any(|number| !admin.try_put(&number.to_string(), 2 * MIB)));
        [AlertCode::VolumeFull, AlertCode::VolumeNearlyFull].map(|code| admin.sees(code))
    };
    let alerts = fill();
    alerts[0].by_hand(Action::FreeSpace, || admin.all_ok(&["fs rm -r /payroll", "fs mkdir /payroll"]));
    alerts.into_iter().for_each(|alert| alert.assert_cured(|| admin.can_write()));

    let alerts = fill();
    alerts[0].run_with(Action::AddDisk, &[("DIR", &admin.new_dir("n1/second"))]);
    alerts.into_iter().for_each(|alert| alert.assert_cured(|| admin.try_put("more", 2 * MIB)));
}

pub fn copy_of_the_metadata_gets_another_disk() {
    let (cluster, admin) = form(1, "");
    until_copies(&cluster.cli(1), 1);
    admin.all_ok(&[&format!("disk add {}", admin.new_dir("n1/second"))]);
    fs::write(cluster.path("n1/second/metadata"), "in the way of the directory").unwrap();
    let alert = admin.sees(AlertCode::MetadataNotCopied);
    alert.run_with(Action::AddDisk, &[("DIR", &admin.new_dir("n1/third"))]);
    alert.assert_cured(|| admin.row("cluster status")["survival"]["metadata_copies"] == 2);
}

pub fn full_data_directory_gets_space() {
    let (_cluster, admin) = form(1, "");
    let file_system = admin.fill_file_system("n1/data", 0);
    let alerts = [AlertCode::DataDirFull, AlertCode::DataDirNearlyFull].map(|code| admin.sees(code));
    admin.exits(8, "fs mkdir /payroll/more");
    alerts[0].by_hand(Action::FreeDataDirectory, || file_system.free_up());
    alerts.into_iter().for_each(|alert| alert.assert_cured(|| admin.succeeds("fs mkdir -p /payroll/more")));
}

pub fn replicas_get_a_disk_with_space() {
    let (cluster, admin) = form_with_spares(1, 1, "");
    admin.put("first", MIB);
    let second = Admin::on(&cluster, 2);
    second.fill_file_system("n2/volume", 0);
    cluster.join(2, 1).unwrap();
    let alert = second.sees(AlertCode::NoSpaceForReplicas);
    alert.run_with(Action::AddDisk, &[("DIR", &second.new_dir("n2/second"))]);
    alert.assert_cured(|| admin.survives(1));
}

pub fn conversion_gets_a_disk_with_space() {
    let (cluster, admin) = form(3, SHORT_TICKS);
    admin.put("first", MIB);
    eventually("three replicas", || admin.survives(2));
    let third = Admin::on(&cluster, 3);
    third.fill_file_system("n3/volume", 0);
    drop(third.sees(AlertCode::VolumeFull));
    admin.ok(&format!("{CODE_AT_ONCE} --erasure-without-backup"));
    let alert = third.sees(AlertCode::ConversionWaiting);
    alert.run_with(Action::AddDisk, &[("DIR", &third.new_dir("n3/second"))]);
    alert.assert_cured(|| is_coded(&admin, "first"));
}

pub fn overdue_scrub_is_run() {
    let (cluster, admin) = form(1, "[blocks]\nscrub_days = 1\n");
    admin.put("first", ONE_BLOCK);
    let last_scrub = || admin.row("cluster status")["survival"]["oldest_scrub"].clone();
    jump_clocks(&cluster, 48);
    let alert = admin.sees(AlertCode::ScrubOverdue);
    let overdue = last_scrub();
    alert.run(Action::ScrubPool);
    alert.assert_cured(|| last_scrub() != overdue);
}

pub fn placement_rule_is_met_or_deleted() {
    let (_cluster, admin) = form(1, "");
    admin.put("first", ONE_BLOCK);
    admin.all_ok(&["disk add DIR/n1/volume --class ssd", "placement set /payroll --class ssd --wait"]);
    admin.ok("disk add DIR/n1/volume --class hdd");
    let alert = admin.sees(AlertCode::PlacementUnmet);
    alert.run_with(Action::AddDiskOfClass, &[("DIR", &admin.new_dir("n1/fast"))]);
    let is_fast = |disk: &serde_json::Value| disk["class"] == "ssd" && disk["block_bytes"].as_u64() > Some(0);
    alert.assert_cured(|| admin.rows("disk list").iter().any(is_fast));

    admin.all_ok(&["node update n1 --rank A", "placement set /payroll --rank A --wait", "node update n1 --rank B"]);
    let alert = admin.sees(AlertCode::PlacementUnmet);
    alert.run(Action::DeletePlacementRule);
    alert.assert_cured(|| admin.can_write());
}

pub fn shards_get_another_location() {
    let (cluster, admin) = form_with_spares(3, 1, SHORT_TICKS);
    admin.put("first", MIB);
    admin.all_ok(&["node update n1 --location a", "node update n2 --location a", "node update n3 --location b"]);
    admin.ok(&format!("{CODE_AT_ONCE} --erasure-without-backup"));
    let alert = admin.sees(AlertCode::LocationEssential);
    alert.by_hand(Action::AddLocation, || {
        cluster.cli(4).ok(&["cluster", "join", admin.ok("cluster token").trim(), "--location", "c"]);
    });
    alert.assert_cured(|| is_coded(&admin, "first") && admin.row("cluster status")["survival"]["locations"] == 1);
}

pub fn single_parity_gets_its_backup_back() {
    let (_cluster, admin) = form(3, SHORT_TICKS);
    admin.put("large", MIB);
    admin.protect_on_disk("");
    admin.all_ok(&[CODE_AT_ONCE, "repo verify cloud --read-data"]);
    eventually("the conversion", || is_coded(&admin, "large"));
    admin.all_ok(&["policy update p --exclude payroll-large", "backup run p"]);
    let alert = admin.sees(AlertCode::ParityWithoutBackup);
    alert.by_hand(Action::ExtendPolicy, || admin.all_ok(&["policy update p --clear exclude", "backup run p"]));
    alert.run(Action::VerifySiteData);
    alert.assert_cured(|| admin.can_restore("large"));
}
