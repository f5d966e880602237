//! Checks sessions, their open handles, cached results, published blocks and pins, and the release of unused snapshots.

use types::{Action, Revision, SessionId, SnapshotId, SnapshotState};

use super::Checker;
use crate::error::Result;
use crate::schema::family::Family;
use crate::schema::keys::{Key as _, KeyRange, PinKey, RemovalKey};
use crate::schema::rows::SessionRow;
use crate::schema::tables::{AuditLog, Blocks, CachedResult, Opens, Pins, SessionHandle, Sessions, Snapshots};
use crate::session::handles::HANDLES_MAX;
use crate::session::{GAPS_MAX, WINDOW};
use crate::snapshot::pins::PINS_MAX;
use crate::storage::{Read as _, count};

impl Checker<'_> {
    /// Checks that leases were renewed in the past and that published ranges are sorted, disjoint and above the block
    /// mark.
    pub(super) fn sessions(&mut self) -> Result<()> {
        for row in self.rows.all::<Sessions>() {
            let (id, session) = row?;
            let key = id.encode();
            let is_past = session.renewed <= self.progress.ticks;
            self.expect(is_past, Family::Session, &key, "lease renewed at a future tick");
            let mut above = session.block_mark;
            let mut valid = session.published.len() <= GAPS_MAX;
            for (start, end) in session.published {
                valid &= above < start && start < end;
                above = end;
            }
            self.expect(valid, Family::Session, &key, "published block ranges are invalid");
        }
        Ok(())
    }

    /// Checks that handles refer to existing inodes, appear in both indexes, and match each session's count.
    pub(super) fn handles(&mut self) -> Result<()> {
        for row in self.rows.all::<Opens>() {
            let (open, _) = row?;
            let key = open.encode();
            let exists = self.head_inode(open.lin)?.is_some();
            self.expect(exists, Family::Open, &key, "inode does not exist");
            let indexed = self.rows.row::<SessionHandle>(&open.reversed())?.is_some();
            self.expect(indexed, Family::Open, &key, "handle is missing from the session index");
        }
        for row in self.rows.all::<SessionHandle>() {
            let (handle_key, _) = row?;
            // The session row may be gone: an ended session's handles are released in steps.
            let was_opened = handle_key.session.0 <= self.progress.revision.0;
            self.expect(was_opened, Family::SessionHandle, &handle_key.encode(), "session id is in the future");
            let indexed = self.rows.row::<Opens>(&handle_key.reversed())?.is_some();
            self.expect(indexed, Family::SessionHandle, &handle_key.encode(), "handle is missing from the inode index");
        }
        for row in self.rows.all::<Sessions>() {
            let (id, session) = row?;
            let handles = count(self.rows.rows_of::<SessionHandle>(id))?;
            let counted = handles == session.handles && handles <= HANDLES_MAX;
            self.expect(counted, Family::Session, &id.encode(), format!("handle count is wrong: found {handles}"));
        }
        Ok(())
    }

    /// Checks that each cached result lies within an existing session's window.
    pub(super) fn cached_results(&mut self) -> Result<()> {
        for row in self.rows.rows::<CachedResult>(KeyRange::all().until(&RemovalKey::FIRST)) {
            let (key, _) = row?;
            let session = self.rows.row::<Sessions>(&key.session)?;
            let window = session.map(|session| session.low_water..session.low_water.saturating_add(WINDOW));
            let inside = window.is_some_and(|window| window.contains(&key.sequence));
            self.expect(inside, Family::CachedResult, &key.encode(), "result is outside its session's window");
        }
        Ok(())
    }

    /// Checks that each live block has a valid id that its session cannot publish again.
    pub(super) fn claimed(&mut self) -> Result<()> {
        // A session's blocks are adjacent, and its row can be large, so load it once.
        let mut before: Option<(SessionId, Option<SessionRow>)> = None;
        for row in self.rows.all::<Blocks>() {
            let (block, _) = row?;
            let key = block.encode();
            let session = match before {
                Some((id, session)) if id == block.session => session,
                _ => self.rows.row::<Sessions>(&block.session)?,
            };
            let claimed = session.as_ref().is_none_or(|session| session.has_claimed(block.sequence));
            self.expect(claimed, Family::Block, &key, "session could publish the block again");
            let was_opened = block.session.0 <= self.progress.revision.0;
            self.expect(was_opened, Family::Block, &key, "session id is in the future");
            self.expect(block.sequence < u64::MAX, Family::Block, &key, "block sequence number is out of range");
            before = Some((block.session, session));
        }
        Ok(())
    }

    /// Checks that pins and session rows agree, and that a live session's pinned snapshots are live.
    pub(super) fn pins(&mut self) -> Result<()> {
        for row in self.rows.all::<Pins>() {
            let (key, _) = row?;
            let bytes = key.encode();
            let session = self.rows.row::<Sessions>(&key.session)?;
            let listed = session.as_ref().is_some_and(|session| session.pins.contains(&key.snapshot));
            self.expect(listed, Family::Pin, &bytes, "pin is missing from the session row");
            let is_expired = session.is_none_or(|session| session.has_expired(self.progress.ticks));
            let is_live = self.live.binary_search(&key.snapshot).is_ok();
            self.expect(is_expired || is_live, Family::Pin, &bytes, "pinned snapshot is not live");
        }
        for row in self.rows.all::<Sessions>() {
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
    fn released(&mut self) -> Result<()> {
        for row in self.rows.all::<Snapshots>() {
            let (id, row) = row?;
            let is_dying = row.snapshot.state == SnapshotState::Deleting;
            let is_referenced = is_dying && row.snapshot.pins > 0;
            self.expect(!is_referenced, Family::Snapshot, &id.encode(), "dying snapshot is still referenced");
            // The leader deletes it some time after its lock has ended.
            let has_lock = !row.lock_end.is_zero();
            let is_needed = !row.is_released || row.snapshot.pins > 0 || is_dying || has_lock;
            let is_pinned = self.rows.rows_of::<Pins>(id).next().is_some();
            let reason = "released snapshot has no pins but is still live";
            self.expect(is_needed || is_pinned, Family::Snapshot, &id.encode(), reason);
            let is_unreferenced = !row.is_released && row.snapshot.pins == 0 && !is_dying;
            let is_leaked = is_unreferenced && self.was_taken_by_job(id)?;
            self.expect(!is_leaked, Family::Snapshot, &id.encode(), "unreferenced job snapshot was not released");
        }
        Ok(())
    }

    /// Returns whether the audit log shows that a backup job took this snapshot.
    fn was_taken_by_job(&self, id: SnapshotId) -> Result<bool> {
        let record = self.rows.row::<AuditLog>(&Revision(id.0))?;
        Ok(record.is_some_and(|record| record.event.action == Action::StartBackup))
    }
}
