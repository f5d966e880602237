//! The simulated network: ordered byte streams with bounded buffers and seeded latency.
//!
//! A partition holds bytes, as retransmission does, until it heals or the connection times out. A killed process resets its
//! connections. A machine without power is silent, and its peers get a reset only when they reach it again.

mod delivery;
mod endpoint;
mod handles;
mod links;
mod listening;
mod routes;

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use parking_lot::Mutex;
use runtime::Seed;

use self::endpoint::{Endpoint, Payload};
use self::links::Links;
use self::listening::Listening;
pub use self::routes::DEFAULT_LATENCY;
use self::routes::Routes;
use crate::Trace;

/// The number of a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MachineId(pub(crate) u16);

/// The number of a socket or listener. It is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SocketId(u64);

/// The process to which a socket belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) machine: MachineId,
    pub(crate) pid: u32,
}

/// All sockets of a world. Clones share them.
#[derive(Clone)]
pub(crate) struct Network(Arc<Mutex<State>>);

/// The state behind a [`Network`].
pub(crate) struct State {
    pub(crate) routes: Routes,
    pub(crate) links: Links,
    endpoints: BTreeMap<SocketId, Endpoint>,
    listeners: BTreeMap<SocketId, Listening>,
    /// The endpoints that may have segments to deliver.
    sending: BTreeSet<SocketId>,
    last_id: u64,
    now: Duration,
    /// When a segment was last sent or delivered.
    last_activity: Duration,
    next_silence_check: Duration,
    wakers: Wakers,
    seed: Seed,
    trace: Trace,
}

/// Waking or dropping a waker may drop a future that owns a socket, so both wait until the lock is released.
#[derive(Default)]
struct Wakers {
    woken: Vec<Waker>,
    replaced: Vec<Waker>,
}

impl Wakers {
    fn wake(&mut self, slot: &mut Option<Waker>) {
        self.woken.extend(slot.take());
    }

    fn register(&mut self, slot: &mut Option<Waker>, waker: &Waker) {
        if !slot.as_ref().is_some_and(|current| current.will_wake(waker)) {
            self.replaced.extend(slot.replace(waker.clone()));
        }
    }
}

impl Network {
    pub(crate) fn new(seed: Seed, trace: Trace) -> Self {
        Self(Arc::new(Mutex::new(State {
            routes: Routes::default(),
            links: Links::default(),
            endpoints: BTreeMap::new(),
            listeners: BTreeMap::new(),
            sending: BTreeSet::new(),
            last_id: 0,
            now: Duration::ZERO,
            last_activity: Duration::ZERO,
            next_silence_check: Duration::ZERO,
            wakers: Wakers::default(),
            seed,
            trace,
        })))
    }

    /// Reads or changes the state, and then wakes the tasks that the change concerns.
    pub(crate) fn with<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.0.lock();
        let result = change(&mut state);
        let wakers = std::mem::take(&mut state.wakers);
        drop(state);
        wakers.woken.into_iter().for_each(Waker::wake);
        result
    }
}

impl State {
    /// Closes all sockets of a process, even those that a reference cycle keeps alive.
    pub(crate) fn close_process(&mut self, owner: Owner) {
        for id in self.listeners_where(|listening| listening.owner == owner) {
            self.close_listener(id);
        }
        for id in self.endpoints_where(|endpoint| endpoint.owner == owner) {
            self.close(id);
        }
    }

    /// Resets all TCP connections to a machine's address, at both ends.
    pub(crate) fn reset_connections(&mut self, machine: MachineId, ip: IpAddr) {
        let is_affected = |endpoint: &Endpoint| endpoint.tcp.is_some_and(|tcp| tcp.local.ip() == ip);
        for id in self.endpoints_where(|endpoint| endpoint.owner.machine == machine && is_affected(endpoint)) {
            self.fail(id, ErrorKind::ConnectionReset);
            self.send(id, Payload::Reset);
        }
    }

    /// Discards a machine's sockets and the bytes that it has in flight, without telling its peers.
    pub(crate) fn cut_power(&mut self, machine: MachineId) {
        self.routes.set_powered(machine, false);
        for id in self.listeners_where(|listening| listening.owner.machine == machine) {
            self.close_listener(id);
        }
        for id in self.endpoints_where(|endpoint| endpoint.owner.machine == machine) {
            self.remove(id);
        }
    }

    fn new_id(&mut self) -> SocketId {
        self.last_id += 1;
        SocketId(self.last_id)
    }

    fn endpoints_where(&self, is_wanted: impl Fn(&Endpoint) -> bool) -> Vec<SocketId> {
        self.endpoints.iter().filter(|(_, endpoint)| is_wanted(endpoint)).map(|(id, _)| *id).collect()
    }

    fn listeners_where(&self, is_wanted: impl Fn(&Listening) -> bool) -> Vec<SocketId> {
        self.listeners.iter().filter(|(_, listening)| is_wanted(listening)).map(|(id, _)| *id).collect()
    }
}
