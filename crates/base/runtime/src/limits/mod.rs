//! Limits on what one peer may hold, shared by all listeners (docs/protocols/base.md#fair-shares).
//!
//! [`Connections`] decides which connection gives way when a listener is full. A [`Ledger`] counts a resource, such as
//! request memory, for each user, for each address and in total.

mod connections;
mod ledger;

use std::collections::HashMap;
use std::hash::Hash;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

pub use self::connections::{ConnectionLimits, Connections, Slot};
pub use self::ledger::{Account, Charge, Exceeded, Ledger, Scope, Shares};
use crate::Metrics;
use crate::metrics::{Counter, Family, Gauge, Labels};

/// The address under which a peer is counted: an IPv4 address, or the /64 network of an IPv6 host, which can choose any
/// address in it (RFC 8981).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, derive_more::Display)]
pub struct PeerAddress(IpAddr);

impl From<IpAddr> for PeerAddress {
    fn from(address: IpAddr) -> Self {
        Self(match address.to_canonical() {
            IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64))),
            address @ IpAddr::V4(_) => address,
        })
    }
}

/// The metrics of all limits, labelled by the limit's name.
#[derive(Clone, Debug, Default)]
pub struct LimitMetrics {
    used: Family<Labels, Gauge>,
    exceeded: Family<Labels, Counter>,
}

impl LimitMetrics {
    /// Registers the metrics.
    pub fn new(metrics: &Metrics) -> Self {
        Self {
            used: metrics.gauges("limit_used", "Connections, sessions or bytes that count against a limit"),
            exceeded: metrics.counters("limit_exceeded", "Connections closed and requests refused because of a limit"),
        }
    }

    fn used(&self, limit: &str) -> Gauge {
        self.used.get_or_create(&vec![("limit", limit.to_owned())]).clone()
    }

    /// Returns the counter of a limit's refusals.
    pub fn exceeded(&self, limit: &str) -> Counter {
        self.exceeded.get_or_create(&vec![("limit", limit.to_owned())]).clone()
    }
}

/// A value for each key, which all who use the key share, and which lasts as long as one of them holds it.
#[derive(Debug)]
pub struct PerKey<K, V>(Mutex<HashMap<K, Weak<V>>>);

impl<K, V> Default for PerKey<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Eq + Hash, V> PerKey<K, V> {
    /// Returns the value of `key`, which `create` supplies if nobody holds it.
    pub fn get(&self, key: K, create: impl FnOnce() -> V) -> Arc<V> {
        let mut values = self.0.lock();
        if let Some(value) = values.get(&key).and_then(Weak::upgrade) {
            return value;
        }
        if values.len() == values.capacity() {
            values.retain(|_, value| value.strong_count() > 0);
        }
        let value = Arc::new(create());
        values.insert(key, Arc::downgrade(&value));
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv6_host_is_counted_by_its_network() {
        let peer = |address: &str| PeerAddress::from(address.parse::<IpAddr>().unwrap());
        assert_eq!(peer("2001:db8::1"), peer("2001:db8::2"));
        assert_ne!(peer("2001:db8::1"), peer("2001:db8:0:1::1"));
        assert_eq!(peer("192.0.2.1"), peer("::ffff:192.0.2.1"));
        assert_ne!(peer("::ffff:192.0.2.1"), peer("::ffff:192.0.2.2"));
    }

    #[test]
    fn unused_keys_are_forgotten() {
        let values = PerKey::default();
        let held = values.get(0, || "held");
        (1..10_000).for_each(|key| drop(values.get(key, || "dropped")));
        assert!(values.0.lock().len() < 100);
        assert!(Arc::ptr_eq(&held, &values.get(0, || "new")));
    }
}
