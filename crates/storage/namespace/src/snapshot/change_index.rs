//! Maintains the change index, which lets a snapshot diff cost O(changes).
//!
//! Each LIN has one row, keyed by a revision at or before its last change and after every live snapshot that predates
//! that change. A change therefore moves the row only if a snapshot was taken since
//! (docs/protocols/protection-backups.md#change-index), and otherwise merges its flags in place. The inode stores the
//! row's revision. A removed LIN leaves a tombstone, which is deleted with the last snapshot that sees the LIN.
//!
//! A standby or a repeated recovery may create a removed LIN again. The tombstone then stays beside the new row, and a diff lists the LIN for
//! the row of the inode that its base sees, or else its other snapshot.
//!
//! The row also names the last writer of the file's data. Further writes by the same one leave it unchanged.

use types::{Lin, Revision};

use crate::error::Result;
use crate::schema::change_flags::ChangeFlags;
use crate::schema::family::Family;
use crate::schema::keys::{ChangedKey, DeadKey, Key as _, KeyRange};
use crate::schema::rows::{ChangedRow, Present};
use crate::schema::tables::{Changes, Deadlist, Inodes, Versioned as _};
use crate::storage::{Read as _, Rows as _, Transaction};

impl Transaction<'_> {
    /// Indexes a new LIN and returns its row's revision.
    pub fn index_new(&mut self, lin: Lin) -> Revision {
        self.progress.last_change = self.revision();
        // `CREATED` covers only rows whose revision is the LIN, and a reserved LIN is older.
        let is_reserved = lin.0 != self.revision().0;
        let flags = if is_reserved { ChangeFlags::ALL.without(ChangeFlags::REMOVED) } else { ChangeFlags::CREATED };
        let row = ChangedRow { flags: flags.bits(), session: self.caller, uid: self.caller_uid, recreated: None };
        self.put::<Changes>(&ChangedKey { revision: self.revision(), lin }, &row);
        self.revision()
    }

    /// Marks the row of a LIN that this operation has created, if a snapshot sees an earlier inode with that LIN.
    pub fn index_recreation(&mut self, lin: Lin) -> Result<()> {
        let key = ChangedKey { revision: self.revision(), lin };
        let earlier = self.scan(Inodes::HISTORY, KeyRange::of(lin)).next().transpose()?;
        if let Some(row) = self.row::<Changes>(&key)?.filter(|_| earlier.is_some()) {
            self.put::<Changes>(&key, &ChangedRow { recreated: Some(key.revision), ..row });
        }
        Ok(())
    }

    /// Records a change to a LIN indexed at revision `row`, and returns the row's new revision.
    pub fn index_change(&mut self, lin: Lin, row: Revision, flags: ChangeFlags) -> Result<Revision> {
        self.progress.last_change = self.revision();
        let key = ChangedKey { revision: row, lin };
        let before = self.row::<Changes>(&key)?.unwrap_or_default();
        let mut after = ChangedRow { flags: before.flags | flags.bits(), ..before };
        if flags.contains(ChangeFlags::CONTENT) && self.caller.is_some() {
            after.session = self.caller;
            after.uid = self.caller_uid;
        }
        let snapshots = self.live_snapshots()?.all();
        let moves = snapshots.last().is_some_and(|newest| newest.0 >= row.0);
        if !moves {
            if after != before {
                self.put::<Changes>(&key, &after);
            }
            return Ok(row);
        }
        // The old flags matter only to snapshots older than the row.
        if snapshots.first().is_none_or(|oldest| oldest.0 >= row.0) {
            after.flags = flags.bits();
        }
        self.delete::<Changes>(&key);
        self.put::<Changes>(&ChangedKey { revision: self.revision(), lin }, &after);
        Ok(self.revision())
    }

    /// Leaves a tombstone for a removed LIN if a snapshot sees it.
    pub fn index_removal(&mut self, lin: Lin, row: Revision) -> Result<()> {
        let revision = self.index_change(lin, row, ChangeFlags::REMOVED)?;
        let key = ChangedKey { revision, lin };
        // A LIN is at most its creation revision. A tombstone that no snapshot needs is ignored by diffs.
        let birth = Revision(lin.0);
        match self.newest_snapshot()? {
            Some(newest) if birth.0 <= newest.0 => {
                let dead = DeadKey { snapshot: newest, family: Family::Changed, key: key.encode(), birth };
                self.put::<Deadlist>(&dead, &Present);
            }
            _ => self.delete::<Changes>(&key),
        }
        Ok(())
    }
}
