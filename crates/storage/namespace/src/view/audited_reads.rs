//! Which reads the file audit records (docs/protocols/storage-cluster.md#file-audit).
//!
//! An export that audits reads does so for its files, by whichever way they are read.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use types::{Actor, Export, FileAccess, Lin};

use super::View;
use crate::error::{Failure, Result};
use crate::storage::{ReadPoint, tree};

/// The links and ancestors of a file that one read may look at.
const STEPS_MAX: usize = 512;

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

    /// Returns whether an inode has a name in an export that audits reads, in this view or in the head. One with too many links
    /// or ancestors to tell counts as having one.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn audits_reads_of(&self, lin: Lin) -> Result<bool, Failure> {
        let AuditedRoots(roots) = self.audited_roots()?;
        if roots.is_empty() {
            return Ok(false);
        }
        let is_at = |point| self.may_be_beneath_any(point, lin, &roots);
        Ok(roots.contains(&lin) || is_at(self.point)? || (self.point != ReadPoint::Head && is_at(ReadPoint::Head)?))
    }

    /// Returns `false` if [`STEPS_MAX`] steps show that an inode has no link beneath any of `roots`.
    fn may_be_beneath_any(&self, point: ReadPoint, lin: Lin, roots: &[Lin]) -> Result<bool> {
        let mut visited = BTreeSet::new();
        let mut steps = 0;
        for parent in tree::parents(&*self.rows, point, lin, false)? {
            let mut next = Some(parent?);
            while let Some(directory) = next {
                steps += 1;
                if steps > STEPS_MAX || roots.contains(&directory) {
                    return Ok(true);
                }
                if !visited.insert(directory) {
                    break;
                }
                next = tree::parent_of_directory(&*self.rows, point, directory)?;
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
