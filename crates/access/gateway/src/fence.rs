//! The gateway's part in moving a floating address (docs/protocols/access.md#floating-addresses).
//!
//! The move fences the sessions that the gateway has at that time. A call that has arrived at the address must not reach a later
//! session either, so it runs in the scope of an [`AddressLease`], which is checked after the call has got its session.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use namespace::{GATEWAY_LABEL, StoreError, View};
use parking_lot::Mutex;
use runtime::{Clock, Shutdown};
use rustix::io::Errno;
use tokio::time::Instant;
use types::{FloatingAddress, NodeId, SessionId};
use vfs::Result;

use crate::{Gateway, RETRY_DELAY, RETRY_TIMEOUT};

tokio::task_local! {
    static CURRENT: Option<AddressLease>;
}

/// A TCP connection to a floating address: the server's port, and the client.
pub type AddressConnection = (u16, SocketAddr);

/// This node's right to serve at a floating address. It lapses unless it is extended, and ends for good when the node gives up or
/// loses the address. Clones share it.
#[derive(Clone)]
pub struct AddressLease {
    /// Includes the time for which the machine has been suspended.
    until: Arc<Mutex<Option<Instant>>>,
    ended: Shutdown,
    clock: Clock,
    connections: Arc<Mutex<Vec<Weak<AddressConnection>>>>,
    /// Keeps a connection in `connections` for as long as it has this clone.
    _connection: Option<Arc<AddressConnection>>,
}

impl AddressLease {
    fn new(clock: Clock) -> Self {
        let ended = Shutdown::default();
        Self { until: Arc::default(), ended, clock, connections: Arc::default(), _connection: None }
    }

    /// Returns a clone that, for as long as it exists, has a connection recorded for the next holder to reset.
    pub fn for_connection(&self, connection: AddressConnection) -> Self {
        let connection = Arc::new(connection);
        let mut connections = self.connections.lock();
        connections.retain(|other| other.strong_count() > 0);
        connections.push(Arc::downgrade(&connection));
        Self { _connection: Some(connection), ..self.clone() }
    }

    /// Returns the time on the clock that measures leases.
    pub fn now(clock: &Clock) -> Instant {
        clock.now() + clock.suspended()
    }

    /// Returns how long the lease remains valid.
    pub fn remaining(&self) -> Duration {
        let until = self.until.lock().filter(|_| !self.ended.is_cancelled());
        until.map_or(Duration::ZERO, |until| until.saturating_duration_since(Self::now(&self.clock)))
    }

    /// Runs `work` until it finishes, or until the lease, if there is one, ends.
    pub async fn unless_ended<T>(lease: Option<&Self>, work: impl Future<Output = T>) -> Option<T> {
        let Some(lease) = lease else { return Some(work.await) };
        lease.ended.unless_cancelled(work).await
    }

    /// Runs a call that has arrived on a connection with this lease.
    pub fn scope<F: Future>(lease: Option<Self>, call: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(lease, call)
    }

    /// Returns the lease of the current call, if it has one.
    pub fn current() -> Option<Self> {
        let lease = CURRENT.try_with(Clone::clone).ok()??;
        Some(Self { _connection: None, ..lease })
    }

    /// Fails with `EAGAIN` unless the current call's lease, if it has one, is valid. Waits out a lapse, as after an election.
    pub(crate) async fn confirm_current() -> Result<()> {
        let Some(lease) = Self::current() else { return Ok(()) };
        let deadline = lease.clock.now() + RETRY_TIMEOUT;
        while lease.remaining().is_zero() {
            if lease.ended.is_cancelled() || lease.clock.now() >= deadline {
                return Err(Errno::AGAIN.into());
            }
            lease.clock.sleep(RETRY_DELAY).await;
        }
        Ok(())
    }
}

impl Gateway {
    /// Starts or extends the lease on an address, until a time from [`AddressLease::now`].
    pub fn extend_lease(&self, ip: IpAddr, until: Instant) -> AddressLease {
        let mut leases = self.leases.lock();
        let lease = leases.entry(ip).or_insert_with(|| AddressLease::new(self.options.clock.clone()));
        *lease.until.lock() = Some(until);
        lease.clone()
    }

    /// Returns the lease on an address, unless this node has none or has ended it.
    pub fn lease(&self, ip: IpAddr) -> Option<AddressLease> {
        self.leases.lock().get(&ip).cloned()
    }

    /// Returns the open connections to an address.
    pub fn connections_to(&self, ip: IpAddr) -> BTreeSet<AddressConnection> {
        let Some(lease) = self.lease(ip) else { return BTreeSet::new() };
        lease.connections.lock().iter().filter_map(|connection| Some(*connection.upgrade()?)).collect()
    }

    /// Ends the lease on an address, if there is one, which closes the connections to it.
    pub fn end_lease(&self, ip: IpAddr) {
        if let Some(lease) = self.leases.lock().remove(&ip) {
            lease.ended.cancel();
        }
    }

    /// Returns the lease for a connection that has been accepted at `local`, or `None` if that is the node's own address. Fails
    /// with `EADDRNOTAVAIL` for a floating address without a lease, since the connection may have waited through a move.
    pub fn lease_at(&self, local: SocketAddr, peer: SocketAddr) -> Result<Option<AddressLease>> {
        let ip = local.ip().to_canonical();
        if let Some(lease) = self.leases.lock().get(&ip) {
            let client = SocketAddr::new(peer.ip().to_canonical(), peer.port());
            return Ok(Some(lease.for_connection((local.port(), client))));
        }
        let floating = self.state.peek(|view| view.record::<FloatingAddress>(&ip.to_string())).map_err(crate::errno)?;
        if floating.is_some() { Err(Errno::ADDRNOTAVAIL.into()) } else { Ok(None) }
    }
}

/// Returns the label of a node's gateway session. Any other session that commits the changes of the gateway's clients must have
/// this label too, followed by `: ` and any text, so that it is fenced.
pub fn session_label(node: NodeId) -> String {
    format!("{GATEWAY_LABEL}{node}")
}

/// Returns whether a label starts with the [`session_label`] of some node.
pub fn is_session_label(label: &str) -> bool {
    label.starts_with(GATEWAY_LABEL)
}

/// Returns the label of a session that serves only the clients of one address, so that the move of another does not fence it.
pub fn address_session_label(node: NodeId, ip: IpAddr) -> String {
    format!("{}{}{ip}", session_label(node), namespace::SMB_SERVER_LABEL)
}

/// Returns the sessions of a node's gateway that can still make changes, except those that serve only one of the `kept` addresses.
pub fn sessions_of(view: &View, node: NodeId, kept: &[IpAddr]) -> Result<Vec<SessionId>, StoreError> {
    let label = session_label(node);
    let spared: Vec<_> = kept.iter().map(|ip| address_session_label(node, *ip)).collect();
    let found = view.find_sessions(|session| {
        let is_live = !session.is_fenced && !session.has_expired;
        is_live && session.label.split(": ").next() == Some(&label) && !spared.contains(&session.label)
    })?;
    Ok(found.iter().map(|session| session.id).collect())
}

/// Returns whether a session is known to have ended or been fenced.
pub fn is_unusable(view: &View, session: SessionId) -> Result<bool, StoreError> {
    // A session's ID is the revision that opened it, which this node may not have applied yet.
    let is_applied = session.0 <= view.revision().0;
    Ok(is_applied && view.session(session)?.is_none_or(|session| session.is_fenced || session.has_expired))
}
