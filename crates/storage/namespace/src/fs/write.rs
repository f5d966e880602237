//! File writes.

use bytes::Bytes;
use types::{
    Content, ExtentFault, INLINE_LENGTH_MAX, Lin, OperationError, Outcome, Quantity, TAIL_LENGTH_MAX, Tail, Timestamp,
};

use crate::blocks::publish::check_length;
use crate::error::{Failure, out_of_range};
use crate::schema::rows::{Body, InodeRow};
use crate::schema::validate::check_times;
use crate::storage::transaction::Transaction;

/// Overwrites ranges with extents, or replaces the entire content. An empty extent list changes nothing, not even
/// timestamps.
pub fn write(
    tx: &mut Transaction<'_>,
    lin: Lin,
    content: &Content,
    mtime: Option<Timestamp>,
) -> Result<Outcome, Failure> {
    check_times(&[mtime])?;
    let mut inode = tx.file(lin)?;
    match content {
        Content::Extents(extents) if extents.is_empty() => return Ok(Outcome::Inode(inode.attributes())),
        Content::Extents(extents) => {
            let content = tx.convert_to_extents(&mut inode)?;
            let end = tx.publish(content, extents)?;
            inode.row.size = inode.row.size.max(end);
        }
        Content::Inline(bytes) => {
            // An empty file has no extents other than orphans, so the first write of a new one needs no scan.
            if inode.row.size > 0 || tx.progress.orphans > 0 {
                tx.drop_body(lin, &inode.row.body)?;
            }
            inode.row.body = inline_body(tx, bytes)?;
            inode.row.size = bytes.len() as u64;
        }
        Content::Empty => {
            tx.drop_body(lin, &inode.row.body)?;
            inode.row.body = Body::Extents(tx.revision());
        }
        Content::Device(_) => return Err(OperationError::WrongKind { lin, kind: inode.row.kind }.into()),
    }
    Ok(Outcome::Inode(tx.save_written(inode, mtime)?))
}

/// Overwrites an entire file with inline data, unless the file is longer than the data.
pub fn write_inline(
    tx: &mut Transaction<'_>,
    lin: Lin,
    bytes: &Bytes,
    mtime: Option<Timestamp>,
) -> Result<Outcome, Failure> {
    let end = bytes.len() as u64;
    if tx.file(lin)?.row.size > end {
        return Err(OperationError::RangeChanged { lin, offset: end }.into());
    }
    write(tx, lin, &Content::Inline(bytes.clone()), mtime)
}

/// Overwrites small ranges without a block. An empty list changes nothing, not even timestamps.
pub fn patch(
    tx: &mut Transaction<'_>,
    lin: Lin,
    pieces: &[Tail],
    mtime: Option<Timestamp>,
) -> Result<Outcome, Failure> {
    check_times(&[mtime])?;
    let mut inode = tx.file(lin)?;
    if pieces.is_empty() {
        return Ok(Outcome::Inode(inode.attributes()));
    }
    let end = check_pieces(pieces)?;
    match patched_inline(&inode.row, pieces, end) {
        Some(inline) => {
            tx.drop_body(lin, &inode.row.body)?;
            inode.row.body = Body::Inline(inline);
        }
        None => {
            let content = tx.convert_to_extents(&mut inode)?;
            tx.patch_tails(content, pieces)?;
        }
    }
    inode.row.size = inode.row.size.max(end);
    Ok(Outcome::Inode(tx.save_written(inode, mtime)?))
}

/// Validates the pieces of a patch and returns the end offset of the last.
fn check_pieces(pieces: &[Tail]) -> Result<u64, OperationError> {
    let length: usize = pieces.iter().map(|piece| piece.bytes.len()).sum();
    if length > TAIL_LENGTH_MAX {
        return Err(out_of_range(Quantity::InlineLength, length, TAIL_LENGTH_MAX));
    }
    pieces.iter().try_fold(0, |end, &Tail { offset, ref bytes }| {
        if bytes.is_empty() {
            Err(OperationError::MalformedExtents { offset, reason: ExtentFault::Empty })
        } else if offset < end {
            Err(OperationError::MalformedExtents { offset, reason: ExtentFault::Overlap })
        } else {
            check_length(offset.saturating_add(bytes.len() as u64))
        }
    })
}

/// Returns the file's content after a patch that ends at `end`, if the result can be inline.
fn patched_inline(inode: &InodeRow, pieces: &[Tail], end: u64) -> Option<Bytes> {
    let end = usize::try_from(end).ok().filter(|end| *end <= INLINE_LENGTH_MAX)?;
    let mut inline = match &inode.body {
        Body::Inline(before) => before.to_vec(),
        Body::Extents(_) if inode.size == 0 => Vec::new(),
        _ => return None,
    };
    inline.resize(inline.len().max(end), 0);
    for Tail { offset, bytes } in pieces {
        let start = usize::try_from(*offset).ok()?;
        inline.get_mut(start..start + bytes.len())?.copy_from_slice(bytes);
    }
    Some(inline.into())
}

/// Returns the body for inline data. An empty file gets an empty extent map instead.
pub fn inline_body(tx: &Transaction<'_>, bytes: &Bytes) -> Result<Body, OperationError> {
    match bytes.len() {
        0 => Ok(Body::Extents(tx.revision())),
        1..=INLINE_LENGTH_MAX => Ok(Body::Inline(bytes.clone())),
        length => Err(out_of_range(Quantity::InlineLength, length, INLINE_LENGTH_MAX)),
    }
}

/// Returns the body after truncating inline data to `size`.
pub fn truncated_inline(tx: &Transaction<'_>, bytes: &Bytes, size: u64) -> Result<Body, OperationError> {
    let kept = usize::try_from(size).map_or(bytes.len(), |size| size.min(bytes.len()));
    inline_body(tx, &bytes.slice(..kept))
}
