//! Rewrites: moving unchanged bytes into new blocks, to flush tails or merge small extents
//! (docs/protocols/storage-data.md#defragmentation).

use types::{Extent, ExtentFault, NewExtent, OperationError, Outcome, Quantity, RecordKind, Revision, Rewrite};

use super::clear;
use crate::blocks::publish::{self, EXTENTS_MAX, check_shape};
use crate::error::{Failure, Result, out_of_range};
use crate::fs::extents::FileRange;
use crate::fs::truncate::Truncations;
use crate::schema::keys::{ContentKey, ExtentKey};
use crate::schema::rows::{Body, end_of};
use crate::storage::{ReadPoint, Transaction, tree};

/// Publishes those of the new extents whose ranges have not changed since revision `as_of`. Skipping the others lets a
/// node defragment a file that is being written.
///
/// Extent rows are immutable, so if rows born by `as_of` cover a range without gaps, the node read exactly these
/// bytes.
pub fn rewrite(tx: &mut Transaction<'_>, rewrite: &Rewrite) -> Result<Outcome, Failure> {
    let Rewrite { lin, offset, length, as_of, ref extents } = *rewrite;
    if tx.has_level_4()? {
        super::standby::reject_in_test(&*tx, RecordKind::File, "/")?;
    }
    let mut inode = tx.file(lin)?;
    let range = clear::range(offset, length)?;
    expect_span(extents, range)?;
    check_shape(extents)?;
    let changed = OperationError::RangeChanged { lin, offset };
    let Body::Extents(since) = inode.row.body else { return Err(changed.into()) };
    let content = ContentKey { lin, since };
    // The node cannot have read a future revision.
    if as_of >= tx.revision() {
        return Err(changed.into());
    }
    let unchanged = unchanged_extents(tx, content, extents, as_of)?;
    if unchanged.is_empty() {
        return Err(changed.into());
    }
    tx.publish(content, &unchanged)?;
    tx.charge_rewrite(&mut inode, extents.iter().map(|new| u64::from(new.extent.length)).sum());
    Ok(Outcome::Inode(tx.save_rewritten(inode)?))
}

/// Returns the extents whose ranges are unchanged. Those that continue each other within a block become one, so a node
/// can divide a range to limit what a conflict costs.
fn unchanged_extents(
    tx: &mut Transaction<'_>,
    content: ContentKey,
    extents: &[NewExtent],
    as_of: Revision,
) -> Result<Vec<NewExtent>, Failure> {
    let truncations = tx.truncations(content)?;
    let mut unchanged: Vec<NewExtent> = Vec::new();
    let mut scanned = 0;
    for new in extents {
        let range = FileRange { start: new.extent.offset, end: publish::end_of(&new.extent) };
        let (is_unchanged, weight) = unchanged_since(tx, content, &truncations, range, as_of)?;
        tx.budget.charge(weight.max(1));
        scanned += weight;
        if scanned > EXTENTS_MAX {
            return Err(out_of_range(Quantity::ReplacedExtents, scanned, EXTENTS_MAX).into());
        }
        match unchanged.last_mut() {
            _ if !is_unchanged => {}
            Some(last) if is_continued_by(&last.extent, &new.extent) => last.extent.length += new.extent.length,
            _ => unchanged.push(new.clone()),
        }
    }
    Ok(unchanged)
}

fn is_continued_by(extent: &Extent, next: &Extent) -> bool {
    extent.block == next.block
        && publish::end_of(extent) == next.offset
        && extent.block_offset + extent.length == next.block_offset
}

/// Returns whether a bounded number of rows born by `as_of` cover the range, and the weight of the rows scanned.
fn unchanged_since(
    tx: &Transaction<'_>,
    content: ContentKey,
    truncations: &Truncations,
    range: FileRange,
    as_of: Revision,
) -> Result<(bool, usize)> {
    // Orphan extents count as holes, whether or not they have been deleted yet.
    let mut stored = tree::stored_extents(tx, ReadPoint::Head, ExtentKey { content, offset: range.start }, range.end)?;
    let mut covered = range.start;
    let mut weight = 0;
    while covered < range.end {
        let Some((key, version)) = stored.next().transpose()? else { return Ok((false, weight)) };
        weight += version.row.weight();
        let is_hole = key.offset > covered || truncations.death(key.offset, version.revision).is_some();
        if is_hole || version.revision > as_of || weight > EXTENTS_MAX {
            return Ok((false, weight));
        }
        covered = end_of(key.offset, &version.row);
    }
    Ok((true, weight))
}

/// Rejects extents that do not start and end with the range.
fn expect_span(extents: &[NewExtent], range: FileRange) -> Result<(), OperationError> {
    let start = extents.first().map(|first| first.extent.offset);
    let end = extents.last().map(|last| last.extent.offset.saturating_add(last.extent.length.into()));
    if start == Some(range.start) && end == Some(range.end) {
        return Ok(());
    }
    Err(OperationError::MalformedExtents { offset: range.start, reason: ExtentFault::RangeMismatch })
}
