//! Checks that inodes, directory entries, links and extended attributes agree.

use bytes::Bytes;
use types::{FileKind, INLINE_LENGTH_MAX, Lin};

use super::{Checker, INODE_NOT_UPDATED};
use crate::error::Result;
use crate::fs::truncate::{Truncations, XATTRS};
use crate::schema::family::Family;
use crate::schema::keys::{ChangedKey, ContentKey, EntryKey, Key as _, KeyRange, LinkKey, XattrKey};
use crate::schema::rows::{Body, EntryRow, InodeRow, ProgressRow};
use crate::schema::tables::{Changes, Entries, Inodes, Links, Xattrs};
use crate::session::handles::is_open;
use crate::storage::{Read as _, ReadPoint, Version, count, meta, tree, version, versions};

impl Checker<'_> {
    /// Checks each inode's counts, change index row and revision, and the total usage.
    pub(super) fn inodes(&mut self) -> Result<()> {
        let ProgressRow { revision: last, usage: counted, .. } = self.progress;
        for row in versions::<Inodes>(self.rows, ReadPoint::Head, KeyRange::all()) {
            let (lin, inode) = row?;
            self.inode(lin, &inode.row)?;
            self.indexed(lin, &inode)?;
            let saved = lin.0 <= inode.revision.0 && inode.revision <= last;
            self.expect(saved, Family::Inode, &lin.encode(), "inode revision is before its creation or in the future");
        }
        let reason = format!("recorded usage is {counted:?}, inodes total {:?}", self.usage);
        self.expect(counted == self.usage, Family::Meta, meta::PROGRESS_KEY, reason);
        Ok(())
    }

    fn inode(&mut self, lin: Lin, inode: &InodeRow) -> Result<()> {
        let key = lin.encode();
        self.usage.inodes += 1;
        self.account_inode(lin, inode)?;
        let links = count(tree::links(self.rows, ReadPoint::Head, lin))?;
        if inode.kind == FileKind::Directory {
            self.directory(lin, inode, links)?;
        } else if links != u64::from(inode.nlink) {
            self.report(Family::Inode, &key, format!("link count is wrong: found {links} links"));
        }
        let referenced = links > 0 || lin == Lin::ROOT || is_open(self.rows, lin)?;
        self.expect(referenced, Family::Inode, &key, "inode has no links and no open handles");
        self.usage.bytes = self.usage.bytes.wrapping_add(inode.charge().bytes);
        let (xattrs, length) = tree::xattr_totals(self.rows, ReadPoint::Head, lin)?;
        self.expect(xattrs == inode.xattrs, Family::Inode, &key, format!("xattr count is wrong: found {xattrs}"));
        let reason = format!("xattr length is wrong: found {length}");
        self.expect(length == inode.xattrs_length, Family::Inode, &key, reason);
        if let Some(reason) = validate(inode) {
            self.report(Family::Inode, &key, reason);
        }
        Ok(())
    }

    fn directory(&mut self, lin: Lin, inode: &InodeRow, links: u64) -> Result<()> {
        let key = lin.encode();
        let mut entries = 0;
        let mut subdirectories = 0;
        for entry in versions::<Entries>(self.rows, ReadPoint::Head, KeyRange::of(lin)) {
            entries += 1;
            subdirectories += u32::from(entry?.1.row.kind == FileKind::Directory);
        }
        self.expect(entries == inode.size, Family::Inode, &key, format!("size is wrong: found {entries} entries"));
        if links == 0 && lin != Lin::ROOT {
            let is_empty = entries == 0 && inode.nlink == 0;
            self.expect(is_empty, Family::Inode, &key, "removed directory has entries or links");
            return Ok(());
        }
        let nlink = 2 + subdirectories;
        let reason = format!("link count is wrong: found {subdirectories} subdirectories");
        self.expect(nlink == inode.nlink, Family::Inode, &key, reason);
        let names = u64::from(lin != Lin::ROOT);
        self.expect(links == names, Family::Inode, &key, format!("directory has {links} parent links"));
        Ok(())
    }

    /// Checks that each entry has a matching inode and link, and that each directory is reachable from the root.
    pub(super) fn entries(&mut self) -> Result<()> {
        for row in versions::<Entries>(self.rows, ReadPoint::Head, KeyRange::all()) {
            let (EntryKey { parent, name }, entry) = row?;
            let key = EntryKey { parent, name: name.clone() }.encode();
            let kind = self.head_inode(entry.row.lin)?.map(|inode| inode.row.kind);
            self.expect(kind == Some(entry.row.kind), Family::Dentry, &key, "inode is missing or of a different kind");
            let directory = self.head_inode(parent)?;
            let directory = directory.filter(|inode| inode.row.kind == FileKind::Directory);
            self.expect(directory.is_some(), Family::Dentry, &key, "parent is not a directory");
            let updated = directory.is_none_or(|inode| entry.revision <= inode.revision);
            self.expect(updated, Family::Dentry, &key, INODE_NOT_UPDATED);
            let link = version::<Links>(self.rows, ReadPoint::Head, &LinkKey { lin: entry.row.lin, parent, name })?;
            self.expect(link.is_some(), Family::Dentry, &key, "entry has no link row");
            if entry.row.kind == FileKind::Directory {
                self.ancestors(entry.row.lin)?;
            }
        }
        Ok(())
    }

    /// Walks to the root using Floyd's cycle detection.
    fn ancestors(&mut self, lin: Lin) -> Result<()> {
        let up = |lin: Option<Lin>| lin.map_or(Ok(None), |lin| tree::parent(self.rows, ReadPoint::Head, lin));
        let mut slow = Some(lin);
        let mut fast = up(Some(lin))?;
        while let Some(ahead) = fast {
            if Some(ahead) == slow {
                self.report(Family::Link, &lin.encode(), "ancestor chain contains a cycle");
                return Ok(());
            }
            slow = up(slow)?;
            let next = up(Some(ahead))?;
            if next.is_none() && ahead != Lin::ROOT {
                self.report(Family::Link, &lin.encode(), "ancestor chain does not reach the root");
            }
            fast = up(next)?;
        }
        Ok(())
    }

    /// Checks that each link has a matching entry and inode.
    pub(super) fn links(&mut self) -> Result<()> {
        for row in versions::<Links>(self.rows, ReadPoint::Head, KeyRange::all()) {
            let (LinkKey { lin, parent, name }, link) = row?;
            let key = LinkKey { lin, parent, name: name.clone() }.encode();
            let inode = self.head_inode(lin)?;
            self.expect(inode.is_some(), Family::Link, &key, "inode does not exist");
            let entry = tree::entry(self.rows, ReadPoint::Head, &EntryKey { parent, name })?;
            let named = inode.as_ref().is_none_or(|inode| entry == Some(EntryRow { lin, kind: inode.row.kind }));
            self.expect(named, Family::Link, &key, "link has no directory entry");
            let updated = inode.is_none_or(|inode| link.revision <= inode.revision);
            self.expect(updated, Family::Link, &key, INODE_NOT_UPDATED);
        }
        Ok(())
    }

    /// Checks that each extended attribute has an inode or is an orphan.
    pub(super) fn xattrs(&mut self) -> Result<()> {
        for row in versions::<Xattrs>(self.rows, ReadPoint::Head, KeyRange::all()) {
            let (XattrKey { lin, name }, xattr) = row?;
            let key = XattrKey { lin, name }.encode();
            let inode = self.head_inode(lin)?;
            let truncations = Truncations::of(self.rows, ContentKey { lin, since: XATTRS })?;
            let is_orphan = truncations.death(0, xattr.revision).is_some();
            self.expect(inode.is_some() != is_orphan, Family::Xattr, &key, "inode does not exist");
            let updated = inode.is_none_or(|inode| xattr.revision <= inode.revision);
            self.expect(updated, Family::Xattr, &key, INODE_NOT_UPDATED);
        }
        Ok(())
    }

    /// Checks that the change index row is at or before the last change, and after every live snapshot that predates
    /// it.
    fn indexed(&mut self, lin: Lin, inode: &Version<Inodes>) -> Result<()> {
        let key = lin.encode();
        let indexed = inode.row.changed;
        let row = self.rows.row::<Changes>(&ChangedKey { revision: indexed, lin })?;
        self.expect(row.is_some(), Family::Inode, &key, "inode is missing from the change index");
        let older = self.live.partition_point(|snapshot| snapshot.0 < inode.revision.0);
        let newest = older.checked_sub(1).and_then(|newest| self.live.get(newest));
        let unseen = newest.is_some_and(|newest| indexed.0 <= newest.0);
        let found = indexed <= inode.revision && !unseen;
        self.expect(found, Family::Inode, &key, "change index row is too old to appear in a snapshot diff");
        Ok(())
    }
}

/// Returns an error if an inode's body does not match its kind and size.
pub(super) fn validate(inode: &InodeRow) -> Option<&'static str> {
    let fits_inline =
        |bytes: &Bytes| (1..=INLINE_LENGTH_MAX).contains(&bytes.len()) && bytes.len() as u64 <= inode.size;
    let fits = match (inode.kind, &inode.body) {
        (FileKind::Directory, Body::Directory) | (FileKind::File, Body::Extents(_)) => true,
        (FileKind::Symlink, Body::Target(target)) => inode.size == target.len() as u64,
        (FileKind::File, Body::Inline(bytes)) => fits_inline(bytes),
        (FileKind::Pipe | FileKind::Socket, Body::Nothing)
        | (FileKind::CharDevice | FileKind::BlockDevice, Body::Device(_)) => inode.size == 0,
        _ => false,
    };
    (!fits).then_some("body does not match the inode's kind or size")
}
