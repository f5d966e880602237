//! Checks snapshot pins and the release of unused snapshots.

use types::{Action, Revision, SnapshotId, SnapshotState};

use super::Checker;
use crate::error::StoreError;
use crate::schema::family::Family;
use crate::schema::keys::{Key as _, KeyRange, PinKey};
use crate::schema::tables::{AuditLog, Pins, Sessions, Snapshots};
use crate::snapshot::pins::PINS_MAX;
use crate::storage::read::Read as _;

impl Checker<'_> {
    /// Checks that pins and session rows agree, and that a live session's pinned snapshots are live.
    pub(super) fn pins(&mut self) -> Result<(), StoreError> {
        for row in self.rows.rows::<Pins>(KeyRange::all()) {
            let (key, _) = row?;
            let bytes = key.encode();
            let session = self.rows.row::<Sessions>(&key.session)?;
            let listed = session.as_ref().is_some_and(|session| session.pins.contains(&key.snapshot));
            self.expect(listed, Family::Pin, &bytes, "pin is missing from the session row");
            let is_expired = session.is_none_or(|session| session.has_expired(self.progress.ticks));
            let is_live = self.live.binary_search(&key.snapshot).is_ok();
            self.expect(is_expired || is_live, Family::Pin, &bytes, "pinned snapshot is not live");
        }
        for row in self.rows.rows::<Sessions>(KeyRange::all()) {
            let (id, session) = row?;
            let sorted = session.pins.is_sorted_by(|one, other| one < other) && session.pins.len() <= PINS_MAX;
            self.expect(sorted, Family::Session, &id.encode(), "pin list is unsorted or too long");
            for snapshot in session.pins {
                let exists = self.rows.row::<Pins>(&PinKey { snapshot, session: id })?.is_some();
                self.expect(exists, Family::Session, &id.encode(), format!("no pin row for snapshot {snapshot}"));
            }
        }
        self.released()
    }

    /// Checks that a released snapshot survives only while pinned or locked, that jobs release their snapshots, and that no
    /// policy or job references a dying snapshot.
    fn released(&mut self) -> Result<(), StoreError> {
        for row in self.rows.rows::<Snapshots>(KeyRange::all()) {
            let (id, row) = row?;
            let is_dying = row.snapshot.state == SnapshotState::Deleting;
            let is_referenced = is_dying && row.snapshot.pins > 0;
            self.expect(!is_referenced, Family::Snapshot, &id.encode(), "dying snapshot is still referenced");
            // The leader deletes it some time after its lock has ended.
            let has_lock = !row.lock_end.is_zero();
            let is_needed = !row.is_released || row.snapshot.pins > 0 || is_dying || has_lock;
            let is_pinned = self.rows.rows::<Pins>(KeyRange::prefix(id.encode())).next().is_some();
            self.expect(
                is_needed || is_pinned,
                Family::Snapshot,
                &id.encode(),
                "released snapshot has no pins but is still live",
            );
            let is_unreferenced = !row.is_released && row.snapshot.pins == 0 && !is_dying;
            let is_leaked = is_unreferenced && self.was_taken_by_job(id)?;
            self.expect(!is_leaked, Family::Snapshot, &id.encode(), "unreferenced job snapshot was not released");
        }
        Ok(())
    }

    /// Returns whether the audit log shows that a backup job took this snapshot.
    fn was_taken_by_job(&self, id: SnapshotId) -> Result<bool, StoreError> {
        let record = self.rows.row::<AuditLog>(&Revision(id.0))?;
        Ok(record.is_some_and(|record| record.event.action == Action::StartBackup))
    }
}
