//! Checks sessions, their open handles, their cached results and their published blocks.

use types::SessionId;

use super::Checker;
use crate::error::StoreError;
use crate::schema::family::Family;
use crate::schema::keys::{Key as _, KeyRange, RemovalKey};
use crate::schema::rows::SessionRow;
use crate::schema::tables::{Blocks, CachedResult, Opens, SessionHandle, Sessions};
use crate::session::handles::HANDLES_MAX;
use crate::session::{GAPS_MAX, WINDOW};
use crate::storage::read::{Read as _, count};

impl Checker<'_> {
    /// Checks that leases were renewed in the past and that published ranges are sorted, disjoint and above the block
    /// mark.
    pub(super) fn sessions(&mut self) -> Result<(), StoreError> {
        for row in self.rows.rows::<Sessions>(KeyRange::all()) {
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
    pub(super) fn handles(&mut self) -> Result<(), StoreError> {
        for row in self.rows.rows::<Opens>(KeyRange::all()) {
            let (open, _) = row?;
            let key = open.encode();
            let exists = self.head_inode(open.lin)?.is_some();
            self.expect(exists, Family::Open, &key, "inode does not exist");
            let indexed = self.rows.row::<SessionHandle>(&open.reversed())?.is_some();
            self.expect(indexed, Family::Open, &key, "handle is missing from the session index");
        }
        for row in self.rows.rows::<SessionHandle>(KeyRange::all()) {
            let (handle_key, _) = row?;
            // The session row may be gone: an ended session's handles are released in steps.
            let was_opened = handle_key.session.0 <= self.progress.revision.0;
            self.expect(was_opened, Family::SessionHandle, &handle_key.encode(), "session id is in the future");
            let indexed = self.rows.row::<Opens>(&handle_key.reversed())?.is_some();
            self.expect(indexed, Family::SessionHandle, &handle_key.encode(), "handle is missing from the inode index");
        }
        for row in self.rows.rows::<Sessions>(KeyRange::all()) {
            let (id, session) = row?;
            let handles = count(self.rows.rows::<SessionHandle>(KeyRange::prefix(id.encode())))?;
            let counted = handles == session.handles && handles <= HANDLES_MAX;
            self.expect(counted, Family::Session, &id.encode(), format!("handle count is wrong: found {handles}"));
        }
        Ok(())
    }

    /// Checks that each cached result lies within an existing session's window.
    pub(super) fn cached_results(&mut self) -> Result<(), StoreError> {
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
    pub(super) fn claimed(&mut self) -> Result<(), StoreError> {
        // A session's blocks are adjacent, and its row can be large, so load it once.
        let mut before: Option<(SessionId, Option<SessionRow>)> = None;
        for row in self.rows.rows::<Blocks>(KeyRange::all()) {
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
}
