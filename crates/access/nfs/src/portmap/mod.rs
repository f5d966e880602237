//! The portmapper (RFC 1833), through which version 3 clients and `showmount` find the port of NFS and MOUNT.
//!
//! It knows only this server's programs. Nobody can register another, or have a call forwarded.

mod listeners;
mod rpcbind;

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use nfs3_types::portmap::{self, IPPROTO_TCP, PMAP_PORT, mapping};
use nfs3_types::xdr_codec::{List, Opaque};
use nfs3_types::{mount, nfs3};
use runtime::limits::Connections;
use runtime::{Clock, Tasks};

use self::listeners::Listeners;
use crate::rpc::{Decoder, Rejection, encode};
use crate::v4;

/// Versions 3 and 4 are also called rpcbind. Clients need them for IPv6.
pub const VERSIONS: RangeInclusive<u32> = 2..=4;
/// The version of MOUNT that `showmount` uses on some systems.
pub const MOUNT_VERSION_MIN: u32 = 1;
/// Programs and their versions. NFS comes first, so that nothing is registered beside another NFS server.
const SERVICES: [(u32, u32); 4] = [
    (nfs3::PROGRAM, nfs3::VERSION),
    (nfs3::PROGRAM, v4::VERSION),
    (mount::PROGRAM, MOUNT_VERSION_MIN),
    (mount::PROGRAM, mount::VERSION),
];
/// `rpcbind` may forget its registrations when it restarts.
const REGISTRATION_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
pub enum Query {
    Port { program: u32, is_tcp: bool },
    Address { program: u32, is_tcp: bool },
    List,
}

impl Query {
    /// Like `rpcbind`, this ignores the version that is asked for: the program itself tells the client which ones it has.
    pub fn decode(version: u32, procedure: u32, input: &mut Decoder) -> Result<Self, Rejection> {
        const GETPORT: u32 = 3;
        const GETADDR: u32 = 3;
        const DUMP: u32 = 4;
        const GETVERSADDR: u32 = 9;
        match (version, procedure) {
            (2, GETPORT) => {
                let mapping { prog, prot, .. } = input.fixed()?;
                Ok(Self::Port { program: prog, is_tcp: prot == IPPROTO_TCP })
            }
            (2, DUMP) => Ok(Self::List),
            (3 | 4, GETADDR) | (4, GETVERSADDR) => {
                let program = input.fixed()?;
                let _version = input.fixed::<u32>()?;
                let transport = input.opaque()?;
                Ok(Self::Address { program, is_tcp: transport.starts_with(b"tcp") })
            }
            _ => Err(Rejection::Procedure),
        }
    }

    /// Returns the encoded results for a client that can reach the server at `nfs`.
    pub fn answer(self, nfs: SocketAddr) -> Bytes {
        let port_of = |wanted: u32, is_tcp: bool| match wanted {
            // `rpcinfo` asks for this first.
            portmap::PROGRAM => Some(PMAP_PORT),
            _ => (is_tcp && SERVICES.iter().any(|(program, _)| *program == wanted)).then_some(nfs.port()),
        };
        match self {
            Self::Port { program, is_tcp } => encode(&port_of(program, is_tcp).map_or(0, u32::from)),
            Self::Address { program, is_tcp } => {
                let address = port_of(program, is_tcp).map(|port| universal_address(SocketAddr::new(nfs.ip(), port)));
                encode(&Opaque::owned(address.unwrap_or_default().into_bytes()))
            }
            Self::List => {
                let port = u32::from(nfs.port());
                encode(&List(SERVICES.map(|(prog, vers)| mapping { prog, vers, prot: IPPROTO_TCP, port }).to_vec()))
            }
        }
    }
}

/// RFC 5665, section 5.2.3.
fn universal_address(address: SocketAddr) -> String {
    let [high, low] = address.port().to_be_bytes();
    format!("{}.{high}.{low}", address.ip().to_canonical())
}

/// Announces the NFS server that listens on `nfs`, until `tasks` is shut down. It serves port 111 of the same IP address, or else
/// registers with the host's `rpcbind`. If neither is possible, it logs that and keeps trying, since NFS works without it.
pub async fn serve_portmapper(nfs: SocketAddr, connections: Connections, clock: Clock, tasks: Tasks) {
    let shutdown = tasks.shutdown();
    shutdown.unless_cancelled(Box::pin(announce(Listeners { nfs, connections, clock, tasks }))).await;
}

async fn announce(listeners: Listeners) {
    let Listeners { nfs, clock, .. } = &listeners;
    let mut has_warned = false;
    loop {
        let listening = match runtime::net::listen(with_standard_port(*nfs)).await {
            Ok(listener) => return listeners.serve(listener).await,
            Err(error) => error,
        };
        let Err(registering) = rpcbind::register(*nfs, clock).await else { break };
        if !std::mem::replace(&mut has_warned, true) {
            tracing::warn!(%listening, %registering, "there is no portmapper, so NFSv3 clients must name the port");
        }
        clock.sleep(REGISTRATION_INTERVAL).await;
    }
    tracing::info!("registered NFS with rpcbind");
    // The port is left to `rpcbind` from now on, also while that restarts.
    loop {
        clock.sleep(REGISTRATION_INTERVAL).await;
        if let Err(error) = rpcbind::register(*nfs, clock).await {
            tracing::debug!(%error, "cannot renew the registration with rpcbind");
        }
    }
}

const fn with_standard_port(mut address: SocketAddr) -> SocketAddr {
    address.set_port(PMAP_PORT);
    address
}
