//! What the users of the TLS port may hold (docs/protocols/base.md#fair-shares).
//!
//! Admins are counted apart from the other roles, and nodes not at all, so a flood by one of them leaves the others their share.

use std::sync::Arc;

use runtime::limits::{
    Account, ConnectionLimits, Connections, Ledger, LimitMetrics, PeerAddress, PerKey, Shares, Slot,
};
use tokio::sync::Semaphore;
use types::{BLOCK_LENGTH_MAX, UserRole};

/// The shares of each resource.
#[derive(Clone, Copy, Debug)]
pub struct UserShares {
    /// Connections.
    pub connections: Shares,
    /// Bytes of requests and responses.
    pub memory: Shares,
    /// Sessions.
    pub sessions: Shares,
}

/// What all users hold on one node.
#[derive(Debug)]
pub struct UserLimits {
    admins: Group,
    others: Group,
}

#[derive(Debug)]
struct Group {
    user_connections: Connections<String>,
    address_connections: Connections,
    memory: Ledger,
    sessions: Ledger,
    reads: PerKey<String, Semaphore>,
    reads_max: usize,
}

/// The accounts that a connection's requests are charged to.
#[derive(Debug)]
pub struct Allowance {
    /// Bytes of requests and responses.
    pub memory: Account,
    /// Sessions.
    pub sessions: Account,
    /// Bounds the user's reads of blocks, whose length is known only afterwards.
    pub reads: Arc<Semaphore>,
}

/// The places of a user's connection.
#[derive(Debug)]
pub(super) struct UserSlots {
    /// Is evicted if the port is full and this user has the most connections.
    pub user: Slot<String>,
    _address: Slot,
}

impl UserLimits {
    /// Creates the limits. The admins have the same totals again, and each may use as much as one address of the other roles.
    pub fn new(shares: UserShares, metrics: &LimitMetrics) -> Self {
        let widen = |shares: Shares| Shares { per_user: shares.per_address, per_address: shares.total, ..shares };
        let UserShares { connections, memory, sessions } = shares;
        let admins = UserShares { connections: widen(connections), memory: widen(memory), sessions: widen(sessions) };
        Self { admins: Group::new("admin", admins, metrics), others: Group::new("user", shares, metrics) }
    }

    /// Admits a connection, unless its user or address has too many.
    pub(super) fn admit(&self, user: &str, role: UserRole, address: PeerAddress) -> Option<(UserSlots, Allowance)> {
        let group = if role == UserRole::Admin { &self.admins } else { &self.others };
        let address_slot = group.address_connections.admit(address)?;
        address_slot.mark_in_use();
        let user_slot = group.user_connections.admit(user.to_owned())?;
        user_slot.mark_in_use();
        let allowance = Allowance {
            memory: group.memory.account(user, address),
            sessions: group.sessions.account(user, address),
            reads: group.reads.get(user.to_owned(), || Semaphore::new(group.reads_max)),
        };
        Some((UserSlots { user: user_slot, _address: address_slot }, allowance))
    }
}

impl Group {
    fn new(name: &str, UserShares { connections, memory, sessions }: UserShares, metrics: &LimitMetrics) -> Self {
        let per_user = ConnectionLimits { total: connections.total as usize, per_peer: connections.per_user as usize };
        let per_address = ConnectionLimits { total: usize::MAX, per_peer: connections.per_address as usize };
        Self {
            user_connections: Connections::new(&format!("{name}_connections"), per_user, metrics),
            address_connections: Connections::new(&format!("{name}_connections_by_address"), per_address, metrics),
            memory: Ledger::new(&format!("{name}_request_bytes"), memory, metrics),
            sessions: Ledger::new(&format!("{name}_sessions"), sessions, metrics),
            reads: PerKey::default(),
            reads_max: (memory.per_user / u64::from(BLOCK_LENGTH_MAX)).max(1) as usize,
        }
    }
}
