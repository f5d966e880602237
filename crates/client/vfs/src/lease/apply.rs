//! Applies changes to the leased tree, as the cluster will once they have been sent.
//!
//! A change is applied only if exclusive leases cover all that it touches and its success is certain. Anything else, including
//! every error, is left to the cluster. The caller checks [permissions](super::permissions) and the allowance.

use std::ops::Range;

use types::{
    AttributeChanges, Attributes, Change, Create, FileKind, LEASED_LINKS_MAX, LeaseMode, Lin, Lock, LockKind,
    LockRange, Name, Removal, Rename, RenameMode, Revision, SPARSE_SIZE_MIN, SYMLINK_LENGTH_MAX, Timestamp,
    XATTR_CAPABILITY,
};

use super::tree::{Covered, Directory, Entry, LeasedTree, Listed};
use crate::attributes::SET_ID;

/// Only the cluster knows a directory's depth, which it limits. Every so many levels, it gets to check.
const DEPTH_MAX: u32 = 64;

impl LeasedTree {
    /// Applies a change made at `now`, and returns the inodes that it affects. Returns `None`, having changed nothing, if the
    /// cluster must decide.
    pub fn apply(&mut self, change: &Change, now: Timestamp) -> Option<Vec<Lin>> {
        match change {
            Change::Create(create) => self.create(create, now),
            Change::Link { lin, parent, name } => self.link(*lin, *parent, name, now),
            Change::Remove { parent, name, expect } => self.remove(*parent, name, *expect, now),
            Change::Rename(rename) => self.rename(rename, now),
            Change::SetAttributes { lin, changes } => self.set_attributes(*lin, changes, now),
            Change::Lock { lin, lock: Lock { kind, range, .. } } | Change::Unlock { lin, kind, range, .. } => {
                let is_valid = range.start < range.end && (*kind != LockKind::Whole || *range == LockRange::ALL);
                is_valid.then_some(())?;
                self.owned(*lin)?;
                self.covered(*lin)?.has_no_foreign_locks.then(|| vec![*lin])
            }
            _ => None,
        }
    }

    /// Returns the attributes of an inode that only this client can reach.
    pub fn owned(&self, lin: Lin) -> Option<&Attributes> {
        let covered = self.covered(lin)?;
        let attributes = covered.attributes.as_ref()?;
        let has_no_other_links = attributes.kind == FileKind::Directory || attributes.nlink == covered.links_here;
        let is_exclusive = self.directory(covered.directory)?.mode == LeaseMode::Exclusive;
        (is_exclusive && has_no_other_links).then_some(attributes)
    }

    /// Returns whether a write or a change of owner could remove set-ID bits or a file capability.
    pub fn may_lose_privileges(&self, inode: &Attributes) -> bool {
        let has_no_capability = inode.xattrs == 0 || self.covered(inode.lin).is_some_and(|file| file.has_no_capability);
        inode.kind != FileKind::Directory && (inode.mode & SET_ID != 0 || !has_no_capability)
    }

    /// Records writes to a covered file. Returns `None` if its attributes are unknown, or if the write also changes its mode or
    /// extended attributes.
    pub fn write(&mut self, lin: Lin, written: &[Range<u64>], mtime: Timestamp, ctime: Timestamp) -> Option<()> {
        self.attributes(lin).filter(|file| !self.may_lose_privileges(file))?;
        let file = self.attributes_mut(lin)?;
        let bytes: u64 = written.iter().map(|range| range.end - range.start).sum();
        file.size = written.iter().map(|range| range.end).fold(file.size, u64::max);
        file.allocated = if file.size <= SPARSE_SIZE_MIN { file.size } else { file.size.min(file.allocated + bytes) };
        file.mtime = mtime;
        file.ctime = ctime;
        Some(())
    }

    /// Sets the times of a directory whose entries have changed.
    pub fn touch(&mut self, directory: Lin, now: Timestamp) {
        if let Some(directory) = self.attributes_mut(directory) {
            directory.mtime = now;
            directory.ctime = now;
        }
    }

    pub(super) fn attributes_mut(&mut self, lin: Lin) -> Option<&mut Attributes> {
        self.inodes.get_mut(&lin)?.attributes.as_mut()
    }

    fn is_free(&self, parent: Lin, name: &Name) -> bool {
        self.owned(parent).is_some() && self.entry(parent, name) == Entry::Absent
    }

    /// Returns the attributes behind a name, if this client owns both the directory and the inode.
    fn owned_entry(&self, parent: Lin, name: &Name) -> Option<&Attributes> {
        self.owned(parent)?;
        let Entry::Present { lin, .. } = self.entry(parent, name) else { return None };
        self.owned(lin)
    }

    fn add_name(&mut self, parent: Lin, name: &Name, lin: Lin, kind: FileKind, now: Timestamp) {
        self.set_entry(parent, name, Entry::Present { lin, kind });
        self.touch(parent, now);
        if let Some(directory) = self.attributes_mut(parent) {
            directory.size += 1;
            directory.allocated = directory.size;
            directory.nlink += u32::from(kind == FileKind::Directory);
        }
    }

    fn remove_name(&mut self, parent: Lin, name: &Name, kind: FileKind, now: Timestamp) {
        self.set_entry(parent, name, Entry::Absent);
        self.touch(parent, now);
        if let Some(directory) = self.attributes_mut(parent) {
            directory.size = directory.size.saturating_sub(1);
            directory.allocated = directory.size;
            directory.nlink = directory.nlink.saturating_sub(u32::from(kind == FileKind::Directory));
        }
    }

    fn create(&mut self, create: &Create, now: Timestamp) -> Option<Vec<Lin>> {
        let Create { parent, name, inode: new, .. } = create;
        let lin = create.lin?;
        let &Directory { origin, depth, since, .. } = self.directory(*parent)?;
        let is_certain = match new.kind {
            FileKind::Directory => depth < DEPTH_MAX,
            FileKind::Symlink => (1..=SYMLINK_LENGTH_MAX).contains(&new.target.len()),
            kind => !kind.is_device() && new.mode & SET_ID == 0,
        };
        let is_valid = (new.kind == FileKind::Symlink || new.target.is_empty()) && are_valid([new.atime, new.mtime]);
        if !is_certain || !is_valid || !self.is_free(*parent, name) {
            return None;
        }
        let attributes = Attributes {
            lin,
            kind: new.kind,
            mode: new.mode & 0o7777,
            uid: new.uid,
            gid: new.gid,
            nlink: if new.kind == FileKind::Directory { 2 } else { 1 },
            size: new.target.len() as u64,
            allocated: new.target.len() as u64,
            atime: new.atime.unwrap_or(now),
            mtime: new.mtime.unwrap_or(now),
            ctime: now,
            revision: Revision::default(),
            xattrs: u32::try_from(new.xattrs.len()).ok()?,
        };
        self.add_name(*parent, name, lin, new.kind, now);
        let mut covering = *parent;
        if new.kind == FileKind::Directory {
            let directory = self.grant(lin, LeaseMode::Exclusive, since);
            directory.listed = Listed::Everything;
            directory.origin = origin;
            directory.depth = depth + 1;
            covering = lin;
        }
        let covered = Covered {
            attributes: Some(attributes),
            has_no_foreign_locks: true,
            has_no_capability: new.xattrs.iter().all(|(name, _)| name != XATTR_CAPABILITY.as_bytes()),
            ..Covered::new(covering)
        };
        self.inodes.insert(lin, covered);
        Some(vec![lin, *parent])
    }

    /// Adds a second link in the same directory, as git does to publish an object.
    fn link(&mut self, lin: Lin, parent: Lin, name: &Name, now: Timestamp) -> Option<Vec<Lin>> {
        let file = self.owned(lin)?;
        let kind = file.kind;
        if kind == FileKind::Directory || file.nlink >= LEASED_LINKS_MAX || !self.is_free(parent, name) {
            return None;
        }
        let covered = self.inodes.get_mut(&lin).filter(|covered| covered.directory == parent)?;
        let file = covered.attributes.as_mut()?;
        file.nlink += 1;
        file.ctime = now;
        covered.links_here += 1;
        self.add_name(parent, name, lin, kind, now);
        Some(vec![lin, parent])
    }

    fn remove(&mut self, parent: Lin, name: &Name, expect: Removal, now: Timestamp) -> Option<Vec<Lin>> {
        let &Attributes { lin, kind, size, .. } = self.owned_entry(parent, name)?;
        match expect {
            Removal::Directory if kind == FileKind::Directory && size == 0 => drop(self.release(lin)),
            Removal::NotDirectory if kind != FileKind::Directory => self.drop_link(lin, now),
            _ => return None,
        }
        self.remove_name(parent, name, kind, now);
        Some(vec![lin, parent])
    }

    fn drop_link(&mut self, lin: Lin, now: Timestamp) {
        match self.inodes.get_mut(&lin) {
            Some(Covered { attributes: Some(file), links_here, .. }) if file.nlink > 1 => {
                file.nlink -= 1;
                file.ctime = now;
                *links_here -= 1;
            }
            _ => drop(self.inodes.remove(&lin)),
        }
    }

    fn rename(&mut self, rename: &Rename, now: Timestamp) -> Option<Vec<Lin>> {
        let Rename { from_parent, from_name, to_parent, to_name, mode } = rename;
        let &Attributes { lin, kind, nlink, .. } = self.owned_entry(*from_parent, from_name)?;
        let is_directory = kind == FileKind::Directory;
        // A move could form a cycle, cross a quota, or separate two links.
        let may_move =
            !is_directory && nlink == 1 && self.directory(*from_parent)?.origin == self.directory(*to_parent)?.origin;
        if *mode == RenameMode::Exchange || (from_parent != to_parent && !may_move) {
            return None;
        }
        let mut affected = vec![lin, *from_parent, *to_parent];
        if !self.is_free(*to_parent, to_name) {
            let &Attributes { lin: replaced, kind: replaced_kind, .. } = self.owned_entry(*to_parent, to_name)?;
            if *mode != RenameMode::Replace || is_directory || replaced_kind == FileKind::Directory || replaced == lin {
                return None;
            }
            self.drop_link(replaced, now);
            self.remove_name(*to_parent, to_name, replaced_kind, now);
            affected.push(replaced);
        }
        self.remove_name(*from_parent, from_name, kind, now);
        self.add_name(*to_parent, to_name, lin, kind, now);
        if let Some(Covered { directory, attributes: Some(moved), .. }) = self.inodes.get_mut(&lin) {
            moved.ctime = now;
            *directory = if is_directory { lin } else { *to_parent };
        }
        Some(affected)
    }

    fn set_attributes(&mut self, lin: Lin, changes: &AttributeChanges, now: Timestamp) -> Option<Vec<Lin>> {
        let current = self.owned(lin)?;
        let drops_privileges = changes.size.is_some() || changes.uid.is_some() || changes.gid.is_some();
        // The holes are known only if no data remains. The allowance keeps the size far below the limit.
        let is_simple_size =
            changes.size.is_none_or(|size| size.min(current.size) == 0 && current.kind == FileKind::File);
        if !is_simple_size
            || !are_valid([changes.atime, changes.mtime])
            || (drops_privileges && self.may_lose_privileges(current))
        {
            return None;
        }
        let inode = self.attributes_mut(lin)?;
        if let Some(size) = changes.size {
            inode.size = size;
            inode.allocated = if size <= SPARSE_SIZE_MIN { size } else { 0 };
            inode.mtime = now;
        }
        changes.apply_to(inode);
        inode.ctime = now;
        Some(vec![lin])
    }
}

fn are_valid(times: [Option<Timestamp>; 2]) -> bool {
    times.iter().flatten().all(|time| time.nanoseconds < 1_000_000_000)
}
