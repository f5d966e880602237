//! Default ports, sockets and addresses that let several nodes share a host.
//!
//! A node that is started with `--data-dir` takes the lowest free instance number, and keeps it in that directory.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr as UnixAddr, UnixListener};
use std::path::{Path, PathBuf};

use auth::{DEFAULT_SOCKET, LocalNodes};
use runtime::Files;
use rustix::fs::{Access, access};

use crate::{NodeError, Result};

const INSTANCES_MAX: u16 = 20;
/// The distance between the ports of two instances.
const PORT_STEP: u16 = 100;
const NETWORK_PORT: u16 = 7400;
const METRICS_PORT: u16 = 7401;
const CONSOLE_PORT: u16 = 7480;
pub(super) const NFS_PORT: u16 = 2049;
const NUMBER_MODE: u32 = 0o600;

/// The directory that `--data-dir` names, and the set of default ports of its node.
pub struct Instance {
    /// Absolute.
    pub dir: PathBuf,
    pub number: u16,
    /// Keeps nodes that start at the same time from choosing this number before its ports are bound.
    _claim: Option<UnixListener>,
}

impl Instance {
    /// Reads the number in `dir`, or chooses and stores one. Creates the directory if needed.
    ///
    /// # Errors
    /// The directory is not writable or holds the metadata of a node, or all sets of ports are in use.
    pub fn open(files: &Files, dir: &Path) -> Result<Self> {
        let dir = super::absolute(dir);
        if dir.join("identity.toml").exists() {
            let advice = "start that with --config";
            let reason = format!("{} is the `data_dir` of a node with a configuration file: {advice}", dir.display());
            return Err(super::overrides::invalid_data_dir(reason).into());
        }
        let path = dir.join("instance");
        if let Some(number) = read_number(files, &path) {
            return Ok(Self { dir, number, _claim: claim(number) });
        }
        let reserved = reserved_numbers(files, &dir);
        let (number, claimed) = (0..INSTANCES_MAX)
            .filter(|number| !reserved.contains(number))
            .find_map(|number| Some((number, claim(number).filter(|_| has_free_ports(number))?)))
            .ok_or(NodeError::NoFreePorts)?;
        files.create_dirs(&dir)?;
        files.write_atomic(&path, format!("{number}\n").as_bytes(), NUMBER_MODE)?;
        Ok(Self { dir, number, _claim: Some(claimed) })
    }

    /// Returns the NFS address of a node without a configuration file. Only the first instance has one, and it gives way to
    /// another NFS server.
    pub fn nfs_listener(&self, host: IpAddr) -> Option<SocketAddr> {
        let address = SocketAddr::new(host, NFS_PORT);
        (self.number == 0 && TcpListener::bind(address).is_ok()).then_some(address)
    }

    /// Returns the default admin socket. The standard one needs a directory that a service manager or an image provides.
    pub fn socket(&self) -> PathBuf {
        let standard = Path::new(DEFAULT_SOCKET);
        let is_usable = standard.parent().is_some_and(|dir| access(dir, Access::WRITE_OK).is_ok());
        if self.number == 0 && is_usable { standard.to_owned() } else { self.dir.join("holdfastd.sock") }
    }
}

fn read_number(files: &Files, path: &Path) -> Option<u16> {
    let text = String::from_utf8(files.read(path).ok()?).ok()?;
    text.trim().parse::<u16>().ok().filter(|number| *number < INSTANCES_MAX)
}

/// Returns the numbers of this user's other nodes, which may only be stopped.
fn reserved_numbers(files: &Files, dir: &Path) -> Vec<u16> {
    let nodes = LocalNodes::of_user(files.clone()).list();
    let others = nodes.into_iter().filter(|node| node.data_dir.parent() != Some(dir) && node.data_dir.exists());
    others.filter_map(|node| node.instance).collect()
}

/// An abstract socket belongs to the network namespace, like the ports, and ends with the process.
fn claim(number: u16) -> Option<UnixListener> {
    let address = UnixAddr::from_abstract_name(format!("holdfastd-instance-{number}")).ok()?;
    UnixListener::bind_addr(&address).ok()
}

fn has_free_ports(number: u16) -> bool {
    listeners(number).into_iter().all(|(_, address)| TcpListener::bind(address).is_ok())
}

/// Returns an instance's default `listen` address for each table of the configuration.
pub fn listeners(number: u16) -> Vec<(&'static str, SocketAddr)> {
    let address = |host: Ipv4Addr, port: u16| SocketAddr::from((host, port + number * PORT_STEP));
    let mut listeners = vec![
        ("network", address(Ipv4Addr::UNSPECIFIED, NETWORK_PORT)),
        ("metrics", address(Ipv4Addr::LOCALHOST, METRICS_PORT)),
    ];
    // The first instance keeps the console's own default, which gives way to other programs.
    if number > 0 {
        listeners.push(("console", address(Ipv4Addr::LOCALHOST, CONSOLE_PORT)));
    }
    listeners
}

/// Returns the host that other machines most likely reach: the source address of the default route or, in an isolated
/// network, of any other. That needs no DNS. Without a route, it is the host name if that leads to this machine, or else loopback.
pub fn reachable_host() -> String {
    // The address is reserved for documentation (RFC 5737), so only a default route leads there.
    let mut destinations = vec![Ipv4Addr::new(203, 0, 113, 1)];
    let routes = Files::real().read(Path::new("/proc/net/route")).unwrap_or_default();
    destinations.extend(String::from_utf8_lossy(&routes).lines().filter_map(first_host_of_route));
    if let Some(source) = destinations.into_iter().find_map(|destination| route_source(destination).ok()) {
        return source.ip().to_string();
    }
    let name = super::full_host_name();
    if UdpSocket::bind((name.as_str(), 0)).is_ok() { name } else { Ipv4Addr::LOCALHOST.to_string() }
}

/// Parses a line of `/proc/net/route`, whose second column is the network as a hexadecimal number in host byte order.
fn first_host_of_route(line: &str) -> Option<Ipv4Addr> {
    let network = u32::from_str_radix(line.split('\t').nth(1)?, 16).ok()?;
    Some(Ipv4Addr::from_bits(u32::from_be(network) | 1))
}

/// Connecting a UDP socket selects a route and sends nothing.
fn route_source(destination: Ipv4Addr) -> std::io::Result<SocketAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.connect((destination, NETWORK_PORT))?;
    socket.local_addr()
}
