//! Which machine has which address, and which links are slow or partitioned.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use super::MachineId;

/// The least latency between two machines. With jitter, a segment takes one or two steps of 1 ms.
pub const DEFAULT_LATENCY: Duration = Duration::from_micros(700);

/// One direction between two machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Link {
    from: MachineId,
    to: MachineId,
}

struct FloatingAddress {
    ip: IpAddr,
    machine: MachineId,
}

#[derive(Default)]
pub(crate) struct Routes {
    names: BTreeMap<String, MachineId>,
    primary: BTreeMap<IpAddr, MachineId>,
    /// In the order of their announcement. If two machines have an address, the last one receives its traffic.
    floating: Vec<FloatingAddress>,
    unpowered: BTreeSet<MachineId>,
    held: BTreeSet<Link>,
    latencies: BTreeMap<Link, Duration>,
}

impl MachineId {
    /// Returns the machine's own address.
    pub(crate) fn ip(self) -> IpAddr {
        let [high, low] = self.0.to_be_bytes();
        Ipv4Addr::new(10, 0, high, low).into()
    }
}

impl Routes {
    pub(crate) fn add_machine(&mut self, name: &str) -> MachineId {
        let machine = MachineId(u16::try_from(self.primary.len() + 1).expect("a world has few machines"));
        assert!(self.names.insert(name.to_owned(), machine).is_none(), "two machines are named {name}");
        self.primary.insert(machine.ip(), machine);
        machine
    }

    pub(crate) fn add_address(&mut self, machine: MachineId, ip: IpAddr) {
        self.remove_address(machine, ip);
        self.floating.push(FloatingAddress { ip, machine });
    }

    pub(crate) fn remove_address(&mut self, machine: MachineId, ip: IpAddr) {
        self.floating.retain(|address| address.machine != machine || address.ip != ip);
    }

    /// Returns the machine's own address, followed by those that were added.
    pub(crate) fn addresses(&self, machine: MachineId) -> Vec<IpAddr> {
        let added = self.floating.iter().filter(|address| address.machine == machine).map(|address| address.ip);
        [machine.ip()].into_iter().chain(added).collect()
    }

    pub(crate) fn set_powered(&mut self, machine: MachineId, is_powered: bool) {
        if is_powered {
            self.unpowered.remove(&machine);
        } else {
            self.unpowered.insert(machine);
            self.floating.retain(|address| address.machine != machine);
        }
    }

    pub(crate) fn set_held(&mut self, from: MachineId, to: MachineId, is_held: bool) {
        if is_held {
            self.held.insert(Link { from, to });
        } else {
            self.held.remove(&Link { from, to });
        }
    }

    pub(crate) fn set_latency(&mut self, from: MachineId, to: MachineId, latency: Duration) {
        self.latencies.insert(Link { from, to }, latency);
    }

    pub(super) fn latency(&self, from: MachineId, to: MachineId) -> Duration {
        let default = if from == to { Duration::ZERO } else { DEFAULT_LATENCY };
        self.latencies.get(&Link { from, to }).copied().unwrap_or(default)
    }

    pub(super) fn has_address(&self, machine: MachineId, ip: IpAddr) -> bool {
        let is_added = || self.floating.iter().any(|address| address.machine == machine && address.ip == ip);
        ip == machine.ip() || ip.is_loopback() || ip.is_unspecified() || is_added()
    }

    /// Returns the machine to which `from` sends the traffic for `ip`.
    pub(super) fn holder(&self, from: MachineId, ip: IpAddr) -> Option<MachineId> {
        if self.has_address(from, ip) {
            return Some(from);
        }
        let announced = || self.floating.iter().rfind(|address| address.ip == ip).map(|address| address.machine);
        announced().or_else(|| self.primary.get(&ip).copied())
    }

    /// Returns whether traffic passes in this direction.
    pub(super) fn is_open(&self, from: MachineId, to: MachineId) -> bool {
        from == to || !(self.unpowered.contains(&to) || self.held.contains(&Link { from, to }))
    }

    /// Parses `host:port`. The host is an IP address, `localhost` or the name of a machine.
    pub(super) fn resolve(&self, address: &str) -> Option<SocketAddr> {
        address.parse().ok().or_else(|| {
            let (host, port) = address.rsplit_once(':')?;
            let ip = if host == "localhost" { Ipv4Addr::LOCALHOST.into() } else { self.names.get(host)?.ip() };
            Some(SocketAddr::new(ip, port.parse().ok()?))
        })
    }
}
