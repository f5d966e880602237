//! Permission checks for reads.

use std::cell::Cell;

use bytes::Bytes;
use types::{Lin, Subject};

use super::View;
use crate::access::{Guard, Need, Protected, is_beneath};
use crate::error::Failure;

/// Authorization, at the head or at the view's snapshot.
impl View {
    /// Returns whether an inode is the directory `root`, or has a link anywhere beneath it.
    pub fn is_beneath(&self, lin: Lin, root: Lin) -> Result<bool, Failure> {
        is_beneath(&*self.rows, self.point, lin, root, &Cell::default())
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
        Ok(guard.check(&guard.inode(lin)?, need)?)
    }

    /// Like [`Self::xattrs_after`], but omits the attributes that the subject may not read.
    pub fn readable_xattrs_after(
        &self,
        subject: &Subject,
        lin: Lin,
        after: Option<&Bytes>,
        bytes_max: usize,
    ) -> Result<(Vec<(Bytes, Bytes)>, bool), Failure> {
        let Protected { attributes, acl } =
            Guard::new(&*self.rows, self.point, subject, &Cell::default())?.inode(lin)?;
        let mut after = after.cloned();
        loop {
            let (mut page, more) = self.xattrs_after(lin, after.as_ref(), bytes_max)?;
            after = page.last().map(|(name, _)| name.clone());
            page.retain(|(name, _)| subject.credentials.may_read_xattr(&attributes, acl.as_ref(), name));
            // A client resumes after the last name that it received, so only the final page may be empty.
            if !page.is_empty() || !more {
                return Ok((page, more));
            }
        }
    }
}
