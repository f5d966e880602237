//! Listening sockets, which are real or belong to a simulated [host].

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;

use super::stream::{Stream, TcpStream, UnixStream};
use crate::host;

#[derive(Debug)]
pub(super) enum Listener<T> {
    Real(T),
    Simulated(Box<dyn host::Listener>),
}

/// A listening TCP socket.
#[derive(Debug)]
pub struct TcpListener(pub(super) Listener<tokio::net::TcpListener>);

/// A listening Unix socket.
#[derive(Debug)]
pub struct UnixListener(pub(super) Listener<tokio::net::UnixListener>);

impl TcpListener {
    /// Waits for a connection, and returns it with the peer's address. Dropping the future loses no connection.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match &self.0 {
            Listener::Real(listener) => {
                let (socket, peer) = listener.accept().await?;
                Ok((TcpStream(Stream::Real(socket)), peer))
            }
            Listener::Simulated(listener) => {
                let socket = poll_fn(|context| listener.poll_accept(context)).await?;
                let peer = socket.peer_addr()?;
                Ok((TcpStream(Stream::Simulated(socket)), peer))
            }
        }
    }

    /// Returns the address that the socket is bound to.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            Listener::Real(listener) => listener.local_addr(),
            Listener::Simulated(listener) => listener.local_addr(),
        }
    }
}

impl UnixListener {
    /// Waits for a connection. Dropping the future loses no connection.
    pub async fn accept(&self) -> io::Result<UnixStream> {
        let stream = match &self.0 {
            Listener::Real(listener) => Stream::Real(listener.accept().await?.0),
            Listener::Simulated(listener) => Stream::Simulated(poll_fn(|context| listener.poll_accept(context)).await?),
        };
        Ok(UnixStream(stream))
    }
}
