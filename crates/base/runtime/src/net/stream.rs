//! Connected sockets, which are real or belong to a simulated [host](crate::host).

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

use crate::host::Socket;

#[derive(Debug)]
pub(super) enum Stream<T, S = Box<dyn Socket>> {
    Real(T),
    Simulated(S),
}

/// Evaluates an expression with whichever socket a [`Stream`] holds.
macro_rules! with_socket {
    ($stream:expr, $socket:ident => $call:expr) => {
        match $stream {
            Stream::Real($socket) => $call,
            Stream::Simulated($socket) => $call,
        }
    };
}

/// A TCP connection.
#[derive(Debug)]
pub struct TcpStream(pub(super) Stream<tokio::net::TcpStream>);

/// A connection on a Unix socket.
#[derive(Debug)]
pub struct UnixStream(pub(super) Stream<tokio::net::UnixStream>);

/// The reading half of a [`TcpStream`].
#[derive(Debug)]
pub struct ReadHalf(Stream<OwnedReadHalf, tokio::io::ReadHalf<Box<dyn Socket>>>);

/// The writing half of a [`TcpStream`].
#[derive(Debug)]
pub struct WriteHalf(Stream<OwnedWriteHalf, tokio::io::WriteHalf<Box<dyn Socket>>>);

/// The process at the other end of a Unix socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerCredentials {
    /// Its effective user ID.
    pub uid: u32,
    /// Its process ID, if the kernel reports one.
    pub pid: Option<u32>,
}

impl TcpStream {
    /// Returns the address of this end.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        with_socket!(&self.0, socket => socket.local_addr())
    }

    /// Returns the address of the other end.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        with_socket!(&self.0, socket => socket.peer_addr())
    }

    /// Reads without waiting. Returns `WouldBlock` if nothing has arrived, and 0 at the end of the stream.
    pub fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        with_socket!(&self.0, socket => socket.try_read(buffer))
    }

    /// Sets `TCP_NODELAY`.
    pub fn set_nodelay(&self, nodelay: bool) -> io::Result<()> {
        match &self.0 {
            Stream::Real(socket) => socket.set_nodelay(nodelay),
            Stream::Simulated(_) => Ok(()),
        }
    }

    /// Makes the connection fail once the peer has accepted none of the pending bytes for `limit` (`TCP_USER_TIMEOUT`, RFC 5482).
    pub fn set_send_timeout(&self, limit: Duration) -> io::Result<()> {
        match &self.0 {
            Stream::Real(socket) => {
                sockopt::set_tcp_user_timeout(socket, u32::try_from(limit.as_millis()).unwrap_or(u32::MAX))?;
            }
            Stream::Simulated(socket) => socket.limit_silence(limit),
        }
        Ok(())
    }

    /// Splits the connection into halves that different tasks can use.
    pub fn into_split(self) -> (ReadHalf, WriteHalf) {
        match self.0 {
            Stream::Real(socket) => {
                let (reader, writer) = socket.into_split();
                (ReadHalf(Stream::Real(reader)), WriteHalf(Stream::Real(writer)))
            }
            Stream::Simulated(socket) => {
                let (reader, writer) = tokio::io::split(socket);
                (ReadHalf(Stream::Simulated(reader)), WriteHalf(Stream::Simulated(writer)))
            }
        }
    }
}

/// Makes a connection fail once the peer's kernel has acknowledged nothing for `limit`, whether or not data is in flight. A peer
/// that has restarted is noticed within a third of that. `limit` must be at least three seconds.
pub fn limit_silence(stream: &TcpStream, limit: Duration) -> io::Result<()> {
    if let Stream::Real(socket) = &stream.0 {
        sockopt::set_tcp_keepidle(socket, limit / 3)?;
        sockopt::set_tcp_keepintvl(socket, limit / 3)?;
        sockopt::set_socket_keepalive(socket, true)?;
    }
    stream.set_send_timeout(limit)
}

/// Makes writes wait while the kernel holds `bytes` that it has not sent yet (`TCP_NOTSENT_LOWAT`). The end of a long write
/// then shows that the link is about to become free. Otherwise the kernel may accept several MiB at once.
///
/// # Errors
/// The kernel refuses the option.
pub fn limit_unsent(stream: &TcpStream, bytes: u32) -> io::Result<()> {
    match &stream.0 {
        Stream::Real(socket) => socket2::SockRef::from(socket).set_tcp_notsent_lowat(bytes),
        // A simulated socket has a small buffer anyway.
        Stream::Simulated(_) => Ok(()),
    }
}

impl UnixStream {
    /// Identifies the process that made the other end of the connection.
    pub fn peer_credentials(&self) -> io::Result<PeerCredentials> {
        match &self.0 {
            Stream::Real(socket) => {
                let peer = socket.peer_cred()?;
                Ok(PeerCredentials { uid: peer.uid(), pid: peer.pid().and_then(|pid| u32::try_from(pid).ok()) })
            }
            Stream::Simulated(socket) => socket.peer_credentials(),
        }
    }
}

macro_rules! impl_read {
    ($($name:ident),+) => {$(
        impl AsyncRead for $name {
            fn poll_read(
                self: Pin<&mut Self>,
                context: &mut Context<'_>,
                buffer: &mut ReadBuf<'_>,
            ) -> Poll<io::Result<()>> {
                with_socket!(&mut self.get_mut().0, socket => Pin::new(socket).poll_read(context, buffer))
            }
        }
    )+};
}

macro_rules! impl_write {
    ($($name:ident),+) => {$(
        impl AsyncWrite for $name {
            fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
                with_socket!(&mut self.get_mut().0, socket => Pin::new(socket).poll_write(context, bytes))
            }

            fn poll_write_vectored(
                self: Pin<&mut Self>,
                context: &mut Context<'_>,
                slices: &[IoSlice<'_>],
            ) -> Poll<io::Result<usize>> {
                with_socket!(&mut self.get_mut().0, socket => Pin::new(socket).poll_write_vectored(context, slices))
            }

            fn is_write_vectored(&self) -> bool {
                with_socket!(&self.0, socket => socket.is_write_vectored())
            }

            fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
                with_socket!(&mut self.get_mut().0, socket => Pin::new(socket).poll_flush(context))
            }

            fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
                with_socket!(&mut self.get_mut().0, socket => Pin::new(socket).poll_shutdown(context))
            }
        }
    )+};
}

impl_read!(TcpStream, UnixStream, ReadHalf);
impl_write!(TcpStream, UnixStream, WriteHalf);
