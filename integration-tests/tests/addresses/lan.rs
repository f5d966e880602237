//! Nodes in network namespaces of their own, on a bridge in the test's namespace.

use std::fs;
use std::net::{IpAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use testkit::cluster::{Cluster, eventually, wait_for};

use crate::nfs::client::Client;

const INSIDE: &str = "HOLDFAST_TEST_IN_NAMESPACE";
pub const NFS: &str = "[nfs]\nlisten = \"[::]:2049\"\n";

/// Returns whether the test is in a network namespace of its own. Otherwise runs it again in one.
pub fn is_isolated(test: &str) -> bool {
    is_isolated_by("-rn", test)
}

/// Like [`is_isolated`], with other options of `unshare`.
pub fn is_isolated_by(options: &str, test: &str) -> bool {
    if std::env::var_os(INSIDE).is_some() {
        ip("link set lo up");
        return true;
    }
    let probe = "ip link add br0 type bridge && ip link add type veth && ip address add 2001:db8::1 dev br0";
    if !Command::new("unshare").args([options, "sh", "-c", probe]).status().is_ok_and(|status| status.success()) {
        testkit::skip("network namespaces with bridges, veths and IPv6 are not available");
        return false;
    }
    let mut again = Command::new("unshare");
    again.arg(options).arg(std::env::current_exe().unwrap()).args([
        "--exact",
        &format!("addresses::{test}"),
        "--nocapture",
    ]);
    let output = again.env(INSIDE, "1").stderr(Stdio::inherit()).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("ok. 1 passed"), "{text}");
    false
}

/// Runs `ip` in the test's namespace.
pub fn ip(arguments: &str) -> String {
    run(&format!("ip {arguments}"))
}

pub fn run(line: &str) -> String {
    let output = Command::new("env").args(line.split(' ')).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Returns whether the network namespace of a process has an address.
pub fn has_address(pid: u32, address: &str) -> bool {
    let table = |name: &str| fs::read_to_string(format!("/proc/{pid}/net/{name}")).unwrap();
    match address.parse().unwrap() {
        IpAddr::V4(address) => table("fib_trie").contains(&format!("-- {address}\n")),
        IpAddr::V6(address) => table("if_inet6").contains(&format!("{:032x}", address.to_bits())),
    }
}

/// Connects to NFS as root.
pub fn connect(address: &str) -> Client {
    let address = (address.parse::<IpAddr>().unwrap(), 2049).into();
    let connect = || TcpStream::connect_timeout(&address, Duration::from_secs(1));
    Client::over(wait_for("an NFS connection", Duration::from_mins(2), connect).unwrap(), 0)
}

/// Three nodes that export `/home`. Node N has 192.0.2.N and 2001:db8::N on `eth0`.
pub struct Lan {
    pub cluster: Cluster,
    /// Each keeps a node's namespace alive until its input is closed.
    namespaces: Vec<Child>,
}

impl Lan {
    pub fn new() -> Self {
        ip("link add br0 up type bridge mcast_snooping 0");
        ip("address add 192.0.2.100/24 dev br0");
        ip("address add 2001:db8::100/64 dev br0 nodad");
        let namespaces: Vec<_> = (1..=3).map(namespace).collect();
        let cluster = Cluster::start_prepared(3, |node| {
            let own = format!("192.0.2.{}:{}", node.number(), node.port());
            node.reconfigure(&format!("127.0.0.1:{}", node.port()), &own).unwrap();
            node.configure(NFS).unwrap();
            node.run_through(&format!("nsenter -t {} -n", namespaces[node.number() - 1].id()));
        });
        let cluster = cluster.unwrap();
        cluster.form().unwrap();
        let export =
            "export create home /home --nfs --insecure --no-root-squash --clients 192.0.2.0/24 --clients 2001:db8::/64";
        cluster.cli(1).all_ok(&["fs mkdir /home", export]);
        Self { cluster, namespaces }
    }

    /// Runs `ip` in a node's namespace.
    pub fn ip(&self, node: usize, arguments: &str) -> String {
        self.run(node, &format!("ip {arguments}"))
    }

    /// Runs a command in a node's namespace.
    pub fn run(&self, node: usize, line: &str) -> String {
        run(&format!("{} {line}", self.entering(node)))
    }

    /// Returns the wrapper that enters a node's namespace.
    pub fn entering(&self, node: usize) -> String {
        format!("nsenter -t {} -n", self.namespaces[node - 1].id())
    }

    /// Returns the node whose kernel has an address. Panics if two have it.
    pub fn holder(&self, address: &str) -> Option<usize> {
        let has = |node: &usize| has_address(self.namespaces[node - 1].id(), address);
        let holders: Vec<_> = (1..=3).filter(has).collect();
        // It may have moved between the readings, but not there and back.
        assert!(holders.len() < 2 || !holders.iter().all(has), "{address} is on the nodes {holders:?}");
        holders.first().copied()
    }

    /// Samples the addresses every few milliseconds until all are on other nodes than `from`. Returns the holder of the first.
    pub fn wait_for_move(&self, addresses: &[&str], from: usize) -> usize {
        let started = std::time::Instant::now();
        loop {
            let holders: Vec<_> = addresses.iter().map(|address| self.holder(address)).collect();
            if holders.iter().all(|holder| holder.is_some_and(|holder| holder != from)) {
                eprintln!("{addresses:?} left node {from} within {:?}", started.elapsed());
                return holders[0].unwrap();
            }
            assert!(started.elapsed() < Duration::from_mins(2), "{addresses:?} are on {holders:?}");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Waits until a node has an address, and returns it.
    pub fn wait_for_holder(&self, address: &str) -> usize {
        wait_for("a holder", Duration::from_mins(2), || self.holder(address).ok_or("none")).unwrap()
    }
}

pub fn mac(node: usize) -> String {
    format!("02:00:00:00:00:0{node}")
}

/// Returns a process that keeps a new network namespace alive until its input is closed.
pub fn new_namespace() -> Child {
    let child = Command::new("unshare").args(["-n", "cat"]).stdin(Stdio::piped()).spawn().unwrap();
    let pid = child.id();
    let name = |process: &str| fs::read_link(format!("/proc/{process}/ns/net")).unwrap();
    eventually("a new namespace", || name(&pid.to_string()) != name("self"));
    child
}

fn namespace(node: usize) -> Child {
    let child = new_namespace();
    let pid = child.id();
    ip(&format!("link add port{node} up master br0 type veth peer name eth0 address {} netns {pid}", mac(node)));
    for arguments in [
        "link set lo up",
        "link set eth0 up",
        &format!("address add 192.0.2.{node}/24 dev eth0"),
        &format!("address add 2001:db8::{node}/64 dev eth0 nodad"),
    ] {
        run(&format!("nsenter -t {pid} -n ip {arguments}"));
    }
    child
}
