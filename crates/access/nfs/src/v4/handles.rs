//! Handles that are closed in the cluster after the reply (docs/protocols/access.md#nfs-state).
//!
//! Many closes then share a commit. A crash forgets them, and the client's `RECLAIM_COMPLETE` releases their handles.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use runtime::{OnError, Tasks};
use tokio::time::Instant;
use types::Lin;

use super::State;
use super::client::Client;
use crate::Server;

/// Handles are closed after between one and two times this.
pub const DELAY: Duration = Duration::from_millis(250);

/// Selects deferred closes.
#[derive(Clone, Copy)]
pub enum Due {
    At(Instant),
    /// That of one file, however recent.
    File(Lin),
}

impl Due {
    fn select(self, files: &BTreeMap<Lin, Instant>) -> impl Iterator<Item = Lin> {
        let candidates = if let Self::File(lin) = self { files.range(lin..=lin) } else { files.range(..) };
        let is_early = move |since| matches!(self, Self::At(now) if now < since + DELAY);
        candidates.filter(move |(_, since)| !is_early(**since)).map(|(lin, _)| *lin)
    }
}

/// How a client's handles in the cluster differ from its open files.
#[derive(Default)]
pub struct Handles {
    /// The open files that are known to have a handle.
    held: BTreeSet<Lin>,
    /// The other files that may have one, and since when.
    to_close: BTreeMap<Lin, Instant>,
}

impl Handles {
    pub fn is_held(&self, lin: Lin) -> bool {
        self.held.contains(&lin)
    }

    /// Records that an open file has got its handle.
    pub fn hold(&mut self, lin: Lin) {
        self.held.insert(lin);
        self.to_close.remove(&lin);
    }

    /// Records that a file may get a handle, which is closed unless [`Self::hold`] follows.
    pub fn close_unless_held(&mut self, lin: Lin, now: Instant) {
        if !self.is_held(lin) {
            self.to_close.insert(lin, now);
        }
    }

    /// Records that the last open of a file has ended.
    pub fn release(&mut self, lin: Lin, now: Instant) {
        if self.held.remove(&lin) {
            self.close_unless_held(lin, now);
        }
    }

    pub fn has_work(&self, due: Due) -> bool {
        due.select(&self.to_close).next().is_some()
    }

    pub fn take_closes(&mut self, due: Due) -> Vec<Lin> {
        let files: Vec<_> = due.select(&self.to_close).collect();
        for lin in &files {
            self.to_close.remove(lin);
        }
        files
    }
}

impl State {
    /// Commits the deferred closes of a file that is about to lose a name, so that its space is freed at once.
    pub async fn prepare_unlink(&self, lin: Lin) {
        for client in self.clients_with_work(Due::File(lin)) {
            Box::pin(client.commit_closes(Due::File(lin))).await;
        }
    }

    fn clients_with_work(&self, due: Due) -> Vec<Arc<Client>> {
        self.registry.lock().clients().filter(|client| client.handles.lock().has_work(due)).cloned().collect()
    }
}

/// Commits the deferred closes of all clients when they are due.
pub async fn maintain_handles(server: Arc<Server>, tasks: Tasks) {
    let shutdown = tasks.shutdown();
    while shutdown.unless_cancelled(server.clock.sleep(DELAY)).await.is_some() {
        for client in server.v4.clients_with_work(Due::At(server.clock.now())) {
            server.gateway.tasks().spawn("NFS handles", OnError::Log, async move { client.maintain_handles().await });
        }
    }
}
