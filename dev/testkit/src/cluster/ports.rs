//! Ports on loopback.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::sync::{Mutex, PoisonError};

use runtime::Seed;

use super::ClusterError;

/// Below the range from which Linux gives ports to outgoing connections (32768 and up), so that none of those takes a
/// port between our look and its use by a daemon.
const LOWEST: u64 = 20_000;
const COUNT: u64 = 12_000;
const TRIES_MAX: u32 = 1000;

/// What shows other tests that a port is taken while nothing listens on it: before its daemon starts, and while that is
/// down. One socket for each port, with a name that goes when the process ends, however it does.
static CLAIMS: Mutex<Vec<UnixListener>> = Mutex::new(Vec::new());

/// As many ports as asked for, all different, none in use. They are this process's until it ends.
///
/// # Errors
///
/// [`ClusterError::NoPort`] when the machine has not as many.
pub fn free_ports(count: usize) -> Result<Vec<u16>, ClusterError> {
    let seed = Seed::from_os();
    // Held until all are found, so that none is found twice.
    let mut held = Vec::new();
    let mut ports = Vec::new();
    for _ in 0..TRIES_MAX {
        if ports.len() == count {
            return Ok(ports);
        }
        let port = u16::try_from(LOWEST + seed.below(COUNT)).unwrap_or_default();
        let Ok(claim) = claim(port) else { continue };
        if let Ok(listener) = TcpListener::bind((Ipv4Addr::LOCALHOST, port)) {
            CLAIMS.lock().unwrap_or_else(PoisonError::into_inner).push(claim);
            held.push(listener);
            ports.push(port);
        }
    }
    Err(ClusterError::NoPort { tries: TRIES_MAX })
}

/// Fails when a test that runs has the port. The name lies in the abstract namespace of unix(7): no file remains.
fn claim(port: u16) -> io::Result<UnixListener> {
    UnixListener::bind_addr(&SocketAddr::from_abstract_name(format!("holdfast-test-port-{port}"))?)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn ports_are_free_and_different() {
        let ports = free_ports(20).unwrap();
        assert_eq!(ports.iter().collect::<BTreeSet<_>>().len(), 20);
        let _all: Vec<TcpListener> =
            ports.iter().map(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).unwrap()).collect();
    }

    /// A daemon that is down, or not up yet, would find its port taken when it starts.
    #[test]
    fn a_port_on_which_nothing_listens_yet_is_not_given_twice() {
        let port = free_ports(1).unwrap()[0];
        assert_eq!(claim(port).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }
}
