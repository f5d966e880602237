//! The packets that tell neighbors and clients that an address has moved.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

const TCP: u8 = 6;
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

/// Returns a TCP segment with a wrong sequence number, known as a tickle ACK. The client answers with the right one, and this
/// machine, which does not know the connection, resets it. A client that is waiting for a reply has nothing to retransmit, and would
/// otherwise notice the move only after its RPC timeout of a minute. A live connection is not affected.
pub fn tickle(server: SocketAddr, client: SocketAddr) -> Vec<u8> {
    const LENGTH: u8 = 20;
    let octets = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let ports = [server.port(), client.port()].map(u16::to_be_bytes).concat();
    // Both sequence numbers, the header's length in words, the ACK flag, and the window.
    let header = [ports.as_slice(), &[0; 8], &[(LENGTH / 4) << 4, 0x10, 4, 0]].concat();
    let sum = checksum(&[octets(server).as_slice(), &octets(client), &[0, TCP, 0, LENGTH], &header].concat());
    [header.as_slice(), &sum.to_be_bytes(), &[0, 0]].concat()
}

/// RFC 1071, for an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    let add = |sum: u16, word: &[u8; 2]| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    };
    !bytes.as_chunks().0.iter().fold(0, add)
}
