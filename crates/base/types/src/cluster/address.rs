//! Floating addresses: IP addresses that move between nodes.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{Network, Record};

/// `IFNAMSIZ`, less the terminating NUL.
const INTERFACE_LENGTH_MAX: usize = 15;

/// An address that the cluster keeps on one of its nodes. Its record is named after `ip`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, derive_more::Display)]
#[display("{ip}/{prefix_length}")]
pub struct FloatingAddress {
    /// The IP address.
    pub ip: IpAddr,
    /// The length of its subnet's prefix, in bits.
    pub prefix_length: u8,
    /// The network interface that a node prefers if it has several in the subnet; may be empty.
    pub interface: String,
}

impl Record for FloatingAddress {
    const KIND: &'static str = "address";
}

impl FloatingAddress {
    /// Validates an address in CIDR notation, such as `192.0.2.50/24`, and the name of an interface, which may be empty.
    pub fn new(address: &str, interface: &str) -> Result<Self, InvalidAddress> {
        let (ip, prefix_length) = address.split_once('/').ok_or(InvalidAddress::Syntax)?;
        let ip: IpAddr = ip.parse().map_err(|_| InvalidAddress::Syntax)?;
        let prefix_length: u8 = prefix_length.parse().map_err(|_| InvalidAddress::Syntax)?;
        let (bits, number, is_special) = match ip {
            IpAddr::V4(ip) => (32, ip.to_bits().into(), ip.is_link_local() || matches!(ip.octets(), [0 | 240.., ..])),
            IpAddr::V6(ip) => (128, ip.to_bits(), ip.is_unicast_link_local() || matches!(ip.octets(), [0, ..])),
        };
        if is_special || ip.is_loopback() || ip.is_multicast() {
            return Err(InvalidAddress::Special);
        }
        if !(1..bits - 1).contains(&prefix_length) {
            return Err(InvalidAddress::PrefixLength { max: bits - 2 });
        }
        let host_mask = (1_u128 << (bits - prefix_length)) - 1;
        if number & host_mask == 0 || (ip.is_ipv4() && number & host_mask == host_mask) {
            return Err(InvalidAddress::NotHost);
        }
        let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"/:".contains(&byte);
        if interface.len() > INTERFACE_LENGTH_MAX || !interface.bytes().all(is_allowed) {
            return Err(InvalidAddress::Interface);
        }
        Ok(Self { ip, prefix_length, interface: interface.to_owned() })
    }

    /// Returns whether `other` is in the address's subnet.
    pub fn is_in_subnet(&self, other: IpAddr) -> bool {
        self.to_string().parse::<Network>().is_ok_and(|subnet| subnet.contains(other))
    }
}

/// Why [`FloatingAddress::new`] has refused its arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum InvalidAddress {
    #[error("expected an IP address with the prefix length of its subnet, such as 192.0.2.50/24 or 2001:db8::50/64")]
    Syntax,
    #[error("a loopback, link-local, multicast or reserved address cannot float: choose one in the clients' network")]
    Special,
    #[error("the prefix length must be that of the nodes' subnet, from 1 to {max}")]
    PrefixLength { max: u8 },
    #[error("this is the network or broadcast address of its subnet: choose an unused host address")]
    NotHost,
    #[error("invalid interface name: use one that `ip link` shows on the nodes, such as eth0")]
    Interface,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unicast_host_addresses_can_float() {
        for address in ["192.0.2.50/24", "10.0.1.255/16", "2001:db8::50/64"] {
            assert_eq!(FloatingAddress::new(address, "bond0.7").unwrap().to_string(), address);
        }
        for (addresses, expected) in [
            ("192.0.2.50 nas/24 192.0.2.50/ 192.0.2.50/256", InvalidAddress::Syntax),
            ("127.0.0.2/8 169.254.1.1/16 224.0.0.1/24 0.0.0.1/8 255.255.255.255/24", InvalidAddress::Special),
            ("::1/64 fe80::1/64 ff02::1/64 ::ffff:192.0.2.50/120", InvalidAddress::Special),
            ("192.0.2.50/0 192.0.2.50/31 192.0.2.50/64", InvalidAddress::PrefixLength { max: 30 }),
            ("192.0.2.0/24 192.0.2.255/24 2001:db8::/64", InvalidAddress::NotHost),
        ] {
            for address in addresses.split(' ') {
                assert_eq!(FloatingAddress::new(address, "eth0"), Err(expected), "{address}");
            }
        }
        for interface in ["eth0:1", "a b", "sixteen-letters!"] {
            assert_eq!(FloatingAddress::new("192.0.2.50/24", interface), Err(InvalidAddress::Interface));
        }
    }
}
