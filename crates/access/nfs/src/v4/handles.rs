//! Handles that are opened or closed in the cluster after the reply (docs/protocols/access.md#nfs-state).
//!
//! Most files that are opened for reading are closed within milliseconds, and so need no commit at all. A crash forgets what was
//! deferred: the client then reclaims its read-only opens without handles, and `RECLAIM_COMPLETE` releases the closed ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use gateway::Opener;
use runtime::{OnError, Tasks};
use rustix::io::Errno;
use tokio::time::Instant;
use types::Lin;

use super::State;
use super::client::Client;
use super::status::Status;
use crate::Server;

/// Handles are opened or closed after between one and two times this.
pub const DELAY: Duration = Duration::from_millis(250);
const OPENS_PER_COMMIT: usize = 256;

/// Selects deferred work.
#[derive(Clone, Copy)]
pub enum Due {
    At(Instant),
    /// That of one file, however recent.
    File(Lin),
}

impl Due {
    fn select<T>(self, files: &BTreeMap<Lin, Deferred<T>>) -> impl Iterator<Item = (Lin, &T)> {
        let candidates = match self {
            Self::At(_) => files.range(..),
            Self::File(lin) => files.range(lin..=lin),
        };
        let is_early = move |since| matches!(self, Self::At(now) if now < since + DELAY);
        candidates.filter(move |(_, deferred)| !is_early(deferred.since)).map(|(lin, deferred)| (*lin, &deferred.work))
    }
}

struct Deferred<T> {
    since: Instant,
    work: T,
}

/// How a client's handles in the cluster differ from its open files.
#[derive(Default)]
pub struct Handles {
    /// The open files that are known to have a handle.
    held: BTreeSet<Lin>,
    /// Open files that are to get one.
    to_open: BTreeMap<Lin, Deferred<Opener>>,
    /// The other files that may have one.
    to_close: BTreeMap<Lin, Deferred<()>>,
}

impl Handles {
    pub fn is_held(&self, lin: Lin) -> bool {
        self.held.contains(&lin)
    }

    /// Records that an open file has got its handle.
    pub fn hold(&mut self, lin: Lin) {
        self.held.insert(lin);
        self.to_open.remove(&lin);
        self.to_close.remove(&lin);
    }

    pub fn defer_open(&mut self, lin: Lin, opener: Opener, now: Instant) {
        if !self.is_held(lin) {
            self.to_open.entry(lin).or_insert(Deferred { since: now, work: opener });
        }
    }

    pub fn cancel_open(&mut self, lin: Lin) {
        self.to_open.remove(&lin);
    }

    /// Records that a file may get a handle, which is closed unless [`Self::hold`] follows.
    pub fn close_unless_held(&mut self, lin: Lin, now: Instant) {
        if !self.is_held(lin) {
            self.to_close.insert(lin, Deferred { since: now, work: () });
        }
    }

    /// Records that the last open of a file has ended.
    pub fn release(&mut self, lin: Lin, now: Instant) {
        self.cancel_open(lin);
        if self.held.remove(&lin) {
            self.close_unless_held(lin, now);
        }
    }

    pub fn has_work(&self, due: Due) -> bool {
        due.select(&self.to_open).next().is_some() || due.select(&self.to_close).next().is_some()
    }

    /// Returns the handles to open in the next commit, whose outcome may remain unknown.
    pub fn begin_opens(&mut self, due: Due, now: Instant) -> Vec<(Lin, Opener)> {
        let batch = due.select(&self.to_open).take(OPENS_PER_COMMIT);
        let batch: Vec<_> = batch.map(|(lin, opener)| (lin, opener.clone())).collect();
        batch.iter().for_each(|(lin, _)| self.close_unless_held(*lin, now));
        batch
    }

    pub fn take_closes(&mut self, due: Due) -> Vec<Lin> {
        let files: Vec<_> = due.select(&self.to_close).map(|(lin, ())| lin).collect();
        for lin in &files {
            self.to_close.remove(lin);
        }
        files
    }
}

/// Keeps the opens of a file from being deferred, until it is dropped.
pub struct Unlinking<'a> {
    state: &'a State,
    lin: Lin,
}

impl Drop for Unlinking<'_> {
    fn drop(&mut self) {
        let mut unlinking = self.state.unlinking.lock();
        if let Some(index) = unlinking.iter().position(|lin| *lin == self.lin) {
            unlinking.swap_remove(index);
        }
    }
}

impl State {
    /// Prepares for a file to lose a name: it must survive if it is open, and its space must be freed if it is not.
    /// Fails with `EAGAIN` if a handle cannot be committed for now.
    pub async fn prepare_unlink(&self, lin: Lin) -> vfs::Result<Unlinking<'_>> {
        self.unlinking.lock().push(lin);
        let unlinking = Unlinking { state: self, lin };
        for client in self.clients_with_work(Due::File(lin)) {
            let Ok(mut guard) = client.lock().await else { continue };
            if Box::pin(guard.commit_deferred(Due::File(lin))).await == Err(Status::DELAY) {
                return Err(Errno::AGAIN.into());
            }
        }
        Ok(unlinking)
    }

    fn clients_with_work(&self, due: Due) -> Vec<Arc<Client>> {
        self.registry.lock().clients().filter(|client| client.handles.lock().has_work(due)).cloned().collect()
    }
}

/// Commits the deferred opens and closes of all clients when they are due.
pub async fn maintain_handles(server: Arc<Server>, tasks: Tasks) {
    let shutdown = tasks.shutdown();
    while shutdown.unless_cancelled(server.clock.sleep(DELAY)).await.is_some() {
        for client in server.v4.clients_with_work(Due::At(server.clock.now())) {
            server.gateway.tasks().spawn("NFS handles", OnError::Log, async move { client.maintain_handles().await });
        }
    }
}
