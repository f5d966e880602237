//! Range clones (reflinks) that share blocks, as in Linux `FICLONERANGE`.

use bytes::{Bytes, BytesMut};
use types::{CLONE_ALIGNMENT, CloneFault, CloneRange, OperationError, Outcome, SnapshotId};

use super::write::{inline_body, inline_index};
use crate::blocks::publish::check_length;
use crate::error::{Failure, Result};
use crate::fs::extents::{FileRange, slice_extent};
use crate::schema::change_flags::ChangeFlags;
use crate::schema::keys::{ContentKey, ExtentKey, MappingKey};
use crate::schema::rows::{Body, ExtentRow, InodeRow};
use crate::schema::tables::Extents;
use crate::schema::validate::check_times;
use crate::snapshot;
use crate::storage::{Inode, ReadPoint, Transaction, Version, tree};

/// Extents shared, and extents replaced, per operation: about 4 GiB of data.
const CLONED_PER_STEP_MAX: usize = 4096;
// Guarantees progress of at least one alignment unit, even with one-byte extents.
const _: () = assert!(CLONED_PER_STEP_MAX as u64 >= CLONE_ALIGNMENT);

struct Source {
    point: ReadPoint,
    /// `None` for an inline file.
    content: Option<ContentKey>,
    range: FileRange,
}

/// Clones a prefix of the range and returns the bytes remaining.
pub fn clone(tx: &mut Transaction<'_>, clone: &CloneRange) -> Result<Outcome, Failure> {
    check_times(&[clone.mtime])?;
    let point = point(tx, clone.snapshot)?;
    let from = tree::file(tx, point, clone.from)?;
    let mut target = tx.file(clone.to)?;
    let (range, to) = ranges(clone, &from)?;
    if clone.length == 0 {
        return Ok(Outcome::Remaining(0));
    }
    let done = match (inline_part(&from.body, range), from.body) {
        (Some(bytes), _) => copy_inline(tx, clone, &mut target, bytes)?,
        (None, Body::Extents(since)) => {
            let content = Some(ContentKey { lin: clone.from, since });
            share(tx, clone, &mut target, &Source { point, content, range })?
        }
        (None, _) => share(tx, clone, &mut target, &Source { point, content: None, range })?,
    };
    target.row.size = target.row.size.max(to.start + done);
    tx.churn.earn_nothing();
    tx.save_written(target, clone.mtime)?;
    tx.check_placement_later(clone.to)?;
    tx.convert_clone(clone.to)?;
    Ok(Outcome::Remaining(clone.length - done))
}

/// Clones one block extent into a file that has its final length. The range need not be aligned, and no timestamp changes.
pub fn clone_extent(tx: &mut Transaction<'_>, clone: &CloneRange) -> Result<(), Failure> {
    let &CloneRange { from: lin, from_offset: offset, length, .. } = clone;
    let point = point(tx, clone.snapshot)?;
    let not_in_blocks = OperationError::NotInBlocks { lin, offset };
    let Body::Extents(since) = tree::file(tx, point, lin)?.body else { return Err(not_in_blocks.into()) };
    let mut target = tx.file(clone.to)?;
    let range = FileRange { start: offset, end: offset.saturating_add(length) };
    let source = Source { point, content: Some(ContentKey { lin, since }), range };
    if clone.to_offset.saturating_add(length) > target.row.size || share(tx, clone, &mut target, &source)? < length {
        return Err(not_in_blocks.into());
    }
    Ok(tx.save_without_ctime(target, ChangeFlags::CONTENT).map(drop)?)
}

pub(super) fn point(tx: &Transaction<'_>, snapshot: Option<SnapshotId>) -> Result<ReadPoint, Failure> {
    snapshot.map_or(Ok(ReadPoint::Head), |id| Ok(ReadPoint::of(&snapshot::live(tx, id)?)))
}

/// Validates and returns the source and target ranges.
fn ranges(clone: &CloneRange, from: &InodeRow) -> Result<(FileRange, FileRange), Failure> {
    let end = clone.from_offset.saturating_add(clone.length);
    let to_end = check_length(clone.to_offset.saturating_add(clone.length))?;
    let unaligned = |value: u64| !value.is_multiple_of(CLONE_ALIGNMENT);
    if end > from.size {
        return Err(not_cloneable(clone, CloneFault::BeyondEnd));
    }
    if unaligned(clone.from_offset) || unaligned(clone.to_offset) || (unaligned(clone.length) && end < from.size) {
        return Err(not_cloneable(clone, CloneFault::Unaligned));
    }
    let same_file = clone.from == clone.to && clone.snapshot.is_none();
    if same_file && clone.from_offset.abs_diff(clone.to_offset) < clone.length {
        return Err(not_cloneable(clone, CloneFault::Overlap));
    }
    Ok((FileRange { start: clone.from_offset, end }, FileRange { start: clone.to_offset, end: to_end }))
}

/// Returns the inline data within a range, if any.
fn inline_part(body: &Body, range: FileRange) -> Option<Bytes> {
    let Body::Inline(bytes) = body else { return None };
    let part = bytes.slice(inline_index(bytes, range.start)..inline_index(bytes, range.end));
    (!part.is_empty()).then_some(part)
}

/// Copies inline data, which has no block to share. The target range must start at offset 0, and the target must be
/// inline or be overwritten completely.
fn copy_inline(tx: &mut Transaction<'_>, clone: &CloneRange, target: &mut Inode, bytes: Bytes) -> Result<u64, Failure> {
    let end = clone.to_offset + clone.length;
    let covers_target = end >= target.row.size;
    let bytes = match &target.row.body {
        _ if clone.to_offset > 0 => None,
        Body::Inline(old) => Some(overlaid(old, &bytes, end)),
        _ if covers_target => Some(bytes),
        Body::Extents(_) | Body::Directory | Body::Target(_) | Body::Nothing | Body::Device(_) => None,
    };
    let Some(bytes) = bytes else { return Err(not_cloneable(clone, CloneFault::NoBlocks)) };
    tx.drop_body(target.lin, &target.row.body)?;
    target.row.body = inline_body(tx, &bytes)?;
    Ok(clone.length)
}

/// Overwrites `old[..until]` with `new`, padded with zeros.
fn overlaid(old: &Bytes, new: &Bytes, until: u64) -> Bytes {
    let until = inline_index(old, until);
    let rest = old.slice(until..);
    if rest.is_empty() {
        return new.clone();
    }
    let mut bytes = BytesMut::zeroed(until);
    if let Some(front) = bytes.get_mut(..new.len()) {
        front.copy_from_slice(new);
    }
    bytes.extend_from_slice(&rest);
    bytes.freeze()
}

/// Replaces the target range with the source's extents and returns the bytes cloned.
fn share(tx: &mut Transaction<'_>, clone: &CloneRange, target: &mut Inode, source: &Source) -> Result<u64, Failure> {
    let to = FileRange { start: clone.to_offset, end: clone.to_offset + clone.length };
    let content = tx.convert_to_extents(target)?;
    let shared = Shared::of(tx, source)?;
    let replaced = tx.first_in(content, to, CLONED_PER_STEP_MAX)?;
    tx.budget.charge(shared.scanned + replaced.weight);
    let replaced = replaced.end.map_or(to.end, |end| end.min(to.end));
    let reached = (shared.end - source.range.start).min(replaced - to.start);
    let done = if reached < clone.length { reached - reached % CLONE_ALIGNMENT } else { reached };
    if done == 0 {
        return Err(OperationError::NotInBlocks { lin: clone.from, offset: shared.end }.into());
    }
    tx.clear_front(content, FileRange { start: to.start, end: to.start + done }, CLONED_PER_STEP_MAX)?;
    for (key, old) in shared.rows {
        let start = key.offset.max(source.range.start);
        let row = slice_extent(key.offset, &old, start, source.range.start + done);
        let to = ExtentKey { content, offset: to.start + (start - source.range.start) };
        if let (ExtentRow::Block(old), Some(ExtentRow::Block(row))) = (&old, row) {
            tx.share(MappingKey::of(key, old), to, row)?;
        }
    }
    tx.note_clone_into(content)?;
    Ok(done)
}

/// The source extents that one operation shares.
///
/// The range stops before the first tail. Tails have no block, and copying them would let a small request add unbounded
/// data to the state; the client must copy them itself.
struct Shared {
    rows: Vec<(ExtentKey, ExtentRow)>,
    /// The offset up to which `rows` is complete.
    end: u64,
    /// Rows scanned, for the apply budget.
    scanned: usize,
}

impl Shared {
    fn of(tx: &Transaction<'_>, source: &Source) -> Result<Self> {
        let FileRange { start, end } = source.range;
        let mut shared = Self { rows: Vec::new(), end, scanned: 0 };
        let Some(content) = source.content else { return Ok(shared) };
        let truncations = tx.truncations(content)?;
        // Bound the scan: a snapshot may have to skip many newer rows.
        let from = ExtentKey { content, offset: start };
        let Some(rows) = tree::scan_extents(tx, source.point, from, CLONED_PER_STEP_MAX)? else {
            return Ok(Self { end: start, scanned: CLONED_PER_STEP_MAX, ..shared });
        };
        for (index, found) in rows.enumerate() {
            let (key, version) = found?;
            shared.scanned = index + 1;
            if key.offset >= end {
                break;
            }
            let is_alive = |extent: &Version<Extents>| !truncations.hides(source.point, key.offset, extent.revision);
            let extent = version.filter(is_alive).map(|version| version.row);
            if index == CLONED_PER_STEP_MAX || matches!(extent, Some(ExtentRow::Tail(_))) {
                shared.end = key.offset.max(start);
                break;
            }
            shared.rows.extend(extent.map(|extent| (key, extent)));
        }
        Ok(shared)
    }
}

fn not_cloneable(clone: &CloneRange, reason: CloneFault) -> Failure {
    OperationError::NotCloneable { lin: clone.from, reason }.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlay_replaces_prefix_of_inline_data() {
        let overlay = |old: &'static str, new: &'static str, until| {
            overlaid(&Bytes::from_static(old.as_bytes()), &Bytes::from_static(new.as_bytes()), until)
        };
        assert_eq!(overlay("abcdef", "xy", 2), "xycdef");
        assert_eq!(overlay("abcdef", "xy", 4), "xy\0\0ef", "the range ends in a hole");
        assert_eq!(overlay("abcdef", "xy", 6), "xy");
        assert_eq!(overlay("abcdef", "xy", 4096), "xy");
        assert_eq!(overlay("", "xy", 2), "xy");
    }
}
