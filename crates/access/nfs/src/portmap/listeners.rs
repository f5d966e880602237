//! Port 111, over TCP and UDP.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use nfs3_types::rpc::{accept_stat_data, fragment_header};
use nix::sys::socket::SockaddrStorage;
use runtime::limits::{Connections, PeerAddress};
use runtime::net::{TcpListener, TcpStream};
use runtime::{Clock, OnError, Shutdown, Tasks};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::UdpSocket;

use super::with_standard_port;
use crate::call::Call;
use crate::connection::ACCEPT_RETRY_DELAY;
use crate::rpc;

/// Enough for any query with the largest credentials.
const MESSAGE_BYTES_MAX: usize = 1024;
/// Clients connect for one or two queries.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(30);
const ADDRESS_SCAN_INTERVAL: Duration = Duration::from_secs(1);

pub struct Listeners {
    /// The address that NFS listens on.
    pub nfs: SocketAddr,
    /// Those of NFS. The portmapper's never count as in use, so they are the first to be evicted.
    pub connections: Connections,
    pub clock: Clock,
    pub tasks: Tasks,
}

impl Listeners {
    pub async fn serve(&self, listener: TcpListener) {
        tokio::join!(self.accept(listener), self.follow_addresses());
    }

    async fn accept(&self, listener: TcpListener) {
        loop {
            let Ok((stream, peer)) = listener.accept().await else {
                self.clock.sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            let Some(slot) = self.connections.admit(PeerAddress::from(peer.ip())) else { continue };
            let serving = Box::pin(serve_stream(stream, self.nfs.port()));
            let clock = self.clock.clone();
            let shutdown = self.tasks.shutdown();
            self.tasks.spawn("portmapper connection", OnError::Log, async move {
                shutdown.unless_cancelled(slot.unless_evicted(clock.timeout(CONNECTION_LIFETIME, serving))).await;
            });
            // Evicted connections close only when their tasks run.
            tokio::task::yield_now().await;
        }
    }

    /// Keeps a UDP socket on each address. A wildcard socket would answer broadcasts, and would answer calls to a floating address
    /// from the node's own, which clients ignore.
    async fn follow_addresses(&self) {
        // The simulator has no datagrams.
        if runtime::host::current().is_some() {
            return;
        }
        let listen = self.nfs;
        let mut sockets = BTreeMap::<SocketAddr, Shutdown>::new();
        loop {
            if let Ok(mut addresses) = runtime::blocking(move || addresses_of(listen)).await {
                sockets.extract_if(.., |address, _| !addresses.remove(address)).for_each(|(_, closed)| closed.cancel());
                for address in addresses {
                    sockets.extend(self.open_socket(address).await.map(|closed| (address, closed)));
                }
            }
            self.clock.sleep(ADDRESS_SCAN_INTERVAL).await;
        }
    }

    /// Returns what closes the socket. An address can be unusable for a while, as during duplicate address detection.
    async fn open_socket(&self, address: SocketAddr) -> Option<Shutdown> {
        let bound = runtime::net::listen_udp(address).await;
        let socket = bound.inspect_err(|error| tracing::debug!(%error, "the portmapper lacks a UDP socket")).ok()?;
        let serving = serve_datagrams(socket, SocketAddr::new(address.ip(), self.nfs.port()));
        let closed = self.tasks.shutdown().child();
        let signal = closed.clone();
        self.tasks.spawn("portmapper socket", OnError::Log, async move {
            signal.unless_cancelled(serving).await;
        });
        Some(closed)
    }
}

/// Returns port 111 of each of the host's addresses that `listen` covers.
fn addresses_of(listen: SocketAddr) -> io::Result<BTreeSet<SocketAddr>> {
    if !listen.ip().is_unspecified() {
        return Ok([with_standard_port(listen)].into());
    }
    let covered = |address: SockaddrStorage| match address.as_sockaddr_in6() {
        Some(address) => listen.is_ipv6().then(|| SocketAddr::V6((*address).into())),
        None => address.as_sockaddr_in().map(|address| SocketAddr::V4((*address).into())),
    };
    Ok(nix::ifaddrs::getifaddrs()?.filter_map(|entry| covered(entry.address?)).map(with_standard_port).collect())
}

async fn serve_stream(mut stream: TcpStream, nfs_port: u16) -> io::Result<()> {
    let nfs = SocketAddr::new(stream.local_addr()?.ip(), nfs_port);
    loop {
        let reply = reply_to(read_message(&mut stream).await?, nfs).ok_or(ErrorKind::InvalidData)?;
        write_message(&mut stream, &reply).await?;
    }
}

async fn serve_datagrams(socket: UdpSocket, nfs: SocketAddr) {
    loop {
        let mut call = Vec::with_capacity(MESSAGE_BYTES_MAX);
        if let Ok((_, peer)) = socket.recv_buf_from(&mut call).await
            && let Some(reply) = reply_to_datagram(call.into(), nfs)
        {
            // The client repeats a call that gets no reply.
            let _ = socket.send_to(&reply, peer).await;
        }
    }
}

/// The sender of a datagram can be forged, so a reply that is longer than its call would amplify an attack on a third party.
fn reply_to_datagram(call: Bytes, nfs: SocketAddr) -> Option<Bytes> {
    let limit = call.len();
    reply_to(call, nfs).filter(|reply| reply.len() <= limit)
}

fn reply_to(call: Bytes, nfs: SocketAddr) -> Option<Bytes> {
    let request = match rpc::decode(call)? {
        Ok(request) => request,
        Err(rejection) => return Some(rejection),
    };
    let success = rpc::accepted(request.xid, accept_stat_data::SUCCESS);
    Some(match request.call {
        Call::Null => success,
        Call::Portmap(query) => [success, query.answer(nfs)].concat().into(),
        _ => rpc::accepted(request.xid, accept_stat_data::PROG_UNAVAIL),
    })
}

/// Reads a record. Nobody splits one so short into fragments.
pub async fn read_message(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Bytes> {
    let mark = fragment_header { header: stream.read_u32().await? };
    let length = mark.fragment_length() as usize;
    if !mark.eof() || length > MESSAGE_BYTES_MAX {
        return Err(ErrorKind::InvalidData.into());
    }
    let mut message = vec![0; length];
    stream.read_exact(&mut message).await?;
    Ok(message.into())
}

pub async fn write_message(stream: &mut (impl AsyncWrite + Unpin), message: &[u8]) -> io::Result<()> {
    let mark = fragment_header::new(message.len() as u32, true).into_xdr_buf();
    stream.write_all(&[&mark[..], message].concat()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    const PORTMAP: u32 = 100_000;
    const NFS: u32 = 100_003;
    const MOUNT: u32 = 100_005;
    const NLM: u32 = 100_021;
    const TCP: u32 = 6;
    const UDP: u32 = 17;

    fn call(procedure: [u32; 3], arguments: &[u32]) -> Bytes {
        [&[7, 0, 2], &procedure[..], &[0; 4], arguments].concat().into_iter().flat_map(u32::to_be_bytes).collect()
    }

    fn server() -> SocketAddr {
        "[::ffff:192.0.2.50]:2049".parse().unwrap()
    }

    #[test]
    fn only_what_is_served_has_a_port() {
        for (program, protocol, port) in
            [(NFS, TCP, 2049), (MOUNT, TCP, 2049), (MOUNT, UDP, 0), (NLM, TCP, 0), (PORTMAP, TCP, 111)]
        {
            let reply = reply_to_datagram(call([PORTMAP, 2, 3], &[program, 3, protocol, 0]), server()).unwrap();
            assert_eq!(rpc::decode_results(reply).unwrap().fixed::<u32>(), Ok(port));
        }
    }

    #[test]
    fn address_is_the_one_that_the_client_has_used() {
        let query = call([PORTMAP, 4, 3], &[MOUNT, 3, 3, u32::from_be_bytes(*b"tcp\0"), 0, 0]);
        let reply = reply_to_datagram(query, server()).unwrap();
        assert_eq!(rpc::decode_results(reply).unwrap().opaque().unwrap(), "192.0.2.50.8.1");
    }

    #[test]
    fn datagrams_are_neither_amplified_nor_echoed() {
        let dump = call([PORTMAP, 2, 4], &[]);
        let list = reply_to(dump.clone(), server()).unwrap();
        assert_eq!([dump, list].map(|message| reply_to_datagram(message, server())), [None, None]);
    }

    #[test]
    fn registration_forwarding_and_other_programs_are_refused() {
        for procedure in [[PORTMAP, 2, 1], [PORTMAP, 2, 5], [PORTMAP, 4, 5], [MOUNT, 3, 5], [NFS, 3, 1]] {
            assert!(rpc::decode_results(reply_to(call(procedure, &[0; 8]), server()).unwrap()).is_none());
        }
    }

    #[test]
    fn wildcard_stands_for_each_address_of_its_family() {
        let addresses = addresses_of("0.0.0.0:2049".parse().unwrap()).unwrap();
        assert!(addresses.contains(&"127.0.0.1:111".parse().unwrap()));
        assert!(addresses.iter().all(|address| address.is_ipv4() && !address.ip().is_unspecified()));
    }
}
