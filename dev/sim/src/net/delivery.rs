//! Moves segments between endpoints, and ends connections whose peer stays silent.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use super::endpoint::{Endpoint, Payload, Segment};
use super::{MachineId, SocketId, State};

/// How long after a segment an answer is likely.
const ACTIVITY: Duration = Duration::from_millis(5);
const SILENCE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Linux's default limit on connecting (`tcp_syn_retries`).
const CONNECT_TIMEOUT: Duration = Duration::from_secs(127);
/// Linux's default limit on retransmitting (`tcp_retries2`).
const RETRANSMIT_TIMEOUT: Duration = Duration::from_secs(924);

impl State {
    /// Sets the time, and delivers the segments that are due.
    pub(crate) fn deliver(&mut self, now: Duration) {
        self.now = now;
        for id in std::mem::take(&mut self.sending) {
            self.flush(id);
        }
        if now >= self.next_silence_check {
            self.next_silence_check = now + SILENCE_CHECK_INTERVAL;
            for id in self.endpoints_where(|endpoint| endpoint.error.is_none()) {
                self.check_silence(id);
            }
        }
    }

    /// Returns for how long the network is expected to have nothing to deliver.
    pub(crate) fn idle_time(&self) -> Duration {
        if self.now < self.last_activity + ACTIVITY {
            return Duration::ZERO;
        }
        let next = self.sending.iter().filter_map(|id| self.endpoints.get(id)?.outgoing.front());
        // A segment that is overdue is held by a partition.
        let due = next.map(|segment| segment.due).filter(|due| *due > self.now).min();
        due.map_or(Duration::MAX, |due| due - self.now)
    }

    /// Queues a segment. Another process gets it in a later step, because that process's clock may lag within this one.
    pub(super) fn send(&mut self, id: SocketId, payload: Payload) {
        let Some(endpoint) = self.endpoints.get(&id) else { return };
        let is_within_process = self.endpoints.get(&endpoint.peer).is_some_and(|peer| peer.owner == endpoint.owner);
        let from = endpoint.owner.machine;
        let to = endpoint.tcp.and_then(|tcp| self.routes.holder(from, tcp.remote.ip())).unwrap_or(from);
        let bytes = if let Payload::Data(bytes) = &payload { bytes.len() } else { 0 };
        let due = self.links.transmit(from, to, bytes, self.now) + self.draw_latency(from, to);
        if let Some(endpoint) = self.endpoints.get_mut(&id) {
            endpoint.outgoing.push_back(Segment { due, payload });
        }
        self.sending.insert(id);
        if is_within_process {
            self.flush(id);
        } else {
            self.last_activity = self.now;
        }
    }

    /// Resets the client's end of a connection if `machine` has the server's address, but does not know the connection.
    pub(crate) fn tickle(&mut self, machine: MachineId, server: SocketAddr, client: SocketAddr) {
        let is_reset = |endpoint: &Endpoint| {
            endpoint.tcp.is_some_and(|tcp| tcp.local == client && tcp.remote == server)
                && self.routes.is_open(machine, endpoint.owner.machine)
                && self.destination(endpoint) == Some(machine)
                && !self.has_peer(endpoint, machine)
        };
        for id in self.endpoints_where(is_reset) {
            self.fail(id, ErrorKind::ConnectionReset);
        }
    }

    /// Returns between one and two times the link's latency.
    fn draw_latency(&self, from: MachineId, to: MachineId) -> Duration {
        let least = self.routes.latency(from, to);
        least + Duration::from_micros(self.seed.below(u64::try_from(least.as_micros()).unwrap_or(u64::MAX)))
    }

    /// Returns the machine that an endpoint's segments reach now, if any.
    fn destination(&self, endpoint: &Endpoint) -> Option<MachineId> {
        let from = endpoint.owner.machine;
        let Some(tcp) = endpoint.tcp else { return Some(from) };
        let to = self.routes.holder(from, tcp.remote.ip())?;
        (self.routes.has_address(from, tcp.local.ip()) && self.routes.is_open(from, to)).then_some(to)
    }

    /// Returns whether `machine` has the other end of the connection.
    fn has_peer(&self, endpoint: &Endpoint, machine: MachineId) -> bool {
        self.endpoints.get(&endpoint.peer).is_some_and(|peer| peer.owner.machine == machine && peer.error.is_none())
    }

    fn flush(&mut self, id: SocketId) {
        while self.deliver_next(id).is_some() {}
        if self.endpoints.get(&id).is_some_and(|endpoint| !endpoint.outgoing.is_empty()) {
            self.sending.insert(id);
        }
        self.remove_if_done(id);
    }

    /// Delivers an endpoint's oldest segment, or returns `None` if none can be delivered now.
    fn deliver_next(&mut self, id: SocketId) -> Option<()> {
        let endpoint = self.endpoints.get(&id)?;
        let segment = endpoint.outgoing.front().filter(|segment| segment.due <= self.now)?;
        let to = self.destination(endpoint)?;
        let has_peer = self.has_peer(endpoint, to);
        // Whether a connection is accepted or reset, the sender learns it only through the opposite direction.
        let needs_answer = !has_peer && !matches!(segment.payload, Payload::Reset);
        if needs_answer && !self.routes.is_open(to, endpoint.owner.machine) {
            return None;
        }
        let peer = endpoint.peer;
        if to != endpoint.owner.machine {
            self.last_activity = self.now;
        }
        match self.endpoints.get_mut(&id)?.outgoing.pop_front()?.payload {
            Payload::Connect => self.admit(id, to),
            payload if has_peer => self.receive(peer, payload),
            Payload::Reset => {}
            _ => self.fail(id, ErrorKind::ConnectionReset),
        }
        Some(())
    }

    fn receive(&mut self, id: SocketId, payload: Payload) {
        let Some(endpoint) = self.endpoints.get_mut(&id) else { return };
        match payload {
            Payload::Connect | Payload::Accepted => {
                endpoint.is_connecting = false;
                self.wakers.wake(&mut endpoint.writer);
            }
            // A closed endpoint remains only while it has segments queued, so the reset follows them.
            Payload::Data(_) if endpoint.is_closed => {
                endpoint.outgoing.push_back(Segment { due: self.now, payload: Payload::Reset });
            }
            Payload::Data(bytes) => {
                endpoint.received.push_back(bytes);
                self.wakers.wake(&mut endpoint.reader);
            }
            Payload::End => {
                endpoint.has_received_end = true;
                self.wakers.wake(&mut endpoint.reader);
            }
            Payload::Reset => self.fail(id, ErrorKind::ConnectionReset),
        }
    }

    /// Applies TCP's timeouts and keepalive probes. An idle connection without a limit on silence never notices a lost peer.
    fn check_silence(&mut self, id: SocketId) {
        let Some(endpoint) = self.endpoints.get(&id) else { return };
        let silence = self.now - endpoint.heard;
        let answering = self.destination(endpoint).filter(|to| self.routes.is_open(*to, endpoint.owner.machine));
        let is_on_its_way = endpoint.is_connecting && !endpoint.outgoing.is_empty();
        let is_heard = answering.is_some_and(|to| is_on_its_way || self.has_peer(endpoint, to));
        match silence_limit(endpoint).filter(|_| !is_heard) {
            Some(limit) if answering.is_some() && silence >= limit / 3 => self.fail(id, ErrorKind::ConnectionReset),
            Some(limit) if silence >= limit => self.fail(id, ErrorKind::TimedOut),
            Some(_) => {}
            None => {
                self.endpoints.entry(id).and_modify(|endpoint| endpoint.heard = self.now);
            }
        }
    }
}

fn silence_limit(endpoint: &Endpoint) -> Option<Duration> {
    if endpoint.is_connecting {
        return Some(CONNECT_TIMEOUT);
    }
    endpoint.silence_limit.or((!endpoint.outgoing.is_empty()).then_some(RETRANSMIT_TIMEOUT))
}
