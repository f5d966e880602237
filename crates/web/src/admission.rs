//! Keeps one client from occupying all connections of a listener.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

/// The connections of one client. A browser opens up to six, and an office may share an address.
const CLIENT_CONNECTIONS_MAX: usize = 64;

/// How a listener treats the connections from an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// They are closed at once.
    Denied,
    /// Up to 64 are served for an IPv4 address or an IPv6 /64 network. Further ones are closed at once.
    Limited,
    /// Only the listener's total applies, because the address stands for many clients.
    Unlimited,
}

impl Admission {
    /// Limits every address but loopback, from which tunnels and local proxies connect.
    pub const fn unless_loopback(address: IpAddr) -> Self {
        if address.to_canonical().is_loopback() { Self::Unlimited } else { Self::Limited }
    }
}

/// Counts as an open connection until it is dropped.
pub type Ticket = Arc<()>;

/// The open connections of each client, as the number of clones of its ticket.
#[derive(Default)]
pub struct Clients(HashMap<IpAddr, Ticket>);

impl Clients {
    /// Returns `None` if the connection must be closed.
    pub fn admit(&mut self, address: IpAddr, admission: Admission) -> Option<Ticket> {
        match admission {
            Admission::Denied => None,
            Admission::Unlimited => Some(Ticket::default()),
            Admission::Limited => {
                self.0.retain(|_, ticket| Arc::strong_count(ticket) > 1);
                let ticket = self.0.entry(client_of(address)).or_default();
                (Arc::strong_count(ticket) <= CLIENT_CONNECTIONS_MAX).then(|| Arc::clone(ticket))
            }
        }
    }
}

/// An IPv6 host can choose any address in its /64 network (RFC 8981).
const fn client_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64))),
        address @ IpAddr::V4(_) => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_at_its_limit_does_not_affect_others() {
        for (first, same, other) in
            [("192.0.2.1", "::ffff:192.0.2.1", "::ffff:192.0.2.2"), ("2001:db8::1", "2001:db8::2", "2001:db8:0:1::1")]
        {
            let mut clients = Clients::default();
            let mut admit = |address: &str, admission| clients.admit(address.parse().unwrap(), admission);
            let mut open: Vec<_> =
                (0..CLIENT_CONNECTIONS_MAX).map(|_| admit(first, Admission::Limited).unwrap()).collect();
            assert!(admit(same, Admission::Limited).is_none());
            assert!(admit(same, Admission::Unlimited).is_some());
            assert!(admit(other, Admission::Limited).is_some());
            assert!(admit(other, Admission::Denied).is_none());
            open.pop();
            assert!(admit(same, Admission::Limited).is_some());
            assert_eq!(clients.0.len(), 1, "clients without connections are forgotten");
        }
    }
}
