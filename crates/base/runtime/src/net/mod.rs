//! TCP and Unix sockets. In a simulation, those of the current [`Host`] replace the kernel's.

mod listener;
mod stream;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use thiserror::Error;
use tokio::net::{UdpSocket, UnixDatagram};

use self::listener::Listener;
pub use self::listener::{TcpListener, UnixListener};
use self::stream::Stream;
pub use self::stream::{PeerCredentials, ReadHalf, TcpStream, UnixStream, WriteHalf, limit_silence, limit_unsent};
use crate::host::{self, Host};

/// A failed socket operation.
#[derive(Debug, Error)]
#[error("cannot {operation} {address}: {source}")]
pub struct NetError {
    /// The address or path.
    pub address: String,
    /// The operation that failed, such as `connect to`.
    pub operation: &'static str,
    /// The OS error.
    pub source: io::Error,
}

/// Connections that wait to be accepted; Linux's default maximum. Beyond tokio's 128, a burst would delay everybody's by a second.
const BACKLOG: i32 = 4096;

/// Listens on a TCP address. Port 0 selects a free port.
pub async fn listen(address: SocketAddr) -> Result<TcpListener, NetError> {
    let listener = match host::current() {
        None => bind_tcp(address).await.map(Listener::Real),
        Some(host) => host.listen(address).map(Listener::Simulated),
    };
    listener.map(TcpListener).map_err(|source| error(address, "listen on", source))
}

#[expect(clippy::disallowed_methods, reason = "this is the approved wrapper")]
async fn bind_tcp(address: SocketAddr) -> io::Result<tokio::net::TcpListener> {
    let listener = tokio::net::TcpListener::bind(address).await?;
    rustix::net::listen(&listener, BACKLOG)?;
    Ok(listener)
}

/// Connects to `host:port` and sets `TCP_NODELAY`.
#[expect(clippy::disallowed_methods, reason = "this is the approved wrapper")]
pub async fn connect(address: &str) -> Result<TcpStream, NetError> {
    let connected = match host::current() {
        None => tokio::net::TcpStream::connect(address).await.map(Stream::Real),
        Some(host) => host.connect(address).await.map(Stream::Simulated),
    };
    let stream = TcpStream(connected.map_err(|source| error(address, "connect to", source))?);
    stream.set_nodelay(true).map_err(|source| error(address, "connect to", source))?;
    Ok(stream)
}

/// Keeps a simulated process from reaching the real network.
fn require_real_host() -> io::Result<()> {
    match host::current() {
        None => Ok(()),
        Some(_) => Err(io::Error::new(io::ErrorKind::Unsupported, "datagrams and host names are not simulated")),
    }
}

/// Returns a UDP socket that receives at `address`.
pub async fn listen_udp(address: SocketAddr) -> Result<UdpSocket, NetError> {
    let binding = async {
        require_real_host()?;
        UdpSocket::bind(address).await
    };
    binding.await.map_err(|source| error(address, "listen on", source))
}

/// Returns a UDP socket that sends to `host:port`.
pub async fn connect_udp(address: &str) -> Result<UdpSocket, NetError> {
    let connecting = async {
        require_real_host()?;
        let peer = tokio::net::lookup_host(address).await?.next().ok_or(io::ErrorKind::NotFound)?;
        let any: IpAddr = if peer.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((any, 0)).await?;
        socket.connect(peer).await.map(|()| socket)
    };
    connecting.await.map_err(|source| error(address, "connect to", source))
}

/// Returns a Unix datagram socket that sends to `path`.
pub fn connect_unix_datagram(path: &Path) -> Result<UnixDatagram, NetError> {
    let unbound = require_real_host().and_then(|()| UnixDatagram::unbound());
    let connected = unbound.and_then(|socket| socket.connect(path).map(|()| socket));
    connected.map_err(|source| error(path.display(), "connect to", source))
}

/// The metadata services that are not link-local: Alibaba's, Azure's host, and AWS's and Google's for IPv6.
const METADATA_SERVICES: [IpAddr; 4] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
];

/// Returns whether an address leads to services that trust this host: loopback, link-local, or a cloud's metadata service.
pub fn is_host_local(address: IpAddr) -> bool {
    let address = address.to_canonical();
    let is_special = match address {
        IpAddr::V4(address) => address.is_link_local() || matches!(address.octets(), [0, ..]),
        IpAddr::V6(address) => address.is_unicast_link_local() || address.is_unspecified(),
    };
    is_special || address.is_loopback() || METADATA_SERVICES.contains(&address)
}

/// Returns whether a name is reserved for loopback (RFC 6761, section 6.3).
pub fn is_localhost(name: &str) -> bool {
    name.trim_end_matches('.').rsplit('.').next().is_some_and(|last| last.eq_ignore_ascii_case("localhost"))
}

type AddressFilter = Box<dyn Fn(IpAddr) -> bool + Send + Sync>;
static RESOLVABLE: OnceLock<AddressFilter> = OnceLock::new();

/// Makes [`resolve`] return only the addresses that `is_allowed` accepts, for the rest of the process.
pub fn restrict_resolution(is_allowed: impl Fn(IpAddr) -> bool + Send + Sync + 'static) {
    RESOLVABLE.get_or_init(|| Box::new(is_allowed));
}

/// Resolves a host name that a user has supplied. Its owner can change its addresses at any time, so the restriction applies
/// to each connection. Addresses and `localhost` say what they are, and are checked when they are supplied.
pub async fn resolve(name: &str) -> io::Result<Vec<SocketAddr>> {
    require_real_host()?;
    let found = tokio::net::lookup_host((name, 0)).await?.collect();
    match RESOLVABLE.get() {
        Some(is_allowed) if !is_localhost(name) && name.parse::<IpAddr>().is_err() => allowed(name, found, is_allowed),
        _ => Ok(found),
    }
}

/// A host name that [`resolve`] has refused, because none of its addresses is allowed.
#[derive(Debug, Error)]
#[error(
    "{0} resolves to a loopback, link-local or metadata address: list it in confinement.networks in the node's \
     configuration"
)]
pub struct RestrictedName(String);

impl RestrictedName {
    /// Returns whether this refusal is among the causes of an error.
    pub fn has_caused(error: &(dyn std::error::Error + 'static)) -> bool {
        // An `io::Error` skips the error that it wraps when it is asked for its source.
        let causes = std::iter::successors(Some(error), |cause| cause.source());
        causes.filter_map(|cause| cause.downcast_ref::<io::Error>()?.get_ref()).any(|inner| inner.is::<Self>())
    }
}

fn allowed(name: &str, mut found: Vec<SocketAddr>, is_allowed: impl Fn(IpAddr) -> bool) -> io::Result<Vec<SocketAddr>> {
    found.retain(|address| is_allowed(address.ip()));
    if found.is_empty() {
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, RestrictedName(name.to_owned())));
    }
    Ok(found)
}

/// Maximum path length for [`listen_unix`] in bytes: the 107 of `unix(7)`, less one for the temporary name.
pub const UNIX_PATH_MAX: usize = 106;

/// The file system entry of a listening Unix socket.
#[derive(Debug)]
pub struct SocketPath {
    path: PathBuf,
    device: u64,
    inode: u64,
}

impl SocketPath {
    /// Unlinks the socket, unless another process has since replaced it.
    #[expect(clippy::disallowed_methods, reason = "sockets are not data files")]
    pub fn remove(&self) -> Result<(), NetError> {
        let removed = match std::fs::symlink_metadata(&self.path) {
            Ok(found) if (found.dev(), found.ino()) == (self.device, self.inode) => std::fs::remove_file(&self.path),
            Ok(_) => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        };
        removed.map_err(|source| error(self.path.display(), "remove socket", source))
    }
}

/// Listens on a Unix socket with the given mode, replacing a stale socket. The socket is bound under a temporary name
/// and renamed after `chmod`, so its path never has the wrong permissions.
///
/// # Errors
/// Returns `AddrInUse` if another process is listening on `path`; otherwise the OS error.
pub fn listen_unix(path: &Path, mode: u32) -> Result<(UnixListener, SocketPath), NetError> {
    let bound = match host::current() {
        None => bind_unix(path, mode),
        Some(host) => bind_simulated_unix(host.as_ref(), path, mode),
    };
    bound.map_err(|source| error(path.display(), "listen on", source))
}

/// Connects to a Unix socket.
#[expect(clippy::disallowed_methods, reason = "this is the approved wrapper")]
pub async fn connect_unix(path: &Path) -> Result<UnixStream, NetError> {
    let connected = match host::current() {
        None => tokio::net::UnixStream::connect(path).await.map(Stream::Real),
        Some(host) => host.connect_unix(path).map(Stream::Simulated),
    };
    connected.map(UnixStream).map_err(|source| error(path.display(), "connect to", source))
}

/// Returns whether this process can connect to the Unix socket at `path`.
pub fn is_listening(path: &Path) -> bool {
    match host::current() {
        None => std::os::unix::net::UnixStream::connect(path).is_ok(),
        Some(host) => host.connect_unix(path).is_ok(),
    }
}

#[expect(clippy::disallowed_methods, reason = "sockets are not data files")]
fn bind_unix(path: &Path, mode: u32) -> io::Result<(UnixListener, SocketPath)> {
    if is_listening(path) {
        return Err(io::Error::new(io::ErrorKind::AddrInUse, "another process is listening on it"));
    }
    // Adds only one byte; see `UNIX_PATH_MAX`.
    let mut temporary = path.as_os_str().to_owned();
    temporary.push("~");
    match std::fs::remove_file(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener(Listener::Real(tokio::net::UnixListener::bind(&temporary)?));
    std::fs::set_permissions(&temporary, std::fs::Permissions::from_mode(mode))?;
    let metadata = std::fs::symlink_metadata(&temporary)?;
    std::fs::rename(&temporary, path)?;
    Ok((listener, SocketPath { path: path.to_owned(), device: metadata.dev(), inode: metadata.ino() }))
}

fn bind_simulated_unix(host: &dyn Host, path: &Path, mode: u32) -> io::Result<(UnixListener, SocketPath)> {
    let listener = UnixListener(Listener::Simulated(host.listen_unix(path)?));
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))?;
    let metadata = std::fs::symlink_metadata(path)?;
    Ok((listener, SocketPath { path: path.to_owned(), device: metadata.dev(), inode: metadata.ino() }))
}

fn error(address: impl ToString, operation: &'static str, source: io::Error) -> NetError {
    NetError { address: address.to_string(), operation, source }
}

/// A TCP stream whose reads are buffered.
pub type BufferedStream = tokio::io::BufReader<TcpStream>;

/// Buffers the reads of a stream that carries TLS. rustls reads 4 KiB at a time, which is 256 system calls for each MiB.
pub fn buffered(stream: TcpStream) -> BufferedStream {
    BufferedStream::with_capacity(128 << 10, stream)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustix::net::sockopt;
    use tokio::io::{AsyncReadExt, AsyncWrite as _, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn limit_on_silence_covers_idle_and_busy_connections() {
        let listener = listen(([127, 0, 0, 1], 0).into()).await.unwrap();
        let stream = connect(&listener.local_addr().unwrap().to_string()).await.unwrap();
        limit_silence(&stream, Duration::from_secs(30)).unwrap();
        assert!(stream.is_write_vectored());
        let Stream::Real(stream) = stream.0 else { panic!("there is no simulation") };
        assert!(sockopt::socket_keepalive(&stream).unwrap());
        assert_eq!(sockopt::tcp_keepidle(&stream).unwrap(), Duration::from_secs(10));
        assert_eq!(sockopt::tcp_user_timeout(&stream).unwrap(), 30_000);
    }

    #[tokio::test]
    async fn tcp_round_trip() {
        let listener = listen(([127, 0, 0, 1], 0).into()).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (client, server) = tokio::join!(connect(&address), listener.accept());
        client.unwrap().write_all(b"hello").await.unwrap();
        let mut text = String::new();
        server.unwrap().0.read_to_string(&mut text).await.unwrap();
        assert_eq!(text, "hello");
    }

    #[tokio::test]
    async fn unix_socket_sets_mode_and_replaces_stale_socket() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("admin.sock");
        drop(listen_unix(&path, 0o600).unwrap());
        let (listener, _) = listen_unix(&path, 0o600).unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let (client, server) = tokio::join!(connect_unix(&path), listener.accept());
        assert!(client.is_ok() && server.is_ok());
    }

    #[tokio::test]
    async fn live_socket_is_not_replaced_or_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("admin.sock");
        let (first, name) = listen_unix(&path, 0o600).unwrap();
        let rejected = listen_unix(&path, 0o600).unwrap_err();
        assert_eq!(rejected.source.kind(), io::ErrorKind::AddrInUse, "{rejected}");
        drop(first);
        let (_second, name_of_second) = listen_unix(&path, 0o600).unwrap();
        name.remove().unwrap();
        assert!(path.exists(), "the path now belongs to the second listener");
        name_of_second.remove().unwrap();
        assert!(!path.exists());
        name_of_second.remove().unwrap();
    }

    #[tokio::test]
    async fn unix_path_length_limit() {
        let dir = tempfile::tempdir().unwrap();
        let length = dir.path().as_os_str().len() + 1;
        let path = |total: usize| dir.path().join("s".repeat(total - length));
        assert!(listen_unix(&path(UNIX_PATH_MAX), 0o600).is_ok());
        assert!(listen_unix(&path(UNIX_PATH_MAX + 1), 0o600).is_err());
    }

    #[test]
    fn names_do_not_lead_to_host_local_addresses() {
        let local =
            ["127.0.1.1", "0.0.0.0", "169.254.169.254", "::1", "::", "::ffff:127.0.0.1", "fe80::1", "fd00:ec2::254"];
        let parse = |address: &str| SocketAddr::new(address.parse().unwrap(), 0);
        let resolve = |found| allowed("example.org", found, |address| !is_host_local(address));
        let refusal = resolve(local.map(parse).to_vec()).unwrap_err();
        assert_eq!(refusal.kind(), io::ErrorKind::PermissionDenied);
        assert!(RestrictedName::has_caused(&refusal));
        assert!(!RestrictedName::has_caused(&io::Error::new(refusal.kind(), refusal.to_string())));
        assert_eq!(resolve(vec![parse("127.0.0.1"), parse("10.0.0.1")]).unwrap(), [parse("10.0.0.1")]);
        assert!(is_localhost("S3.LocalHost.") && !is_localhost("localhost.example.org"));
    }

    #[tokio::test]
    async fn errors_name_the_address() {
        let error = connect_unix(Path::new("/nowhere/a.sock")).await.unwrap_err();
        assert!(error.to_string().starts_with("cannot connect to /nowhere/a.sock: "), "{error}");
    }
}
