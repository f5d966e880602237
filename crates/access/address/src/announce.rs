//! The packets that ask whether a neighbor has an address, and that tell neighbors and clients that one has moved.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

const TCP: u8 = 6;
const ICMPV6: u8 = 58;
// The ICMPv6 types of RFC 4861, sections 4.3 and 4.4.
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
const ETHERNET_HEADER_BYTES: usize = 14;

/// Returns the frame that announces `ip` at the hardware address `mac`: RFC 5227, section 2.3, or RFC 4861, section 7.2.6.
pub fn frame(mac: [u8; 6], ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => arp_request(mac, ip, ip),
        IpAddr::V6(ip) => {
            // The override flag, the target, and the option with its hardware address.
            let body = [[0x20, 0, 0, 0].as_slice(), &ip.octets(), &[2, 1], &mac].concat();
            neighbor_discovery(mac, ip, Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1), ADVERTISEMENT, &body)
        }
    }
}

/// Returns the frame that asks who has `ip`, and changes nobody's cache: RFC 5227, section 2.1.1, or RFC 4862, section 5.4.2.
pub fn probe(mac: [u8; 6], ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => arp_request(mac, Ipv4Addr::UNSPECIFIED, ip),
        IpAddr::V6(ip) => {
            let prefix = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);
            let solicited_nodes = prefix | Ipv6Addr::from_bits(ip.to_bits() & 0xff_ffff);
            let body = [[0; 4].as_slice(), &ip.octets()].concat();
            neighbor_discovery(mac, Ipv6Addr::UNSPECIFIED, solicited_nodes, SOLICITATION, &body)
        }
    }
}

/// Returns the hardware address of a frame's sender, if the frame shows that it has `ip`. The frame must be one of ARP for
/// an IPv4 address, and of IPv6 otherwise.
pub fn claimant(frame: &[u8], ip: IpAddr) -> Option<&[u8]> {
    let packet = frame.get(ETHERNET_HEADER_BYTES..)?;
    let is_claim = match ip {
        // The sender's protocol address.
        IpAddr::V4(ip) => packet.get(14..18)? == ip.octets(),
        // The next header, the type of the message, and its target.
        IpAddr::V6(ip) => {
            [*packet.get(6)?, *packet.get(40)?] == [ICMPV6, ADVERTISEMENT] && packet.get(48..64)? == ip.octets()
        }
    };
    frame.get(6..12).filter(|_| is_claim)
}

fn arp_request(mac: [u8; 6], sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    let ethernet = [[0xff; 6].as_slice(), &mac, &[0x08, 0x06]].concat();
    // Ethernet and IPv4, the lengths of their addresses, and the code of a request.
    let header = [0, 1, 0x08, 0x00, 6, 4, 0, 1];
    [ethernet.as_slice(), &header, &mac, &sender.octets(), &[0; 6], &target.octets()].concat()
}

/// Returns a message to a multicast `group`. `body` is what follows the checksum.
fn neighbor_discovery(mac: [u8; 6], source: Ipv6Addr, group: Ipv6Addr, kind: u8, body: &[u8]) -> Vec<u8> {
    let length = 4 + body.len() as u8;
    let ethernet = [[0x33, 0x33].as_slice(), &(group.to_bits() as u32).to_be_bytes(), &mac, &[0x86, 0xdd]].concat();
    let header = [0x60, 0, 0, 0, 0, length, ICMPV6, 255];
    let addresses = [source.octets(), group.octets()].concat();
    let sum = checksum(&[addresses.as_slice(), &[0, length, 0, ICMPV6], &[kind, 0], body].concat());
    [ethernet.as_slice(), &header, &addresses, &[kind, 0], &sum.to_be_bytes(), body].concat()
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
