//! An NFS server over TCP, for versions 3 (RFC 1813), 4.1 and 4.2. NFS and MOUNT share one port.
//!
//! | module | responsibility |
//! | --- | --- |
//! | `connection` | record marking, and the limits on connections, memory and time |
//! | `rpc`, `call` | decoding of untrusted calls |
//! | `refusals` | the log of clients that an export does not admit |
//! | `duplicates` | the duplicate request cache, and the IDs by which the cluster recognizes a repeated removal |
//! | `handle`, `cookie` | file handles and directory cookies, which are valid on every node and across restarts |
//! | `mount`, `procedures` | the two protocols of version 3, translated into calls on a [`Gateway`] |
//! | `portmap` | the portmapper on port 111, or the registration with the host's |
//! | `v4` | versions 4.1 and 4.2, which share handles, cookies and the rules in `procedures` |
//!
//! The server has no durable state of its own. A crash loses only unstable writes, which clients then send again because
//! the write verifier has changed.

// Proving that a call's future is `Send` descends through the gateway, the client and tonic.
#![recursion_limit = "256"]

mod call;
mod connection;
mod convert;
mod cookie;
mod duplicates;
mod fifo_cache;
#[cfg(feature = "fuzzing")]
#[path = "../tests/internal/fuzzing.rs"]
pub mod fuzzing;
mod handle;
mod mount;
mod portmap;
mod procedures;
mod refusals;
mod rpc;
mod v4;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use gateway::Gateway;
use nfs3_types::nfs3::nfsstat3;
use nfs3_types::xdr_codec::List;
use parking_lot::Mutex;
use runtime::limits::LimitMetrics;
use runtime::metrics::Counter;
use runtime::{Clock, Metrics};
use types::{Auditor, Credentials, Export};

pub use self::connection::serve;
pub use self::portmap::serve_portmapper;

use self::call::{Call, Procedure};
use self::connection::Connection;
use self::convert::{Result, Status};
use self::cookie::Cookies;
use self::duplicates::{DuplicateCache, RemovalCall, Removals};
use self::fifo_cache::FifoCache;
use self::handle::Handles;
use self::procedures::Context;
use self::refusals::RefusalLog;
use self::rpc::Request;

/// The largest `READ` or `WRITE`, in bytes.
const TRANSFER_BYTES_MAX: u32 = 1 << 20;
/// An I/O error that took this long comes from exhausted retries. Programs should wait out such an outage, as they do when a
/// server is down.
const OUTAGE_MIN: Duration = Duration::from_secs(15);
const EXPORT_NAMES_MAX: usize = 4096;

/// The state of a node's NFS server.
pub struct Server {
    gateway: Arc<Gateway>,
    clock: Clock,
    handles: Handles,
    cookies: Cookies,
    duplicates: DuplicateCache,
    removals: Removals,
    /// The names of exports by the ID in their handles.
    export_names: Mutex<FifoCache<u64, String>>,
    refusals: RefusalLog,
    v4: v4::State,
    calls: Counter,
    malformed: Counter,
}

impl Server {
    /// Creates a server. All nodes of a cluster must pass the same `secret`, which authenticates file handles.
    pub fn new(
        gateway: Arc<Gateway>,
        secret: &[u8],
        auditor: Arc<dyn Auditor>,
        clock: Clock,
        metrics: &Metrics,
        limits: &LimitMetrics,
    ) -> Self {
        let retransmissions = metrics.counter("nfs_retransmissions", "NFS calls answered from a reply cache");
        Self {
            v4: v4::State::new(Arc::clone(&gateway), secret, retransmissions.clone(), limits),
            gateway,
            handles: Handles::new(secret),
            cookies: Cookies::new(secret),
            duplicates: DuplicateCache::new(clock.clone(), retransmissions),
            removals: Removals::new(clock.clone()),
            export_names: Mutex::new(FifoCache::new(EXPORT_NAMES_MAX)),
            refusals: RefusalLog::new(auditor, clock.clone()),
            calls: metrics.counter("nfs_calls", "NFS and MOUNT calls received"),
            malformed: metrics.counter("nfs_malformed_calls", "NFS and MOUNT calls that could not be decoded"),
            clock,
        }
    }

    /// Executes a call that has arrived on `connection`, and returns its encoded results.
    async fn execute(&self, connection: &Arc<Connection>, request: Request) -> Bytes {
        let client = connection.client;
        let Request { xid, credentials, call, encoded_call } = request;
        match call {
            Call::Null => Bytes::new(),
            Call::Portmap(query) => query.answer(connection.local),
            Call::Mount { path } => self.mount(client, credentials, &path).await,
            Call::ListMounts => rpc::encode(&List::<u32>::default()),
            Call::ListExports => self.list_exports(client).await,
            Call::Compound(compound) => Box::pin(v4::execute(connection, credentials, compound)).await,
            Call::Nfs { handle, procedure } => {
                let absent_attributes = procedure.attributes_in_failure();
                let key = (!procedure.is_idempotent())
                    .then(|| duplicates::key(client.ip(), xid, &credentials, &encoded_call));
                let removal = matches!(procedure, Procedure::Remove { .. } | Procedure::Rename { .. })
                    .then(|| self.removals.begin(client.ip(), credentials.uid, &encoded_call, &xid.to_be_bytes()));
                let execute = Box::pin(self.execute_nfs(client, credentials, &handle, procedure, key));
                let result = RemovalCall::scope(removal.as_ref(), 0, execute).await;
                self.removals.finish(removal, result == Err(Status::RETRY));
                result.unwrap_or_else(|status| status.encode_failure(absent_attributes))
            }
        }
    }

    async fn execute_nfs(
        &self,
        client: SocketAddr,
        credentials: Credentials,
        handle: &[u8],
        procedure: Procedure,
        key: Option<duplicates::Key>,
    ) -> Result<Bytes> {
        let (export_id, node) = self.handles.decode(handle)?;
        let export = self.find_export(export_id).await?;
        let context = self.admit(client, credentials, &export).await?;
        context.access.ensure_unblocked(node)?;
        context.ensure_current(handle, node).await?;
        let execute = Box::pin(async {
            let started = self.clock.now();
            match context.execute(node, procedure).await {
                Err(Status(nfsstat3::NFS3ERR_IO)) if self.clock.now() > started + OUTAGE_MIN => Err(Status::RETRY),
                result => result,
            }
        });
        if let Some(key) = key { self.duplicates.execute_once(key, execute).await } else { execute.await }
    }

    /// Checks that an export admits a client, and turns the credentials of its call into a caller.
    async fn admit(&self, client: SocketAddr, credentials: Credentials, export: &Export) -> Result<Context<'_>> {
        if let Err(refusal) = export.check_nfs(client) {
            self.refusals.record(client, export, refusal);
            return Err(Status(nfsstat3::NFS3ERR_ACCES));
        }
        let access = self.gateway.access(export, credentials, client.ip()).await?;
        self.handles.note_test(self.gateway.last_test_end()?);
        Ok(Context { server: self, export_id: export.id, access })
    }

    async fn find_export(&self, id: u64) -> Result<Export> {
        let name = self.export_names.lock().get(&id).cloned();
        let export = match name {
            Some(name) => self.gateway.export(name).await?.filter(|export| export.id == id),
            None => self.gateway.exports().await?.into_iter().find(|export| export.id == id),
        };
        let export = export.ok_or(Status::STALE)?;
        self.export_names.lock().get_or_insert_with(id, || export.name.clone());
        Ok(export)
    }
}
