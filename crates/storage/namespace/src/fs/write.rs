//! File writes and appends.

use bytes::Bytes;
use types::{
    Append, Content, ExtentFault, INLINE_LENGTH_MAX, Lin, NewExtent, OperationError, Outcome, Quantity,
    TAIL_LENGTH_MAX, Tail, Timestamp,
};

use crate::blocks::publish::check_length;
use crate::error::{Failure, out_of_range};
use crate::schema::rows::{Body, InodeRow};
use crate::schema::validate::check_times;
use crate::storage::{Inode, Transaction};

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
            return save_overwritten(tx, inode, mtime);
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
    save_overwritten(tx, inode, mtime)
}

/// Saves a file of which ranges have been written, and tells the writer which revision that was based on.
fn save_overwritten(tx: &mut Transaction<'_>, inode: Inode, mtime: Option<Timestamp>) -> Result<Outcome, Failure> {
    let previous = inode.row.rewritten_from.unwrap_or(inode.attributes().revision);
    let attributes = tx.save_written(inode, mtime)?;
    Ok(if tx.has_level_4()? { Outcome::Written { attributes, previous } } else { Outcome::Inode(attributes) })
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
        Body::Extents(_) | Body::Directory | Body::Target(_) | Body::Nothing | Body::Device(_) => return None,
    };
    inline.resize(inline.len().max(end), 0);
    for Tail { offset, bytes } in pieces {
        let start = usize::try_from(*offset).ok()?;
        inline.get_mut(start..start + bytes.len())?.copy_from_slice(bytes);
    }
    Some(inline.into())
}

/// Returns the index of a file offset in inline data, or the data's length if the offset is beyond it.
pub fn inline_index(bytes: &[u8], offset: u64) -> usize {
    usize::try_from(offset).map_or(bytes.len(), |offset| offset.min(bytes.len()))
}

/// Returns the body for inline data. An empty file gets an empty extent map instead.
pub fn inline_body(tx: &Transaction<'_>, bytes: &Bytes) -> Result<Body, OperationError> {
    match bytes.len() {
        0 => Ok(Body::Extents(tx.revision())),
        1..=INLINE_LENGTH_MAX => Ok(Body::Inline(bytes.clone())),
        length => Err(out_of_range(Quantity::InlineLength, length, INLINE_LENGTH_MAX)),
    }
}

/// Appends content. An empty append changes nothing, not even timestamps.
pub fn append(tx: &mut Transaction<'_>, append: &Append) -> Result<Outcome, Failure> {
    check_times(&[append.mtime])?;
    let mut inode = tx.file(append.lin)?;
    match &append.content {
        Content::Empty => return Ok(Outcome::Inode(inode.attributes())),
        Content::Inline(bytes) if bytes.is_empty() => return Ok(Outcome::Inode(inode.attributes())),
        Content::Extents(extents) if extents.is_empty() => return Ok(Outcome::Inode(inode.attributes())),
        Content::Inline(bytes) => append_bytes(tx, &mut inode, bytes)?,
        Content::Extents(extents) => {
            let content = tx.convert_to_extents(&mut inode)?;
            let end = tx.publish(content, &rebased(inode.row.size, extents))?;
            inode.row.size = inode.row.size.max(end);
        }
        Content::Device(_) => return Err(OperationError::WrongKind { lin: append.lin, kind: inode.row.kind }.into()),
    }
    Ok(Outcome::Inode(tx.save_written(inode, append.mtime)?))
}

/// Converts offsets relative to the end of the file to absolute ones. Overflow saturates and is rejected later.
fn rebased(end: u64, extents: &[NewExtent]) -> Vec<NewExtent> {
    let mut placed = extents.to_vec();
    for NewExtent { extent, .. } in &mut placed {
        extent.offset = extent.offset.saturating_add(end);
    }
    placed
}

/// Appends inline if the entire file still fits in the inode, and to the tail otherwise.
fn append_bytes(tx: &mut Transaction<'_>, inode: &mut Inode, bytes: &Bytes) -> Result<(), Failure> {
    if bytes.len() > TAIL_LENGTH_MAX {
        return Err(out_of_range(Quantity::AppendedLength, bytes.len(), TAIL_LENGTH_MAX).into());
    }
    let end = inode.row.size;
    let size = check_length(end.saturating_add(bytes.len() as u64))?;
    match inline_with(inode, bytes) {
        Some(inline) => {
            tx.drop_body(inode.lin, &inode.row.body)?;
            inode.row.body = Body::Inline(inline);
        }
        None => {
            let content = tx.convert_to_extents(inode)?;
            tx.append_tail(content, end, bytes)?;
        }
    }
    inode.row.size = size;
    Ok(())
}

/// Returns the file's content with `bytes` appended, if the result can be inline.
fn inline_with(inode: &Inode, bytes: &Bytes) -> Option<Bytes> {
    let before = match &inode.row.body {
        Body::Inline(before) if before.len() as u64 == inode.row.size => &before[..],
        Body::Extents(_) if inode.row.size == 0 => &[],
        Body::Inline(_) | Body::Extents(_) | Body::Directory | Body::Target(_) | Body::Nothing | Body::Device(_) => {
            return None;
        }
    };
    (before.len() + bytes.len() <= INLINE_LENGTH_MAX).then(|| [before, bytes].concat().into())
}
