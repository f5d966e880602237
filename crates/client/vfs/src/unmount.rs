//! The final flush of a mount.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::Vfs;

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// What a client has accepted but not committed. It differs from an earlier value if there has been progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// The records in the change log.
    pub changes: u64,
    /// The bytes of file data, in the log and in buffers.
    pub bytes: u64,
    /// How many blocks have been stored so far. A large write stores many before it commits.
    pub stored_blocks: u64,
}

impl Vfs {
    /// Refuses further changes, and waits until none that was accepted is uncommitted. It outlasts any outage, so the caller
    /// decides by the [`Self::backlog`] when to give up. [`Self::shutdown`] then reports any loss. Cancel-safe.
    pub async fn commit_all(&self) {
        self.sessions.begin_close();
        while self.has_uncommitted() {
            // A failure is either retried, or recorded as a loss.
            let _ = self.flush_all().await;
            if self.has_uncommitted() {
                self.clock.sleep(RETRY_DELAY).await;
            }
        }
    }

    pub(crate) fn has_uncommitted(&self) -> bool {
        // Buffers move to the log, so they are checked first.
        let has_buffers = self.open_files.lock().values().any(|file| file.pending().is_some());
        has_buffers || !self.local.lock().log.is_clean()
    }

    /// Returns what remains to be committed.
    pub fn backlog(&self) -> Backlog {
        let stored_blocks = self.client.stored_blocks();
        let buffered = self.dirty_bytes.load(Ordering::SeqCst);
        let local = self.local.lock();
        let changes = local.log.appended() - local.log.completed();
        Backlog { changes, bytes: (buffered + local.log.uncommitted_bytes()) as u64, stored_blocks }
    }

    /// Returns how long the uploads in flight may take on a slow link, without any change of the backlog.
    pub fn upload_grace(&self) -> Duration {
        self.client.upload_grace()
    }
}
