//! The clients and sessions that a node knows, and their leases (RFC 8881, sections 18.35 and 18.36).
//!
//! Nobody authenticates, so a client ID or session works only from the address that created it, and only from
//! privileged ports if it was created from one. Each address of the server counts as a server of its own, because it can move to
//! another node alone.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use runtime::limits::Charge;
use tokio::time::Instant;
use types::FIRST_UNPRIVILEGED_PORT;

use super::LEASE;
use super::back_channel::BackChannel;
use super::client::Client;
use super::session::{Channel, Session, SessionKey};
use super::status::{Result, Status};

const SESSIONS_PER_CLIENT: usize = 4;
/// Allows for a renewal that is in transit.
pub const EXPIRY: Duration = LEASE.saturating_add(Duration::from_secs(5));

/// The two ends of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    pub peer: IpAddr,
    /// Distinguishes a host's kernel from its unprivileged users.
    pub has_privileged_port: bool,
    pub local: IpAddr,
}

impl Route {
    pub fn new(peer: SocketAddr, local: SocketAddr) -> Self {
        let has_privileged_port = peer.port() < FIRST_UNPRIVILEGED_PORT;
        Self { peer: peer.ip().to_canonical(), has_privileged_port, local: local.ip().to_canonical() }
    }
}

/// What a client says about itself in `EXCHANGE_ID`.
#[derive(Clone, Copy)]
pub struct Identity {
    pub route: Route,
    /// A hash of the client owner.
    pub owner: u64,
    /// Changes when the client restarts.
    pub verifier: u64,
    pub uid: u32,
}

struct Record {
    identity: Identity,
    client: Arc<Client>,
    renewed: Instant,
    /// Whether the floating address has been unavailable here at some time since `renewed`.
    was_cut_off: bool,
    sessions: Vec<Arc<Session>>,
    /// The results of the last `CREATE_SESSION`, which confirms the record.
    created: Option<Created>,
    _charge: Charge,
}

#[derive(Clone, Copy)]
pub struct Created {
    pub sequence: u32,
    pub key: SessionKey,
    pub fore: Channel,
    pub back: Channel,
}

/// The results of `EXCHANGE_ID`.
pub struct Registration {
    pub client: u64,
    pub next_sequence: u32,
    pub is_confirmed: bool,
}

impl Record {
    fn is_of(&self, identity: &Identity) -> bool {
        self.identity.route == identity.route && self.identity.owner == identity.owner
    }

    fn is_busy(&self) -> bool {
        !self.sessions.is_empty() || !self.client.files.lock().is_empty()
    }

    const fn renew(&mut self, now: Instant) {
        self.renewed = now;
        self.was_cut_off = false;
    }

    fn registration(&self) -> Registration {
        let next_sequence = self.created.map_or(1, |created| created.sequence.wrapping_add(1));
        Registration { client: self.client.id, next_sequence, is_confirmed: self.created.is_some() }
    }
}

#[derive(Default)]
pub struct Registry {
    records: HashMap<u64, Record>,
    /// Clients that have lost their record, and whose state has yet to be released.
    ended: Vec<Arc<Client>>,
}

impl Registry {
    pub fn clients(&self) -> impl Iterator<Item = &Arc<Client>> {
        self.records.values().map(|record| &record.client)
    }

    /// Returns the back channels of a client's sessions.
    pub fn back_channels(&self, client: &Client) -> Vec<Arc<BackChannel>> {
        let sessions = self.records.get(&client.id).into_iter().flat_map(|record| &record.sessions);
        sessions.filter_map(|session| session.back_channel.get().cloned()).collect()
    }

    pub fn confirmed_client(&self, identity: &Identity) -> Option<Arc<Client>> {
        self.confirmed(identity).map(|record| Arc::clone(&record.client))
    }

    /// `EXCHANGE_ID` with `EXCHGID4_FLAG_UPD_CONFIRMED_REC_A`. There is nothing that a client could update.
    pub fn update(&self, identity: &Identity) -> Result<Registration> {
        match self.confirmed(identity).ok_or(Status::NOENT)? {
            record if record.identity.verifier != identity.verifier => Err(Status::NOT_SAME),
            record if record.identity.uid != identity.uid => Err(Status::PERM),
            record => Ok(record.registration()),
        }
    }

    /// `EXCHANGE_ID`. The state of a client that has restarted stays until its new record is confirmed.
    pub fn register(
        &mut self,
        identity: Identity,
        now: Instant,
        new: impl FnOnce() -> Result<(Client, Charge)>,
    ) -> Result<Registration> {
        match self.confirmed(&identity) {
            Some(record) if record.identity.uid != identity.uid && record.is_busy() => return Err(Status::CLID_INUSE),
            Some(record) if record.identity.uid != identity.uid => self.remove_if(|record| record.is_of(&identity)),
            Some(record) if record.identity.verifier == identity.verifier => return Ok(record.registration()),
            _ => {}
        }
        self.remove_if(|record| record.is_of(&identity) && (record.created.is_none() || record.client.is_lost()));
        let (client, _charge) = new()?;
        let client = Arc::new(client);
        let record =
            Record { identity, client, renewed: now, was_cut_off: false, sessions: Vec::new(), created: None, _charge };
        let registration = record.registration();
        self.records.insert(registration.client, record);
        Ok(registration)
    }

    /// `CREATE_SESSION`. Returns `wanted`, or the earlier results if it is a retransmission.
    pub fn create_session(&mut self, route: Route, uid: u32, wanted: Created, now: Instant) -> Result<Created> {
        let record = self.record(route, wanted.key.client).ok_or(Status::STALE_CLIENTID)?;
        match record.created {
            Some(created) if created.sequence == wanted.sequence => return Ok(created),
            None if record.identity.uid != uid => return Err(Status::CLID_INUSE),
            _ if wanted.sequence != record.registration().next_sequence => return Err(Status::SEQ_MISORDERED),
            _ if !wanted.fore.is_usable() || !wanted.back.is_usable() => return Err(Status::TOOSMALL),
            _ if record.sessions.len() >= SESSIONS_PER_CLIENT => return Err(Status::NOSPC),
            _ => {}
        }
        record.sessions.push(Arc::new(Session::new(wanted.key, wanted.fore)));
        record.created = Some(wanted);
        record.renew(now);
        let identity = record.identity;
        let id = wanted.key.client;
        self.remove_if(|other| other.is_of(&identity) && other.created.is_some() && other.client.id != id);
        Ok(wanted)
    }

    /// Returns a session with its client, and renews the lease.
    pub fn session(&mut self, route: Route, key: SessionKey, now: Instant) -> Result<(Arc<Client>, Arc<Session>)> {
        let record = self.record(route, key.client).ok_or(Status::BADSESSION)?;
        let session = Arc::clone(record.sessions.iter().find(|session| session.key == key).ok_or(Status::BADSESSION)?);
        record.renew(now);
        Ok((Arc::clone(&record.client), session))
    }

    pub fn destroy_session(&mut self, route: Route, key: SessionKey) -> Result<()> {
        let sessions = &mut self.record(route, key.client).ok_or(Status::BADSESSION)?.sessions;
        sessions.swap_remove(sessions.iter().position(|session| session.key == key).ok_or(Status::BADSESSION)?);
        Ok(())
    }

    pub fn destroy_client(&mut self, route: Route, id: u64) -> Result<()> {
        if self.record(route, id).ok_or(Status::STALE_CLIENTID)?.is_busy() {
            return Err(Status::CLIENTID_BUSY);
        }
        self.remove_if(|record| record.client.id == id);
        Ok(())
    }

    /// Extends all leases by the length of a pause of this node, because their renewals may be waiting in its sockets.
    pub fn extend_leases(&mut self, pause: Duration, now: Instant) {
        for record in self.records.values_mut() {
            record.renewed = now.min(record.renewed + pause);
        }
    }

    /// Removes the clients that are lost or whose leases have expired. A request in progress renews a lease.
    ///
    /// A client that may have been unable to renew its lease is not ended. Its state stays in the cluster, to be reclaimed or to
    /// expire there.
    pub fn expire(&mut self, now: Instant) {
        for record in self.records.values_mut() {
            if record.sessions.iter().any(|session| Arc::strong_count(session) > 1) {
                record.renew(now);
            }
            record.was_cut_off |= record.client.is_cut_off();
        }
        self.records.retain(|_, record| !record.was_cut_off || now <= record.renewed + EXPIRY);
        self.remove_if(|record| record.client.is_lost() || record.renewed + EXPIRY < now);
    }

    /// Returns the removed clients, for [`Client::end`].
    pub fn take_ended(&mut self) -> Vec<Arc<Client>> {
        std::mem::take(&mut self.ended)
    }

    fn confirmed(&self, identity: &Identity) -> Option<&Record> {
        let mut own = self.records.values().filter(|record| record.is_of(identity));
        own.find(|record| record.created.is_some() && !record.client.is_lost())
    }

    fn record(&mut self, route: Route, id: u64) -> Option<&mut Record> {
        self.records.get_mut(&id).filter(|record| record.identity.route == route && !record.client.is_lost())
    }

    fn remove_if(&mut self, condition: impl Fn(&Record) -> bool) {
        let removed = self.records.extract_if(|_, record| condition(record));
        self.ended.extend(removed.filter(|(_, record)| record.created.is_some()).map(|(_, record)| record.client));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_in_one_subnet_have_different_routes() {
        let route = |peer: &str| Route::new(peer.parse().unwrap(), "[2001:db8::50]:2049".parse().unwrap());
        assert_ne!(route("[2001:db8::1]:700"), route("[2001:db8::2]:700"));
        assert_eq!(route("[2001:db8::1]:700"), route("[2001:db8::1]:701"));
    }
}
