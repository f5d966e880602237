//! Alerts about nodes, their metadata, their clocks and their certificates.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use gateway::AddressConnection;
use runtime::net;
use sim::Machine;
use sim::cluster::patient::eventually;
use sim::cluster::{Cluster, Runtime, free_ports, world};
use sim::workloads::Nfs;
use types::FloatingAddress;
use types::encoding::FORMAT_LEVEL;
use types::problem::Action;
use wire::AlertCode;

use super::admin::{Admin, DEADLINE, ONE_BLOCK, form, form_with_spares, jump_clocks, restart};
use super::alert::Alert;
use crate::cluster::alert_codes::write_certificate;
use crate::cluster::damaged_metadata::{damage_family, remove_copy, store_and_shorten_logs};
use crate::cluster::format_level::plant_record;
use crate::cluster::rollbacks::{copy, write_after_copy_in_open_session};
use crate::support::plant_dangling_xattr;
use crate::support::runbooks::{assert_stored, start, stop};

const YEAR_HOURS: i64 = 365 * 24;

fn join(alert: &Alert, cluster: &Cluster, node: usize) {
    join_as(Action::JoinNode, alert, cluster, node);
}

/// Follows the advice to create a token, and joins a node with it.
fn join_as(action: Action, alert: &Alert, cluster: &Cluster, node: usize) {
    let token = alert.run(action).text();
    cluster.cli(node).ok(&["cluster", "join", token.trim()]);
}

/// Starts a node as a remedy says.
fn start_as_advised(alert: &Alert, action: Action, cluster: &mut Cluster) {
    let options = alert.node_options(action);
    cluster.node(1).start_with(&Vec::from_iter(options.iter().map(String::as_str))).unwrap();
}

pub fn forming_cluster_gets_its_nodes() {
    let cluster = Cluster::start(3).unwrap();
    let admin = Admin::on(&cluster, 1);
    admin.ok("cluster init --bootstrap-expect 3");
    let alert = admin.sees(AlertCode::Forming);
    [2, 3].into_iter().for_each(|node| join(&alert, &cluster, node));
    alert.assert_cured(|| admin.succeeds("fs mkdir -p /payroll") && admin.can_write());
}

pub fn quorum_returns_or_is_forced() {
    let (mut cluster, admin) = form_with_spares(3, 1, "");
    admin.put("first", ONE_BLOCK);
    eventually("three replicas", || admin.survives(2));
    [2, 3].into_iter().for_each(|node| cluster.node(node).kill().unwrap());
    let alert = admin.sees(AlertCode::NoQuorum);
    alert.by_hand(Action::StartNode, || start(&mut cluster, &[2, 3]));
    alert.assert_cured(|| admin.can_write());

    eventually("three replicas", || admin.survives(2));
    [2, 3].into_iter().for_each(|node| cluster.node(node).kill().unwrap());
    let alert = admin.sees(AlertCode::NoQuorum);
    stop(&mut cluster, &[1]);
    start_as_advised(&alert, Action::ForceNewCluster, &mut cluster);
    alert.assert_cured(|| admin.can_read("first") && admin.can_write());

    let alert = admin.sees(AlertCode::BlocksHeld);
    alert.run(Action::ReleaseHold);
    alert.assert_cured(|| admin.rows("cluster holds").is_empty());

    let alert = admin.sees(AlertCode::NoRedundancy);
    join(&alert, &cluster, 4);
    alert.assert_cured(|| admin.survives(1));
}

pub fn node_returns_or_is_removed() {
    let (mut cluster, admin) = form_with_spares(3, 1, "");
    eventually("maintenance", || admin.succeeds("node maintenance n3"));
    let alert = admin.sees(AlertCode::NodeNotInService);
    alert.run(Action::ResumeNode);
    alert.assert_cured(|| admin.can_write() && admin.survives(2));

    stop(&mut cluster, &[3]);
    admin.put("missed", ONE_BLOCK);
    let alerts =
        [AlertCode::NodeDown, AlertCode::UnderReplicated, AlertCode::NodeCatchingUp].map(|code| admin.sees(code));
    alerts[0].by_hand(Action::StartNode, || start(&mut cluster, &[3]));
    alerts.into_iter().for_each(|alert| alert.assert_cured(|| admin.survives(2)));

    cluster.node(3).kill().unwrap();
    let alert = admin.is_advised(AlertCode::NodeDown, Action::RemoveNode);
    join_as(Action::JoinReplacement, &alert, &cluster, 4);
    alert.run(Action::RemoveNode);
    alert.assert_cured(|| admin.survives(2) && admin.can_read("missed"));
}

pub fn lone_node_gets_two_others() {
    let (mut cluster, admin) = form_with_spares(1, 2, "");
    admin.put("first", ONE_BLOCK);
    admin.ok(&["disk", "add", &admin.new_dir("n1/second")]);
    let alert = admin.sees(AlertCode::DisksNotMirrored);
    join(&alert, &cluster, 2);
    alert.assert_cured(|| admin.survives(1));

    let two_nodes = admin.sees(AlertCode::TwoNodes);
    admin.ok("pool set default --replicas 3");
    let too_few = admin.sees(AlertCode::TooFewNodes);
    join(&too_few, &cluster, 3);
    too_few.assert_cured(|| admin.survives(2));
    eventually("three voters", || admin.rows("node list").iter().all(|node| node["role"] != "learner"));
    cluster.node(2).kill().unwrap();
    two_nodes.assert_cured(|| admin.can_write());
}

pub fn diverged_node_is_removed() {
    let (mut cluster, admin) = form_with_spares(3, 1, "");
    admin.put("first", ONE_BLOCK);
    stop(&mut cluster, &[3]);
    plant_dangling_xattr(cluster.node(3).dir());
    start(&mut cluster, &[3]);
    let alert = admin.is_advised(AlertCode::NodeDiverged, Action::RemoveDivergedNode);
    cluster.node(3).kill().unwrap();
    join(&alert, &cluster, 4);
    alert.run(Action::RemoveDivergedNode);
    alert.assert_cured(|| admin.survives(2) && admin.succeeds("fsck") && admin.can_read("first"));
}

pub fn damaged_metadata_is_recovered() {
    let (mut cluster, admin) = form(1, "");
    admin.protect_on_disk("");
    store_and_shorten_logs(&mut cluster, &[1]);
    stop(&mut cluster, &[1]);
    damage_family(&cluster, 1, "extent");
    remove_copy(&cluster, 1);
    start(&mut cluster, &[1]);
    let alert = admin.sees(AlertCode::MetadataDamaged);
    stop(&mut cluster, &[1]);
    fs::rename(cluster.path("n1/data"), cluster.path("n1/damaged")).unwrap();
    start_as_advised(&alert, Action::RepairMetadata, &mut cluster);
    admin.all_ok(&[
        "cluster init --bootstrap-expect 1 --name recovered",
        "cluster status --wait",
        "cluster recover --kit DIR/kit",
    ]);
    alert.assert_cured(|| admin.succeeds("fsck") && admin.can_read("first") && admin.can_write());
}

pub fn reverted_metadata_is_put_back_or_accepted() {
    let (mut cluster, admin) = form(1, "");
    write_after_copy_in_open_session(&mut cluster);
    let start_from = |cluster: &mut Cluster, image| {
        stop(cluster, &[1]);
        copy(cluster, image, "n1/data");
        start(cluster, &[1]);
    };
    stop(&mut cluster, &[1]);
    copy(&cluster, "n1/data", "new-data");
    start_from(&mut cluster, "old-data");
    let alert = admin.sees(AlertCode::MetadataReverted);
    assert!(Action::PutBackDataDirectory.definition().is_destructive, "it loses the changes since the revert");
    alert.by_hand(Action::PutBackDataDirectory, || start_from(&mut cluster, "new-data"));
    alert.assert_cured(|| admin.succeeds("fs stat /late"));
    assert_stored(&admin, "late");

    start_from(&mut cluster, "old-data");
    let alert = admin.sees(AlertCode::MetadataReverted);
    alert.run(Action::ReleaseHold);
    alert.assert_cured(|| admin.rows("cluster holds").is_empty() && admin.can_write());
}

/// Returns whether the cluster's time is within a minute of the world's time plus so many hours.
fn has_time(admin: &Admin, hours_ahead: i64) -> bool {
    let time: jiff::Timestamp = admin.json("cluster status")["state_time"].as_str().unwrap().parse().unwrap();
    time.as_second().abs_diff(jiff::Timestamp::now().as_second() + hours_ahead * 3600) < 60
}

pub fn skewed_clock_is_corrected() {
    const HOUR_NANOSECONDS: i64 = 3_600_000_000_000;
    let (cluster, admin) = form(3, "");
    let machine = cluster.nodes()[2].machine();
    machine.jump_clock(-HOUR_NANOSECONDS);
    let alert = admin.sees(AlertCode::ClockSkewed);
    alert.by_hand(Action::SynchronizeClocks, || machine.jump_clock(HOUR_NANOSECONDS));
    alert.assert_cured(|| Admin::on(&cluster, 3).can_write() && has_time(&admin, 0));
}

pub fn time_is_corrected_accepted_or_set_back() {
    let (cluster, admin) = form(1, "");
    let has_time = |hours_ahead| admin.can_write() && has_time(&admin, hours_ahead);
    jump_clocks(&cluster, 48);
    let alert = admin.sees(AlertCode::ClockJumped);
    alert.run(Action::AcceptTime);
    alert.assert_cured(|| has_time(48));

    jump_clocks(&cluster, -48);
    let alert = admin.sees(AlertCode::ClusterTimeAhead);
    alert.by_hand(Action::SynchronizeClocks, || jump_clocks(&cluster, 48));
    alert.assert_cured(|| has_time(48));

    jump_clocks(&cluster, -48);
    let alert = admin.sees(AlertCode::ClusterTimeAhead);
    alert.run(Action::RewindTime);
    alert.assert_cured(|| has_time(0));

    jump_clocks(&cluster, 48);
    let alert = admin.sees(AlertCode::ClockJumped);
    alert.by_hand(Action::SynchronizeClocks, || jump_clocks(&cluster, -48));
    alert.assert_cured(|| admin.row("cluster status")["time_jump"].is_null() && admin.can_write());
}

pub fn upgrade_is_finished() {
    let (mut cluster, admin) = form(3, "");
    let mut upgrade = |node| {
        cluster.node(node).set_variable("HOLDFAST_TEST_NEXT_FORMAT_LEVEL", "1");
        restart(&mut cluster, node);
        cluster.cli(node).ok("cluster status --wait");
    };
    upgrade(3);
    let mixed = admin.sees(AlertCode::MixedReleases);
    mixed.by_hand(Action::UpgradeNodes, || [2, 1].into_iter().for_each(upgrade));
    let unfinished = admin.sees(AlertCode::UpgradeUnfinished);
    unfinished.run(Action::RaiseFormatLevel);
    for alert in [mixed, unfinished] {
        alert.assert_cured(|| admin.row("cluster upgrade")["format_level"] == FORMAT_LEVEL + 1);
    }
}

pub fn failing_task_gets_its_server() {
    const SYSLOG: &str = "127.0.0.1:514";
    let (cluster, admin) = form(1, &format!("[audit]\nsyslog = \"tcp://{SYSLOG}\"\n"));
    let alert = admin.sees(AlertCode::TaskFailing);
    alert.look_up(Action::ListTasks, "refused");
    let server = Runtime::on(cluster.nodes()[0].machine());
    let _listener = server.block_on(net::listen(SYSLOG.parse().unwrap())).unwrap();
    alert.assert_cured(|| admin.rows("node tasks").iter().all(|task| task["state"] != "failing"));
}

pub fn node_with_the_authority_key_returns() {
    let (mut cluster, admin) = form(3, "");
    stop(&mut cluster, &[3]);
    for node in [1, 2] {
        for name in ["authority.key.copy", "authority.key"] {
            fs::remove_file(cluster.path(&format!("n{node}/data/keystore/{name}"))).unwrap();
        }
    }
    let missing = admin.sees(AlertCode::SecretsMissing);
    let certificate = cluster.path("n1/data/keystore/node.crt");
    let expiring_certificate = fs::read(&certificate).unwrap();
    jump_clocks(&cluster, 10 * YEAR_HOURS - 48);
    let expiring = admin.sees(AlertCode::NodeCertificateExpiring);
    missing.by_hand(Action::ConnectNodes, || start(&mut cluster, &[3]));
    missing.assert_cured(|| admin.succeeds("cluster token"));
    expiring.assert_cured(|| fs::read(&certificate).unwrap() != expiring_certificate);
}

pub fn authority_is_rotated() {
    const HOURS: i64 = 29 * YEAR_HOURS + 48;
    let (cluster, admin) = form(1, "");
    let root = || fs::read(cluster.path("n1/data/keystore/authority.crt")).unwrap();
    let expiring_root = root();
    jump_clocks(&cluster, HOURS);
    admin.accept_time(HOURS);
    let alert = admin.sees(AlertCode::AuthorityExpiring);
    alert.run(Action::RotateAuthority);
    alert.assert_cured(|| root() != expiring_root && admin.can_write());
}

pub fn certificate_of_the_console_is_replaced() {
    let port = free_ports(1).unwrap()[0];
    let console = format!("[console]\nlisten = '127.0.0.1:{port}'\ncertificate = 'console.pem'\nkey = 'console.pem'\n");
    let cluster = Cluster::start_prepared(1, |node| {
        write_certificate(&node.dir().join("console.pem"), 1, 30);
        node.configure(&console).unwrap();
    });
    let cluster = cluster.unwrap();
    cluster.form().unwrap();
    let admin = Admin::on(&cluster, 1);
    let alert = admin.sees(AlertCode::ListenerCertificateExpiring);
    alert.by_hand(Action::ReplaceListenerCertificate, || write_certificate(&cluster.path("n1/console.pem"), 12, 31));
    let nodes = || admin.call(async |client| Ok(client.status().await?.nodes)).unwrap();
    alert.assert_cured(|| nodes().iter().all(|node| node.expiring_certificates.is_empty()));
}

/// A kernel whose only interface can go down.
struct Kernel {
    machine: Machine,
    is_up: AtomicBool,
}

impl address::Kernel for Kernel {
    fn list(&self) -> BTreeMap<String, Vec<(IpAddr, u32)>> {
        let addresses = Vec::from_iter(self.machine.addresses().into_iter().map(|ip| (ip, 16)));
        BTreeMap::from_iter(self.is_up.load(Ordering::Relaxed).then(|| ("eth0".to_owned(), addresses)))
    }

    fn add(&self, address: &FloatingAddress, _: u32) {
        self.machine.add_address(address.ip);
    }

    fn remove(&self, address: &FloatingAddress) {
        self.machine.remove_address(address.ip);
    }

    fn announce(&self, _: &FloatingAddress) {}

    fn reset_connections(&self, _: IpAddr, _: &BTreeSet<AddressConnection>) {}
}

pub fn floating_address_gets_its_interface_back() {
    let mut cluster = Cluster::prepare(1).unwrap();
    let machine = cluster.node(1).machine().clone();
    let kernel = Arc::new(Kernel { machine: machine.clone(), is_up: AtomicBool::new(true) });
    world().provide::<dyn address::Kernel>(Some(&machine), Arc::<Kernel>::clone(&kernel));
    cluster.node(1).configure(Nfs::TABLES).unwrap();
    start(&mut cluster, &[1]);
    cluster.form().unwrap();
    let admin = Admin::on(&cluster, 1);
    admin.ok("address create 10.0.9.9/16 --interface eth0");

    kernel.is_up.store(false, Ordering::Relaxed);
    let alert = admin.sees(AlertCode::AddressUnassigned);
    alert.look_up(Action::ShowAddress, "has no address of its own in that subnet");
    kernel.is_up.store(true, Ordering::Relaxed);
    alert.assert_cured(|| machine.addresses().contains(&IpAddr::from([10, 0, 9, 9])));
}

pub fn failed_check() -> AlertCode {
    let (mut cluster, admin) = form(1, "");
    cluster.node(1).terminate(DEADLINE).unwrap();
    plant_record(cluster.node(1).dir(), "mount losses", "ann", "7");
    start(&mut cluster, &[1]);
    admin.sees(AlertCode::CheckFailed).code()
}
