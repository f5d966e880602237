//! Hole punching and zeroing, as in Linux `fallocate`.

use bytes::{Bytes, BytesMut};
use types::{Clearing, Lin, OperationError, Outcome, Timestamp};

use super::write::{inline_body, inline_index};
use crate::blocks::publish::check_length;
use crate::error::Failure;
use crate::fs::extents::FileRange;
use crate::schema::keys::ContentKey;
use crate::schema::rows::Body;
use crate::schema::validate::check_times;
use crate::storage::Transaction;

/// Extents cleared per operation: about 4 GiB of data.
const CLEARED_PER_STEP_MAX: usize = 4096;

/// Punches a hole in a prefix of the range and returns the bytes remaining.
pub fn clear(
    tx: &mut Transaction<'_>,
    lin: Lin,
    (offset, length): (u64, u64),
    clearing: Clearing,
    mtime: Option<Timestamp>,
) -> Result<Outcome, Failure> {
    check_times(&[mtime])?;
    let mut inode = tx.file(lin)?;
    let range = range(offset, length)?;
    if range.start == range.end {
        return Ok(Outcome::Remaining(0));
    }
    let mut cleared = range.end;
    match &inode.row.body {
        Body::Inline(bytes) => inode.row.body = inline_body(tx, &clear_inline(bytes, range))?,
        Body::Extents(since) => {
            cleared = tx.clear_front(ContentKey { lin, since: *since }, range, CLEARED_PER_STEP_MAX)?.end;
        }
        Body::Directory | Body::Target(_) | Body::Nothing | Body::Device(_) => {}
    }
    if clearing == Clearing::Extend {
        inode.row.size = inode.row.size.max(range.end);
    }
    tx.save_written(inode, mtime)?;
    Ok(Outcome::Remaining(range.end - cleared))
}

/// Returns a range, checked against the maximum file size.
pub fn range(offset: u64, length: u64) -> Result<FileRange, OperationError> {
    let end = check_length(offset.saturating_add(length))?;
    Ok(FileRange { start: offset, end })
}

/// Zeroes a range of inline data. A range that reaches the end shortens the data instead, since a hole follows it.
fn clear_inline(bytes: &Bytes, range: FileRange) -> Bytes {
    let start = inline_index(bytes, range.start);
    let end = inline_index(bytes, range.end);
    if end == bytes.len() {
        return bytes.slice(..start);
    }
    let mut kept = BytesMut::from(&bytes[..]);
    if let Some(cleared) = kept.get_mut(start..end) {
        cleared.fill(0);
    }
    kept.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clears_inline_range() {
        let bytes = Bytes::from_static(b"hello");
        let left = |start, end| clear_inline(&bytes, FileRange { start, end });
        assert_eq!(left(1, 3), "h\0\0lo");
        assert_eq!(left(0, 1), "\0ello");
        assert_eq!(left(3, 5), "hel");
        assert_eq!(left(3, u64::MAX), "hel");
        assert_eq!(left(0, 5), "");
        assert_eq!(left(2, 2), "hello");
        assert_eq!(left(7, 9), "hello");
        assert_eq!(left(5, 5), "hello");
    }
}
