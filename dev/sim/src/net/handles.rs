//! The sockets and listeners that processes hold.

use std::fmt;
use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice, Write as _};
use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use runtime::host::{Listener, Socket};
use runtime::net::PeerCredentials;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::listening::{Name, Opened};
use super::{Network, Owner, SocketId};

struct Stream {
    network: Network,
    opened: Opened,
}

struct Acceptor {
    network: Network,
    id: SocketId,
    /// `None` for a Unix socket.
    address: Option<SocketAddr>,
}

impl Network {
    pub(crate) fn listen(&self, owner: Owner, address: SocketAddr) -> io::Result<Box<dyn Listener>> {
        let address = self.with(|state| state.bind(owner.machine, address))?;
        let id = self.with(|state| state.listen(owner, Name::Tcp(address)))?;
        Ok(Box::new(Acceptor { network: self.clone(), id, address: Some(address) }))
    }

    /// Also creates an empty file at `path`, which stands for the socket's directory entry.
    pub(crate) fn listen_unix(&self, owner: Owner, path: &Path) -> io::Result<Box<dyn Listener>> {
        let id = self.with(|state| state.listen(owner, Name::Unix(path.to_owned())))?;
        let acceptor = Acceptor { network: self.clone(), id, address: None };
        std::fs::write(path, "")?;
        Ok(Box::new(acceptor))
    }

    pub(crate) async fn connect(self, owner: Owner, address: String) -> io::Result<Box<dyn Socket>> {
        let opened = self.with(|state| state.connect(owner, &address))?;
        // It exists before the wait, so that a caller who gives up closes the socket.
        let stream = self.stream(opened);
        poll_fn(|context| self.with(|state| state.poll_connected(opened.id, context.waker()))).await?;
        Ok(stream)
    }

    pub(crate) fn connect_unix(&self, owner: Owner, path: &Path) -> io::Result<Box<dyn Socket>> {
        self.with(|state| state.connect_unix(owner, path)).map(|opened| self.stream(opened))
    }

    fn stream(&self, opened: Opened) -> Box<dyn Socket> {
        Box::new(Stream { network: self.clone(), opened })
    }
}

fn unsupported() -> io::Error {
    ErrorKind::Unsupported.into()
}

impl Socket for Stream {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.opened.tcp.map(|tcp| tcp.local).ok_or_else(unsupported)
    }

    fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.opened.tcp.map(|tcp| tcp.remote).ok_or_else(unsupported)
    }

    fn peer_credentials(&self) -> io::Result<PeerCredentials> {
        let pid = self.opened.peer_pid.ok_or_else(unsupported)?;
        Ok(PeerCredentials { uid: rustix::process::geteuid().as_raw(), pid: Some(pid) })
    }

    fn try_read(&self, mut buffer: &mut [u8]) -> io::Result<usize> {
        let limit = buffer.len();
        let mut consume = |bytes: &[u8]| buffer.write_all(bytes).expect("a read stays within its limit");
        match self.network.with(|state| state.read(self.opened.id, limit, None, &mut consume)) {
            Poll::Ready(result) => result,
            Poll::Pending => Err(ErrorKind::WouldBlock.into()),
        }
    }

    fn limit_silence(&self, limit: Duration) {
        self.network.with(|state| {
            state.endpoints.entry(self.opened.id).and_modify(|endpoint| endpoint.silence_limit = Some(limit));
        });
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let limit = buffer.remaining();
        let mut consume = |bytes: &[u8]| buffer.put_slice(bytes);
        self.network.with(|state| state.read(self.opened.id, limit, Some(context.waker()), &mut consume)).map_ok(drop)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.network.with(|state| state.write(self.opened.id, slices, context.waker()))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.network.with(|state| state.shut_down(self.opened.id));
        Poll::Ready(Ok(()))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.network.with(|state| state.close(self.opened.id));
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "socket {}", self.opened.id.0)
    }
}

impl Listener for Acceptor {
    fn poll_accept(&self, context: &mut Context<'_>) -> Poll<io::Result<Box<dyn Socket>>> {
        let accepted = self.network.with(|state| state.poll_accept(self.id, context.waker()));
        accepted.map(|opened| Ok(self.network.stream(opened)))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.address.ok_or_else(unsupported)
    }
}

impl Drop for Acceptor {
    fn drop(&mut self) {
        self.network.with(|state| state.close_listener(self.id));
    }
}

impl fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "socket {}", self.id.0)
    }
}
