//! The connections of one listener.
//!
//! A new connection displaces an old one that is not in use, so silent connections cannot lock out a peer, even one with
//! the same address. If the listener is full of connections in use, the peer that has the most gives one up.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use futures::task::AtomicWaker;
use parking_lot::Mutex;

use super::{LimitMetrics, PeerAddress};
use crate::metrics::{Counter, Gauge};

/// How many connections a listener keeps open.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// Of all peers.
    pub total: usize,
    /// Of one peer.
    pub per_peer: usize,
}

/// The open connections of a listener, by peer. Clones share them.
#[derive(Clone, Debug)]
pub struct Connections<K = PeerAddress> {
    limits: ConnectionLimits,
    table: Arc<Mutex<Table<K>>>,
    exceeded: Counter,
}

#[derive(Debug)]
struct Table<K> {
    /// The connections of each peer, oldest first.
    peers: HashMap<K, BTreeMap<u64, Arc<State>>>,
    last_id: u64,
    count: usize,
    used: Gauge,
}

#[derive(Debug, Default)]
struct State {
    is_in_use: AtomicBool,
    is_evicted: AtomicBool,
    waker: AtomicWaker,
}

/// The place of a connection, until it is dropped. Its owner closes the connection when it is evicted.
#[derive(Debug)]
pub struct Slot<K: Eq + Hash = PeerAddress> {
    table: Arc<Mutex<Table<K>>>,
    peer: K,
    id: u64,
    state: Arc<State>,
}

impl<K: Clone + Eq + Hash> Connections<K> {
    /// Creates an empty table, whose metrics are labelled with `name`.
    pub fn new(name: &str, limits: ConnectionLimits, metrics: &LimitMetrics) -> Self {
        let table = Table { peers: HashMap::new(), last_id: 0, count: 0, used: metrics.used(name) };
        Self { limits, table: Arc::new(Mutex::new(table)), exceeded: metrics.exceeded(name) }
    }

    /// Admits a connection, which is not in use yet, or returns `None` if it must be closed.
    pub fn admit(&self, peer: K) -> Option<Slot<K>> {
        self.admit_up_to(peer, self.limits.per_peer)
    }

    /// Like [`Self::admit`], for a proxy or tunnel, which stands for many peers and may use the whole listener.
    pub fn admit_proxy(&self, peer: K) -> Option<Slot<K>> {
        self.admit_up_to(peer, self.limits.total)
    }

    /// Returns the peers that have a connection, in no particular order.
    pub fn peers(&self) -> Vec<K> {
        self.table.lock().peers.keys().cloned().collect()
    }

    fn admit_up_to(&self, peer: K, peer_max: usize) -> Option<Slot<K>> {
        let mut table = self.table.lock();
        let held = table.peers.get(&peer).map_or(0, BTreeMap::len);
        if held >= peer_max || table.count >= self.limits.total {
            self.exceeded.inc();
            let victim = if held >= peer_max { table.oldest_unused(&peer) } else { table.victim(held) };
            let (owner, id) = victim?;
            let evicted = table.remove(&owner, id)?;
            evicted.is_evicted.store(true, Ordering::Release);
            evicted.waker.wake();
        }
        table.last_id += 1;
        table.count += 1;
        table.used.inc();
        let id = table.last_id;
        let state = Arc::<State>::default();
        table.peers.entry(peer.clone()).or_default().insert(id, Arc::clone(&state));
        Some(Slot { table: Arc::clone(&self.table), peer, id, state })
    }
}

impl<K: Clone + Eq + Hash> Table<K> {
    fn oldest_unused(&self, peer: &K) -> Option<(K, u64)> {
        Some((peer.clone(), unused(self.peers.get(peer)?).next()?))
    }

    /// Chooses the connection that gives way to a peer that has `held` already.
    fn victim(&self, held: usize) -> Option<(K, u64)> {
        let rank = |open: &BTreeMap<_, _>| (unused(open).count(), std::cmp::Reverse(unused(open).next()));
        let (idlest, _) = self.peers.iter().max_by_key(|(_, open)| rank(open))?;
        let (largest, open) = self.peers.iter().max_by_key(|(_, open)| open.len())?;
        // A few unused connections are probably newcomers, which must get the time to send a request.
        let unused_count: usize = self.peers.values().map(|open| unused(open).count()).sum();
        if open.len() <= held + 1 || unused_count * 4 >= self.count {
            return self.oldest_unused(idlest);
        }
        self.oldest_unused(largest).or_else(|| Some((largest.clone(), *open.keys().next()?)))
    }
}

impl<K: Eq + Hash> Table<K> {
    fn remove(&mut self, peer: &K, id: u64) -> Option<Arc<State>> {
        let open = self.peers.get_mut(peer)?;
        let state = open.remove(&id)?;
        if open.is_empty() {
            self.peers.remove(peer);
        }
        self.count -= 1;
        self.used.dec();
        Some(state)
    }
}

fn unused(open: &BTreeMap<u64, Arc<State>>) -> impl Iterator<Item = u64> {
    open.iter().filter(|(_, state)| !state.is_in_use.load(Ordering::Relaxed)).map(|(id, _)| *id)
}

impl<K: Eq + Hash> Slot<K> {
    /// Protects the connection from being displaced by its own peer, or by one that has about as many.
    pub fn mark_in_use(&self) {
        self.state.is_in_use.store(true, Ordering::Relaxed);
    }

    /// Ends that protection.
    pub fn mark_unused(&self) {
        self.state.is_in_use.store(false, Ordering::Relaxed);
    }

    /// Is ready once the connection must be closed. Wakes only the task that has polled last.
    pub fn poll_evicted(&self, context: &Context<'_>) -> Poll<()> {
        self.state.waker.register(context.waker());
        if self.state.is_evicted.load(Ordering::Acquire) { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Runs the future that serves the connection, or drops it and returns `None` on eviction.
    pub async fn unless_evicted<F: Future>(&self, future: F) -> Option<F::Output> {
        tokio::select! {
            biased;
            () = std::future::poll_fn(|context| self.poll_evicted(context)) => None,
            output = future => Some(output),
        }
    }
}

impl<K: Eq + Hash> Drop for Slot<K> {
    fn drop(&mut self) {
        self.table.lock().remove(&self.peer, self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connections(total: usize, per_peer: usize) -> Connections<u32> {
        Connections::new("test", ConnectionLimits { total, per_peer }, &LimitMetrics::default())
    }

    fn in_use(connections: &Connections<u32>, peer: u32) -> Slot<u32> {
        let slot = connections.admit(peer).unwrap();
        slot.mark_in_use();
        slot
    }

    fn evicted(slots: &[Slot<u32>]) -> Vec<bool> {
        slots.iter().map(|slot| slot.state.is_evicted.load(Ordering::Relaxed)).collect()
    }

    #[test]
    fn peer_at_its_limit_displaces_only_its_own_unused_connections() {
        let connections = connections(100, 3);
        let other = connections.admit(2).unwrap();
        let slots = [other, in_use(&connections, 1), connections.admit(1).unwrap(), connections.admit(1).unwrap()];
        let _fourth = in_use(&connections, 1);
        assert_eq!(evicted(&slots), [false, false, true, false]);
        let fifth = in_use(&connections, 1);
        assert!(connections.admit(1).is_none());
        assert!(connections.admit_proxy(1).is_some());
        drop(fifth);
        assert!(connections.admit(1).is_some());
    }

    #[test]
    fn full_listener_takes_from_the_peer_with_the_most() {
        let connections = connections(4, 4);
        let slots = [1, 2, 2, 2].map(|peer| in_use(&connections, peer));
        let _newcomers = [3, 4].map(|peer| in_use(&connections, peer));
        assert_eq!(evicted(&slots), [false, true, true, false]);
        assert!(connections.admit(5).is_none(), "every peer has one connection in use");
    }

    #[test]
    fn silent_connections_from_many_addresses_displace_each_other() {
        let connections = connections(8, 8);
        let slots = [1; 4].map(|peer| in_use(&connections, peer));
        let silent: Vec<_> = (2..100).map(|peer| connections.admit(peer).unwrap()).collect();
        assert_eq!(evicted(&slots), [false; 4]);
        assert_eq!(evicted(&silent).iter().position(|is_evicted| !is_evicted), Some(94));
        drop((slots, silent));
        assert!(connections.table.lock().peers.is_empty());
    }
}
