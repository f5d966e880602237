//! Directory tree and extent lookups shared by views and operations.

use bytes::Bytes;
use types::{BLOCK_LENGTH_MAX, FileKind, Lin, Name, OperationError};

use crate::database::{Direction, Rows};
use crate::error::{Failure, StoreError};
use crate::extents::end_of;
use crate::history::{KeyAndVersion, Moment, Passed, Version, Versions, last_version, scan_versions, version, versions};
use crate::keys::{EntryKey, ExtentKey, Key as _, KeyRange, LinkKey, XattrKey};
use crate::orphans::Taken;
use crate::rows::{EntryRow, InodeRow};
use crate::tables::{Entries, Extents, Inodes, Links, Xattrs};

/// Maximum path length in bytes (Linux `PATH_MAX`).
const PATH_LENGTH_MAX: usize = 4096;

/// Loads an inode, or fails if it does not exist.
pub fn inode(rows: &impl Rows, moment: Moment, lin: Lin) -> Result<Version<Inodes>, Failure> {
    Ok(version::<Inodes>(rows, moment, &lin)?.ok_or(OperationError::NoInode { lin })?)
}

/// Loads an inode that must be a directory.
pub fn directory(rows: &impl Rows, moment: Moment, lin: Lin) -> Result<InodeRow, Failure> {
    let row = inode(rows, moment, lin)?.row;
    if row.kind == FileKind::Directory { Ok(row) } else { Err(OperationError::NotDirectory { lin }.into()) }
}

/// Loads an inode that must be a regular file.
pub fn file(rows: &impl Rows, moment: Moment, lin: Lin) -> Result<InodeRow, Failure> {
    Ok(inode(rows, moment, lin)?.row.expect_file(lin)?)
}

/// Looks up a directory entry.
pub fn entry(rows: &impl Rows, moment: Moment, key: &EntryKey) -> Result<Option<EntryRow>, StoreError> {
    Ok(version::<Entries>(rows, moment, key)?.map(|version| version.row))
}

/// Looks up a directory entry, or fails if it does not exist.
pub fn existing_entry(rows: &impl Rows, moment: Moment, key: &EntryKey) -> Result<EntryRow, Failure> {
    let missing = || OperationError::NoEntry { parent: key.parent, name: key.name.to_string() };
    Ok(entry(rows, moment, key)?.ok_or_else(missing)?)
}

/// Iterates over an inode's links as (parent, name), ordered by parent.
pub fn links<'a>(
    rows: &'a impl Rows,
    moment: Moment,
    lin: Lin,
) -> impl Iterator<Item = Result<(Lin, Name), StoreError>> + 'a {
    let range = KeyRange::prefix(lin.encode());
    versions::<Links>(rows, moment, range).map(|row| row.map(|(LinkKey { parent, name, .. }, _)| (parent, name)))
}

/// Returns the parent of an inode's first link; `None` for the root and for unlinked inodes.
pub fn parent(rows: &impl Rows, moment: Moment, lin: Lin) -> Result<Option<Lin>, StoreError> {
    Ok(links(rows, moment, lin).next().transpose()?.map(|(parent, _)| parent))
}

/// Returns the path components from the root to a directory, or `None` if they exceed `PATH_MAX`.
pub fn names_down_to(rows: &impl Rows, moment: Moment, lin: Lin) -> Result<Option<Vec<Name>>, StoreError> {
    let (mut names, mut length, mut above) = (Vec::new(), 0, lin);
    while let Some((parent, name)) = links(rows, moment, above).next().transpose()? {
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

/// Iterates over the live extents that overlap `from.offset..end`.
pub fn live_extents<'a>(
    rows: &'a impl Rows,
    moment: Moment,
    from: ExtentKey,
    end: u64,
) -> Result<impl Iterator<Item = Result<KeyAndVersion<Extents>, StoreError>> + 'a, StoreError> {
    let truncations = Taken::of(rows, from.content)?;
    let alive = move |(key, version): &KeyAndVersion<Extents>| !truncations.hides(moment, key.offset, version.revision);
    Ok(stored_extents(rows, moment, from, end)?.filter(move |row| row.as_ref().map_or(true, &alive)))
}

/// Iterates over the extents that overlap `from.offset..end`, including orphans.
pub fn stored_extents<'a>(
    rows: &'a impl Rows,
    moment: Moment,
    from: ExtentKey,
    end: u64,
) -> Result<Versions<'a, Extents>, StoreError> {
    let first = run_across(rows, moment, from)?.map_or(from, |(key, _)| key);
    let end = ExtentKey { offset: end.max(first.offset), ..from };
    Ok(versions::<Extents>(rows, moment, KeyRange::all().from(&first).until(&end)))
}

/// Returns the extent, possibly an orphan, that starts before an offset and ends after it.
pub fn run_across(
    rows: &impl Rows,
    moment: Moment,
    at: ExtentKey,
) -> Result<Option<KeyAndVersion<Extents>>, StoreError> {
    if at.offset == 0 {
        return Ok(None);
    }
    // An extent is never longer than a block.
    let first = ExtentKey { offset: at.offset.saturating_sub(BLOCK_LENGTH_MAX.into()), ..at };
    let before = KeyRange { start: first.encode(), end: Some(at.encode()) };
    let reaches = |(key, version): &KeyAndVersion<Extents>| end_of(key.offset, &version.row) > at.offset;
    Ok(last_version::<Extents>(rows, moment, before)?.filter(reaches))
}

/// Iterates over all extent rows from an offset on, visible or not, so that the caller can bound its work. Returns
/// `None` if finding the first row takes more than `limit` steps back.
pub fn passed_extents<'a>(
    rows: &'a impl Rows,
    moment: Moment,
    from: ExtentKey,
    limit: usize,
) -> Result<Option<impl Iterator<Item = Passed<Extents>> + 'a>, StoreError> {
    let content = KeyRange::prefix(from.content.encode());
    let mut before = scan_versions::<Extents>(rows, moment, content.clone().until(&from), Direction::Down);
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
    Ok(Some(scan_versions::<Extents>(rows, moment, content.from(&first), Direction::Up)))
}

/// Iterates over an inode's extended attributes in name order.
pub fn xattrs<'a>(
    rows: &'a impl Rows,
    moment: Moment,
    lin: Lin,
) -> impl Iterator<Item = Result<(Bytes, Bytes), StoreError>> + 'a {
    let range = KeyRange::prefix(lin.encode());
    versions::<Xattrs>(rows, moment, range).map(|row| row.map(|(XattrKey { name, .. }, version)| (name, version.row)))
}
