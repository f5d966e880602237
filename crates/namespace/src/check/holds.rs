//! Checks that the two open handle indexes agree.

use super::Checker;
use crate::database::Rows;
use crate::error::StoreError;
use crate::family::Family;
use crate::history::{Moment, version};
use crate::handles::HOLDS_MAX;
use crate::keys::{Key as _, KeyRange};
use crate::meta;
use crate::read::Read as _;
use crate::tables::{Held, Inodes, Opens, Sessions};

impl<R: Rows> Checker<'_, R> {
    /// Checks that handles refer to existing inodes, appear in both indexes, and match each session's count.
    pub(super) fn handles(&mut self) -> Result<(), StoreError> {
        for row in self.rows.rows::<Opens>(KeyRange::all()) {
            let (open, _) = row?;
            let key = open.encode();
            let exists = version::<Inodes>(self.rows, Moment::Head, &open.lin)?.is_some();
            self.expect(exists, Family::Open, &key, "inode does not exist");
            let indexed = self.rows.row::<Held>(&open.reversed())?.is_some();
            self.expect(indexed, Family::Open, &key, "handle is missing from the session index");
        }
        let last = meta::progress(self.rows)?.revision;
        for row in self.rows.rows::<Held>(KeyRange::all()) {
            let (handle_key, _) = row?;
            // The session row may be gone: an ended session's handles are released in steps.
            let was_opened = handle_key.session.0 <= last.0;
            self.expect(was_opened, Family::Held, &handle_key.encode(), "session id is in the future");
            let indexed = self.rows.row::<Opens>(&handle_key.reversed())?.is_some();
            self.expect(indexed, Family::Held, &handle_key.encode(), "handle is missing from the inode index");
        }
        for row in self.rows.rows::<Sessions>(KeyRange::all()) {
            let (id, session) = row?;
            let handle_key = self.rows.rows::<Held>(KeyRange::prefix(id.encode())).count() as u64;
            let counted = handle_key == session.handles && handle_key <= HOLDS_MAX;
            self.expect(counted, Family::Session, &id.encode(), format!("handle count is wrong: found {handle_key}"));
        }
        Ok(())
    }
}
