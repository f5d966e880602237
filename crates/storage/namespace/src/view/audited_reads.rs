//! Which reads the file audit records (docs/protocols/storage-cluster.md#file-audit).
//!
//! An export that audits reads does so for its files, by whichever way they are read.

use std::sync::Arc;

use bytes::Bytes;
use types::{Actor, Export, FileAccess, Lin};

use super::View;
use crate::error::{Failure, Result};
use crate::storage::{ReadPoint, tree};

/// The directories of the exports that audit reads.
#[derive(Clone)]
struct AuditedRoots(Arc<[Lin]>);

impl View {
    /// Every read asks for them, so they are decoded only once until any record changes.
    fn audited_roots(&self) -> Result<AuditedRoots> {
        self.rows.records.get("", || {
            let exports = self.records::<Export>()?.into_iter().map(|stored| stored.value);
            Ok(AuditedRoots(exports.filter(|export| export.audit_reads).map(|export| export.root).collect()))
        })
    }

    /// Returns whether an inode has a name in an export that audits reads, in this view or in the head.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn audits_reads_of(&self, lin: Lin) -> Result<bool, Failure> {
        for &root in self.audited_roots()?.0.iter() {
            let is_in_head = || Self { point: ReadPoint::Head, ..self.clone() }.is_beneath(lin, root);
            if self.is_beneath(lin, root)? || (self.point != ReadPoint::Head && is_in_head()?) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether a directory lies in an export that audits reads, or contains one.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn audits_reads_in(&self, directory: Lin) -> Result<bool, Failure> {
        for &root in self.audited_roots()?.0.iter() {
            if self.is_beneath(root, directory)? {
                return Ok(true);
            }
        }
        self.audits_reads_of(directory)
    }

    /// Returns what the file audit should record about a read of a file in this view, or `None` if no export asks for that.
    /// `is_audited` says that the reader's own export does.
    ///
    /// # Errors
    /// The store cannot be read, or a snapshot lacks the file.
    pub fn audited_read(&self, actor: &Actor, lin: Lin, is_audited: bool) -> Result<Option<FileAccess>, Failure> {
        if !is_audited && !self.audits_reads_of(lin)? {
            return Ok(None);
        }
        // The state machine looks for names in the head.
        let is_deleted = self.point != ReadPoint::Head && tree::parent(&*self.rows, ReadPoint::Head, lin)?.is_none();
        let (lin, below) = if is_deleted { (Lin::ROOT, self.first_path(lin)?) } else { (lin, Bytes::new()) };
        Ok(Some(FileAccess { actor: actor.clone(), is_denied: false, lin, below }))
    }
}
