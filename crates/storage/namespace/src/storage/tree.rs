//! Directory tree and extent lookups shared by views and operations.
//!
//! Outside its root, a directory snapshot has whichever rows others happen to keep: an inode without its extents would read as
//! zeros. So [`inode`] and [`links`], which every other read starts from, return nothing from there.

use std::collections::BTreeMap;

use bytes::Bytes;
use types::{BLOCK_LENGTH_MAX, FileKind, Lin, Name, OperationError};

use crate::error::{Failure, Result, unless_rejected};
use crate::schema::keys::{EntryKey, ExtentKey, Key as _, KeyRange, LinkKey, XattrKey};
use crate::schema::rows::{EntryRow, InodeRow, Stamped, end_of, xattr_length};
use crate::schema::tables::{Entries, Extents, Inodes, Links, Xattrs};
use crate::storage::database::{Direction, Rows};
use crate::storage::history::{
    KeyAndVersion, ReadPoint, Scanned, Version, Versions, scan_versions, version, versions, versions_down,
};

/// Maximum path length in bytes (Linux `PATH_MAX`).
pub const PATH_LENGTH_MAX: usize = 4096;
/// The most directories that one search for a path visits. Renames can nest directories without limit, and a change is
/// checked while it holds up all others.
pub const DIRECTORIES_MAX: usize = 8192;
/// The most directories that a change visits to find out whether a snapshot covers a file. Each of a file's 65,000 links may be
/// in another one. Reads have no limit, so that nothing which a snapshot covers is out of reach.
const COVERAGE_DIRECTORIES_MAX: usize = 16 * DIRECTORIES_MAX;

/// Loads an inode, or fails if it does not exist. A directory snapshot has the inodes that it covers, and its root's ancestors.
pub fn inode(rows: &dyn Rows, point: ReadPoint, lin: Lin) -> Result<Version<Inodes>, Failure> {
    match version::<Inodes>(rows, point, &lin)? {
        Some(inode) if is_covered(rows, point, lin)? || is_above_root(rows, point, lin)? => Ok(inode),
        _ => Err(OperationError::NoInode { lin }.into()),
    }
}

/// Returns whether an inode is the root of a directory snapshot or has a path to it. Any other point covers everything.
pub fn is_covered(rows: &dyn Rows, point: ReadPoint, lin: Lin) -> Result<bool, Failure> {
    let Some(root) = point.root().filter(|root| *root != lin) else { return Ok(true) };
    let mut subtree = Subtree::new(rows, point, root);
    for link in stored_links(rows, point, lin) {
        if subtree.has_directory(link?.0)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether an inode is one of the directories above the root of a directory snapshot.
pub fn is_above_root(rows: &dyn Rows, point: ReadPoint, lin: Lin) -> Result<bool, Failure> {
    point
        .root()
        .filter(|root| *root != lin)
        .map_or(Ok(false), |root| Subtree::new(rows, point, lin).has_directory(root))
}

/// Tells which directories are at or below one. It visits each directory once.
///
/// The answer holds in a directory snapshot too. That keeps every link on a path to its root, so a walk that meets a missing link is
/// outside.
struct Subtree<'a> {
    rows: &'a dyn Rows,
    point: ReadPoint,
    known: BTreeMap<Lin, bool>,
}

impl<'a> Subtree<'a> {
    fn new(rows: &'a dyn Rows, point: ReadPoint, top: Lin) -> Self {
        Self { rows, point, known: BTreeMap::from([(top, true)]) }
    }

    fn has_directory(&mut self, lin: Lin) -> Result<bool, Failure> {
        let mut walked = Vec::new();
        let mut next = Some(lin);
        while let Some(directory) = next.filter(|directory| !self.known.contains_key(directory)) {
            if self.rows.is_applying() && self.known.len() > COVERAGE_DIRECTORIES_MAX {
                return Err(OperationError::TooDeep { lin, limit: COVERAGE_DIRECTORIES_MAX as u64 }.into());
            }
            self.known.insert(directory, false);
            walked.push(directory);
            next = parent_of_directory(self.rows, self.point, directory)?;
        }
        let is_inside = next.is_some_and(|directory| self.known.get(&directory) == Some(&true));
        self.known.extend(walked.into_iter().map(|directory| (directory, is_inside)));
        Ok(is_inside)
    }
}

/// Loads an inode that must be a directory.
pub fn directory(rows: &dyn Rows, point: ReadPoint, lin: Lin) -> Result<InodeRow, Failure> {
    let row = inode(rows, point, lin)?.row;
    if row.kind == FileKind::Directory { Ok(row) } else { Err(OperationError::NotDirectory { lin }.into()) }
}

/// Loads an inode that must be a regular file.
pub fn file(rows: &dyn Rows, point: ReadPoint, lin: Lin) -> Result<InodeRow, Failure> {
    Ok(inode(rows, point, lin)?.row.expect_file(lin)?)
}

/// Looks up a directory entry.
pub fn entry(rows: &dyn Rows, point: ReadPoint, key: &EntryKey) -> Result<Option<EntryRow>> {
    Ok(version::<Entries>(rows, point, key)?.map(|version| version.row))
}

/// Looks up a directory entry, or fails if it does not exist.
pub fn existing_entry(rows: &dyn Rows, point: ReadPoint, key: &EntryKey) -> Result<EntryRow, Failure> {
    let missing = || OperationError::NoEntry { parent: key.parent, name: key.name.to_string() };
    Ok(entry(rows, point, key)?.ok_or_else(missing)?)
}

/// Iterates over an inode's links as (parent, name), ordered by parent. In a directory snapshot, the inode must be one that
/// [`inode`] returns, and its links from outside are left out.
pub fn links(rows: &dyn Rows, point: ReadPoint, lin: Lin) -> impl Iterator<Item = Result<(Lin, Name)>> {
    let mut stored = stored_links(rows, point, lin).peekable();
    let first = stored.next();
    // The only link of such an inode is on its path.
    let mut subtree = point.root().filter(|_| stored.peek().is_some()).map(|root| Subtree::new(rows, point, root));
    first.into_iter().chain(stored).filter_map(move |link| {
        let (Ok((parent, _)), Some(subtree)) = (&link, &mut subtree) else { return Some(link) };
        match unless_rejected(subtree.has_directory(*parent)) {
            Ok(is_inside) => (is_inside == Some(true)).then_some(link),
            Err(error) => Some(Err(error)),
        }
    })
}

fn stored_links(rows: &dyn Rows, point: ReadPoint, lin: Lin) -> impl Iterator<Item = Result<(Lin, Name)>> {
    let range = KeyRange::of(lin);
    versions::<Links>(rows, point, range).map(|row| row.map(|(LinkKey { parent, name, .. }, _)| (parent, name)))
}

/// Returns the parent of an inode's first link; `None` for the root and for unlinked inodes.
pub fn parent(rows: &dyn Rows, point: ReadPoint, lin: Lin) -> Result<Option<Lin>> {
    Ok(links(rows, point, lin).next().transpose()?.map(|(parent, _)| parent))
}

/// Iterates over the parents of an inode's links. For a directory that has been visited before, this takes one lookup. So it does
/// for a new file, if the caller knows that it `has_one_link`.
pub fn parents(
    rows: &dyn Rows,
    point: ReadPoint,
    lin: Lin,
    has_one_link: bool,
) -> Result<impl Iterator<Item = Result<Lin>>> {
    let hinted = hinted_link(rows, point, lin, has_one_link)?.map(|link| link.row);
    let scanned = hinted.is_none().then(|| links(rows, point, lin)).into_iter().flatten();
    Ok(hinted.map(Ok).into_iter().chain(scanned.map(|link| link.map(|(parent, _)| parent))))
}

/// Like [`parent`], for an inode that is known to be a directory. Leaves a hint for the next call.
pub fn parent_of_directory(rows: &dyn Rows, point: ReadPoint, lin: Lin) -> Result<Option<Lin>> {
    Ok(link_of_directory(rows, point, lin)?.map(|link| link.row))
}

/// Like [`parent_of_directory`], with the revision that gave the directory its name there.
pub fn link_of_directory(rows: &dyn Rows, point: ReadPoint, lin: Lin) -> Result<Option<Stamped<Lin>>> {
    if let Some(link) = hinted_link(rows, point, lin, true)? {
        return Ok(Some(link));
    }
    let Some((key, version)) = versions::<Links>(rows, point, KeyRange::of(lin)).next().transpose()? else {
        return Ok(None);
    };
    let link = Stamped { revision: version.revision, row: key.parent };
    if let Some(caches) = rows.caches() {
        caches.links.insert(key, FileKind::Directory);
    }
    Ok(Some(link))
}

fn hinted_link(rows: &dyn Rows, point: ReadPoint, lin: Lin, has_one_link: bool) -> Result<Option<Stamped<Lin>>> {
    let Some(link) = rows.caches().and_then(|caches| caches.links.get(lin, has_one_link)) else { return Ok(None) };
    Ok(version::<Links>(rows, point, &link)?.map(|version| Stamped { revision: version.revision, row: link.parent }))
}

/// Returns the path components from the root to a directory, or `None` if they exceed `PATH_MAX`.
pub fn path_components(rows: &dyn Rows, point: ReadPoint, lin: Lin) -> Result<Option<Vec<Name>>> {
    let mut names = Vec::new();
    let mut length = 0;
    let mut above = lin;
    while let Some((parent, name)) = links(rows, point, above).next().transpose()? {
        length += 1 + name.as_bytes().len();
        if length > PATH_LENGTH_MAX {
            return Ok(None);
        }
        names.push(name);
        above = parent;
    }
    names.reverse();
    Ok(Some(names))
}

/// Iterates over the extents that overlap `from.offset..end`, including orphans.
pub fn stored_extents(rows: &dyn Rows, point: ReadPoint, from: ExtentKey, end: u64) -> Result<Versions<'_, Extents>> {
    let first = extent_across(rows, point, from)?.map_or(from, |(key, _)| key);
    let end = ExtentKey { offset: end.max(first.offset), ..from };
    Ok(versions::<Extents>(rows, point, KeyRange::all().from(&first).until(&end)))
}

/// Returns the extent, possibly an orphan, that starts before an offset and ends after it.
pub fn extent_across(rows: &dyn Rows, point: ReadPoint, at: ExtentKey) -> Result<Option<KeyAndVersion<Extents>>> {
    if at.offset == 0 {
        return Ok(None);
    }
    // An extent is never longer than a block.
    let first = ExtentKey { offset: at.offset.saturating_sub(BLOCK_LENGTH_MAX.into()), ..at };
    let before = KeyRange { start: first.encode(), end: Some(at.encode()) };
    let reaches = |(key, version): &KeyAndVersion<Extents>| end_of(key.offset, &version.row) > at.offset;
    Ok(versions_down::<Extents>(rows, point, before).next().transpose()?.filter(reaches))
}

/// Iterates over all extent rows from an offset on, visible or not, so that the caller can bound its work. Returns
/// `None` if finding the first row takes more than `limit` steps back.
pub fn scan_extents(
    rows: &dyn Rows,
    point: ReadPoint,
    from: ExtentKey,
    limit: usize,
) -> Result<Option<impl Iterator<Item = Scanned<Extents>>>> {
    let content = KeyRange::of(from.content);
    let mut before = scan_versions::<Extents>(rows, point, content.clone().until(&from), Direction::Reverse);
    let mut first = from;
    for scanned in 1.. {
        let Some((key, version)) = before.next().transpose()? else { break };
        if let Some(version) = version {
            first = if end_of(key.offset, &version.row) > from.offset { key } else { from };
            break;
        }
        // An extent is never longer than a block.
        if key.offset.saturating_add(BLOCK_LENGTH_MAX.into()) <= from.offset {
            break;
        }
        if scanned == limit {
            return Ok(None);
        }
    }
    Ok(Some(scan_versions::<Extents>(rows, point, content.from(&first), Direction::Forward)))
}

/// Iterates over an inode's extended attributes in name order.
pub fn xattrs(rows: &dyn Rows, point: ReadPoint, lin: Lin) -> impl Iterator<Item = Result<(Bytes, Bytes)>> {
    let range = KeyRange::of(lin);
    versions::<Xattrs>(rows, point, range).map(|row| row.map(|(XattrKey { name, .. }, version)| (name, version.row)))
}

/// Counts an inode's extended attributes, and sums their lengths.
pub fn xattr_totals(rows: &dyn Rows, point: ReadPoint, lin: Lin) -> Result<(u32, u64)> {
    xattrs(rows, point, lin).try_fold((0, 0), |(count, length), xattr| {
        xattr.map(|(name, value)| (count + 1, length + xattr_length(&name, &value)))
    })
}
