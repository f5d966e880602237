//! Session pins, which prevent a snapshot's deletion while a client reads it
//! (docs/protocols/storage-data.md#deadlists).
//!
//! A session has at most one pin per snapshot; the client counts its own readers. A pin has no effect once the
//! session's lease expires. A snapshot released by its job or schedule is deleted with its last pin.

use types::{OperationError, Outcome, SessionId, SnapshotId};

use crate::error::{Failure, Result};
use crate::schema::keys::PinKey;
use crate::schema::rows::{PinRow, SessionRow};
use crate::schema::tables::{Pins, Sessions};
use crate::schema::validate::check_label;
use crate::snapshot;
use crate::storage::{Read as _, Transaction};

/// Maximum pins per session; they are listed in its row.
pub const PINS_MAX: usize = 64;

impl Transaction<'_> {
    /// Pins a snapshot for the calling session, or updates the pin's label.
    pub fn pin_snapshot(&mut self, id: SnapshotId, label: &str) -> Result<Outcome, Failure> {
        check_label(label)?;
        let session = self.calling_session()?;
        let snapshot = snapshot::live(self, id)?;
        let mut row = self.session(session)?;
        row.add_pin(session, id)?;
        self.put::<Sessions>(&session, &row);
        self.put::<Pins>(&PinKey { snapshot: id, session }, &PinRow { label: label.to_owned() });
        Ok(Outcome::Snapshot(snapshot))
    }

    /// Drops the calling session's pin, if any.
    pub fn unpin_snapshot(&mut self, id: SnapshotId) -> Result<Outcome, Failure> {
        let session = self.calling_session()?;
        let mut row = self.session(session)?;
        if row.remove_pin(id) {
            self.put::<Sessions>(&session, &row);
            self.drop_pin(PinKey { snapshot: id, session })?;
        }
        Ok(Outcome::Done)
    }

    pub fn drop_pin(&mut self, key: PinKey) -> Result<(), Failure> {
        self.delete::<Pins>(&key);
        if self.rows_of::<Pins>(key.snapshot).next().transpose()?.is_none() {
            snapshot::drop_released(self, key.snapshot)?;
        }
        Ok(())
    }

    /// Returns a pin on the snapshot by a live session, if any.
    pub fn live_pin(&self, snapshot: SnapshotId) -> Result<Option<(SessionId, PinRow)>> {
        for row in self.rows_of::<Pins>(snapshot) {
            let (key, pin) = row?;
            if self.live_session(key.session)?.is_some() {
                return Ok(Some((key.session, pin)));
            }
        }
        Ok(None)
    }
}

impl SessionRow {
    /// Adds a pin, or fails at the limit.
    fn add_pin(&mut self, session: SessionId, snapshot: SnapshotId) -> Result<(), OperationError> {
        let Err(index) = self.pins.binary_search(&snapshot) else { return Ok(()) };
        if self.pins.len() >= PINS_MAX {
            return Err(OperationError::TooManyPins { session, limit: PINS_MAX as u64 });
        }
        self.pins.insert(index, snapshot);
        Ok(())
    }

    /// Removes a pin and returns whether it existed.
    fn remove_pin(&mut self, snapshot: SnapshotId) -> bool {
        let index = self.pins.binary_search(&snapshot);
        index.is_ok_and(|index| self.pins.remove(index) == snapshot)
    }
}

#[cfg(test)]
mod tests {
    use types::ErrorKind;

    use super::*;
    use crate::session::tests::session;

    #[test]
    fn pins_per_session_are_limited() {
        let mut row = session();
        for snapshot in (1..=PINS_MAX as u64).rev() {
            row.add_pin(SessionId(7), SnapshotId(snapshot)).unwrap();
        }
        row.add_pin(SessionId(7), SnapshotId(5)).unwrap();
        let error = row.add_pin(SessionId(7), SnapshotId(99)).unwrap_err();
        assert_eq!((error.kind(), row.pins.len()), (ErrorKind::Conflict, PINS_MAX), "{error}");
        assert!(row.pins.is_sorted());
        assert!(row.remove_pin(SnapshotId(5)) && !row.remove_pin(SnapshotId(5)));
        row.add_pin(SessionId(7), SnapshotId(99)).unwrap();
    }
}
