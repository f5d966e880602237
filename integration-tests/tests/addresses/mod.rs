//! Floating addresses, on real interfaces.

mod incident;
mod lan;
mod smb;

use std::fs;
use std::io::{ErrorKind, Read as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use nfs3_types::nfs3::stable_how::{FILE_SYNC, UNSTABLE};
use nfs3_types::nfs3::{self, NFS_PROGRAM};
use rustix::process::Signal;
use serde_json::Value;
use testkit::cluster::{Cli, Cluster, eventually, wait_for};

use self::lan::{Lan, NFS, connect, has_address, ip, is_isolated, mac};
use crate::nfs::client::Client;
use crate::nfs::client4::{BOTH, Session};
use crate::support::{PROMPT_ALERTS, Webhook};

const V4: &str = "192.0.2.50";
const V6: &str = "2001:db8::50";
const CREATE_V4: &str = "address create 192.0.2.50/24 --interface eth0";
const CREATE_V6: &str = "address create 2001:db8::50/64 --interface eth0";
const EXPIRED: &str = "stopped renewing its lease";

#[test]
fn addresses_are_spread_and_move_before_maintenance_and_stops() {
    if !is_isolated("addresses_are_spread_and_move_before_maintenance_and_stops") {
        return;
    }
    let mut lan = Lan::new();
    let cli = lan.cluster.cli(1);
    for (arguments, message) in [
        ("192.0.2.3/24 --interface eth0", "node n3 has the address as its own"),
        ("224.0.0.5/24 --interface eth0", "multicast"),
        ("198.51.100.50", "prefix length"),
        // These are the test's own.
        ("192.0.2.100", "another machine"),
        ("2001:db8::100", "another machine"),
        ("192.0.2.50/25 --interface eth0", "no address of its own in that subnet"),
    ] {
        cli.fails(&format!("address create {arguments}"), message);
    }
    assert_eq!(cli.json("address create 192.0.2.50")["address"], "192.0.2.50/24");
    cli.fails(CREATE_V4, "already exists");
    fs::write(lan.cluster.path("file.toml"), "[address.\"2001:DB8::50/64\"]\n").unwrap();
    assert!(cli.ok("apply -f DIR/file.toml").contains("1 created"));
    assert!(cli.ok("apply -f DIR/file.toml").contains("No changes"));
    eventually("the addresses to be spread", || lan.wait_for_holder(V4) != lan.wait_for_holder(V6));
    assert!(cli.rows("address list").iter().all(|address| address["interface"] == "eth0"));

    let client = connect(V4);
    let file = client.create(&client.mount("/home").unwrap(), "file", 0o644).unwrap();
    client.write(&file, 0, b"data", FILE_SYNC).unwrap();
    drop(client);
    for address in [V4, V6] {
        assert_eq!(connect(address).read(&file).unwrap(), b"data");
        wait_for_connections(&cli, address, 0);
        let old = lan.wait_for_holder(address);
        cli.ok(&format!("node maintenance n{old} --wait"));
        let new = lan.holder(address).unwrap();
        assert_ne!(new, old);
        assert_eq!(cli.json(&format!("address show {address}"))["node"], format!("n{new}"));
        // Without any traffic, so only an announcement can have caused it.
        eventually("the neighbor cache to follow", || ip(&format!("neighbor show {address}")).contains(&mac(new)));
        assert_eq!(connect(address).read(&file).unwrap(), b"data");
        assert!(!lan.ip(old, "-6 route show 2001:db8::/64").contains("expires"));
        cli.ok(&format!("node resume n{old}"));
    }

    let stopped = lan.wait_for_holder(V4);
    wait_for_connections(&cli, V4, 0);
    let idle = connect(V4);
    wait_for_connections(&cli, V4, 1);
    assert!(lan.cluster.node(stopped).terminate(Duration::from_mins(1)).unwrap().unwrap().success());
    assert_ne!(lan.holder(V4), Some(stopped));
    assert!(!lan.cluster.node(stopped).log().contains("only when their lease has expired"));
    let cli = lan.cluster.cli(lan.wait_for_move(&[V4, V6], stopped));
    assert_is_reset(&idle);
    cli.all_ok(&["address delete 192.0.2.50", "address delete 2001:db8::50/64"]);
    assert_eq!([lan.holder(V4), lan.holder(V6)], [None, None]);
    assert_eq!(cli.rows("address list"), [] as [Value; 0]);
    cli.fails("address delete 192.0.2.50", "does not exist");
    let audit = cli.ok("audit");
    assert!(["address.create", "192.0.2.50/24 on eth0", "address.delete"].iter().all(|text| audit.contains(text)));
}

#[test]
fn paused_node_loses_its_address_and_cannot_commit_stale_writes() {
    if !is_isolated("paused_node_loses_its_address_and_cannot_commit_stale_writes") {
        return;
    }
    let mut lan = Lan::new();
    lan.cluster.cli(1).ok(CREATE_V6);
    let old = lan.wait_for_holder(V6);
    let client = connect(V6);
    let file = client.create(&client.mount("/home").unwrap(), "file", 0o644).unwrap();
    wait_for_connections(&lan.cluster.cli(1), V6, 1);
    let verifier = client.write(&file, 0, b"old", UNSTABLE).unwrap();
    lan.cluster.node(old).signal(Signal::STOP).unwrap();
    // One write is buffered now. Others wait in an open connection, and in one that has not been accepted.
    let waiting = connect(V6);
    for (client, offset) in [(&client, 3), (&waiting, 6)] {
        let write =
            nfs3::WRITE3args { file: file.clone(), offset, count: 3, stable: FILE_SYNC, data: b"old"[..].into() };
        client.send_fragment(
            &client.record([nfs3::PROGRAM, nfs3::VERSION, NFS_PROGRAM::NFSPROC3_WRITE as u32], &write),
            true,
        );
    }

    lan.wait_for_move(&[V6], old);
    assert_is_reset(&client);
    assert_ne!(connect(V6).write(&file, 0, b"newnewnew", FILE_SYNC).unwrap(), verifier);
    lan.cluster.node(old).signal(Signal::CONT).unwrap();
    eventually("the node to notice", || lan.cluster.node(old).log().contains("released a floating address"));
    let direct = connect(&format!("192.0.2.{old}"));
    let commit = || direct.commit(&file).map_err(|status| status.to_string());
    let next_verifier = wait_for("a commit", Duration::from_mins(2), commit).unwrap();
    direct.write(&file, 9, b"!", FILE_SYNC).unwrap();
    // This commits whatever the node can still commit.
    lan.cluster.node(old).terminate(Duration::from_mins(1)).unwrap();
    assert_eq!(String::from_utf8(connect(V6).read(&file).unwrap()).unwrap(), "newnewnew!");
    assert_ne!(next_verifier, verifier);
}

#[test]
fn address_is_never_on_two_nodes_through_a_partition_and_a_crash() {
    if !is_isolated("address_is_never_on_two_nodes_through_a_partition_and_a_crash") {
        return;
    }
    let mut lan = Lan::new();
    lan.cluster.cli(1).all_ok(&[CREATE_V4, CREATE_V6]);
    let client = connect(V4);
    let file = client.create(&client.mount("/home").unwrap(), "file", 0o644).unwrap();

    // Clients still reach the node.
    let isolated = lan.wait_for_holder(V4);
    let route = |lan: &Lan, verb: &str| {
        for other in (1..=3).filter(|other| *other != isolated) {
            lan.ip(isolated, &format!("route {verb} blackhole 192.0.2.{other}"));
        }
    };
    client.write(&file, 0, b"old", UNSTABLE).unwrap();
    route(&lan, "add");
    lan.wait_for_move(&[V4, V6], isolated);
    connect(V4).write(&file, 0, b"new", FILE_SYNC).unwrap();
    route(&lan, "delete");
    eventually("the node to notice", || lan.cluster.node(isolated).log().contains("released a floating address"));
    let direct = connect(&format!("192.0.2.{isolated}"));
    eventually("a commit", || direct.commit(&file).is_ok());
    assert_eq!(direct.read(&file).unwrap(), b"new");

    let killed = lan.wait_for_holder(V6);
    lan.cluster.node(killed).kill().unwrap();
    lan.wait_for_move(&[V6, V4], killed);
    assert_eq!(connect(V6).read(&file).unwrap(), b"new");
    assert!(lan.cluster.nodes().iter().any(|node| node.log().contains(EXPIRED)));
}

#[test]
fn lock_follows_its_address_to_another_node() {
    const NFS4ERR_DENIED: u32 = 10_010;
    if !is_isolated("lock_follows_its_address_to_another_node") {
        return;
    }
    let mut lan = Lan::new();
    lan.cluster.cli(1).ok(CREATE_V4);
    let old = lan.wait_for_holder(V4);
    let shown = lan.cluster.cli(1).json("export show home");
    assert_eq!(shown["nfs_mount_commands"][0], "mount -t nfs 192.0.2.50:/home /mnt/home");
    let mut first = Session::new(connect(V4), "writer");
    let home = first.lookup("home").unwrap();
    let file = first.open(&home, "file", BOTH, 0).unwrap();
    first.lock(&file, 0, false).unwrap();
    Session::new(connect(V4), "forgetful").open(&home, "reserved", BOTH, BOTH).unwrap();
    let verifier = first.write(&file, 0, b"old").unwrap();
    lan.cluster.node(old).signal(Signal::STOP).unwrap();

    let new = lan.wait_for_move(&[V4], old);
    let mut second = Session::register(connect(V4), "writer", 1).unwrap();
    let file = second.reclaim(&file, BOTH).unwrap();
    second.lock(&file, 0, true).unwrap();
    second.reclaim_complete();
    assert_ne!(second.write(&file, 0, b"new").unwrap(), verifier, "the client must send its writes again");
    second.commit(&file).unwrap();
    Session::new(connect(V4), "forgetful");
    second.open(&home, "reserved", BOTH, 0).expect("a client that reclaims nothing takes its session over too");

    lan.cluster.node(old).signal(Signal::CONT).unwrap();
    eventually("the node to notice", || lan.cluster.node(old).log().contains("released a floating address"));
    // This commits whatever the node can still commit, and must not release the lock.
    lan.cluster.node(old).terminate(Duration::from_mins(1)).unwrap();
    let mut rival = Session::new(connect(&format!("192.0.2.{}", 6 - old - new)), "rival");
    let wanted = rival.open(&home, "file", BOTH, 0).unwrap();
    assert_eq!(rival.lock(&wanted, 0, false), Err(NFS4ERR_DENIED));
    assert_eq!(rival.read(&wanted).unwrap(), b"new");
}

#[test]
fn lock_outlasts_the_lease_of_a_client_that_could_not_renew_it() {
    /// Longer than a node waits for a silent client, and much shorter than that plus the lease of the locks.
    const SILENCE: Duration = Duration::from_secs(39);
    if !is_isolated("lock_outlasts_the_lease_of_a_client_that_could_not_renew_it") {
        return;
    }
    let lan = Lan::new();
    let cli = lan.cluster.cli(1);
    cli.ok(CREATE_V4);
    let old = lan.wait_for_holder(V4);
    let mut first = Session::new(connect(V4), "idle");
    let home = first.lookup("home").unwrap();
    let file = first.open(&home, "file", BOTH, 0).unwrap();
    first.lock(&file, 0, false).unwrap();
    let silent_since = Instant::now();
    cli.ok(&format!("node maintenance n{old} --wait"));
    std::thread::sleep(SILENCE.saturating_sub(silent_since.elapsed()));

    let mut second = Session::register(connect(V4), "idle", 1).unwrap();
    let file = second.reclaim(&file, BOTH).unwrap();
    second.lock(&file, 0, true).unwrap();
}

#[test]
fn obstacles_are_reported_and_recovery_brings_addresses_back() {
    if !is_isolated("obstacles_are_reported_and_recovery_brings_addresses_back") {
        return;
    }
    for arguments in
        ["link add eth0 up type veth peer name far", "link set far up", "address add 192.0.2.1/24 dev eth0"]
    {
        ip(arguments);
    }
    let is_present = || has_address(std::process::id(), V4);
    let mut lost = Cluster::formed_with(1, PROMPT_ALERTS).unwrap();
    let cli = lost.cli(1);
    cli.fails(CREATE_V4, "set nfs.listen to \"0.0.0.0:2049\"");
    lost.node(1).configure(&format!("{NFS}on_demand = true\n")).unwrap();
    lost.node(1).reconfigure("[confinement]", "[confinement]\naddresses = [\"192.0.2.0/28\"]").unwrap();
    for (wrapper, missing) in
        [("setpriv --bounding-set -net_admin", "CAP_NET_ADMIN"), ("setpriv --bounding-set -net_raw", "CAP_NET_RAW")]
    {
        restart(&mut lost, wrapper);
        cli.fails(CREATE_V4, &format!("lacks {missing}: add it to AmbientCapabilities"));
    }
    restart(&mut lost, "env");
    cli.ok("user create ada --role admin --output DIR/ada");
    let remote = lost.cli_without_cluster();
    remote.fails(&format!("--config DIR/ada/config.toml {CREATE_V4}"), "confinement.addresses");
    // The context of `cluster init` falls back on the node's socket.
    remote.ok(CREATE_V4);
    assert!(is_present());
    assert!([2049, 111].iter().all(|port| TcpStream::connect((V4, *port)).is_err()));
    cli.ok("export create home /home --nfs --insecure --clients 192.0.2.0/24");
    connect(V4).mount("/home").unwrap();

    let webhook = Webhook::subscribe(&cli, "hook");
    ip("link set far down");
    let alert = webhook.wait_for("firing", "address_unassigned 192.0.2.50");
    assert!(alert["summary"].as_str().unwrap().contains("node n1 has no link on eth0"), "{alert}");
    ip("link set far up");
    eventually("the address to return", || is_present() && !cli.ok("address show 192.0.2.50").contains("no link"));
    cli.run("node maintenance n1 --force").assert_code(0).assert_stderr("no other node has taken 192.0.2.50/24");
    cli.ok("node resume n1");

    fs::create_dir(lost.path("bucket")).unwrap();
    cli.add_site("file://DIR/bucket");
    cli.all_ok(&["policy create p --site cloud /", "backup run p"]);
    lost.node(1).terminate(Duration::from_mins(1)).unwrap();
    assert!(!is_present());

    let rehearsal = Cluster::formed(1).unwrap();
    let cli = rehearsal.cli(1).in_dir(lost.dir());
    cli.run("cluster recover --kit DIR/kit --no-adopt").assert_code(0).assert_stderr("must not take it from the live");
    assert_eq!(cli.rows("address list"), [] as [Value; 0]);
    // The new server names its interface differently, and at first another machine has the address.
    rename_interface();
    let mut other = lan::new_namespace();
    ip(&format!("link set far netns {}", other.id()));
    let other_ip = |arguments: &str| lan::run(&format!("nsenter -t {} -n ip {arguments}", other.id()));
    other_ip("link set far up");
    other_ip("address add 192.0.2.50/24 dev far");
    let recovered = Cluster::formed_with(1, NFS).unwrap();
    let cli = recovered.cli(1).in_dir(lost.dir());
    cli.ok("cluster recover --kit DIR/kit");
    eventually("the conflict", || cli.ok("address show 192.0.2.50").contains("another machine"));
    assert!(!is_present());
    assert_eq!(cli.json("address update 192.0.2.50 --to 192.0.2.51")["interface"], "enp1s0");
    connect("192.0.2.51").mount("/home").unwrap();
    other.kill().and_then(|()| other.wait()).unwrap();
}

/// Gives `eth0` the name that it has on other hardware.
fn rename_interface() {
    for arguments in ["link set eth0 down", "link set eth0 name enp1s0", "link set enp1s0 up"] {
        ip(arguments);
    }
}

fn restart(cluster: &mut Cluster, wrapper: &str) {
    cluster.node(1).terminate(Duration::from_mins(1)).unwrap();
    cluster.node(1).run_through(wrapper);
    cluster.node(1).start().unwrap();
    cluster.wait_until_ready().unwrap();
}

fn wait_for_connections(cli: &Cli, address: &str, count: u32) {
    eventually("the connections to be recorded", || {
        cli.json(&format!("address show {address}"))["connections"] == count
    });
}

/// Asserts that a client that sends nothing learns of a move.
fn assert_is_reset(client: &Client) {
    assert_eq!((&client.stream).read(&mut [0]).map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));
}
