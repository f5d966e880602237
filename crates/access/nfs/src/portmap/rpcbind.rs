//! Registration with the host's `rpcbind`, through its Unix socket, which needs no privileges.
//!
//! A registration never replaces that of another server. It stays when the node stops: clients wait for a port that is closed, but
//! may give up on a program that is unknown.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use nfs3_types::portmap;
use runtime::Clock;
use tokio::io::{AsyncRead, AsyncWrite};

use super::listeners::{read_message, write_message};
use super::{SERVICES, universal_address};
use crate::rpc;

const SOCKET: &str = "/run/rpcbind.sock";
const TIMEOUT: Duration = Duration::from_secs(5);
/// The program, version and procedure. It also succeeds if the same registration exists.
const SET: [u32; 3] = [portmap::PROGRAM, 3, 1];

pub async fn register(nfs: SocketAddr, clock: &Clock) -> io::Result<()> {
    let mut stream = runtime::net::connect_unix(Path::new(SOCKET)).await.map_err(io::Error::other)?;
    clock.timeout(TIMEOUT, register_over(&mut stream, nfs)).await.map_err(io::Error::other)?
}

async fn register_over(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), nfs: SocketAddr) -> io::Result<()> {
    for (transport, wildcard) in transports(nfs.ip()) {
        let address = universal_address(SocketAddr::new(wildcard, nfs.port()));
        for (xid, (program, version)) in (1..).zip(SERVICES) {
            let mut call = rpc::start_call(xid, SET, &rpc::NO_AUTHENTICATION);
            call.u32(program).u32(version).opaque(transport.as_bytes()).opaque(address.as_bytes()).opaque(b"holdfast");
            write_message(stream, &call.0).await?;
            let results = rpc::decode_results(read_message(stream).await?);
            if results.is_none_or(|mut results| results.fixed::<bool>() != Ok(true)) {
                let message = format!("rpcbind refuses version {version} of program {program}: see `rpcinfo -p`");
                return Err(io::Error::new(io::ErrorKind::AlreadyExists, message));
            }
        }
    }
    Ok(())
}

/// `rpcbind` replaces a wildcard with the address that a client has used, which may be a floating one.
fn transports(listen: IpAddr) -> Vec<(&'static str, IpAddr)> {
    let ipv4 = (listen.is_ipv4() || listen.is_unspecified()).then_some(("tcp", Ipv4Addr::UNSPECIFIED.into()));
    ipv4.into_iter().chain(listen.is_ipv6().then_some(("tcp6", Ipv6Addr::UNSPECIFIED.into()))).collect()
}

#[cfg(test)]
mod tests {
    use nfs3_types::rpc::accept_stat_data;

    use super::*;

    /// Returns whether the registration has succeeded, and the addresses in its calls.
    async fn register_with(answer: bool) -> (bool, Vec<bytes::Bytes>) {
        let (mut ours, mut theirs) = tokio::io::duplex(1024);
        let registering = async move { register_over(&mut ours, "[::]:2049".parse().unwrap()).await.is_ok() };
        let answering = async {
            let mut addresses = Vec::new();
            while let Ok(call) = read_message(&mut theirs).await {
                addresses.push(rpc::Decoder::new(call.slice(56..)).opaque().unwrap());
                let reply = [rpc::accepted(1, accept_stat_data::SUCCESS), rpc::encode(&answer)].concat();
                write_message(&mut theirs, &reply).await.unwrap();
            }
            addresses
        };
        tokio::join!(registering, answering)
    }

    #[tokio::test]
    async fn wildcard_of_ipv6_is_registered_for_both_families() {
        let (is_registered, addresses) = register_with(true).await;
        assert!(is_registered);
        assert_eq!(addresses, [["0.0.0.0.8.1"; 4], ["::.8.1"; 4]].concat());
    }

    #[tokio::test]
    async fn nothing_is_registered_beside_another_server() {
        assert_eq!(register_with(false).await, (false, vec!["0.0.0.0.8.1".into()]));
    }
}
