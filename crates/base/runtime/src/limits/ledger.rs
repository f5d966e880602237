//! Counts a resource for each user, for each address and in total. A charge takes a few atomic operations and never waits.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use thiserror::Error;

use super::{LimitMetrics, PeerAddress, PerKey};
use crate::metrics::{Counter, Gauge};

/// How much of a resource may be held.
#[derive(Clone, Copy, Debug)]
pub struct Shares {
    /// By one user.
    pub per_user: u64,
    /// From one address.
    pub per_address: u64,
    /// By all together.
    pub total: u64,
}

/// Whom a limit applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Scope {
    /// [`Shares::per_user`].
    #[display("this user")]
    User,
    /// [`Shares::per_address`].
    #[display("this address")]
    Address,
    /// [`Shares::total`].
    #[display("all users")]
    Total,
}

/// A charge was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the limit of {limit} for {scope} is reached")]
pub struct Exceeded {
    /// Whose limit it would exceed.
    pub scope: Scope,
    /// That limit.
    pub limit: u64,
}

/// The accounts of one resource.
#[derive(Debug)]
pub struct Ledger {
    common: Arc<Common>,
    users: PerKey<String, AtomicU64>,
    addresses: PerKey<PeerAddress, AtomicU64>,
}

#[derive(Debug)]
struct Common {
    shares: Shares,
    total: AtomicU64,
    used: Gauge,
    exceeded: Counter,
}

/// The counters of a user at an address. Clones share them.
#[derive(Clone, Debug)]
pub struct Account(Arc<Counters>);

#[derive(Debug)]
struct Counters {
    user: Arc<AtomicU64>,
    address: Arc<AtomicU64>,
    common: Arc<Common>,
}

/// An amount that counts against an account until it is dropped.
#[derive(Debug)]
#[must_use = "dropping the charge releases the amount"]
pub struct Charge {
    account: Account,
    amount: u32,
}

impl Ledger {
    /// Creates a ledger whose metrics are labelled with `name`.
    pub fn new(name: &str, shares: Shares, metrics: &LimitMetrics) -> Self {
        let common =
            Common { shares, total: AtomicU64::new(0), used: metrics.used(name), exceeded: metrics.exceeded(name) };
        Self { common: Arc::new(common), users: PerKey::default(), addresses: PerKey::default() }
    }

    /// Looks up an account, which a connection does once.
    pub fn account(&self, user: &str, address: PeerAddress) -> Account {
        Account(Arc::new(Counters {
            user: self.users.get(user.to_owned(), AtomicU64::default),
            address: self.addresses.get(address, AtomicU64::default),
            common: Arc::clone(&self.common),
        }))
    }
}

impl Account {
    /// Charges an amount, unless that would exceed a limit.
    pub fn charge(&self, amount: usize) -> Result<Charge, Exceeded> {
        let amount = u32::try_from(amount).unwrap_or(u32::MAX);
        let counters = self.counters();
        // The user comes first, so that one at its limit never takes from the others, even briefly.
        for (index, &(scope, limit, used)) in counters.iter().enumerate() {
            if used.fetch_add(amount.into(), Ordering::Relaxed) + u64::from(amount) > limit {
                for (_, _, used) in counters.iter().take(index + 1) {
                    used.fetch_sub(amount.into(), Ordering::Relaxed);
                }
                self.0.common.exceeded.inc();
                return Err(Exceeded { scope, limit });
            }
        }
        self.0.common.used.inc_by(amount.into());
        Ok(Charge { account: self.clone(), amount })
    }

    fn counters(&self) -> [(Scope, u64, &AtomicU64); 3] {
        let Counters { user, address, common } = &*self.0;
        [
            (Scope::User, common.shares.per_user, user),
            (Scope::Address, common.shares.per_address, address),
            (Scope::Total, common.shares.total, &common.total),
        ]
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        for (_, _, used) in self.account.counters() {
            used.fetch_sub(self.amount.into(), Ordering::Relaxed);
        }
        self.account.0.common.used.dec_by(self.amount.into());
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    #[test]
    fn each_scope_limits_and_refusals_cost_nothing() {
        let ledger = Ledger::new("test", Shares { per_user: 2, per_address: 3, total: 4 }, &LimitMetrics::default());
        let charge = |user, host: u8, amount| {
            let account = ledger.account(user, IpAddr::from([192, 0, 2, host]).into());
            account.charge(amount).map_err(|exceeded| exceeded.scope)
        };
        let first = charge("ada", 1, 2).unwrap();
        assert_eq!(charge("ada", 2, 1).unwrap_err(), Scope::User);
        assert_eq!(charge("bob", 1, 2).unwrap_err(), Scope::Address);
        let _second = charge("bob", 2, 2).unwrap();
        assert_eq!(charge("eve", 3, 1).unwrap_err(), Scope::Total);
        drop(first);
        assert!(charge("ada", 1, 2).is_ok());
        assert_eq!(ledger.common.used.get(), 2);
    }
}
