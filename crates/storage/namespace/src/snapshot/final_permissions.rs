//! Records the permissions of a removed inode in its earlier versions, so that removing a closed file does not reopen them.

use bytes::Bytes;
use types::{Acl, Lin};

use crate::error::Result;
use crate::schema::keys::{KeyRange, XattrKey};
use crate::schema::rows::{FinalPermissions, InodeRow};
use crate::schema::tables::{Inodes, Versioned as _, Xattrs};
use crate::storage::{Inode, ReadPoint, Rows as _, Transaction, Version, decode_row, split_history_key, version};

impl Transaction<'_> {
    /// Call this before an inode loses its last name. It reads at most three rows for each snapshot, and writes none in the usual
    /// case that the permissions have never changed.
    pub fn record_final_permissions(&mut self, inode: &Inode) -> Result<()> {
        let Inode { lin, row, .. } = inode;
        // A LIN is at most its creation revision.
        let may_have_history = self.newest_snapshot()?.is_some_and(|newest| lin.0 <= newest.0);
        if !may_have_history {
            return Ok(());
        }
        let history: Vec<_> = self.scan(Inodes::HISTORY, KeyRange::of(*lin)).collect::<Result<_, _>>()?;
        if history.is_empty() {
            return Ok(());
        }
        self.budget.charge(3 * history.len());
        let last = self.permissions_at(ReadPoint::Head, *lin, row)?;
        for (key, value) in history {
            let (_, birth) = split_history_key::<Inodes>(&key)?;
            let mut earlier: Version<Inodes> = decode_row(Inodes::HISTORY, &key, &value)?;
            // A change of an ACL ends the inode's version too, so a snapshot that keeps the version keeps the ACLs of its birth.
            let differs = self.permissions_at(ReadPoint::at(birth), *lin, &earlier.row)? != last;
            let recorded = differs.then(|| Box::new(last.clone()));
            if recorded != earlier.row.final_permissions {
                earlier.row.final_permissions = recorded;
                self.amend_history::<Inodes>(key, &earlier);
            }
        }
        Ok(())
    }

    fn permissions_at(&self, point: ReadPoint, lin: Lin, row: &InodeRow) -> Result<FinalPermissions> {
        let InodeRow { mode, uid, gid, xattrs, .. } = *row;
        let acl = |name| {
            let key = XattrKey { lin, name: Bytes::from_static(name) };
            let found = if xattrs == 0 { Ok(None) } else { version::<Xattrs>(self, point, &key) };
            found.map(|found| found.map(|value| value.row))
        };
        Ok(FinalPermissions { mode, uid, gid, access_acl: acl(Acl::ACCESS)?, default_acl: acl(Acl::DEFAULT)? })
    }
}
