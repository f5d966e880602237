//! Snapshot pins.

use types::{Change, SnapshotId};

use crate::{ClientError, Session};

impl Session {
    /// Prevents deletion of a snapshot until the session unpins it or ends. Pinning is idempotent.
    ///
    /// # Errors
    /// `NotFound` if the snapshot does not exist or is being deleted; `Conflict` if the session has too many pins.
    pub async fn pin_snapshot(&self, snapshot: SnapshotId, label: &str) -> Result<(), ClientError> {
        let pin = Change::PinSnapshot { snapshot, label: label.to_owned() };
        self.execute_one("pin the snapshot", pin).await.map(drop)
    }

    /// Removes the session's pin from a snapshot.
    pub async fn unpin_snapshot(&self, snapshot: SnapshotId) -> Result<(), ClientError> {
        self.execute_one("unpin the snapshot", Change::UnpinSnapshot { snapshot }).await.map(drop)
    }
}
