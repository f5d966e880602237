//! Appends to files.

use bytes::Bytes;
use types::{Append, Content, INLINE_LENGTH_MAX, NewExtent, OperationError, Outcome, Quantity, TAIL_LENGTH_MAX};

use crate::blocks::publish::check_length;
use crate::error::{Failure, out_of_range};
use crate::schema::rows::Body;
use crate::schema::validate::check_times;
use crate::storage::inode::Inode;
use crate::storage::transaction::Transaction;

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
        Content::Device(_) => {
            return Err(OperationError::WrongKind { lin: append.lin, kind: inode.row.kind }.into());
        }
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
        _ => return None,
    };
    (before.len() + bytes.len() <= INLINE_LENGTH_MAX).then(|| [before, bytes].concat().into())
}
