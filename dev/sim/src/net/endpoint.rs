//! One end of a connection, and what its owner can do with it.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;

use super::{Owner, SocketId, State};

/// The bytes that a writer may be ahead of its reader.
const WINDOW: usize = 256 << 10;

/// The addresses of a TCP socket.
#[derive(Clone, Copy, Debug)]
pub(super) struct Addresses {
    pub(super) local: SocketAddr,
    pub(super) remote: SocketAddr,
}

pub(super) enum Payload {
    Connect,
    Accepted,
    Data(Bytes),
    End,
    Reset,
}

pub(super) struct Segment {
    pub(super) due: Duration,
    pub(super) payload: Payload,
}

pub(super) struct Endpoint {
    pub(super) owner: Owner,
    /// Reserved before the other end exists.
    pub(super) peer: SocketId,
    /// `None` for a Unix socket.
    pub(super) tcp: Option<Addresses>,
    pub(super) outgoing: VecDeque<Segment>,
    pub(super) received: VecDeque<Bytes>,
    /// The bytes that were written here and that the peer has not read.
    pub(super) unread: usize,
    pub(super) is_connecting: bool,
    pub(super) has_sent_end: bool,
    pub(super) has_received_end: bool,
    /// The owner has closed it. It remains until `outgoing` is delivered.
    pub(super) is_closed: bool,
    pub(super) error: Option<ErrorKind>,
    pub(super) silence_limit: Option<Duration>,
    /// When the peer last answered, or had nothing to answer.
    pub(super) heard: Duration,
    pub(super) reader: Option<Waker>,
    pub(super) writer: Option<Waker>,
}

impl Endpoint {
    pub(super) fn new(owner: Owner, peer: SocketId, tcp: Option<Addresses>, now: Duration) -> Self {
        Self {
            owner,
            peer,
            tcp,
            outgoing: VecDeque::new(),
            received: VecDeque::new(),
            unread: 0,
            is_connecting: false,
            has_sent_end: false,
            has_received_end: false,
            is_closed: false,
            error: None,
            silence_limit: None,
            heard: now,
            reader: None,
            writer: None,
        }
    }

    /// Passes up to `limit` received bytes to `consume`, and returns their number.
    fn take(&mut self, limit: usize, consume: &mut dyn FnMut(&[u8])) -> usize {
        let mut length = 0;
        while length < limit
            && let Some(mut bytes) = self.received.pop_front()
        {
            let part = bytes.split_to(bytes.len().min(limit - length));
            consume(&part);
            length += part.len();
            if !bytes.is_empty() {
                self.received.push_front(bytes);
            }
        }
        length
    }
}

/// The result of using a socket whose process is dead.
fn aborted<T>() -> Poll<io::Result<T>> {
    Poll::Ready(Err(ErrorKind::ConnectionAborted.into()))
}

impl State {
    pub(super) fn poll_connected(&mut self, id: SocketId, waker: &Waker) -> Poll<io::Result<()>> {
        let Some(endpoint) = self.endpoints.get_mut(&id) else { return aborted() };
        if !endpoint.is_connecting {
            return Poll::Ready(Ok(()));
        }
        if let Some(error) = endpoint.error {
            return Poll::Ready(Err(error.into()));
        }
        self.wakers.register(&mut endpoint.writer, waker);
        Poll::Pending
    }

    /// Reads up to `limit` bytes. As on Linux, the bytes that arrived before an error come first.
    pub(super) fn read(
        &mut self,
        id: SocketId,
        limit: usize,
        waker: Option<&Waker>,
        consume: &mut dyn FnMut(&[u8]),
    ) -> Poll<io::Result<usize>> {
        let Some(endpoint) = self.endpoints.get_mut(&id).filter(|found| !found.is_closed) else { return aborted() };
        if endpoint.received.is_empty() && !endpoint.has_received_end && limit > 0 {
            if let Some(error) = endpoint.error {
                return Poll::Ready(Err(error.into()));
            }
            if let Some(waker) = waker {
                self.wakers.register(&mut endpoint.reader, waker);
            }
            return Poll::Pending;
        }
        let length = endpoint.take(limit, consume);
        let peer = endpoint.peer;
        if let Some(peer) = self.endpoints.get_mut(&peer) {
            peer.unread -= length;
            self.wakers.wake(&mut peer.writer);
        }
        Poll::Ready(Ok(length))
    }

    pub(super) fn write(&mut self, id: SocketId, slices: &[IoSlice<'_>], waker: &Waker) -> Poll<io::Result<usize>> {
        let Some(endpoint) = self.endpoints.get_mut(&id).filter(|found| !found.is_closed) else { return aborted() };
        if let Some(error) = endpoint.error.or(endpoint.has_sent_end.then_some(ErrorKind::BrokenPipe)) {
            return Poll::Ready(Err(error.into()));
        }
        if endpoint.unread == WINDOW {
            self.wakers.register(&mut endpoint.writer, waker);
            return Poll::Pending;
        }
        let bytes = concatenate(slices, (WINDOW - endpoint.unread).min(self.links.segment_max()));
        let length = bytes.len();
        if length > 0 {
            endpoint.unread += length;
            self.trace.detail(format_args!("socket {} writes {length} bytes", id.0));
            self.send(id, Payload::Data(bytes));
        }
        Poll::Ready(Ok(length))
    }

    /// Ends the stream towards the peer. The other direction stays open.
    pub(super) fn shut_down(&mut self, id: SocketId) {
        let Some(endpoint) = self.endpoints.get_mut(&id) else { return };
        if endpoint.error.is_none() && !std::mem::replace(&mut endpoint.has_sent_end, true) {
            self.send(id, Payload::End);
        }
    }

    /// Closes a socket. As in TCP, the peer gets a reset if bytes are left unread, and otherwise the end of the stream.
    pub(super) fn close(&mut self, id: SocketId) {
        let Some(endpoint) = self.endpoints.get_mut(&id).filter(|found| !found.is_closed) else { return };
        endpoint.is_closed = true;
        self.wakers.wake(&mut endpoint.reader);
        self.wakers.wake(&mut endpoint.writer);
        self.trace.record(format_args!("socket {} closes", id.0));
        if endpoint.is_connecting {
            self.remove(id);
        } else if endpoint.received.is_empty() || endpoint.error.is_some() {
            self.shut_down(id);
        } else {
            self.send(id, Payload::Reset);
        }
        self.remove_if_done(id);
    }

    /// Breaks a connection at this end only.
    pub(super) fn fail(&mut self, id: SocketId, error: ErrorKind) {
        let Some(endpoint) = self.endpoints.get_mut(&id) else { return };
        endpoint.error.get_or_insert(error);
        endpoint.outgoing.clear();
        self.wakers.wake(&mut endpoint.reader);
        self.wakers.wake(&mut endpoint.writer);
        if !endpoint.is_closed {
            self.trace.record(format_args!("socket {} fails: {error}", id.0));
        }
        self.remove_if_done(id);
    }

    pub(super) fn remove_if_done(&mut self, id: SocketId) {
        if self.endpoints.get(&id).is_some_and(|endpoint| endpoint.is_closed && endpoint.outgoing.is_empty()) {
            self.remove(id);
        }
    }

    pub(super) fn remove(&mut self, id: SocketId) {
        if let Some(mut endpoint) = self.endpoints.remove(&id) {
            self.wakers.wake(&mut endpoint.reader);
            self.wakers.wake(&mut endpoint.writer);
        }
    }
}

fn concatenate(slices: &[IoSlice<'_>], limit: usize) -> Bytes {
    let mut bytes = Vec::new();
    for slice in slices {
        bytes.extend_from_slice(slice.get(..limit - bytes.len()).unwrap_or(slice));
    }
    bytes.into()
}
