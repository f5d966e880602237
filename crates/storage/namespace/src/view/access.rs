//! Permission checks for reads.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use bytes::Bytes;
use types::{AccessLists, Acl, Lin, OperationError, Permissions, Subject};

use super::View;
use crate::access::{AliasScope, Guard, Need, Protected, is_beneath};
use crate::error::{Failure, Result, unless_rejected};
use crate::schema::keys::RecordKey;
use crate::schema::rows::FinalPermissions;
use crate::schema::tables::Records;
use crate::storage::{Read as _, access_lists, tree};

/// Authorization, at the head or at the view's snapshot.
impl View {
    /// Returns whether an inode is the directory `root`, or has a link anywhere beneath it.
    pub fn is_beneath(&self, lin: Lin, root: Lin) -> Result<bool, Failure> {
        let is_known = self.covers(lin)? || tree::is_above_root(&*self.rows, self.point, lin)?;
        Ok(is_known && is_beneath(&*self.rows, self.point, lin, root, &Cell::default())?)
    }

    /// Checks that an inode is in the subject's export, that the subject may search the path to it, and that the mode bits
    /// and ACL meet `need`.
    ///
    /// # Errors
    /// `ESTALE` outside the export, as for an inode that does not exist; `EACCES`; `EROFS`; `ENOENT` in a hidden snapshot.
    pub fn authorize(&self, subject: &Subject, lin: Lin, need: Need) -> Result<(), Failure> {
        Guard::new(&*self.rows, self.point, subject, &Cell::default())?.authorize(lin, need).map(drop)
    }

    /// Like [`Self::authorize`], for an inode that was found in a directory which the subject may search.
    ///
    /// # Errors
    /// `EACCES` or `EROFS`.
    pub fn authorize_entry(&self, subject: &Subject, lin: Lin, need: Need) -> Result<(), Failure> {
        let cost = Cell::default();
        let guard = Guard::new(&*self.rows, self.point, subject, &cost)?;
        guard.authorize_entry(&guard.inode(lin)?, need)
    }

    /// Returns whether a subject can reach an inode and has all of `wanted` on it, as `access(2)` would report. Unlike
    /// [`Self::authorize`], this makes no exception for the inode's owner, and ignores whether the export is read-only.
    pub fn permits(&self, subject: &Subject, lin: Lin, wanted: Permissions) -> Result<bool, Failure> {
        let cost = Cell::default();
        let guard = Guard::new(&*self.rows, self.point, subject, &cost)?;
        let reached = unless_rejected(guard.authorize(lin, Need::Attributes))?;
        let Some(Protected { attributes, acl }) = reached else { return Ok(false) };
        Ok(subject.credentials.may(&attributes, acl.as_ref(), wanted) && guard.limit(&attributes)?.contains(wanted))
    }

    /// Returns the most that an inode's mode bits and ACL can grant to a subject, given the access lists and, in a snapshot,
    /// today's permissions.
    ///
    /// # Errors
    /// As for [`Self::authorize`], if the subject cannot reach the inode.
    pub fn access_limit(&self, subject: &Subject, lin: Lin) -> Result<Permissions, Failure> {
        let cost = Cell::default();
        let by_path = Subject { skips_ancestors: false, ..subject.clone() };
        let guard = Guard::new(&*self.rows, self.point, &by_path, &cost)?;
        match guard.authorize(lin, Need::Attributes) {
            Err(Failure::Rejected(OperationError::AccessDenied { .. })) if subject.skips_ancestors => {
                Ok(Permissions::NONE)
            }
            inode => guard.limit(&inode?.attributes),
        }
    }

    /// Removes the alias from a stored ACL of an inode, if that is not below the directory of the alias's list.
    pub fn confined_acl(&self, lin: Lin, acl: Acl) -> Result<Acl, Failure> {
        if acl.alias().is_none() {
            return Ok(acl);
        }
        let rows = &*self.rows;
        let lists = &*self.access_lists()?;
        let cost = &Cell::default();
        let scope = AliasScope { rows, point: self.point, lists, cost, root: Lin::ROOT, known: RefCell::default() };
        scope.confine(&self.attributes(lin)?, acl)
    }

    /// Returns the permissions with which an inode of this snapshot was later removed, if it has others here.
    pub fn final_permissions(&self, lin: Lin) -> Result<Option<Box<FinalPermissions>>, Failure> {
        Ok(tree::inode(&*self.rows, self.point, lin)?.row.final_permissions)
    }

    /// Returns the access lists. Like all records, they are read at the head.
    pub fn access_lists(&self) -> Result<Arc<AccessLists>> {
        access_lists(&*self.rows)
    }

    /// Returns a number that grows with each change of the access lists, or 0 if there has been none.
    pub fn access_version(&self) -> Result<u64> {
        let key = RecordKey::of::<AccessLists>(AccessLists::NAME);
        Ok(self.rows.row::<Records>(&key)?.map_or(0, |row| row.modified.0))
    }

    /// Like [`Self::xattrs_after`], but omits the attributes that the subject may not read.
    pub fn readable_xattrs_after(
        &self,
        subject: &Subject,
        lin: Lin,
        after: Option<&Bytes>,
        bytes_max: usize,
    ) -> Result<(Vec<(Bytes, Bytes)>, bool), Failure> {
        let cost = Cell::default();
        let guard = Guard::new(&*self.rows, self.point, subject, &cost)?;
        let Protected { attributes, acl } = guard.inode(lin)?;
        let mut after = after.cloned();
        loop {
            let (mut page, more) = self.xattrs_after(lin, after.as_ref(), bytes_max)?;
            after = page.last().map(|(name, _)| name.clone());
            page.retain(|(name, _)| subject.credentials.may_read_xattr(&attributes, acl.as_ref(), name));
            let is_data = |name: &Bytes| name.starts_with(b"user.");
            if page.iter().any(|(name, _)| is_data(name))
                && !self.access_limit(subject, lin)?.contains(Permissions::READ)
            {
                page.retain(|(name, _)| !is_data(name));
            }
            // A client resumes after the last name that it received, so only the final page may be empty.
            if !page.is_empty() || !more {
                return Ok((page, more));
            }
        }
    }
}
