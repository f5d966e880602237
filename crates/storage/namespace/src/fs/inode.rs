//! Inode and directory entry updates shared by the file system operations.

use bytes::Bytes;
use types::{Attributes, FileKind, Lin, Name, OperationError, Timestamp, XATTR_CAPABILITY};

use crate::error::{Failure, Result};
use crate::schema::change_flags::ChangeFlags;
use crate::schema::keys::{ContentKey, EntryKey, LinkKey, XattrKey};
use crate::schema::rows::{Body, EntryRow, InodeRow, Present, xattr_length};
use crate::schema::tables::{Accesses, Entries, Inodes, Links, Xattrs};
use crate::session::handles::is_open;
use crate::storage::{Inode, Read as _, ReadPoint, Rows as _, Transaction, tree, version};

/// Maximum hard links per file, as in ext4.
pub const LINKS_MAX: u32 = 65_000;

/// Why a file loses its privileges.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// Its data changes. A privileged caller keeps the set-ID bits; an unconfined mount clears them for its unprivileged
    /// processes.
    Write,
    /// Its owner or group changes.
    Chown,
}

impl Transaction<'_> {
    /// Updates `ctime`, writes the inode and records the change.
    pub fn save(&mut self, mut inode: Inode, flags: ChangeFlags) -> Result<Attributes> {
        inode.row.ctime = self.file_time();
        self.save_without_ctime(inode, flags)
    }

    /// Saves a file whose data changed, updating `mtime` and dropping privileges.
    pub fn save_written(&mut self, mut inode: Inode, mtime: Option<Timestamp>) -> Result<Attributes> {
        inode.row.mtime = mtime.unwrap_or(self.file_time());
        self.note_fragmentation(&mut inode)?;
        let flags = self.drop_privileges(&mut inode, Cause::Write)?;
        self.save(inode, ChangeFlags::CONTENT | flags)
    }

    /// Clears the set-ID bits and file capabilities, as [write(2)](https://man7.org/linux/man-pages/man2/write.2.html)
    /// and [chown(2)](https://man7.org/linux/man-pages/man2/chown.2.html) do. Returns the change flags.
    pub fn drop_privileges(&mut self, inode: &mut Inode, cause: Cause) -> Result<ChangeFlags> {
        if inode.row.kind == FileKind::Directory {
            return Ok(ChangeFlags::ATTRIBUTES);
        }
        if cause == Cause::Chown || self.is_unprivileged {
            inode.row.mode = types::without_set_id(inode.row.mode);
        }
        let key = XattrKey { lin: inode.lin, name: Bytes::from_static(XATTR_CAPABILITY.as_bytes()) };
        let capability = if inode.row.xattrs == 0 { None } else { version::<Xattrs>(self, ReadPoint::Head, &key)? };
        let Some(capability) = capability else { return Ok(ChangeFlags::ATTRIBUTES) };
        self.delete_version::<Xattrs>(&key)?;
        inode.row.xattrs -= 1;
        inode.row.xattrs_length -= xattr_length(&key.name, &capability.row);
        Ok(ChangeFlags::ATTRIBUTES | ChangeFlags::XATTRS)
    }

    /// Saves an inode without updating `ctime`, for changes invisible to readers.
    pub fn save_without_ctime(&mut self, mut inode: Inode, flags: ChangeFlags) -> Result<Attributes> {
        inode.row.rewritten_from = None;
        self.write_inode(inode, flags)
    }

    /// Saves a file whose bytes have moved to other blocks. That recalls no lease, so it is no conflict for a replay either.
    pub fn save_rewritten(&mut self, mut inode: Inode) -> Result<Attributes> {
        inode.row.rewritten_from = inode.row.rewritten_from.or(Some(inode.attributes().revision));
        if !self.is_untrusted {
            return self.write_inode(inode, ChangeFlags::CONTENT);
        }
        // Release 0.4.0 let clients rewrite, and its log may end with that. Nothing verified that the bytes were the same.
        inode.row.ctime = self.file_time();
        self.write_inode(inode, ChangeFlags::CONTENT | ChangeFlags::ATTRIBUTES)
    }

    fn write_inode(&mut self, mut inode: Inode, flags: ChangeFlags) -> Result<Attributes> {
        inode.row.changed = self.index_change(inode.lin, inode.row.changed, flags)?;
        inode.row.extents += self.added_extents.remove(&inode.lin).unwrap_or(0);
        let is_new = inode.row.generation() != inode.generation;
        self.count_allocation(inode.lin, &mut inode.row, is_new)?;
        let attributes = inode.row.attributes(inode.lin, self.revision());
        let before = inode.charged;
        let now = inode.row.charge();
        self.adjust_total_bytes(before.bytes, now.bytes);
        self.recount_inode(inode.lin, before, now)?;
        self.put_version::<Inodes>(&inode.lin, inode.row)?;
        Ok(attributes)
    }

    /// Inserts a new inode and charges it to a quota scope.
    pub fn insert_inode(&mut self, lin: Lin, scope: Option<Lin>, mut row: InodeRow) -> Result<Attributes> {
        row.changed = self.index_new(lin);
        row.extents = self.added_extents.remove(&lin).unwrap_or(0);
        self.count_allocation(lin, &mut row, true)?;
        self.progress.usage.inodes += 1;
        self.adjust_total_bytes(0, row.charge().bytes);
        self.enter_scope(lin, row.charge(), scope)?;
        let attributes = row.attributes(lin, self.revision());
        self.insert_version::<Inodes>(&lin, row);
        Ok(attributes)
    }

    /// Deletes an unreferenced inode with its data, extended attributes and locks.
    pub fn delete_inode(&mut self, inode: &Inode) -> Result<()> {
        let lin = inode.lin;
        self.drop_body(lin, &inode.row.body)?;
        if inode.row.xattrs > 0 {
            self.orphan_xattrs(lin)?;
        }
        self.delete_locks_on(lin)?;
        if self.row::<Accesses>(&lin)?.is_some() {
            self.delete::<Accesses>(&lin);
        }
        self.delete_version::<Inodes>(&lin)?;
        self.progress.usage.inodes = self.progress.usage.inodes.saturating_sub(1);
        self.adjust_total_bytes(inode.charged.bytes, 0);
        self.credit_owner(lin, inode.charged)?;
        self.leave_directories(inode)?;
        self.index_removal(lin, inode.row.changed)
    }

    /// Drops the extents that a body refers to.
    pub fn drop_body(&mut self, lin: Lin, body: &Body) -> Result<()> {
        match body {
            Body::Extents(since) => self.drop_content(ContentKey { lin, since: *since }),
            Body::Directory | Body::Target(_) | Body::Inline(_) | Body::Nothing | Body::Device(_) => Ok(()),
        }
    }

    /// Looks up a directory entry.
    pub fn entry(&self, key: &EntryKey) -> Result<Option<EntryRow>> {
        tree::entry(self, ReadPoint::Head, key)
    }

    /// Fails if the name exists.
    pub fn expect_free(&self, key: &EntryKey) -> Result<(), Failure> {
        self.entry(key)?.map_or(Ok(()), |_| Err(entry_exists(key).into()))
    }

    /// Adds a directory entry under a free name. The caller saves the target inode.
    pub fn add_entry(&mut self, key: &EntryKey, entry: EntryRow) -> Result<(), Failure> {
        let parent = self.linked_directory(key.parent)?;
        self.add_entry_to(parent, key, entry)
    }

    /// Like [`Self::add_entry`], with the parent already loaded.
    pub fn add_entry_to(&mut self, mut parent: Inode, key: &EntryKey, entry: EntryRow) -> Result<(), Failure> {
        parent.row.size += 1;
        let nlink = parent.row.nlink.checked_add(subdirectory_links(entry.kind));
        parent.row.nlink = nlink.ok_or(OperationError::TooManyLinks { lin: key.parent })?;
        parent.row.mtime = self.file_time();
        self.save(parent, ChangeFlags::ATTRIBUTES)?;
        self.insert_version::<Entries>(key, entry);
        let link = link_key(key, entry.lin);
        self.insert_version::<Links>(&link, Present);
        // A confined caller's next changes to the inode will check its path.
        if let Some(caches) = self.caches().filter(|_| self.caller_uid.is_some()) {
            caches.links.insert(link, entry.kind);
        }
        Ok(())
    }

    /// Removes a directory entry. The caller saves the target inode.
    pub fn remove_entry(&mut self, key: &EntryKey, entry: EntryRow) -> Result<(), Failure> {
        let mut parent = self.directory(key.parent)?;
        parent.row.removed_names.add(&key.name, self.revision());
        parent.row.size = parent.row.size.saturating_sub(1);
        parent.row.nlink = parent.row.nlink.saturating_sub(subdirectory_links(entry.kind));
        parent.row.mtime = self.file_time();
        self.save(parent, ChangeFlags::ATTRIBUTES)?;
        self.open_for_stand_ins(key)?;
        self.delete_version::<Entries>(key)?;
        self.delete_version::<Links>(&link_key(key, entry.lin))?;
        Ok(())
    }

    /// Removes an entry, and its inode if that has no other links or handles. A directory must be empty.
    pub fn unlink(&mut self, key: &EntryKey, entry: EntryRow) -> Result<(), Failure> {
        let mut inode = self.inode(entry.lin)?;
        let is_directory = inode.row.kind == FileKind::Directory;
        if is_directory && inode.row.size > 0 {
            return Err(OperationError::NotEmpty { lin: entry.lin }.into());
        }
        if is_directory {
            self.remember_directory(entry.lin)?;
            self.end_quota(entry.lin)?;
            self.drop_leases_on(entry.lin)?;
        } else if inode.row.nlink == 1 {
            self.note_last_link(&inode, key.parent)?;
        }
        self.remove_entry(key, entry)?;
        let is_last = is_directory || inode.row.nlink == 1;
        if is_last {
            self.record_final_permissions(&inode)?;
        }
        if is_last && !is_open(self, entry.lin)? {
            return Ok(self.delete_inode(&inode)?);
        }
        if is_last {
            self.unbind_handles_outside(entry.lin, key.parent)?;
        } else {
            self.check_placement_later(entry.lin)?;
        }
        // A directory also loses its `.` link.
        inode.row.nlink = if is_last { 0 } else { inode.row.nlink - 1 };
        self.unlink_scope(&inode)?;
        self.save(inode, ChangeFlags::LINKS | ChangeFlags::ATTRIBUTES)?;
        Ok(())
    }

    /// Updates total bytes with wrapping arithmetic, so the total is exact again once huge sparse files are gone.
    const fn adjust_total_bytes(&mut self, before: u64, now: u64) {
        let usage = &mut self.progress.usage;
        usage.bytes = usage.bytes.wrapping_sub(before).wrapping_add(now);
    }
}

/// Returns the links that an entry adds to its parent: one for a subdirectory's `..`.
fn subdirectory_links(kind: FileKind) -> u32 {
    u32::from(kind == FileKind::Directory)
}

fn link_key(key: &EntryKey, lin: Lin) -> LinkKey {
    LinkKey { lin, parent: key.parent, name: key.name.clone() }
}

pub fn entry_key(parent: Lin, name: &Name) -> EntryKey {
    EntryKey { parent, name: name.clone() }
}

pub fn entry_exists(key: &EntryKey) -> OperationError {
    OperationError::EntryExists { parent: key.parent, name: key.name.to_string() }
}
