//! The Ethernet frames that tell neighbors where an address is now.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

const ICMPV6: u8 = 58;

/// Returns the frame that announces `ip` at the hardware address `mac`.
pub fn frame(mac: [u8; 6], ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => gratuitous_arp(mac, ip),
        IpAddr::V6(ip) => unsolicited_advertisement(mac, ip),
    }
}

/// RFC 5227, section 2.3.
fn gratuitous_arp(mac: [u8; 6], ip: Ipv4Addr) -> Vec<u8> {
    let ethernet = [[0xff; 6].as_slice(), &mac, &[0x08, 0x06]].concat();
    // Ethernet and IPv4, the lengths of their addresses, and the code of a request.
    let header = [0, 1, 0x08, 0x00, 6, 4, 0, 1];
    [ethernet.as_slice(), &header, &mac, &ip.octets(), &[0; 6], &ip.octets()].concat()
}

/// RFC 4861, section 7.2.6.
fn unsolicited_advertisement(mac: [u8; 6], ip: Ipv6Addr) -> Vec<u8> {
    const LENGTH: u8 = 32;
    let ethernet = [[0x33, 0x33, 0, 0, 0, 1].as_slice(), &mac, &[0x86, 0xdd]].concat();
    let header = [0x60, 0, 0, 0, 0, LENGTH, ICMPV6, 255];
    let all_nodes = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
    let addresses = [ip.octets(), all_nodes.octets()].concat();
    let type_and_code = [136, 0];
    // The override flag, the target, and the option with its hardware address.
    let body = [[0x20, 0, 0, 0].as_slice(), &ip.octets(), &[2, 1], &mac].concat();
    let sum = checksum(&[addresses.as_slice(), &[0, LENGTH, 0, ICMPV6], &type_and_code, &body].concat());
    [ethernet.as_slice(), &header, &addresses, &type_and_code, &sum.to_be_bytes(), &body].concat()
}

/// RFC 1071, for an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    let add = |sum: u16, word: &[u8; 2]| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    };
    !bytes.as_chunks().0.iter().fold(0, add)
}
