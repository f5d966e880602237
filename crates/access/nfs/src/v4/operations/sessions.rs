//! The operations on client IDs and sessions.

use std::sync::Arc;

use bytes::Bytes;
use types::NfsRefusal;

use super::{Compound, Occupied, RPC_HEADER_BYTES};
use crate::v4::back_channel::{BackChannel, Callback};
use crate::v4::client::Client;
use crate::v4::registry::{Created, Identity, Route};
use crate::v4::request::{Direction, Sequence};
use crate::v4::session::{Admission, Channel, SessionKey};
use crate::v4::status::{Result, Status};

impl Compound<'_> {
    pub(super) fn route(&self) -> Route {
        Route::new(self.peer, self.connection.local)
    }

    pub(super) async fn exchange_id(&mut self, verifier: u64, owner: Bytes, is_update: bool) -> Result<()> {
        const USE_NON_PNFS: u32 = 0x0001_0000;
        const CONFIRMED: u32 = 0x8000_0000;
        self.check_admitted().await?;
        let state = &self.server.v4;
        let route = self.route();
        let identity = Identity { route, owner: state.hash("client", &[&owner]), verifier, uid: self.credentials.uid };
        let known = state.registry.lock().confirmed_client(&identity);
        if let Some(client) = known {
            client.detect_return().await?;
        }
        let new_client = || {
            let user = format!("{route:?} {}", identity.owner);
            let charge = state.clients.account(&user, route.peer.into()).charge(1).map_err(|_| Status::DELAY)?;
            let account = state.state_ids.account(&user, route.peer.into());
            let instance =
                state.hash("instance", &[&[route.has_privileged_port.into()], &verifier.to_be_bytes(), &owner]);
            Ok((Client::new(Arc::clone(&state.gateway), account, route.peer, self.connection.local, instance), charge))
        };
        let registration = match is_update {
            true => state.registry.lock().update(&identity)?,
            false => state.registry.lock().register(identity, self.server.clock.now(), new_client)?,
        };
        let flags = USE_NON_PNFS | if registration.is_confirmed { CONFIRMED } else { 0 };
        // Clients would merge the state of addresses with the same owner. They reclaim state only within the same scope.
        let server_owner =
            state.hash("server", &[route.local.to_string().as_bytes(), &self.connection.local.port().to_be_bytes()]);
        let scope = state.hash("scope", &[]);
        let state_protection = 0;
        let minor_id = 0;
        let implementations = 0;
        self.output.u64(registration.client).u32(registration.next_sequence).u32(flags).u32(state_protection);
        self.output.u64(minor_id).opaque(&server_owner.to_be_bytes()).opaque(&scope.to_be_bytes()).u32(implementations);
        Ok(())
    }

    /// Only a client that some export admits may have state.
    async fn check_admitted(&self) -> Result<()> {
        let exports = self.server.gateway.exports().await?;
        if exports.iter().any(|export| export.check_nfs(self.peer).is_ok()) {
            return Ok(());
        }
        // The client has not named an export yet, so report the one that comes closest to admitting it.
        let refusals = exports.iter().filter_map(|export| Some((export, export.check_nfs(self.peer).err()?)));
        let closest_last = [NfsRefusal::Address, NfsRefusal::Port, NfsRefusal::Blocked];
        match refusals.max_by_key(|(_, refusal)| closest_last.iter().position(|other| other == refusal)) {
            Some((export, refusal)) => self.server.refusals.record(self.peer, export, refusal),
            None => self.server.refusals.record_unknown_path(self.peer, b"/"),
        }
        Err(Status::ACCESS)
    }

    pub(super) async fn create_session(
        &mut self,
        client: u64,
        sequence: u32,
        fore: Channel,
        back: Channel,
        callback: Option<Callback>,
    ) -> Result<()> {
        const CONN_BACK_CHAN: u32 = 0x2;
        let registry = &self.server.v4.registry;
        let key = SessionKey { client, random: self.server.gateway.client_options().seed.u64() };
        let wanted = Created { sequence, key, fore, back };
        let created =
            registry.lock().create_session(self.route(), self.credentials.uid, wanted, self.server.clock.now())?;
        // A client that has restarted must not find its own earlier locks.
        let ended = registry.lock().take_ended();
        for client in ended {
            client.end().await;
        }
        let is_bound = callback.is_some_and(|callback| self.create_back_channel(created.key, callback));
        // The reply cache is not persistent.
        let flags = if is_bound { CONN_BACK_CHAN } else { 0 };
        created.key.encode(&mut self.output).u32(created.sequence).u32(flags);
        created.fore.encode(&mut self.output);
        created.back.encode(&mut self.output);
        Ok(())
    }

    /// Returns whether it uses this connection.
    fn create_back_channel(&self, key: SessionKey, callback: Callback) -> bool {
        let found = self.server.v4.registry.lock().session(self.route(), key, self.server.clock.now());
        let Ok((_, session)) = found else { return false };
        let binds_connection = callback.binds_connection;
        let new = || BackChannel::new(Arc::clone(&self.server.gateway), key, self.request.minor_version, callback);
        let back_channel = session.back_channel.get_or_init(new);
        if binds_connection {
            back_channel.bind(Arc::downgrade(self.connection));
        }
        binds_connection
    }

    /// Any connection from the client's address may use the fore channel. The back channel uses the one that was bound last.
    pub(super) fn bind_connection(&mut self, key: SessionKey, direction: Direction) -> Result<()> {
        const FORE: u32 = 1;
        const BACK: u32 = 2;
        let (_, session) = self.server.v4.registry.lock().session(self.route(), key, self.server.clock.now())?;
        let channels = match (direction, session.back_channel.get()) {
            (Direction::Fore, _) | (Direction::ForeOrBoth, None) => FORE,
            (_, None) => return Err(Status::INVAL),
            (_, Some(back_channel)) => {
                back_channel.bind(Arc::downgrade(self.connection));
                if direction == Direction::Back { BACK } else { FORE | BACK }
            }
        };
        key.encode(&mut self.output).u32(channels).bool(false);
        Ok(())
    }

    /// Returns that of the request's session, if the client expects callbacks.
    pub(super) fn back_channel(&self) -> Option<&Arc<BackChannel>> {
        self.slot.as_ref()?.session.back_channel.get().filter(|back_channel| back_channel.is_wanted())
    }

    pub(super) fn sequence(&mut self, sequence: Sequence) -> Result<()> {
        const CB_PATH_DOWN_SESSION: u32 = 0x200;
        let state = &self.server.v4;
        let (client, session) =
            state.registry.lock().session(self.route(), sequence.session, self.server.clock.now())?;
        let channel = session.channel;
        if self.request.count > channel.operations {
            return Err(Status::TOO_MANY_OPS);
        }
        if self.request.bytes > channel.request_bytes as usize {
            return Err(Status::REQ_TOO_BIG);
        }
        let highest_slot = channel.slots - 1;
        let is_down = session.back_channel.get().is_some_and(|back_channel| back_channel.is_down());
        let status_flags = if is_down { CB_PATH_DOWN_SESSION } else { 0 };
        sequence.session.encode(&mut self.output).u32(sequence.number).u32(sequence.slot);
        self.output.u32(highest_slot).u32(highest_slot).u32(status_flags);
        channel.check_reply(RPC_HEADER_BYTES + self.output.len(), sequence.must_cache)?;
        let fingerprint = state.hash("request", &[&self.credentials.uid.to_be_bytes(), &self.request.fingerprint]);
        match session.begin(sequence, fingerprint)? {
            Admission::New => {
                client.liveness.note_request();
                self.slot = Some(Occupied { client, session, sequence });
            }
            Admission::Replay(reply) => self.replay = Some(reply),
            Admission::Uncached => {}
        }
        Ok(())
    }
}
