//! TCP and Unix sockets.

use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use thiserror::Error;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

/// A failed socket operation.
#[derive(Debug, Error)]
#[error("cannot {operation} {address}: {source}")]
pub struct NetError {
    /// The address or path.
    pub address: String,
    /// The operation that failed.
    pub operation: NetOperation,
    /// The OS error.
    pub source: io::Error,
}

/// A socket operation, as reported in errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum NetOperation {
    /// Listening.
    #[display("listen on")]
    Listen,
    /// Connecting.
    #[display("connect to")]
    Connect,
    /// Unlinking a Unix socket.
    #[display("remove socket")]
    Remove,
}

/// Listens on a TCP address. Port 0 selects a free port.
#[expect(clippy::disallowed_methods, reason = "this is the approved wrapper")]
pub async fn listen(address: SocketAddr) -> Result<TcpListener, NetError> {
    TcpListener::bind(address).await.map_err(|source| error(address, NetOperation::Listen, source))
}

/// Connects to `host:port` and sets `TCP_NODELAY`.
#[expect(clippy::disallowed_methods, reason = "this is the approved wrapper")]
pub async fn connect(address: &str) -> Result<TcpStream, NetError> {
    let connected = TcpStream::connect(address).await;
    let stream = connected.map_err(|source| error(address, NetOperation::Connect, source))?;
    stream.set_nodelay(true).map_err(|source| error(address, NetOperation::Connect, source))?;
    Ok(stream)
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
            Ok(current) if (current.dev(), current.ino()) == (self.device, self.inode) => {
                std::fs::remove_file(&self.path)
            }
            Ok(_) => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        };
        removed.map_err(|source| error(self.path.display(), NetOperation::Remove, source))
    }
}

/// Listens on a Unix socket with the given mode, replacing a stale socket. The socket is bound under a temporary name
/// and renamed after `chmod`, so its path never has the wrong permissions.
///
/// # Errors
/// Returns `AddrInUse` if another process is listening on `path`; otherwise the OS error.
pub fn listen_unix(path: &Path, mode: u32) -> Result<(UnixListener, SocketPath), NetError> {
    bind_unix(path, mode).map_err(|source| error(path.display(), NetOperation::Listen, source))
}

/// Connects to a Unix socket.
pub async fn connect_unix(path: &Path) -> Result<UnixStream, NetError> {
    UnixStream::connect(path).await.map_err(|source| error(path.display(), NetOperation::Connect, source))
}

#[expect(clippy::disallowed_methods, reason = "sockets are not data files")]
fn bind_unix(path: &Path, mode: u32) -> io::Result<(UnixListener, SocketPath)> {
    if std::os::unix::net::UnixStream::connect(path).is_ok() {
        return Err(io::Error::new(io::ErrorKind::AddrInUse, "another process is listening on it"));
    }
    let temporary = temporary_path(path);
    match std::fs::remove_file(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(&temporary)?;
    std::fs::set_permissions(&temporary, std::fs::Permissions::from_mode(mode))?;
    let metadata = std::fs::symlink_metadata(&temporary)?;
    std::fs::rename(&temporary, path)?;
    Ok((listener, SocketPath { path: path.to_owned(), device: metadata.dev(), inode: metadata.ino() }))
}

/// Adds only one byte; see [`UNIX_PATH_MAX`].
fn temporary_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push("~");
    name.into()
}

fn error(address: impl ToString, operation: NetOperation, source: io::Error) -> NetError {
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
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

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

    #[tokio::test]
    async fn errors_name_the_address() {
        let error = connect_unix(Path::new("/nowhere/a.sock")).await.unwrap_err();
        assert!(error.to_string().starts_with("cannot connect to /nowhere/a.sock: "), "{error}");
    }
}
