//! Blocking TCP clients in a test.

use std::cell::{Cell, RefCell};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, ToSocketAddrs};
use std::pin::Pin;
use std::time::Duration;

use runtime::host::Socket;
use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};

use super::executor::{HANG_DEADLINE, poll_until};
use super::{ClusterError, world};
use crate::Machine;

thread_local! {
    static NEXT_PORT: Cell<u16> = const { Cell::new(20_000) };
}

/// Returns ports that are unique in the world. It never fails.
pub fn free_ports(count: usize) -> Result<Vec<u16>, ClusterError> {
    Ok((0..count).map(|_| free_port()).collect())
}

pub(super) fn free_port() -> u16 {
    NEXT_PORT.replace(NEXT_PORT.get() + 1)
}

/// A connection with the interface of the standard library's. A call that would block advances the world.
#[derive(Debug)]
pub struct TcpStream {
    socket: RefCell<Box<dyn Socket>>,
    read_timeout: Cell<Option<Duration>>,
}

impl TcpStream {
    /// Connects from the machine that listens on the port, so that a loopback address reaches any port from [`free_ports`].
    pub fn connect(address: impl ToSocketAddrs) -> io::Result<Self> {
        Self::open(None, address)
    }

    /// Connects from a machine.
    pub fn connect_from(machine: &Machine, address: impl ToSocketAddrs) -> io::Result<Self> {
        Self::open(Some(machine), address)
    }

    fn open(from: Option<&Machine>, address: impl ToSocketAddrs) -> io::Result<Self> {
        let address = address.to_socket_addrs()?.next().ok_or(ErrorKind::InvalidInput)?;
        let mut connecting = world().connect(from, address);
        let socket =
            poll_until(HANG_DEADLINE, |context| connecting.as_mut().poll(context)).ok_or(ErrorKind::TimedOut)??;
        Ok(Self { socket: RefCell::new(socket), read_timeout: Cell::new(None) })
    }

    /// Makes a read fail with `WouldBlock` after this virtual time. The default is ten minutes.
    pub fn set_read_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        self.read_timeout.set(timeout);
        Ok(())
    }

    /// Does nothing, because the simulated network never delays small writes.
    pub fn set_nodelay(&self, _: bool) -> io::Result<()> {
        Ok(())
    }

    /// Returns the address of this end.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.borrow().local_addr()
    }
}

impl Read for &TcpStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut buffer = ReadBuf::new(buffer);
        let mut socket = self.socket.borrow_mut();
        let limit = self.read_timeout.get().unwrap_or(HANG_DEADLINE);
        poll_until(limit, |context| Pin::new(&mut *socket).poll_read(context, &mut buffer))
            .ok_or(ErrorKind::WouldBlock)??;
        Ok(buffer.filled().len())
    }
}

impl Write for &TcpStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut socket = self.socket.borrow_mut();
        poll_until(HANG_DEADLINE, |context| Pin::new(&mut *socket).poll_write(context, bytes))
            .ok_or(ErrorKind::WouldBlock)?
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for TcpStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        Read::read(&mut &*self, buffer)
    }
}

impl Write for TcpStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Write::write(&mut &*self, bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
