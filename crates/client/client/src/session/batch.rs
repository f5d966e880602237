//! Splitting changes into requests that fit in a log entry.
//!
//! A request is never split across entries, so it is bounded in both count and bytes. Most changes are a few hundred
//! bytes, but one with many extended attributes can exceed an entry.

use prost::Message as _;
use types::{Change, ErrorKind};
use wire::{ErrorCode, Failure, InvalidMessage, v1};

use crate::session::CHANGES_MAX;

/// The target size of a request: half a log entry, so that other clients' requests fit too.
const REQUEST_LENGTH: usize = 4 << 20;
/// The maximum size of one change: an 8 MiB log entry, less a margin for the request key.
const CHANGE_LENGTH_MAX: usize = (8 << 20) - (64 << 10);

/// One or more consecutive changes.
#[derive(Debug, PartialEq)]
pub enum Batch {
    /// Changes to send in one request.
    Request(Vec<v1::Change>),
    /// A change that does not fit in a log entry.
    TooLarge(Failure),
}

/// Splits changes into requests, preserving their order.
///
/// # Errors
/// Fails if a change is of a kind that clients cannot send.
pub fn batches(changes: Vec<Change>) -> Result<Vec<Batch>, InvalidMessage> {
    let mut batches = Vec::new();
    let mut request = Vec::new();
    let mut request_length = 0;
    for change in changes {
        let change = v1::Change::try_from(change)?;
        let length = change.encoded_len();
        let is_full = request.len() >= CHANGES_MAX || request_length + length > REQUEST_LENGTH;
        if is_full && !request.is_empty() {
            batches.push(Batch::Request(std::mem::take(&mut request)));
            request_length = 0;
        }
        if length > CHANGE_LENGTH_MAX {
            batches.push(Batch::TooLarge(too_large(length)));
            continue;
        }
        request.push(change);
        request_length += length;
    }
    if !request.is_empty() {
        batches.push(Batch::Request(request));
    }
    Ok(batches)
}

fn too_large(length: usize) -> Failure {
    let text = format!(
        "the file's metadata is {length} bytes, but the limit is {CHANGE_LENGTH_MAX}: remove or shorten its \
         extended attributes"
    );
    Failure::new(ErrorKind::InvalidRequest, ErrorCode::TooLarge, text).with("length", length)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use types::{Lin, XattrMode};

    use super::*;

    fn change(length: usize) -> Change {
        let name = Bytes::from_static(b"user.a");
        let value = Bytes::from(vec![0; length]);
        Change::SetXattr { lin: Lin(1), name, value, mode: XattrMode::Any }
    }

    fn counts(lengths: &[usize]) -> Vec<usize> {
        let count = |batch| match batch {
            Batch::Request(changes) => changes.len(),
            Batch::TooLarge(_) => 0,
        };
        batches(lengths.iter().map(|&length| change(length)).collect()).unwrap().into_iter().map(count).collect()
    }

    #[test]
    fn requests_are_bounded_by_count() {
        assert_eq!(counts(&[10; 600]), [256, 256, 88]);
    }

    #[test]
    fn requests_are_bounded_by_size() {
        assert_eq!(counts(&[1 << 20; 8]), [3, 3, 2]);
    }

    #[test]
    fn large_change_is_sent_alone_and_oversized_one_keeps_its_position() {
        assert_eq!(counts(&[10, 7 << 20, 10, 9 << 20, 10]), [1, 1, 1, 0, 1]);
        let found = batches(vec![change(9 << 20)]).unwrap();
        assert!(matches!(&found[..], [Batch::TooLarge(failure)] if failure.code == ErrorCode::TooLarge), "{found:?}");
    }
}
