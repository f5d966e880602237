//! Applies changes to the leased tree, as the cluster will once they have been sent.
//!
//! A change is applied only if exclusive leases cover all that it touches and its success is certain. Anything else, including
//! every error, is left to the cluster. The caller checks [permissions](LeasedTree::authorize) and the allowance.

use std::ops::Range;
use std::sync::Arc;

use types::{
    Acl, AttributeChanges, Attributes, Change, Create, Credentials, FileKind, Headroom, LEASED_LINKS_MAX, LeaseMode,
    Lin, Lock, LockKind, LockRange, Name, Removal, Rename, RenameMode, Revision, SPARSE_SIZE_MIN, SYMLINK_LENGTH_MAX,
    Timestamp, XATTR_CAPABILITY, XATTR_NAME_LENGTH_MAX, XATTR_VALUE_LENGTH_MAX, XATTRS_MAX, XattrMode, xattr_length,
};

use super::tree::{Covered, Directory, Entry, LeasedTree, Listed};
use crate::attributes::{Details, SET_ID};
use crate::{Node, Vfs};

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
        crate::attributes::allocate(file, bytes);
        file.mtime = mtime;
        file.ctime = ctime;
        Some(())
    }

    /// Corrects a file's allocated bytes by those that the cluster counts after all logged writes. [`Self::write`] cannot tell an
    /// overwrite from a write into a hole.
    pub fn limit_allocated(&mut self, committed: &Attributes) {
        if let Some(file) = self.attributes_mut(committed.lin) {
            file.allocated = file.allocated.min(committed.allocated);
        }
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
        let sets_size_or_owner = changes.size.is_some() || changes.uid.is_some() || changes.gid.is_some();
        let drops_privileges = sets_size_or_owner && self.may_lose_privileges(current);
        // The holes are known only if no data remains. The allowance keeps the size far below the limit.
        let is_simple_size =
            changes.size.is_none_or(|size| size.min(current.size) == 0 && current.kind == FileKind::File);
        if !is_simple_size || !are_valid([changes.atime, changes.mtime]) || drops_privileges {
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

    /// Gives a change the owner and mode that `who` is entitled to set. Returns `None` unless the cluster is certain to permit
    /// it, by the same rules of [`Credentials`]. `acl_of` returns an inode's access ACL, or `None` if that is unknown.
    pub fn authorize(
        &self,
        who: &Credentials,
        change: &mut Change,
        acl_of: impl Fn(&Attributes) -> Option<Option<Acl>>,
        now: Timestamp,
    ) -> Option<()> {
        let change_entry = |parent: Lin, name: &Name| {
            let directory = self.attributes(parent)?;
            let existing = match self.entry(parent, name) {
                Entry::Present { lin, .. } => Some(self.attributes(lin)?),
                Entry::Absent => None,
                Entry::Unknown => return None,
            };
            who.check_entry_change(directory, acl_of(directory)?.as_ref(), existing).ok()
        };
        match change {
            Change::Create(create) => {
                change_entry(create.parent, &create.name)?;
                who.prepare_inode(self.attributes(create.parent)?, &mut create.inode).ok()
            }
            Change::Link { lin, parent, name } => {
                let file = self.attributes(*lin)?;
                who.check_link(file, acl_of(file)?.as_ref()).ok().and(change_entry(*parent, name))
            }
            Change::Remove { parent, name, .. } => change_entry(*parent, name),
            Change::Rename(rename) => {
                change_entry(rename.from_parent, &rename.from_name).and(change_entry(rename.to_parent, &rename.to_name))
            }
            Change::SetAttributes { lin, changes } => {
                // Whether anyone else may set a time depends on the leader's clock when the change arrives.
                let sets_time = changes.atime.or(changes.mtime).is_some();
                let file = self.attributes(*lin).filter(|file| !sets_time || who.owns(file))?;
                who.prepare_attributes(file, acl_of(file)?.as_ref(), changes, now).ok()
            }
            Change::SetXattr { lin, name, value, .. } => {
                let file = self.attributes(*lin)?;
                who.check_xattr_change(file, acl_of(file)?.as_ref(), name, Some(value)).ok()
            }
            Change::Lock { lin, .. } => {
                let file = self.attributes(*lin)?;
                who.may_open(file, acl_of(file)?.as_ref()).then_some(())
            }
            Change::Unlock { .. } => Some(()),
            _ => None,
        }
    }
}

fn are_valid(times: [Option<Timestamp>; 2]) -> bool {
    times.iter().flatten().all(|time| time.nanoseconds < 1_000_000_000)
}

impl Vfs {
    /// Logs a change that sets an extended attribute, if it can be. A file server sets some on every new file.
    pub(crate) async fn log_xattr(&self, change: &Change) -> Option<()> {
        let Change::SetXattr { lin, name, value, .. } = change else { return None };
        let is_valid = (1..=XATTR_NAME_LENGTH_MAX).contains(&name.len())
            && !name.contains(&0)
            && value.len() <= XATTR_VALUE_LENGTH_MAX;
        if !self.is_smb_server() || !is_valid || name == XATTR_CAPABILITY.as_bytes() {
            return None;
        }
        let inode = self.own(*lin).await?;
        self.xattrs_of(Node::head(*lin), true).await.ok()?;
        let fits = self.reserve(*lin, inode.owner(), Headroom { bytes: xattr_length(name, value), inodes: 0 }).await;
        fits.then(|| self.log_change(change))?.map(drop)
    }

    /// Like [`LeasedTree::apply`], and also sets an extended attribute, if all of the inode's others are cached.
    pub(super) fn apply(&self, tree: &mut LeasedTree, change: &Change, now: Timestamp) -> Option<Vec<Lin>> {
        let Change::SetXattr { lin, ref name, ref value, mode } = *change else { return tree.apply(change, now) };
        let node = Node::head(lin);
        let inode = tree.owned(lin).filter(|inode| matches!(inode.kind, FileKind::File | FileKind::Directory))?;
        let mut xattrs = if inode.xattrs == 0 { Vec::new() } else { self.cached_details(node, inode)?.xattrs.clone() };
        if xattrs.len() != inode.xattrs as usize || xattrs.len() >= XATTRS_MAX {
            return None;
        }
        match (xattrs.iter_mut().find(|(key, _)| key == name), mode) {
            (Some(_), XattrMode::Create) | (None, XattrMode::Replace) => return None,
            (Some(old), _) => *old = (name.clone(), value.clone()),
            (None, _) => xattrs.push((name.clone(), value.clone())),
        }
        let inode = tree.attributes_mut(lin)?;
        inode.xattrs = u32::try_from(xattrs.len()).ok()?;
        inode.ctime = now;
        // The cache refuses an entry that is too large, and must not keep the old one then.
        self.details.remove(&node);
        self.details.insert(node, (self.version(inode), Arc::new(Details { xattrs, ..Details::default() })));
        Some(vec![lin])
    }
}
