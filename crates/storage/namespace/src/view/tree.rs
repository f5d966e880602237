//! File and directory reads.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use types::{
    Attributes, Device, FileExtent, FileKind, Lin, Name, OperationError, PublishedExtent, Revision, SPARSE_SIZE_MIN,
    Seek, SessionId, Timestamp,
};

use super::View;
use crate::error::{Failure, Result};
use crate::fs::truncate::Truncations;
use crate::schema::keys::{ContentKey, EntryKey, ExtentKey, KeyRange, XattrKey};
use crate::schema::rows::{Body, ExtentRow, Stamped, end_of};
use crate::schema::tables::{Accesses, Entries, Extents, Inodes, Links, Opens, SessionHandle, Xattrs};
use crate::storage::{KeyAndVersion, Read as _, ReadPoint, Rows, tree, version, versions};

/// Tail bytes after which a page of extents ends.
const TAILS_LENGTH_MAX: usize = 1 << 20;
/// Maximum rows scanned per page, including orphans.
const SEARCHED_MAX: usize = 65_536;
/// Extents scanned for the allocated size of a file whose inode does not count it.
const STAT_EXTENTS_MAX: usize = 64;
/// The rest of such a file is divided into this many parts, if they are at least this many bytes long. Each counts as data from its
/// first extent on.
const STAT_PARTS: u64 = 16;
const STAT_PART_LENGTH_MIN: u64 = 64 << 20;

/// A directory entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirectoryEntry {
    /// The entry's name.
    pub name: Name,
    /// The inode it refers to.
    pub lin: Lin,
    /// The kind of that inode.
    pub kind: FileKind,
}

/// The contents of an inode row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    /// The `stat` attributes.
    pub attributes: Attributes,
    /// The revision of the last change to its attributes, data, links or extended attributes.
    pub changed: Revision,
    /// The kind-specific content.
    pub content: StoredContent,
}

/// The kind-specific content of an inode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoredContent {
    /// A directory; see [`View::read_directory`].
    Entries,
    /// The target of a symbolic link.
    Target(Bytes),
    /// A file without extents. Any size beyond these bytes is a hole.
    Inline(Bytes),
    /// A file with extents; see [`View::list_extents`]. Uncovered ranges are holes.
    Extents,
    /// A FIFO or socket.
    Nothing,
    /// A character or block device.
    Device(Device),
}

/// One page of a file's extents, including tails.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileExtents {
    /// The extents, in offset order.
    pub extents: Vec<FileExtent>,
    /// The offset of the next page, if any.
    pub next: Option<u64>,
    /// The revision of the file's last change.
    pub changed: Revision,
    /// The file size in bytes.
    pub size: u64,
    /// The revision that started this content generation; emptying the file starts a new one. `None` for an inline
    /// file.
    pub since: Option<Revision>,
}

/// The result of `SEEK_DATA` or `SEEK_HOLE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SeekResult {
    /// Found at this offset.
    Found(u64),
    /// Not found, or the offset is past the end of the file (`ENXIO`).
    NotFound,
    /// The scan limit was reached; continue from this offset.
    Continue(u64),
}

/// Files and directories, at the head or at the view's snapshot.
impl View {
    /// Returns an inode's `stat` attributes.
    pub fn attributes(&self, lin: Lin) -> Result<Attributes, Failure> {
        let version = tree::inode(&*self.rows, self.point, lin)?;
        Ok(version.row.attributes(lin, version.revision))
    }

    /// Like [`Self::attributes`], but also looks for holes if the inode does not count its allocated bytes.
    pub fn stat(&self, lin: Lin) -> Result<Attributes, Failure> {
        let Stamped { revision, row } = tree::inode(&*self.rows, self.point, lin)?;
        let mut attributes = row.attributes(lin, revision);
        if attributes.size <= SPARSE_SIZE_MIN || row.allocation.is_some() {
            return Ok(attributes);
        }
        match StoredContent::from(row.body) {
            StoredContent::Inline(bytes) => attributes.allocated = bytes.len() as u64,
            StoredContent::Extents => {
                let page = self.list_extents(lin, 0, STAT_EXTENTS_MAX)?;
                let listed: u64 = page.extents.iter().map(|extent| extent.end() - extent.offset()).sum();
                attributes.allocated =
                    listed + self.allocated_at_most(lin, page.next.unwrap_or(page.size)..page.size)?;
            }
            _ => {}
        }
        Ok(attributes)
    }

    /// Returns an upper bound of the allocated bytes in a range. `cp` and `tar --sparse` find all holes once they know of one.
    fn allocated_at_most(&self, lin: Lin, range: Range<u64>) -> Result<u64, Failure> {
        let length = range.end.saturating_sub(range.start);
        let part_length = length.div_ceil(STAT_PARTS);
        if part_length < STAT_PART_LENGTH_MIN {
            return Ok(length);
        }
        let mut allocated = 0;
        for start in (0..STAT_PARTS).map(|part| range.start + part * part_length) {
            let end = start.saturating_add(part_length).min(range.end);
            let first = self.list_extents(lin, start, 0)?.next.unwrap_or(end);
            allocated += end.saturating_sub(first);
        }
        Ok(allocated)
    }

    /// Returns the number of a file's extents, including tails, if its inode counts them. Shortly after a large truncation, it
    /// includes some that are gone.
    pub fn extent_count(&self, lin: Lin) -> Result<Option<u64>, Failure> {
        Ok(tree::inode(&*self.rows, self.point, lin)?.row.allocation.map(|allocation| allocation.extents))
    }

    /// Returns when a file was last read, accurate to an hour, or `None` if no client has reported a read.
    pub fn last_access(&self, lin: Lin) -> Result<Option<Timestamp>> {
        self.rows.row::<Accesses>(&lin)
    }

    /// Returns an inode's attributes and content in one lookup.
    pub fn file(&self, lin: Lin) -> Result<File, Failure> {
        let version = tree::inode(&*self.rows, self.point, lin)?;
        let attributes = version.row.attributes(lin, version.revision);
        Ok(File { attributes, changed: version.revision, content: version.row.body.into() })
    }

    /// Looks up a name in a directory.
    pub fn lookup(&self, parent: Lin, name: &Name) -> Result<DirectoryEntry, Failure> {
        tree::directory(&*self.rows, self.point, parent)?;
        let key = EntryKey { parent, name: name.clone() };
        if !self.covers(parent)? && !self.leads_to_root(&key)? {
            return Err(self.not_covered());
        }
        let row = tree::existing_entry(&*self.rows, self.point, &key)?;
        Ok(DirectoryEntry { name: key.name, lin: row.lin, kind: row.kind })
    }

    /// Returns whether an entry of a directory above the root of a directory snapshot is on the path to that root.
    fn leads_to_root(&self, key: &EntryKey) -> Result<bool, Failure> {
        let Some(entry) = tree::entry(&*self.rows, self.point, key)? else { return Ok(false) };
        Ok(self.point.root() == Some(entry.lin) || tree::is_above_root(&*self.rows, self.point, entry.lin)?)
    }

    /// Returns up to `limit` directory entries in byte order, starting after `after`.
    pub fn read_directory(&self, lin: Lin, after: Option<&Name>, limit: usize) -> Result<Vec<DirectoryEntry>, Failure> {
        tree::directory(&*self.rows, self.point, lin)?;
        if !self.covers(lin)? {
            return Err(self.not_covered());
        }
        let after = after.map(|name| EntryKey { parent: lin, name: name.clone() });
        let range = KeyRange::of(lin).after_cursor(after);
        let entries = versions::<Entries>(&*self.rows, self.point, range).take(limit).map(|row| {
            let (key, version) = row?;
            Ok(DirectoryEntry { name: key.name, lin: version.row.lin, kind: version.row.kind })
        });
        entries.collect()
    }

    /// Returns an inode's kind-specific content.
    pub fn content(&self, lin: Lin) -> Result<StoredContent, Failure> {
        Ok(self.file(lin)?.content)
    }

    /// Returns up to `limit` extents, including tails, that end after `offset`. A page may be shorter if it has many
    /// tail bytes or the file was recently truncated. Inline files have no extents.
    pub fn list_extents(&self, lin: Lin, offset: u64, limit: usize) -> Result<FileExtents, Failure> {
        let Stamped { revision: changed, row } = tree::inode(&*self.rows, self.point, lin)?;
        let mut page = FileExtents { extents: Vec::new(), next: None, changed, size: row.size, since: None };
        let Body::Extents(since) = row.expect_file(lin)?.body else { return Ok(page) };
        page.since = Some(since);
        let content = ContentKey { lin, since };
        let mut tails = 0;
        let truncations = Truncations::of(&*self.rows, content)?;
        let stored = tree::stored_extents(&*self.rows, self.point, ExtentKey { content, offset }, page.size)?;
        for (searched, found) in stored.enumerate() {
            let (key, version) = found?;
            let is_hidden = truncations.hides(self.point, key.offset, version.revision);
            let is_full = page.extents.len() >= limit || tails >= TAILS_LENGTH_MAX;
            if searched >= SEARCHED_MAX || (is_full && !is_hidden) {
                page.next = Some(key.offset.max(offset));
                break;
            }
            if is_hidden {
                continue;
            }
            tails += if let ExtentRow::Tail(bytes) = &version.row { bytes.len() } else { 0 };
            page.extents.push(version.row.at(key.offset));
        }
        Ok(page)
    }

    /// Returns up to `limit` block extents that end after `offset`, skipping tails. The next page starts at the end of
    /// the last extent.
    pub fn extents(&self, lin: Lin, offset: u64, limit: usize) -> Result<Vec<PublishedExtent>, Failure> {
        let inode = tree::file(&*self.rows, self.point, lin)?;
        let Body::Extents(since) = inode.body else { return Ok(Vec::new()) };
        let content = ContentKey { lin, since };
        let extents = live_extents(&*self.rows, self.point, ExtentKey { content, offset }, inode.size)?;
        let extents = extents.filter_map(|found| match found {
            Ok((key, Stamped { row: ExtentRow::Block(extent), .. })) => Some(Ok(extent.at(key.offset))),
            Ok(_) => None,
            Err(error) => Some(Err(error)),
        });
        Ok(extents.take(limit).collect::<Result<_, _>>()?)
    }

    /// Finds the next data or hole at or after `offset`, scanning at most `limit` extents including orphans.
    pub fn seek(&self, lin: Lin, offset: u64, what: Seek, limit: usize) -> Result<SeekResult, Failure> {
        let inode = tree::file(&*self.rows, self.point, lin)?;
        if offset >= inode.size {
            return Ok(SeekResult::NotFound);
        }
        let content = match inode.body {
            Body::Extents(since) => ContentKey { lin, since },
            Body::Inline(bytes) if what == Seek::Data && offset < bytes.len() as u64 => {
                return Ok(SeekResult::Found(offset));
            }
            Body::Inline(bytes) => return Ok(seek_past_data(offset.max(bytes.len() as u64), what)),
            _ => return Ok(SeekResult::NotFound),
        };
        let truncations = Truncations::of(&*self.rows, content)?;
        let mut stored = tree::stored_extents(&*self.rows, self.point, ExtentKey { content, offset }, inode.size)?;
        let mut searched = offset;
        for _ in 0..limit {
            let Some((key, extent)) = stored.next().transpose()? else { return Ok(seek_past_data(searched, what)) };
            let is_data = !truncations.hides(self.point, key.offset, extent.revision);
            match what {
                Seek::Data if is_data => return Ok(SeekResult::Found(key.offset.max(offset))),
                Seek::Hole if !is_data || key.offset > searched => return Ok(SeekResult::Found(searched)),
                Seek::Data | Seek::Hole => searched = end_of(key.offset, &extent.row),
            }
        }
        Ok(if searched < inode.size { SeekResult::Continue(searched) } else { seek_past_data(searched, what) })
    }

    /// Returns all extended attributes of an inode in name order.
    pub fn xattrs(&self, lin: Lin) -> Result<Vec<(Bytes, Bytes)>, Failure> {
        // Most inodes have none, and a scan costs several times as much as a lookup.
        if tree::inode(&*self.rows, self.point, lin)?.row.xattrs == 0 {
            return Ok(Vec::new());
        }
        Ok(tree::xattrs(&*self.rows, self.point, lin).collect::<Result<_, _>>()?)
    }

    /// Returns a page of extended attributes after `after`, and whether more follow. A page has at most `bytes_max`
    /// bytes, but always at least one attribute.
    pub fn xattrs_after(
        &self,
        lin: Lin,
        after: Option<&Bytes>,
        bytes_max: usize,
    ) -> Result<(Vec<(Bytes, Bytes)>, bool), Failure> {
        tree::inode(&*self.rows, self.point, lin)?;
        let range = KeyRange::of(lin).after_cursor(after.map(|name| XattrKey { lin, name: name.clone() }));
        let mut page = Vec::new();
        let mut bytes = 0;
        for row in versions::<Xattrs>(&*self.rows, self.point, range) {
            let (XattrKey { name, .. }, version) = row?;
            bytes += name.len() + version.row.len();
            if bytes > bytes_max && !page.is_empty() {
                return Ok((page, true));
            }
            page.push((name, version.row));
        }
        Ok((page, false))
    }

    /// Returns the value of an extended attribute.
    pub fn xattr(&self, lin: Lin, name: &Bytes) -> Result<Bytes, Failure> {
        tree::inode(&*self.rows, self.point, lin)?;
        let missing = || OperationError::NoXattr { lin, name: name.escape_ascii().to_string() };
        let found = version::<Xattrs>(&*self.rows, self.point, &XattrKey { lin, name: name.clone() })?;
        Ok(found.ok_or_else(missing)?.row)
    }

    /// Returns an inode's links as (parent, name). The root and unlinked inodes have none.
    pub fn links(&self, lin: Lin) -> Result<Vec<(Lin, Name)>, Failure> {
        self.links_of(&self.attributes(lin)?)
    }

    /// Like [`Self::links`], for attributes that were read from this view.
    pub fn links_of(&self, &Attributes { lin, nlink, .. }: &Attributes) -> Result<Vec<(Lin, Name)>, Failure> {
        // Most inodes have one link, which is still current. Finding it saves the scan of the history.
        if nlink == 1 && self.point != ReadPoint::Head {
            let first = versions::<Links>(&*self.rows, ReadPoint::Head, KeyRange::of(lin)).next();
            if let Some((key, _)) = first.transpose()?.filter(|(_, version)| version.revision <= self.revision()) {
                return Ok(vec![(key.parent, key.name)]);
            }
        }
        Ok(tree::links(&*self.rows, self.point, lin).collect::<Result<_, _>>()?)
    }

    /// Returns the revision since which all paths to an inode have been as they are: that of the newest of its links and
    /// of the links of the directories above it.
    pub fn path_revision(&self, lin: Lin) -> Result<Revision> {
        let mut newest = Revision::default();
        let mut seen = BTreeSet::new();
        let mut pending = vec![lin];
        while let Some(below) = pending.pop() {
            for link in versions::<Links>(&*self.rows, self.point, KeyRange::of(below)) {
                let (key, version) = link?;
                newest = newest.max(version.revision);
                if seen.insert(key.parent) {
                    pending.push(key.parent);
                }
            }
        }
        Ok(newest)
    }

    /// Returns the sessions that have an inode open. Always read at the head.
    pub fn sessions_with_handle(&self, lin: Lin) -> Result<Vec<SessionId>> {
        let handles = self.rows.rows_of::<Opens>(lin);
        handles.map(|row| row.map(|(open, _)| open.session)).collect()
    }

    /// Returns the inodes that a session has open, which are at most 65,536. Always read at the head.
    pub fn handles_of_session(&self, session: SessionId) -> Result<Vec<Lin>> {
        let handles = self.rows.rows_of::<SessionHandle>(session);
        handles.map(|row| row.map(|(handle, _)| handle.lin)).collect()
    }

    /// Returns a directory's path, or `None` if it was removed or the path exceeds `PATH_MAX`.
    pub fn directory_path(&self, lin: Lin) -> Result<Option<Bytes>, Failure> {
        tree::inode(&*self.rows, self.point, lin)?;
        let Some(names) = tree::path_components(&*self.rows, self.point, lin)? else { return Ok(None) };
        if names.is_empty() {
            return Ok((lin == Lin::ROOT).then(|| Bytes::from_static(b"/")));
        }
        let path: Vec<u8> = names.iter().flat_map(|name| [b"/", name.as_bytes()].concat()).collect();
        Ok(Some(path.into()))
    }

    /// Returns up to `limit` existing LINs in ascending order, starting after `after`. In a directory snapshot, the search for them
    /// may read every inode.
    pub fn lins(&self, after: Option<Lin>, limit: usize) -> Result<Vec<Lin>, Failure> {
        let lins = versions::<Inodes>(&*self.rows, self.point, KeyRange::all().after_cursor(after)).map(|row| {
            let (lin, _) = row?;
            Ok(self.covers(lin)?.then_some(lin))
        });
        lins.filter_map(Result::transpose).take(limit).collect()
    }
}

/// Returns the seek result when there is no data after `end`.
const fn seek_past_data(end: u64, what: Seek) -> SeekResult {
    match what {
        Seek::Data => SeekResult::NotFound,
        Seek::Hole => SeekResult::Found(end),
    }
}

impl From<Body> for StoredContent {
    fn from(body: Body) -> Self {
        match body {
            Body::Directory => Self::Entries,
            Body::Target(target) => Self::Target(target),
            Body::Inline(bytes) => Self::Inline(bytes),
            Body::Extents(_) => Self::Extents,
            Body::Nothing => Self::Nothing,
            Body::Device(device) => Self::Device(device),
        }
    }
}

/// Iterates over the live extents that overlap `from.offset..end`.
pub(super) fn live_extents(
    rows: &dyn Rows,
    point: ReadPoint,
    from: ExtentKey,
    end: u64,
) -> Result<impl Iterator<Item = Result<KeyAndVersion<Extents>>>> {
    let truncations = Truncations::of(rows, from.content)?;
    let alive = move |(key, version): &KeyAndVersion<Extents>| !truncations.hides(point, key.offset, version.revision);
    Ok(tree::stored_extents(rows, point, from, end)?.filter(move |row| row.as_ref().map_or(true, &alive)))
}
