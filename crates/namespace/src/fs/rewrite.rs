//! Rewrites: moving unchanged bytes into new blocks, to flush tails or merge small extents (rule P16).

use types::{ExtentFault, NewExtent, OperationError, Outcome, Quantity, Revision, Rewrite};

use super::clear;
use crate::blocks::publish::{EXTENTS_MAX, check_shape};
use crate::error::{Failure, StoreError, out_of_range};
use crate::fs::extents::FileRange;
use crate::schema::change_flags::ChangeFlags;
use crate::schema::keys::{ContentKey, ExtentKey};
use crate::schema::rows::{Body, end_of};
use crate::storage::history::ReadPoint;
use crate::storage::transaction::Transaction;
use crate::storage::tree;

/// Replaces a range with new extents, provided that it has not changed since revision `as_of`.
///
/// Extent rows are immutable, so if rows born by `as_of` cover the range without gaps, the client read exactly these
/// bytes.
pub fn rewrite(tx: &mut Transaction<'_>, rewrite: &Rewrite) -> Result<Outcome, Failure> {
    let Rewrite { lin, offset, length, as_of, ref extents } = *rewrite;
    let inode = tx.file(lin)?;
    let range = clear::range(offset, length)?;
    expect_exact(extents, range)?;
    check_shape(extents)?;
    let changed = OperationError::RangeChanged { lin, offset };
    let Body::Extents(since) = inode.row.body else { return Err(changed.into()) };
    let content = ContentKey { lin, since };
    // The client cannot have read a future revision.
    if as_of >= tx.revision() {
        return Err(changed.into());
    }
    let (unchanged, weight) = unchanged_since(tx, content, range, as_of)?;
    tx.budget.charge(weight);
    if weight > EXTENTS_MAX {
        return Err(out_of_range(Quantity::ReplacedExtents, weight, EXTENTS_MAX).into());
    }
    if !unchanged {
        return Err(changed.into());
    }
    tx.publish(content, extents)?;
    Ok(Outcome::Inode(tx.save_without_ctime(inode, ChangeFlags::CONTENT)?))
}

/// Returns whether a bounded number of rows born by `as_of` cover the range, and the weight of the rows scanned.
fn unchanged_since(
    tx: &Transaction<'_>,
    content: ContentKey,
    range: FileRange,
    as_of: Revision,
) -> Result<(bool, usize), StoreError> {
    let truncations = tx.truncations(content)?;
    // Orphan extents count as holes, whether or not they have been deleted yet.
    let mut stored = tree::stored_extents(tx, ReadPoint::Head, ExtentKey { content, offset: range.start }, range.end)?;
    let (mut covered, mut weight) = (range.start, 0);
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

/// Rejects extents that do not cover exactly the range.
fn expect_exact(extents: &[NewExtent], range: FileRange) -> Result<(), OperationError> {
    let covered = extents.iter().try_fold(range.start, |covered, NewExtent { extent, .. }| {
        (extent.offset == covered).then(|| covered.saturating_add(extent.length.into()))
    });
    if covered == Some(range.end) && range.start < range.end {
        return Ok(());
    }
    Err(OperationError::MalformedExtents { offset: range.start, reason: ExtentFault::RangeMismatch })
}
