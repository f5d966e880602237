//! The entry payload: a version byte and an encoded [`Batch`].
//!
//! Each caller encodes its own requests. A sequence is a length followed by its elements, so the proposer only
//! concatenates them.

use bytes::{Bytes, BytesMut};
use serde::Serialize;
use types::encoding::{self, DecodeError};
use types::{Batch, Request, Timestamp};

pub(crate) const VERSION: u8 = 7;
/// The memory that one caller's decoded requests and their lists may take, in bytes. A client can send an eighth of it.
const DECODED_BYTES_MAX: usize = 256 << 20;

/// Encoded requests that are not yet part of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EncodedRequests {
    pub count: usize,
    pub bytes: Bytes,
    /// Whether every request is cheap to apply in any state; see [`namespace::is_quick`].
    pub is_quick: bool,
}

impl EncodedRequests {
    pub fn new(requests: &[Request]) -> Self {
        let bytes = requests.iter().fold(Vec::new(), |bytes, request| encoding::append(request, bytes));
        Self { count: requests.len(), bytes: bytes.into(), is_quick: are_quick(requests) }
    }

    /// Validates requests encoded by a peer. Returns `None` unless `bytes` hold exactly `count` requests.
    pub fn received(count: usize, bytes: Bytes) -> Option<Self> {
        let requests = Self { count, bytes, is_quick: false };
        let is_quick = are_quick(&requests.decode()?);
        Some(Self { is_quick, ..requests })
    }

    /// Returns the requests after the first `first`, or `None` if there are fewer or the bytes are invalid.
    pub fn skip(&self, first: usize) -> Option<Self> {
        if first == self.count {
            return Self::received(0, Bytes::new());
        }
        let mut rest: &[u8] = &self.bytes;
        for _ in 0..first {
            rest = encoding::take::<Request>(rest).ok()?.1;
        }
        Self::received(self.count.checked_sub(first)?, self.bytes.slice_ref(rest))
    }

    /// Decodes the requests. Returns `None` unless the bytes hold exactly `count` of them, within [`DECODED_BYTES_MAX`].
    pub fn decode(&self) -> Option<Vec<Request>> {
        let mut rest: &[u8] = &self.bytes;
        let mut allowance = DECODED_BYTES_MAX.checked_sub(self.count.checked_mul(size_of::<Request>())?)?;
        let mut requests = Vec::with_capacity(self.count.min(rest.len()));
        for _ in 0..self.count {
            let (request, after) = encoding::take_within(rest, &mut allowance).ok()?;
            requests.push(request);
            rest = after;
        }
        rest.is_empty().then_some(requests)
    }
}

fn are_quick(requests: &[Request]) -> bool {
    requests.iter().all(|request| namespace::is_quick(&request.operation))
}

/// The start of an encoded [`Batch`], up to its first request.
#[derive(Serialize)]
struct BatchHead {
    proposed_at: Timestamp,
    count: usize,
}

/// Concatenates encoded requests into an encoded batch.
pub(crate) fn assemble<'a>(proposed_at: Timestamp, parts: impl Iterator<Item = &'a EncodedRequests> + Clone) -> Bytes {
    let count: usize = parts.clone().map(|part| part.count).sum();
    let head = encoding::append(&BatchHead { proposed_at, count }, vec![VERSION]);
    let mut bytes = BytesMut::with_capacity(head.len() + parts.clone().map(|part| part.bytes.len()).sum::<usize>());
    bytes.extend_from_slice(&head);
    parts.for_each(|part| bytes.extend_from_slice(&part.bytes));
    bytes.freeze()
}

/// Decodes the output of [`assemble`].
pub(crate) fn decode(bytes: &[u8]) -> Result<Batch, DecodeError> {
    match bytes.split_first() {
        Some((&VERSION, body)) => encoding::decode(body),
        Some((version, _)) => Err(DecodeError::Malformed(format!("unsupported entry version {version}"))),
        None => Err(DecodeError::Malformed("entry is empty".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use types::Operation;

    use super::*;

    fn request(label: &str) -> Request {
        Request { key: None, author: None, operation: Operation::OpenSession { label: label.to_owned() } }
    }

    #[test]
    fn assemble_matches_encoded_batch() {
        let proposed_at = Timestamp { seconds: -5, nanoseconds: 7 };
        let parts = [
            EncodedRequests::new(&[request("a"), request("b")]),
            EncodedRequests::new(&[]),
            EncodedRequests::new(&[request("c")]),
        ];
        let bytes = assemble(proposed_at, parts.iter());
        let batch = Batch { proposed_at, requests: vec![request("a"), request("b"), request("c")] };
        assert_eq!(decode(&bytes), Ok(batch.clone()));
        assert_eq!(bytes[1..], encoding::encode(&batch));
    }

    #[test]
    fn rejects_wrong_request_count() {
        let encoded = EncodedRequests::new(&[request("a")]);
        assert_eq!(encoded.decode(), Some(vec![request("a")]));
        assert_eq!(EncodedRequests { count: 0, ..encoded.clone() }.decode(), None);
        assert_eq!(EncodedRequests { count: 2, ..encoded }.decode(), None);
    }

    #[test]
    fn skip_returns_remaining_requests() {
        let encoded = EncodedRequests::new(&[request("a"), request("b"), request("c")]);
        assert_eq!(encoded.skip(0), Some(encoded.clone()));
        assert_eq!(encoded.skip(1), Some(EncodedRequests::new(&[request("b"), request("c")])));
        assert_eq!(encoded.skip(3), Some(EncodedRequests::new(&[])));
        assert_eq!(encoded.skip(4), None);
    }

    #[test]
    fn rejects_invalid_payloads() {
        assert!(decode(&[]).is_err());
        assert!(decode(&[VERSION]).is_err());
        assert!(decode(&[VERSION + 1, 3, 3, 0, 0, 0]).is_err());
        let mut longer = assemble(Timestamp::default(), [].iter()).to_vec();
        longer.push(0);
        assert!(decode(&longer).is_err());
    }
}
