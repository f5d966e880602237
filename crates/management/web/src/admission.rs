//! Which addresses a listener serves, and which of them it limits.

use std::net::IpAddr;

/// How a listener treats the connections from an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// They are closed at once.
    Denied,
    /// The limit for one peer applies.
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
