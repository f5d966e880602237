//! The clients' connections, and their limit per host. Samba limits only the total, which one host could use up.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use runtime::Files;
use rustix::process::{Pid, Signal};
use types::Export;

use crate::PORT;

const PER_HOST_MAX: usize = 64;
// The states of a socket in proc_net(5).
const ESTABLISHED: &str = "01";
const LISTENING: &str = "0A";

/// An established connection to the SMB port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connection {
    /// The address that the client has connected to.
    pub server: IpAddr,
    pub client: SocketAddr,
    /// The inode of the server's socket; 0 until Samba has accepted the connection.
    pub socket: u64,
}

/// Returns the connections to an address, or all for [`Export::OWN_ADDRESS`]. Blocks.
pub fn list(ip: IpAddr) -> Vec<Connection> {
    sockets(ip, ESTABLISHED)
}

/// Returns the addresses at which any process listens on the SMB port. Blocks.
pub fn listeners() -> BTreeSet<IpAddr> {
    sockets(Export::OWN_ADDRESS, LISTENING).iter().map(|socket| socket.server).collect()
}

fn sockets(ip: IpAddr, state: &str) -> Vec<Connection> {
    let is_any = ip == Export::OWN_ADDRESS;
    let mut found = Vec::new();
    for (path, is_ipv4) in [("/proc/self/net/tcp", true), ("/proc/self/net/tcp6", false)] {
        if is_any || is_ipv4 == ip.is_ipv4() {
            let table = Files::real().read(Path::new(path)).unwrap_or_default();
            found.extend(String::from_utf8_lossy(&table).lines().filter_map(|line| parse_line(line, state)));
        }
    }
    found.retain(|socket| is_any || socket.server == ip);
    found
}

fn parse_line(line: &str, wanted_state: &str) -> Option<Connection> {
    match line.split_whitespace().take(10).collect::<Vec<_>>()[..] {
        [_, local, remote, state, _, _, _, _, _, inode] if state == wanted_state => {
            let server = parse_socket(local).filter(|local| local.port() == PORT)?.ip();
            Some(Connection { server, client: parse_socket(remote)?, socket: inode.parse().ok()? })
        }
        _ => None,
    }
}

/// Parses an address of proc_net(5): words of 32 bits in the machine's byte order, and a port.
fn parse_socket(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let words = hex::decode(words).ok()?;
    let octets: Vec<_> = words.as_chunks().0.iter().flat_map(|word| u32::from_be_bytes(*word).to_ne_bytes()).collect();
    let v4 = <[u8; 4]>::try_from(octets.as_slice()).map(IpAddr::from);
    let ip = v4.or_else(|_| <[u8; 16]>::try_from(octets.as_slice()).map(IpAddr::from)).ok()?;
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

/// The sockets that were within the limit at the last check.
#[derive(Default)]
pub struct Admitted(BTreeSet<u64>);

impl Admitted {
    /// Returns the connections that exceed their host's limit. Those admitted earlier stay, since they may have open files.
    pub fn excess(&mut self, connections: &[Connection]) -> Vec<Connection> {
        let mut accepted: Vec<_> = connections.iter().copied().filter(|connection| connection.socket != 0).collect();
        accepted.sort_by_key(|connection| (!self.0.contains(&connection.socket), connection.socket));
        // The kernel's table can repeat a line if it changes while it is read.
        accepted.dedup();
        let mut counts = BTreeMap::<IpAddr, usize>::new();
        let (admitted, excess): (Vec<_>, Vec<_>) = accepted.into_iter().partition(|connection| {
            let count = counts.entry(connection.client.ip()).or_default();
            *count += 1;
            *count <= PER_HOST_MAX
        });
        self.0 = admitted.iter().map(|connection| connection.socket).collect();
        excess
    }
}

/// Returns the inodes of a process's sockets. Blocks.
pub fn sockets_of(process: u32) -> impl Iterator<Item = u64> {
    let socket_of = |descriptor: fs::DirEntry| -> Option<u64> {
        fs::read_link(descriptor.path()).ok()?.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
    };
    fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten().filter_map(socket_of)
}

/// Ends the processes of this PID namespace that have one of the sockets. It spares `listener`, which has each socket for a moment.
/// Blocks.
pub fn close(sockets: &BTreeSet<u64>, listener: Option<u32>) {
    for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
        if let Ok(number) = process.file_name().to_string_lossy().parse::<u32>()
            && Some(number) != listener
            && sockets_of(number).any(|socket| sockets.contains(&socket))
            && let Some(pid) = Pid::from_raw(number.cast_signed())
        {
            // It may have ended by itself.
            let _ = rustix::process::kill_process(pid, Signal::TERM);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connection(host: u8, socket: u64) -> Connection {
        Connection { server: [192, 0, 2, 51].into(), client: SocketAddr::from(([192, 0, 2, host], 50_000)), socket }
    }

    #[test]
    fn table_gives_the_established_connections() {
        let word = |host| u32::from_ne_bytes([192, 0, 2, host]);
        let line = |server, state| {
            let (server, client) = (word(server), word(7));
            format!(
                "  3: {server:08X}:01BD {client:08X}:C350 {state} 00000000:00000000 00:00000000 00000000  0  0 4711 1 0"
            )
        };
        let lines = [line(51, "01"), line(51, "01").replace(":01BD", ":0801"), line(51, "06")];
        assert_eq!(lines.map(|line| parse_line(&line, ESTABLISHED)), [Some(connection(7, 4711)), None, None]);
    }

    #[test]
    fn only_new_connections_of_a_full_host_are_excess() {
        let mut admitted = Admitted::default();
        let mut connections: Vec<_> = (100..164).map(|socket| connection(1, socket)).collect();
        assert!(admitted.excess(&connections).is_empty());
        connections.extend([connection(1, 5), connection(1, 0), connection(2, 6), connection(1, 100)]);
        assert_eq!(admitted.excess(&connections), [connection(1, 5)]);
        connections.retain(|connection| connection.socket != 100);
        assert!(admitted.excess(&connections).is_empty());
    }
}
