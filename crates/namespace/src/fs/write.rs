//! File writes.

use bytes::Bytes;
use types::{Content, INLINE_LENGTH_MAX, Lin, OperationError, Outcome, Quantity, Timestamp};

use crate::error::{Failure, out_of_range};
use crate::schema::rows::Body;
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
            tx.drop_body(lin, &inode.row.body)?;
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
