//! Checks that the two open handle indexes agree.

use super::Checker;
use crate::error::StoreError;
use crate::schema::family::Family;
use crate::schema::keys::{Key as _, KeyRange};
use crate::schema::tables::{Opens, SessionHandle, Sessions};
use crate::session::handles::HANDLES_MAX;
use crate::storage::read::{Read as _, count};

impl Checker<'_> {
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
}
