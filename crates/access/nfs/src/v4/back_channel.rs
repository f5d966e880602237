//! The back channel of a session (RFC 8881, section 2.10.3.1). Its callbacks are `CB_NOTIFY_LOCK` (section 20.11), and
//! a `CB_SEQUENCE` alone, which asks whether the client is alive.
//!
//! A notification is a hint, and reserves nothing: the client asks for the lock again, as it also does from time to time without
//! one. Locks are released through any node, or expire, so a task polls this node's copy of the state while a session has waiters.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use gateway::Gateway;
use parking_lot::Mutex;
use runtime::OnError;
use runtime::limits::Charge;
use tokio::time::Instant;
use types::{HeldLock, Lin};

use super::session::SessionKey;
use super::status::Status;
use crate::connection::Connection;
use crate::rpc;

const VERSION: u32 = 1;
const CB_COMPOUND: u32 = 1;
const CB_SEQUENCE: u32 = 11;
const CB_NOTIFY_LOCK: u32 = 13;
/// The most operations in a callback.
pub const OPERATIONS: u32 = 2;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Nothing tells the server that a client has stopped waiting. Linux asks again every 30 seconds.
pub const WAITER_LIFETIME: Duration = Duration::from_secs(45);

/// How a client wants to be called, from its `CREATE_SESSION`.
#[derive(Debug)]
pub struct Callback {
    pub program: u32,
    /// An encoded `opaque_auth`.
    pub credentials: Bytes,
    /// Whether the connection of that request is to carry the callbacks.
    pub binds_connection: bool,
}

/// A blocking lock that has been denied.
pub struct Waiter {
    pub lin: Lin,
    pub wanted: HeldLock,
    pub handle: Vec<u8>,
    /// The client's name for the lock owner.
    pub owner: Bytes,
    pub expiry: Instant,
    pub _charge: Charge,
}

pub struct BackChannel {
    gateway: Arc<Gateway>,
    session: SessionKey,
    minor_version: u32,
    callback: Callback,
    /// The sequence number of the last callback that the client has received. They all use the first slot, so this is locked
    /// during each.
    sequence: tokio::sync::Mutex<u32>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// `None` until the client binds one.
    connection: Option<Weak<Connection>>,
    waiters: Vec<Arc<Waiter>>,
    has_task: bool,
}

impl BackChannel {
    pub fn new(gateway: Arc<Gateway>, session: SessionKey, minor_version: u32, callback: Callback) -> Arc<Self> {
        Arc::new(Self {
            gateway,
            session,
            minor_version,
            callback,
            sequence: tokio::sync::Mutex::default(),
            state: Mutex::default(),
        })
    }

    pub fn bind(&self, connection: Weak<Connection>) {
        self.state.lock().connection = Some(connection);
    }

    /// Returns whether the client has ever bound a connection.
    pub fn is_wanted(&self) -> bool {
        self.state.lock().connection.is_some()
    }

    /// Returns whether the client must bind another connection.
    pub fn is_down(&self) -> bool {
        self.state.lock().connection.as_ref().is_some_and(|connection| connection.strong_count() == 0)
    }

    /// Notifies the client once, when nothing conflicts with the lock any longer.
    pub fn add_waiter(self: &Arc<Self>, waiter: Waiter) {
        let mut state = self.state.lock();
        state.waiters.retain(|other| other.lin != waiter.lin || other.wanted != waiter.wanted);
        state.waiters.push(Arc::new(waiter));
        if !std::mem::replace(&mut state.has_task, true) {
            self.gateway.tasks().spawn("notify NFS client", OnError::Log, Self::watch(Arc::downgrade(self)));
        }
    }

    /// Runs until there are no waiters, or the session has ended.
    async fn watch(this: Weak<Self>) {
        while let Some(this) = this.upgrade() {
            let clock = &this.gateway.client_options().clock;
            clock.sleep(POLL_INTERVAL).await;
            let waiters = this.waiters_at(clock.now());
            if waiters.is_empty() || this.gateway.tasks().shutdown().is_cancelled() {
                return;
            }
            if this.notify_unblocked(waiters).await.is_none() {
                clock.sleep(RETRY_DELAY).await;
            }
        }
    }

    /// The task must end if there are none.
    fn waiters_at(&self, now: Instant) -> Vec<Arc<Waiter>> {
        let mut state = self.state.lock();
        state.waiters.retain(|waiter| now < waiter.expiry);
        state.has_task = !state.waiters.is_empty();
        state.waiters.clone()
    }

    async fn notify_unblocked(&self, waiters: Vec<Arc<Waiter>>) -> Option<()> {
        let wanted = waiters.iter().map(|waiter| (waiter.lin, waiter.wanted)).collect();
        let conflicts = self.gateway.have_conflicts(wanted).await.ok()?;
        for (waiter, _) in waiters.into_iter().zip(conflicts).filter(|(_, has_conflict)| !has_conflict) {
            self.call(Some(&waiter)).await.filter(|status| *status == Status::OK)?;
            // The client may already have been denied again, and that waiter must stay.
            self.state.lock().waiters.retain(|other| !Arc::ptr_eq(other, &waiter));
        }
        Some(())
    }

    /// Returns whether the client replies to a callback. Any status shows that it is alive.
    pub async fn ping(&self) -> bool {
        self.call(None).await.is_some()
    }

    /// Sends a callback, with a notification if there is a waiter. Returns the status of its `CB_SEQUENCE`, or `None` without a reply.
    async fn call(&self, waiter: Option<&Waiter>) -> Option<Status> {
        let mut received = self.sequence.lock().await;
        let connection = self.state.lock().connection.as_ref()?.upgrade()?;
        let sequence = received.wrapping_add(1);
        let xid = self.gateway.client_options().seed.u64() as u32;
        let Some(reply) = connection.call_back(xid, self.encode(xid, sequence, waiter)).await else {
            self.bind(Weak::new());
            return None;
        };
        let status = sequence_status(reply)?;
        // The last two mean that an earlier callback has arrived, although its reply has not.
        if matches!(status, Status::OK | Status::RETRY_UNCACHED_REP | Status::SEQ_FALSE_RETRY) {
            *received = sequence;
        }
        Some(status)
    }

    fn encode(&self, xid: u32, sequence: u32, waiter: Option<&Waiter>) -> Bytes {
        let tag = b"";
        let callback_ident = 0;
        let operations = if waiter.is_some() { OPERATIONS } else { 1 };
        let slot = 0;
        let must_cache = false;
        let referring_calls = 0;
        let mut call = rpc::start_call(xid, [self.callback.program, VERSION, CB_COMPOUND], &self.callback.credentials);
        call.opaque(tag).u32(self.minor_version).u32(callback_ident).u32(operations).u32(CB_SEQUENCE);
        self.session.encode(&mut call).u32(sequence).u32(slot).u32(slot).bool(must_cache).u32(referring_calls);
        if let Some(waiter) = waiter {
            call.u32(CB_NOTIFY_LOCK).opaque(&waiter.handle).u64(self.session.client).opaque(&waiter.owner);
        }
        call.0.freeze()
    }
}

/// Returns the status of `CB_SEQUENCE` in the reply to a callback.
pub fn sequence_status(reply: Bytes) -> Option<Status> {
    let mut results = rpc::decode_results(reply)?;
    let _last_status = results.fixed::<u32>().ok()?;
    let _tag = results.opaque().ok()?;
    let _count = results.fixed::<u32>().ok()?;
    let _operation = results.fixed::<u32>().ok()?;
    results.fixed().ok().map(Status)
}
