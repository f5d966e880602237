//! TCP connections and record marking (RFC 5531, section 11).
//!
//! Peers are not authenticated, so everything that they can hold is bounded. Small calls are limited by count. Large ones are
//! buffered only for addresses that some export admits, and need a share of their address's budget and of a global one to execute.
//! The one record that a connection is receiving is outside both, so that stalled senders cannot exhaust them.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use gateway::AddressLease;
use nfs3_types::rpc::{accept_stat_data, fragment_header};
use parking_lot::Mutex;
use runtime::buffers::{Buffer, capacity_for};
use runtime::limits::{Connections, PeerAddress, PerKey, Slot};
use runtime::net::{ReadHalf, TcpListener, WriteHalf};
use runtime::{ByteBudget, OnError, Shutdown, Tasks};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::sync::{Semaphore, oneshot};

use crate::{Server, TRANSFER_BYTES_MAX, rpc, v4};

pub const CALLS_PER_CONNECTION: usize = 32;
/// Enough for any call or reply that carries no file or directory data.
const SMALL_BYTES: usize = 8 << 10;
pub const RECORD_BYTES_MAX: usize = TRANSFER_BYTES_MAX as usize + SMALL_BYTES;
/// For the large calls and replies of all connections.
const BUDGET_BYTES: u64 = 256 << 20;
/// For those of one address.
const ADDRESS_BUDGET_BYTES: u64 = BUDGET_BYTES / 2;
/// Clients close their own idle connections after five minutes, and reconnect on demand.
const IDLE_TIMEOUT: Duration = Duration::from_secs(360);
/// For receiving or sending one record.
const RECORD_TIMEOUT: Duration = Duration::from_secs(30);
const CALLBACK_TIMEOUT: Duration = Duration::from_secs(5);
pub const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

pub struct Connection {
    pub server: Arc<Server>,
    pub client: SocketAddr,
    /// The address that the client has connected to.
    pub local: SocketAddr,
    writer: tokio::sync::Mutex<WriteHalf>,
    /// Stops the reading of calls. Those in progress complete, because they may be committing other clients' writes.
    closed: Shutdown,
    /// In use once a client that an export admits has made a call.
    slot: Slot,
    address_budget: Arc<ByteBudget>,
    /// Set if the client has connected to a floating address.
    lease: Option<AddressLease>,
    /// The callbacks that await their replies, by XID. A session has at most one.
    callbacks: Mutex<HashMap<u32, oneshot::Sender<Bytes>>>,
}

/// Serves connections in `tasks` until it is shut down.
pub async fn serve(server: Server, listener: TcpListener, connections: Connections, tasks: Tasks) {
    let server = Arc::new(server);
    let budget = ByteBudget::new(BUDGET_BYTES);
    let shutdown = tasks.shutdown();
    let address_budgets = PerKey::default();
    tasks.spawn("handles", OnError::Exit, v4::maintain_handles(Arc::clone(&server), tasks.clone()));
    tasks.spawn("probes", OnError::Exit, v4::answer_probes(Arc::clone(&server), tasks.clone()));
    tasks.spawn("leases", OnError::Exit, v4::maintain_leases(Arc::clone(&server), tasks.clone()));
    loop {
        let (stream, peer) = match shutdown.unless_cancelled(listener.accept()).await {
            None => return,
            Some(Ok(accepted)) => accepted,
            Some(Err(error)) => {
                tracing::warn!(%error, "cannot accept an NFS connection");
                server.clock.sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        let Ok(local) = stream.local_addr() else { continue };
        let Ok(lease) = server.gateway.lease_at(local, peer) else { continue };
        let address = PeerAddress::from(peer.ip());
        let Some(slot) = connections.admit(address) else { continue };
        // Only latency suffers if this fails.
        let _ = stream.set_nodelay(true);
        let (reader, writer) = stream.into_split();
        let reader = Reader { stream: BufReader::new(reader), is_admitted: false };
        let connection = Arc::new(Connection {
            server: Arc::clone(&server),
            client: peer,
            local,
            writer: writer.into(),
            closed: shutdown.child(),
            slot,
            address_budget: address_budgets.get(address, || ByteBudget::new(ADDRESS_BUDGET_BYTES)),
            lease,
            callbacks: Mutex::default(),
        });
        let budget = budget.clone();
        let calls = tasks.clone();
        tasks.spawn("connection", OnError::Log, async move {
            let receiving = connection.slot.unless_evicted(connection.receive(reader, &budget, &calls));
            let receiving = AddressLease::unless_ended(connection.lease.as_ref(), Box::pin(receiving));
            let result = connection.closed.unless_cancelled(receiving).await;
            tracing::debug!(%peer, ?result, "NFS connection closed");
        });
        // Evicted connections close, and new ones proceed, only when their tasks run.
        tokio::task::yield_now().await;
    }
}

impl Connection {
    /// Reads calls until the client closes the connection, and executes them concurrently.
    async fn receive(self: &Arc<Self>, mut reader: Reader, budget: &ByteBudget, tasks: &Tasks) -> io::Result<()> {
        let clock = &self.server.clock;
        let slots = Arc::new(Semaphore::new(CALLS_PER_CONNECTION));
        loop {
            let slot = Arc::clone(&slots).acquire_owned().await.map_err(io::Error::other)?;
            if clock.timeout(IDLE_TIMEOUT, reader.stream.fill_buf()).await.map_err(io::Error::other)??.is_empty() {
                return Ok(());
            }
            let record = clock.timeout(RECORD_TIMEOUT, reader.read_record(self)).await.map_err(io::Error::other)??;
            if let Some(xid) = rpc::reply_xid(&record) {
                // A reply that comes too late is dropped.
                let _ = self.callbacks.lock().remove(&xid).map(|sender| sender.send(record));
                continue;
            }
            let record_bytes = capacity_for(record.len());
            self.server.calls.inc();
            let request = match rpc::decode(record) {
                Some(Ok(request)) => request,
                rejected => {
                    self.server.malformed.inc();
                    self.send(rejected.and_then(Result::err).ok_or(ErrorKind::InvalidData)?, Bytes::new()).await;
                    continue;
                }
            };
            let is_admitted = reader.is_admitted(self).await;
            if is_admitted {
                self.slot.mark_in_use();
            }
            let bytes = record_bytes + request.call.memory_bytes();
            let is_large = is_admitted && bytes > SMALL_BYTES;
            let share = match is_large {
                true => Some((self.address_budget.acquire(bytes as u64).await, budget.acquire(bytes as u64).await)),
                false => None,
            };
            let connection = Arc::clone(self);
            let mut call = Box::pin(async move {
                let header = rpc::accepted(request.xid, accept_stat_data::SUCCESS);
                let blocked_calls = connection.server.refusals.blocked_calls();
                let executing = connection.server.execute(&connection, request);
                connection.send(header, AddressLease::scope(connection.lease.clone(), executing).await).await;
                drop((slot, share));
                if is_admitted && connection.server.refusals.blocked_calls() != blocked_calls {
                    Box::pin(connection.close_if_refused()).await;
                }
            });
            // A client that waits for each reply gains nothing from a task, and most calls finish without waiting.
            let is_alone = slots.available_permits() + 1 == CALLS_PER_CONNECTION && reader.stream.buffer().is_empty();
            let is_answered =
                is_alone && !is_large && call.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready();
            if !is_answered {
                tasks.spawn("call", OnError::Log, call);
            }
        }
    }

    /// Sends a call to the client, and returns the reply unless that takes too long.
    pub async fn call_back(&self, xid: u32, call: Bytes) -> Option<Bytes> {
        let (sender, receiver) = oneshot::channel();
        self.callbacks.lock().insert(xid, sender);
        self.send(call, Bytes::new()).await;
        let reply = self.server.clock.timeout(CALLBACK_TIMEOUT, receiver).await;
        self.callbacks.lock().remove(&xid);
        reply.ok()?.ok()
    }

    /// Closes the connection if no export admits the client any longer. Its next one is not admitted, and so stays open for
    /// the refusals: without them, the client would retry forever.
    async fn close_if_refused(&self) {
        if !self.server.gateway.admits(self.client).await {
            self.closed.cancel();
        }
    }

    /// Sends a message as one fragment. If that fails, the stream is unusable and the connection is closed.
    async fn send(&self, header: Bytes, results: Bytes) {
        let mark = fragment_header::new((header.len() + results.len()) as u32, true).into_xdr_buf();
        let mut record = Bytes::copy_from_slice(&mark).chain(header).chain(results);
        let mut writer = self.writer.lock().await;
        let sent = self.server.clock.timeout(RECORD_TIMEOUT, writer.write_all_buf(&mut record)).await;
        if !matches!(sent, Ok(Ok(()))) {
            self.closed.cancel();
            // Makes the replies that are still waiting fail at once.
            let _ = writer.shutdown().await;
        }
    }
}

struct Reader {
    stream: BufReader<ReadHalf>,
    is_admitted: bool,
}

impl Reader {
    /// Reads and joins the fragments of a record. For an address without an export, it discards all but the start.
    async fn read_record(&mut self, connection: &Connection) -> io::Result<Bytes> {
        let mut record = Buffer::default();
        let mut total = 0;
        loop {
            let mark = fragment_header { header: self.stream.read_u32().await? };
            let length = mark.fragment_length() as usize;
            total += length;
            if total > RECORD_BYTES_MAX {
                return Err(io::Error::new(ErrorKind::InvalidData, "the record is too large"));
            }
            let is_kept = total <= SMALL_BYTES || self.is_admitted(connection).await;
            let kept = if is_kept { length } else { length.min(SMALL_BYTES.saturating_sub(record.len())) };
            record.append_from(&mut self.stream, kept).await?;
            let mut discarded = (&mut self.stream).take((length - kept) as u64);
            if !is_kept {
                tokio::io::copy(&mut discarded, &mut tokio::io::sink()).await?;
            }
            if discarded.limit() > 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            if mark.eof() {
                return Ok(record.freeze());
            }
        }
    }

    /// Returns whether some export has admitted the client since it connected.
    async fn is_admitted(&mut self, connection: &Connection) -> bool {
        self.is_admitted = self.is_admitted || connection.server.gateway.admits(connection.client).await;
        self.is_admitted
    }
}
