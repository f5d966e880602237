//! Whether the holder of a lock is alive (docs/protocols/access.md#locks-of-dead-clients).
//!
//! Programs such as SQLite take a lock as proof that its holder is running. So a client that does not wait for a lock is told of
//! its holder only once that has answered a *probe*. A node answers for its own clients when it has heard from them since it saw the probe.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use gateway::Gateway;
use parking_lot::Mutex;
use runtime::{OnError, Tasks};
use tokio::sync::Notify;
use types::{Lin, Revision, SessionId};
use vfs::Node;

use super::client::Client;
use super::registry::EXPIRY;
use super::status::{Result, Status};
use crate::Server;
use crate::fifo_cache::FifoCache;

/// While there are probes, how soon a failed answer is repeated, or a client that has moved here is asked.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A new probe ends this wait.
const IDLE_WAIT: Duration = Duration::from_secs(60);
/// How many live holders are remembered for a client. Forgetting one only costs another probe.
const LIVE_HOLDERS_MAX: usize = 256;

/// What is known about a client's being alive, and what it has been told about others.
pub struct Liveness {
    requests: Notify,
    /// The revision of the latest probe that has been answered. It is locked while the next one is.
    answered: tokio::sync::Mutex<Revision>,
    /// For a file and the holder of a lock on it, the [stamp](super::files::Files::open_stamp) after which that has answered.
    live_holders: Mutex<FifoCache<(Lin, SessionId), u64>>,
}

impl Liveness {
    pub fn new() -> Self {
        Self {
            requests: Notify::new(),
            answered: tokio::sync::Mutex::new(Revision(0)),
            live_holders: Mutex::new(FifoCache::new(LIVE_HOLDERS_MAX)),
        }
    }

    /// Records that the client has sent a new request.
    pub fn note_request(&self) {
        self.requests.notify_waiters();
    }
}

/// Makes sure that the holder of a lock has been alive since a client last opened the file.
///
/// # Errors
/// `DELAY` if it has been silent for a few seconds, or has been evicted. The client then repeats its request.
pub async fn confirm_holder(gateway: &Gateway, client: &Client, node: Node, holder: SessionId) -> Result<()> {
    let stamp = client.files.lock().open_stamp(node);
    let key = (node.lin, holder);
    let is_known = stamp.is_some() && client.liveness.live_holders.lock().get(&key) == stamp.as_ref();
    if is_known || client.session_id() == Some(holder) {
        return Ok(());
    }
    if !Box::pin(gateway.probe_holder(holder)).await? {
        return Err(Status::DELAY);
    }
    if let Some(stamp) = stamp {
        *client.liveness.live_holders.lock().get_or_insert_with(key, || stamp) = stamp;
    }
    Ok(())
}

/// Answers the probes of this node's clients, until shutdown.
pub async fn answer_probes(server: Arc<Server>, tasks: Tasks) {
    let shutdown = tasks.shutdown();
    let mut probes = BTreeMap::new();
    while let Some(latest) = shutdown.unless_cancelled(Box::pin(next_probes(&server, &probes))).await {
        probes = latest;
        let registry = server.v4.registry.lock();
        for client in registry.clients() {
            if let Some(&issued) = client.session_id().and_then(|session| probes.get(&session)) {
                let answering = answer(Arc::clone(&server), Arc::clone(client), issued);
                server.gateway.tasks().spawn("probe NFS client", OnError::Log, answering);
            }
        }
    }
}

/// Waits until the probes have changed, or it is time to try the `known` ones again.
async fn next_probes(server: &Server, known: &BTreeMap<SessionId, Revision>) -> BTreeMap<SessionId, Revision> {
    let limit = if known.is_empty() { IDLE_WAIT } else { RETRY_INTERVAL };
    loop {
        match server.gateway.probes(known, limit).await {
            Ok(probes) => return probes,
            Err(error) => tracing::debug!(%error, "cannot read the probes"),
        }
        server.clock.sleep(RETRY_INTERVAL).await;
    }
}

/// Answers a probe once the client has replied to a callback or has sent a request, unless that is in progress or done.
async fn answer(server: Arc<Server>, client: Arc<Client>, issued: Revision) {
    let Some(mut answered) = client.liveness.answered.try_lock().ok().filter(|answered| **answered < issued) else {
        return;
    };
    let request = client.liveness.requests.notified();
    let back_channels = server.v4.registry.lock().back_channels(&client);
    let mut is_alive = false;
    for back_channel in back_channels {
        is_alive = is_alive || back_channel.ping().await;
    }
    // A client without a back channel renews its lease within this time.
    let wait = server.clock.timeout(EXPIRY, request);
    let shutdown = server.gateway.tasks().shutdown();
    is_alive = is_alive || matches!(shutdown.unless_cancelled(wait).await, Some(Ok(())));
    if is_alive
        && let Ok(mut guard) = client.lock().await
        && Box::pin(guard.answer_probe()).await.is_ok()
    {
        *answered = issued;
    }
}
