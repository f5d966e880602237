//! The newer backups, into which an older one is merged.
//!
//! A directory that has moved is merged where it is now. If a newer backup lacks one of its entries, that entry may have
//! been deleted, or have *stayed behind* when the directory left. Unless a newer backup also covers the entry's former
//! path, nothing tells which, so it is restored there.

use std::collections::BTreeMap;
use std::ops::Range;

use control::optional;
use namespace::View;
use serde::{Deserialize, Serialize};
use types::problem::{Remedy, Text};
use types::{ErrorKind, FileKind, Lin, Name, Timestamp};

use super::coverage::{Candidate, Coverage};
use crate::{ImportError, Result};

/// The backups that were restored first, and the snapshot taken after the last of them.
pub struct Newer {
    pub view: View,
    /// In a repeated recovery: the snapshots of the earlier attempts, the first of which is also `view`.
    pub attempts: Vec<View>,
    pub coverage: Vec<Coverage>,
    pub spare_lins: Range<u64>,
    /// That of the source that is being planned; see [`crate::job::Source::anchor_lin`].
    pub anchor_lin: Option<Lin>,
    /// The directories that stand in for moved ones at their former paths.
    pub recreated: BTreeMap<Lin, Lin>,
}

/// Where a directory is in the older backup.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Origin {
    /// Without a trailing slash.
    pub path: Vec<u8>,
    /// The last directory on that path that is still there, in the plan.
    pub anchor: Lin,
    /// The directories after it, which are now elsewhere.
    pub moved: Vec<(Lin, Name)>,
}

impl Origin {
    pub const ROOT: Self = Self { path: Vec::new(), anchor: Lin::ROOT, moved: Vec::new() };

    pub fn path_of(&self, name: &Name) -> Vec<u8> {
        [self.path.as_slice(), name.as_bytes()].join(&b'/')
    }

    /// Returns the origin of a subdirectory that has kept its place, as `lin`.
    pub fn kept(&self, name: &Name, lin: Lin) -> Self {
        Self { path: self.path_of(name), anchor: lin, moved: Vec::new() }
    }

    /// Returns the origin of a subdirectory that is now elsewhere.
    pub fn left(&self, name: &Name, source: Lin) -> Self {
        let moved = self.moved.iter().cloned().chain([(source, name.clone())]).collect();
        Self { path: self.path_of(name), anchor: self.anchor, moved }
    }
}

impl Newer {
    /// Returns a directory's path without a trailing slash. One that is too long counts as outside every root but `/`.
    pub fn path(&self, directory: Lin) -> Result<Vec<u8>> {
        let path = self.view.directory_path(directory)?.unwrap_or_else(|| "/...".into());
        Ok(path.strip_suffix(b"/").unwrap_or(&path).to_vec())
    }

    pub fn entry(&self, directory: Lin, name: &Name) -> Result<Option<(Lin, FileKind)>> {
        Ok(optional(self.view.lookup(directory, name))?.map(|entry| (entry.lin, entry.kind)))
    }

    pub fn has_inode(&self, lin: Lin) -> Result<bool> {
        Ok(optional(self.view.attributes(lin))?.is_some())
    }

    /// Returns whether the LIN of an inode that a journal has created, and last changed at `ctime`, may denote another one
    /// here (docs/protocols/protection-repository.md#reverted-owner).
    pub fn may_have_reused(&self, lin: Lin, ctime: Timestamp) -> Result<bool> {
        Ok(self.anchor_lin.is_some_and(|anchor| lin > anchor)
            && optional(self.view.attributes(lin))?.is_some_and(|inode| inode.ctime > ctime))
    }

    pub fn spare_lin(&mut self) -> Result<Lin> {
        let message = || Text::from("too many inodes differ between the policies").remedy(Remedy::recover_earlier());
        self.spare_lins.next().map(Lin).ok_or_else(|| ImportError::rejected(ErrorKind::Unsupported, message()))
    }

    /// Returns the change time of a file that an earlier attempt has restored.
    pub fn restored_version(&self, lin: Lin) -> Result<Option<Timestamp>> {
        for view in &self.attempts {
            if let Some(file) = optional(view.attributes(lin))?.filter(|file| file.nlink > 0) {
                return Ok(Some(file.ctime));
            }
        }
        Ok(None)
    }

    pub fn selects(&self, candidate: &Candidate<'_>) -> bool {
        self.coverage.iter().any(|coverage| coverage.selects(candidate))
    }

    pub fn selects_all(&self, directory: &[u8]) -> bool {
        self.coverage.iter().any(|coverage| coverage.selects_all(directory))
    }
}
