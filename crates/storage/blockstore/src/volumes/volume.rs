//! The state of one volume: opening, open, failed or hung.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use types::{BlockId, VolumeId};

use super::load::Load;
use super::open::PendingOpen;
use super::{READ_TIMEOUT, Result, VolumeError, WRITE_TIMEOUT};
use crate::BlockStore;

pub(super) struct Volume {
    pub(super) id: VolumeId,
    pub(super) dir: PathBuf,
    pub(super) load: Load,
    store: OnceLock<BlockStore>,
    /// The error of the last attempt to open; `None` until the first attempt finishes.
    open_error: Mutex<Option<String>>,
    /// The first attempt, if startup did not wait for it.
    pub(super) opening: Mutex<Option<PendingOpen>>,
    hang: Mutex<Option<Hang>>,
    /// The last write that was seen in progress, and when it was first seen.
    write: Mutex<Option<(u64, Instant)>>,
    /// Where the last read-ahead ended. The lock admits one at a time, in order.
    pub(super) read_ahead: Arc<tokio::sync::Mutex<runtime::LastPage>>,
}

/// A read timed out and no other read completed in the meantime.
#[derive(Clone, Copy)]
struct Hang {
    /// The block that timed out last.
    block: BlockId,
    /// The store's count of completed reads at that time. The hang ends when it changes.
    completed: u64,
}

impl Volume {
    pub(super) fn new(id: VolumeId, dir: PathBuf, opened: Result<BlockStore, String>) -> Self {
        let volume = Self::unopened(id, dir, None);
        volume.set_opened(opened);
        volume
    }

    pub(super) fn unopened(id: VolumeId, dir: PathBuf, opening: Option<PendingOpen>) -> Self {
        Self {
            id,
            dir,
            load: Load::new(),
            store: OnceLock::new(),
            open_error: Mutex::default(),
            opening: Mutex::new(opening),
            hang: Mutex::default(),
            write: Mutex::default(),
            read_ahead: Arc::default(),
        }
    }

    pub(super) fn set_opened(&self, opened: Result<BlockStore, String>) {
        match opened {
            // Only one task retries, and it stops once the volume is open.
            Ok(store) => drop(self.store.set(store)),
            Err(reason) => *self.open_error.lock() = Some(reason),
        }
    }

    /// Returns whether the first attempt to open is still running.
    pub(super) fn is_opening(&self) -> bool {
        self.store.get().is_none() && self.open_error.lock().is_none()
    }

    pub(super) fn store(&self) -> Result<&BlockStore> {
        self.store.get().ok_or_else(|| match self.open_error.lock().clone() {
            Some(reason) => VolumeError::NotOpen { volume: self.id, path: self.dir.clone(), reason },
            None => VolumeError::StillOpening { volume: self.id, path: self.dir.clone() },
        })
    }

    pub(super) fn check_writable(&self) -> Result<()> {
        Ok(self.store()?.check_writable()?)
    }

    pub(super) fn timeout_error(&self, limit: Duration) -> VolumeError {
        VolumeError::Timeout { path: self.dir.clone(), limit }
    }

    /// Fails immediately if the disk is hung.
    pub(super) fn check_responsive(&self) -> Result<()> {
        self.hung_on().map_or(Ok(()), |_| Err(self.timeout_error(READ_TIMEOUT)))
    }

    /// Fails if a write has been in progress since a call that is longer ago than its timeout. Reads may still work.
    pub(super) fn check_writes_complete(&self, now: Instant) -> Result<()> {
        let Some(current) = self.store()?.current_write() else { return Ok(()) };
        let mut seen = self.write.lock();
        let since = seen.filter(|(write, _)| *write == current).map_or(now, |(_, since)| since);
        *seen = Some((current, since));
        if now - since < WRITE_TIMEOUT { Ok(()) } else { Err(self.timeout_error(WRITE_TIMEOUT)) }
    }

    /// Returns the block that timed out if the disk is still hung. Any completed read, even a failed or abandoned one,
    /// ends the hang.
    pub(super) fn hung_on(&self) -> Option<BlockId> {
        let completed = self.store.get()?.completed_reads();
        let mut hang = self.hang.lock();
        if hang.is_some_and(|hang| hang.completed != completed) {
            tracing::info!(volume = %self.id, path = %self.dir.display(), "hung disk is responding again");
            *hang = None;
        }
        hang.map(|hang| hang.block)
    }

    /// Records a read timeout; `completed` is the count of completed reads when the read started. If others have
    /// completed since, the disk is overloaded or has a bad sector and is not marked as hung.
    pub(super) fn record_timeout(&self, block: BlockId, completed: u64) {
        if self.store.get().is_none_or(|store| store.completed_reads() != completed) {
            return;
        }
        if self.hang.lock().replace(Hang { block, completed }).is_none() {
            tracing::warn!(volume = %self.id, path = %self.dir.display(), "disk is hung; skipping it");
        }
    }

    /// Clears the hung state of an empty volume, which has no block to probe.
    pub(super) fn clear_hang(&self) {
        *self.hang.lock() = None;
    }
}
