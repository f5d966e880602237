//! Listeners, and the opening of connections. Loopback addresses and Unix sockets belong to one machine.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::task::{Poll, Waker};

use super::endpoint::{Addresses, Endpoint, Payload};
use super::{MachineId, Owner, SocketId, State};

/// Connections that wait to be accepted. Further ones are refused.
const BACKLOG: usize = 4096;
const FIRST_EPHEMERAL_PORT: u16 = 32_768;

/// Where a listener is reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Name {
    Tcp(SocketAddr),
    Unix(PathBuf),
}

impl Name {
    /// Returns whether both names can stand for the same address.
    fn overlaps(&self, other: &Self) -> bool {
        let (Self::Tcp(first), Self::Tcp(second)) = (self, other) else { return self == other };
        let is_wildcard = first.ip().is_unspecified() || second.ip().is_unspecified();
        first.port() == second.port() && (is_wildcard || first.ip() == second.ip())
    }
}

/// A connection as its owner sees it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Opened {
    pub(super) id: SocketId,
    pub(super) tcp: Option<Addresses>,
    /// Known only for a Unix socket.
    pub(super) peer_pid: Option<u32>,
}

pub(super) struct Listening {
    pub(super) owner: Owner,
    name: Name,
    waiting: VecDeque<Opened>,
    waker: Option<Waker>,
}

fn ephemeral_port(id: SocketId) -> u16 {
    FIRST_EPHEMERAL_PORT + (id.0 % u64::from(FIRST_EPHEMERAL_PORT)) as u16
}

impl State {
    /// Returns the address to listen on, with a port in place of zero.
    pub(super) fn bind(&mut self, machine: MachineId, mut address: SocketAddr) -> io::Result<SocketAddr> {
        if !self.routes.has_address(machine, address.ip()) {
            return Err(ErrorKind::AddrNotAvailable.into());
        }
        if address.port() == 0 {
            address.set_port(ephemeral_port(self.new_id()));
        }
        Ok(address)
    }

    pub(super) fn listen(&mut self, owner: Owner, name: Name) -> io::Result<SocketId> {
        if self.find_listener(owner.machine, &name).is_some() {
            return Err(ErrorKind::AddrInUse.into());
        }
        let id = self.new_id();
        self.trace.record(format_args!("socket {} listens on {name:?}", id.0));
        self.listeners.insert(id, Listening { owner, name, waiting: VecDeque::new(), waker: None });
        Ok(id)
    }

    pub(super) fn poll_accept(&mut self, id: SocketId, waker: &Waker) -> Poll<Opened> {
        // The listener of a dead process stays pending, because servers retry errors at once.
        let Some(listening) = self.listeners.get_mut(&id) else { return Poll::Pending };
        if let Some(opened) = listening.waiting.pop_front() {
            return Poll::Ready(opened);
        }
        self.wakers.register(&mut listening.waker, waker);
        Poll::Pending
    }

    pub(super) fn close_listener(&mut self, id: SocketId) {
        let Some(mut listening) = self.listeners.remove(&id) else { return };
        self.wakers.wake(&mut listening.waker);
        for opened in listening.waiting {
            self.close(opened.id);
        }
    }

    /// Begins to connect to `host:port`.
    pub(super) fn connect(&mut self, owner: Owner, address: &str) -> io::Result<Opened> {
        let unknown = || io::Error::new(ErrorKind::NotFound, "no simulated machine has this name");
        let remote = self.routes.resolve(address).ok_or_else(unknown)?;
        let id = self.new_id();
        let peer = self.new_id();
        let ip = if remote.ip().is_loopback() { remote.ip() } else { owner.machine.ip() };
        let tcp = Some(Addresses { local: SocketAddr::new(ip, ephemeral_port(id)), remote });
        self.trace.record(format_args!("socket {} connects to {remote}", id.0));
        self.endpoints.insert(id, Endpoint { is_connecting: true, ..Endpoint::new(owner, peer, tcp, self.now) });
        self.send(id, Payload::Connect);
        Ok(Opened { id, tcp, peer_pid: None })
    }

    /// Answers a request to connect that has reached `machine`.
    pub(super) fn admit(&mut self, client: SocketId, machine: MachineId) {
        let Some(&Endpoint { peer: id, tcp: Some(theirs), .. }) = self.endpoints.get(&client) else { return };
        let tcp = Some(Addresses { local: theirs.remote, remote: theirs.local });
        match self.enqueue(machine, &Name::Tcp(theirs.remote), client, Opened { id, tcp, peer_pid: None }) {
            Some(_) => self.send(id, Payload::Accepted),
            None => self.fail(client, ErrorKind::ConnectionRefused),
        }
    }

    pub(super) fn connect_unix(&mut self, owner: Owner, path: &Path) -> io::Result<Opened> {
        let id = self.new_id();
        let accepted = Opened { id: self.new_id(), tcp: None, peer_pid: Some(owner.pid) };
        let refused = || if path.exists() { ErrorKind::ConnectionRefused } else { ErrorKind::NotFound };
        let server = self.enqueue(owner.machine, &Name::Unix(path.to_owned()), id, accepted).ok_or_else(refused)?;
        self.trace.record(format_args!("socket {} connects to {}", id.0, path.display()));
        self.endpoints.insert(id, Endpoint::new(owner, accepted.id, None, self.now));
        Ok(Opened { id, tcp: None, peer_pid: Some(server.pid) })
    }

    /// Creates the server's end of a connection, and returns its owner.
    fn enqueue(&mut self, machine: MachineId, name: &Name, client: SocketId, opened: Opened) -> Option<Owner> {
        let listener = self.find_listener(machine, name)?;
        let listening = self.listeners.get_mut(&listener).filter(|listening| listening.waiting.len() < BACKLOG)?;
        listening.waiting.push_back(opened);
        self.wakers.wake(&mut listening.waker);
        self.endpoints.insert(opened.id, Endpoint::new(listening.owner, client, opened.tcp, self.now));
        Some(listening.owner)
    }

    /// Returns a machine that listens on a TCP port.
    pub(crate) fn machine_with_port(&self, port: u16) -> Option<MachineId> {
        let has_port = |listening: &&Listening| matches!(listening.name, Name::Tcp(address) if address.port() == port);
        self.listeners.values().find(has_port).map(|listening| listening.owner.machine)
    }

    fn find_listener(&self, machine: MachineId, name: &Name) -> Option<SocketId> {
        self.listeners_where(|listening| listening.owner.machine == machine && listening.name.overlaps(name)).pop()
    }
}
