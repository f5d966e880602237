//! This machine's network interfaces. Everything here blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use gateway::AddressConnection;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::{LinkAddr, MsgFlags};
use runtime::Clock;
use rustix::io::Errno;
use rustix::net::sockopt::Timeout;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, eth, socket_with};
use tokio::sync::watch;
use types::FloatingAddress;

use crate::announce;
use crate::host::{Connections, Obstacle};

// From rtnetlink(7), netlink(7) and linux/if_addr.h.
const RTM_NEWADDR: u16 = 20;
const RTM_DELADDR: u16 = 21;
const NLM_F_REQUEST_ACK: u16 = 0x1 | 0x4;
const NLM_F_REPLACE_CREATE: u16 = 0x100 | 0x400;
const NLMSG_HEADER_BYTES: usize = 16;
const IFA_ADDRESS: u16 = 1;
const IFA_LOCAL: u16 = 2;
const IFA_CACHEINFO: u16 = 6;
const IFA_FLAGS: u16 = 8;
const IFA_F_NODAD: u32 = 0x2;
const IFA_F_NOPREFIXROUTE: u32 = 0x200;
const ARPHRD_ETHER: u16 = 1;
/// Enough for a segment to each connection that a node admits.
const RESET_BUFFER_BYTES: usize = 4 << 20;
/// `PROBE_NUM` of RFC 5227.
const PROBES: u32 = 3;
/// The wait for an answer to each. The RFC's one to two seconds would delay the renewal of the node's other addresses.
const PROBE_WAIT: Duration = Duration::from_millis(150);

/// Replaces the system calls in a simulation, which provides it through [`runtime::host::service`].
pub trait Kernel: Send + Sync {
    /// Returns the running interfaces by name, each with its addresses and their prefix lengths.
    fn list(&self) -> BTreeMap<String, Vec<(IpAddr, u32)>>;

    /// Adds an address, or sets its remaining lifetime.
    fn add(&self, address: &FloatingAddress, seconds: u32);

    /// Removes an address, if it is present.
    fn remove(&self, address: &FloatingAddress);

    /// Updates the neighbors' caches.
    fn announce(&self, address: &FloatingAddress);

    /// Makes the clients of an address's former holder reconnect.
    fn reset_connections(&self, ip: IpAddr, connections: &BTreeSet<AddressConnection>);
}

fn simulated() -> Option<Arc<dyn Kernel>> {
    runtime::host::service::<dyn Kernel>()
}

/// What this node can do with addresses. Clones share a socket.
#[derive(Clone)]
pub struct Machine {
    nfs: Option<SocketAddr>,
    /// Opened on first use, and kept, because closing a packet socket is slow. It receives nothing.
    packets: Arc<OnceLock<OwnedFd>>,
    /// The addresses whose SMB shares this node cannot serve, and why.
    declined: watch::Sender<BTreeMap<IpAddr, String>>,
    /// The addresses whose SMB clients may have cached writes.
    caching: watch::Sender<BTreeSet<IpAddr>>,
}

/// The machine's interfaces at one time, by name.
pub struct Interfaces(BTreeMap<String, Interface>);

#[derive(Default)]
struct Interface {
    link: Option<LinkAddr>,
    is_running: bool,
    /// With their prefix lengths.
    addresses: Vec<(IpAddr, u32)>,
}

impl Interface {
    fn has(&self, ip: IpAddr) -> bool {
        self.addresses.iter().any(|(present, _)| *present == ip)
    }
}

impl Interfaces {
    pub fn list() -> io::Result<Self> {
        if let Some(kernel) = simulated() {
            let running = |(name, addresses)| (name, Interface { link: None, is_running: true, addresses });
            return Ok(Self(kernel.list().into_iter().map(running).collect()));
        }
        let mut interfaces = BTreeMap::<String, Interface>::new();
        for entry in nix::ifaddrs::getifaddrs()? {
            // An IPv4 address may have a label such as `eth0:1` in place of the name.
            let name = entry.interface_name.split(':').next().unwrap_or_default();
            let interface = interfaces.entry(name.to_owned()).or_default();
            interface.is_running = entry.flags.contains(InterfaceFlags::IFF_UP | InterfaceFlags::IFF_RUNNING);
            let Some(address) = entry.address else { continue };
            let mask = entry.netmask.unwrap_or(address);
            if let (Some(ip), Some(mask)) = (address.as_sockaddr_in(), mask.as_sockaddr_in()) {
                interface.addresses.push((ip.ip().into(), mask.ip().to_bits().count_ones()));
            } else if let (Some(ip), Some(mask)) = (address.as_sockaddr_in6(), mask.as_sockaddr_in6()) {
                interface.addresses.push((ip.ip().into(), mask.ip().to_bits().count_ones()));
            } else if let Some(link) = address.as_link_addr() {
                interface.link = Some(*link);
            }
        }
        Ok(Self(interfaces))
    }

    pub fn has(&self, ip: IpAddr) -> bool {
        self.0.values().any(|interface| interface.has(ip))
    }

    /// Returns `ip` with the prefix length of the narrowest of this machine's subnets that has room for it.
    pub fn with_prefix(&self, ip: IpAddr) -> Option<FloatingAddress> {
        let in_subnet = |&(own, length): &(IpAddr, u32)| {
            FloatingAddress::new(&format!("{ip}/{length}"), "").ok().filter(|address| address.is_in_subnet(own))
        };
        let subnets = self.0.values().flat_map(|interface| &interface.addresses);
        subnets.filter_map(in_subnet).max_by_key(|address| address.prefix_length)
    }

    /// Returns an address with the interface on which this machine would host it: one that has an address of its own in the same
    /// subnet. `floating` are the addresses that are not its own.
    pub fn locate(&self, address: &FloatingAddress, floating: &BTreeSet<IpAddr>) -> Option<FloatingAddress> {
        // The node is then on the right network, and the address changes none of its routes. An IPv6 address from DHCP has no prefix.
        let is_neighbor = |&(own, length): &(IpAddr, u32)| {
            let is_same_length = own.is_ipv6() || length == u32::from(address.prefix_length);
            address.is_in_subnet(own) && is_same_length && !floating.contains(&own)
        };
        let fitting = self.0.iter().filter(|(_, interface)| interface.addresses.iter().any(is_neighbor));
        let (name, _) = fitting.min_by_key(|(name, interface)| {
            (!interface.has(address.ip), !interface.is_running, **name != address.interface)
        })?;
        Some(FloatingAddress { interface: name.clone(), ..address.clone() })
    }

    /// Asks whether another machine has a [located](Self::locate) address, on interfaces that have Ethernet addresses.
    pub fn probe(&self, address: &FloatingAddress, clock: &Clock) -> Option<Obstacle> {
        let link = self.link(address).ok().filter(|link| link.hatype() == ARPHRD_ETHER)?;
        let reason = match find_claimant(&link, address.ip, clock) {
            Ok(mac) => format!("another machine ({}) has the address: choose an unused one", mac?),
            Err(error) => format!("cannot probe for the address: {error}"),
        };
        Some(Obstacle::Failed(reason))
    }

    fn link(&self, address: &FloatingAddress) -> io::Result<LinkAddr> {
        Ok(self.0.get(&address.interface).and_then(|interface| interface.link).ok_or(Errno::NODEV)?)
    }

    /// Adds a [located](Self::locate) address, or sets its remaining lifetime.
    pub fn add(&self, address: &FloatingAddress, seconds: u32) -> io::Result<()> {
        if let Some(kernel) = simulated() {
            kernel.add(address, seconds);
            return Ok(());
        }
        // A preferred lifetime of zero keeps it from becoming the source of the node's own connections.
        let lifetimes = [0, seconds, 0, 0].map(u32::to_ne_bytes).concat();
        // Without the second flag, the subnet's route would expire together with the address.
        let flags = if address.ip.is_ipv6() { IFA_F_NODAD | IFA_F_NOPREFIXROUTE } else { 0 };
        let attributes = [attribute(IFA_CACHEINFO, &lifetimes), attribute(IFA_FLAGS, &flags.to_ne_bytes())].concat();
        let message = [describe(address, self.link(address)?.ifindex()), attributes].concat();
        Ok(request(RTM_NEWADDR, NLM_F_REPLACE_CREATE, &message)?)
    }

    /// Removes an address, if it is present.
    pub fn remove(&self, address: &FloatingAddress) -> io::Result<()> {
        let Some(interface) = self.0.values().find(|interface| interface.has(address.ip)) else { return Ok(()) };
        if let Some(kernel) = simulated() {
            kernel.remove(address);
            return Ok(());
        }
        match request(RTM_DELADDR, 0, &describe(address, interface.link.ok_or(Errno::NODEV)?.ifindex())) {
            Err(Errno::ADDRNOTAVAIL | Errno::NODEV) => Ok(()),
            result => Ok(result?),
        }
    }
}

impl Machine {
    /// `nfs` is the address on which the node's NFS server listens, if it has one.
    pub fn new(nfs: Option<SocketAddr>) -> Self {
        Self { nfs, packets: Arc::default(), declined: watch::Sender::default(), caching: watch::Sender::default() }
    }

    /// Replaces the addresses that this node leaves to others because it cannot serve their SMB shares, each with the reason.
    pub fn decline(&self, addresses: BTreeMap<IpAddr, String>) {
        self.declined.send_replace(addresses);
    }

    /// Says whether the clients of an address may have cached writes. A recall waits a few seconds for that to end.
    pub fn set_caching(&self, ip: IpAddr, is_caching: bool) {
        self.caching.send_if_modified(|all| if is_caching { all.insert(ip) } else { all.remove(&ip) });
    }

    pub(crate) fn is_caching(&self, ip: IpAddr) -> bool {
        self.caching.borrow().contains(&ip)
    }

    /// Returns why this node cannot host an address. `floating` are the addresses that it may have added itself.
    pub(crate) fn obstacle(
        &self,
        interfaces: &Interfaces,
        address: &FloatingAddress,
        floating: &BTreeSet<IpAddr>,
    ) -> Option<Obstacle> {
        if interfaces.has(address.ip) && !floating.contains(&address.ip) {
            return Some(Obstacle::InUse);
        }
        let Some(FloatingAddress { interface, .. }) = interfaces.locate(address, floating) else {
            return Some(Obstacle::NoSubnet("any interface".to_owned()));
        };
        if !interfaces.0.get(&interface).is_some_and(|interface| interface.is_running) {
            return Some(Obstacle::NoLink(interface));
        }
        if !self.nfs.is_some_and(|nfs| nfs.ip().is_unspecified() && (nfs.is_ipv6() || address.ip.is_ipv4())) {
            let wildcard = if address.ip.is_ipv4() { "0.0.0.0" } else { "[::]" };
            return Some(Obstacle::NotServed(format!("{wildcard}:{}", self.nfs.map_or(2049, |nfs| nfs.port()))));
        }
        if let Some(reason) = self.declined.borrow().get(&address.ip) {
            return Some(Obstacle::NoSmb(reason.clone()));
        }
        if simulated().is_some() { None } else { self.missing_permission(address) }
    }

    fn missing_permission(&self, address: &FloatingAddress) -> Option<Obstacle> {
        // No interface has the index 0, so this only tests the permission.
        if request(RTM_DELADDR, 0, &describe(address, 0)) == Err(Errno::PERM) {
            return Some(Obstacle::NoCapability("CAP_NET_ADMIN".to_owned()));
        }
        match self.packets() {
            Ok(_) => None,
            Err(Errno::PERM) => Some(Obstacle::NoCapability("CAP_NET_RAW".to_owned())),
            Err(errno) => Some(Obstacle::Failed(format!("{errno}; RestrictAddressFamilies must allow AF_PACKET"))),
        }
    }

    /// Updates the neighbors' caches, on interfaces that have Ethernet addresses.
    pub(crate) fn announce(&self, interfaces: &Interfaces, address: &FloatingAddress) -> io::Result<()> {
        if let Some(kernel) = simulated() {
            kernel.announce(address);
            return Ok(());
        }
        let link = interfaces.link(address)?;
        let Some(mac) = link.addr().filter(|_| link.hatype() == ARPHRD_ETHER) else { return Ok(()) };
        let frame = announce::frame(mac, address.ip);
        nix::sys::socket::sendto(self.packets()?.as_raw_fd(), &frame, &link, MsgFlags::MSG_DONTWAIT)?;
        Ok(())
    }

    fn packets(&self) -> Result<&OwnedFd, Errno> {
        if let Some(socket) = self.packets.get() {
            return Ok(socket);
        }
        let socket = socket_with(AddressFamily::PACKET, SocketType::RAW, SocketFlags::CLOEXEC, None)?;
        Ok(self.packets.get_or_init(|| socket))
    }
}

/// Returns the address of its own by which other machines most likely reach this one: the source of its default route, or else
/// the first routable one on an interface with a link. IPv4 comes first. Blocks.
pub fn primary_address() -> Option<IpAddr> {
    let routed = || {
        let socket = socket_with(AddressFamily::INET, SocketType::DGRAM, SocketFlags::CLOEXEC, None).ok()?;
        // This sends nothing, and only selects a route. The address is reserved for documentation by RFC 5737.
        rustix::net::connect(&socket, &SocketAddr::from(([203, 0, 113, 1], 9))).ok()?;
        Some(SocketAddr::try_from(rustix::net::getsockname(&socket).ok()?).ok()?.ip())
    };
    routed().or_else(|| {
        let running = Interfaces::list().ok()?.0.into_values().filter(|interface| interface.is_running);
        let addresses = running.flat_map(|interface| interface.addresses).map(|(ip, _)| ip);
        let is_link_local = |ip: &IpAddr| matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
        addresses.filter(|ip| !ip.is_loopback() && !is_link_local(ip)).min_by_key(IpAddr::is_ipv6)
    })
}

/// Probes for an address, and returns the hardware address of the first machine that claims it.
fn find_claimant(link: &LinkAddr, ip: IpAddr, clock: &Clock) -> io::Result<Option<String>> {
    let protocol = if ip.is_ipv4() { eth::ARP } else { eth::IPV6 };
    let socket = socket_with(AddressFamily::PACKET, SocketType::RAW, SocketFlags::CLOEXEC, Some(protocol))?;
    nix::sys::socket::bind(socket.as_raw_fd(), link)?;
    rustix::net::sockopt::set_socket_timeout(&socket, Timeout::Recv, Some(PROBE_WAIT / 5))?;
    // Longer than the headers that matter.
    let mut frame = [0; 128];
    for _ in 0..PROBES {
        rustix::net::send(&socket, &announce::probe(link.addr().ok_or(Errno::NODEV)?, ip), SendFlags::DONTWAIT)?;
        let deadline = clock.now() + PROBE_WAIT;
        while clock.now() < deadline {
            let length = match rustix::net::recv(&socket, &mut frame, RecvFlags::empty()) {
                Err(Errno::AGAIN | Errno::INTR) => continue,
                result => result?.0,
            };
            if let Some(mac) = frame.get(..length).and_then(|frame| announce::claimant(frame, ip)) {
                return Ok(Some(mac.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(":")));
            }
        }
    }
    Ok(None)
}

/// Makes the clients of an address's former holder reconnect; see [`announce::tickle`].
pub fn reset_connections(ip: IpAddr, connections: &Connections) -> io::Result<()> {
    if connections.0.is_empty() {
        return Ok(());
    }
    if let Some(kernel) = simulated() {
        kernel.reset_connections(ip, &connections.0);
        return Ok(());
    }
    let family = if ip.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let protocol = Some(rustix::net::ipproto::TCP);
    let socket = socket_with(family, SocketType::RAW, SocketFlags::CLOEXEC, protocol)?;
    rustix::net::bind(&socket, &SocketAddr::new(ip, 0))?;
    // Segments count against the buffer while their client's hardware address is being resolved.
    rustix::net::sockopt::set_socket_send_buffer_size_force(&socket, RESET_BUFFER_BYTES)
        .or_else(|_| rustix::net::sockopt::set_socket_send_buffer_size(&socket, RESET_BUFFER_BYTES))?;
    let mut result = Ok(());
    for &(port, client) in &connections.0 {
        let segment = announce::tickle(SocketAddr::new(ip, port), client);
        let sent = rustix::net::sendto(&socket, &segment, SendFlags::DONTWAIT, &SocketAddr::new(client.ip(), 0));
        result = result.and(sent.map(drop));
    }
    Ok(result?)
}

/// Encodes a `struct ifaddrmsg` and the attributes that identify an address.
fn describe(address: &FloatingAddress, interface: usize) -> Vec<u8> {
    let (family, octets) = match address.ip {
        IpAddr::V4(ip) => (AddressFamily::INET, ip.octets().to_vec()),
        IpAddr::V6(ip) => (AddressFamily::INET6, ip.octets().to_vec()),
    };
    let header = [[family.as_raw() as u8, address.prefix_length, 0, 0], (interface as u32).to_ne_bytes()].concat();
    [header, attribute(IFA_LOCAL, &octets), attribute(IFA_ADDRESS, &octets)].concat()
}

/// The length of `value` must be a multiple of four.
fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    [(4 + value.len() as u16).to_ne_bytes().as_slice(), &kind.to_ne_bytes(), value].concat()
}

/// Sends a request to rtnetlink, which has answered by the time that the send returns.
fn request(kind: u16, flags: u16, body: &[u8]) -> Result<(), Errno> {
    let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, None)?;
    let length = ((NLMSG_HEADER_BYTES + body.len()) as u32).to_ne_bytes();
    let flags = (flags | NLM_F_REQUEST_ACK).to_ne_bytes();
    let message = [length.as_slice(), &kind.to_ne_bytes(), &flags, &[0; 8], body].concat();
    rustix::net::send(&socket, &message, SendFlags::empty())?;
    // The header, and the negated error number with which a `struct nlmsgerr` begins.
    let mut reply = [0; NLMSG_HEADER_BYTES + 4];
    let (received, _) = rustix::net::recv(&socket, &mut reply, RecvFlags::DONTWAIT)?;
    match reply.last_chunk().filter(|_| received == reply.len()).map(|code| i32::from_ne_bytes(*code)) {
        Some(0) => Ok(()),
        Some(code @ -4095..0) => Err(Errno::from_raw_os_error(-code)),
        _ => Err(Errno::PROTO),
    }
}
