//! Allocates loopback ports.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};

use parking_lot::Mutex;
use runtime::Seed;

use super::ClusterError;

/// Below Linux's ephemeral range (32768 and up), so that an outgoing connection cannot take an allocated port.
const LOWEST: u64 = 20_000;
const COUNT: u64 = 12_000;
const TRIES_MAX: u32 = 1000;

/// One abstract socket per allocated port. It reserves the port against other tests while the daemon is down, and is
/// released when this process exits.
static CLAIMS: Mutex<Vec<UnixListener>> = Mutex::new(Vec::new());

/// Reserves `count` distinct free ports for the lifetime of this process.
pub fn free_ports(count: usize) -> Result<Vec<u16>, ClusterError> {
    let seed = Seed::from_os();
    // Keep the listeners bound until the end, so that no port is picked twice.
    let mut held = Vec::new();
    let mut ports = Vec::new();
    for _ in 0..TRIES_MAX {
        if ports.len() == count {
            return Ok(ports);
        }
        let port = u16::try_from(LOWEST + seed.below(COUNT)).unwrap_or_default();
        let Ok(claim) = claim(port) else { continue };
        if let Ok(listener) = TcpListener::bind((Ipv4Addr::LOCALHOST, port)) {
            CLAIMS.lock().push(claim);
            held.push(listener);
            ports.push(port);
        }
    }
    Err(ClusterError::NoPort { tries: TRIES_MAX })
}

/// Fails if a running test has reserved the port. Uses the abstract namespace of unix(7), which leaves no file.
fn claim(port: u16) -> io::Result<UnixListener> {
    UnixListener::bind_addr(&SocketAddr::from_abstract_name(format!("holdfast-test-port-{port}"))?)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn ports_are_free_and_distinct() {
        let ports = free_ports(20).unwrap();
        assert_eq!(ports.iter().collect::<BTreeSet<_>>().len(), 20);
        let _all: Vec<TcpListener> =
            ports.iter().map(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).unwrap()).collect();
    }

    #[test]
    fn unbound_port_stays_reserved() {
        let port = free_ports(1).unwrap()[0];
        assert_eq!(claim(port).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }
}
