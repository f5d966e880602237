//! The entry payload: a version byte and a postcard-encoded [`Batch`].
//!
//! Each caller encodes its own requests. A postcard sequence is a length followed by its elements, so the proposer only
//! concatenates them.

use bytes::{Bytes, BytesMut};
use types::{Batch, Request, Timestamp};

pub(crate) const VERSION: u8 = 6;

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
        let mut bytes = Vec::new();
        for request in requests {
            bytes = postcard::to_extend(request, bytes).expect("plain values always encode");
        }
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
        let mut rest: &[u8] = &self.bytes;
        for _ in 0..first {
            rest = postcard::take_from_bytes::<Request>(rest).ok()?.1;
        }
        Self::received(self.count.checked_sub(first)?, self.bytes.slice_ref(rest))
    }

    /// Decodes the requests. Returns `None` unless the bytes hold exactly `count` of them.
    pub fn decode(&self) -> Option<Vec<Request>> {
        let mut rest: &[u8] = &self.bytes;
        let mut requests = Vec::with_capacity(self.count.min(rest.len()));
        for _ in 0..self.count {
            let (request, after) = postcard::take_from_bytes(rest).ok()?;
            requests.push(request);
            rest = after;
        }
        rest.is_empty().then_some(requests)
    }
}

fn are_quick(requests: &[Request]) -> bool {
    requests.iter().all(|request| namespace::is_quick(&request.operation))
}

/// Concatenates encoded requests into an encoded batch.
pub(crate) fn assemble<'a>(proposed_at: Timestamp, parts: impl Iterator<Item = &'a EncodedRequests> + Clone) -> Bytes {
    let count: usize = parts.clone().map(|part| part.count).sum();
    let head = postcard::to_extend(&(proposed_at, count), vec![VERSION]).expect("plain values always encode");
    let mut bytes = BytesMut::with_capacity(head.len() + parts.clone().map(|part| part.bytes.len()).sum::<usize>());
    bytes.extend_from_slice(&head);
    for part in parts {
        bytes.extend_from_slice(&part.bytes);
    }
    bytes.freeze()
}

/// Decodes the output of [`assemble`]; returns `None` for anything else.
pub(crate) fn decode(bytes: &[u8]) -> Option<Batch> {
    match bytes.split_first() {
        Some((&VERSION, body)) => {
            let (batch, rest) = postcard::take_from_bytes(body).ok()?;
            rest.is_empty().then_some(batch)
        }
        _ => None,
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
    fn assemble_matches_postcard_encoding() {
        let proposed_at = Timestamp { seconds: -5, nanoseconds: 7 };
        let parts = [
            EncodedRequests::new(&[request("a"), request("b")]),
            EncodedRequests::new(&[]),
            EncodedRequests::new(&[request("c")]),
        ];
        let bytes = assemble(proposed_at, parts.iter());
        let batch = Batch { proposed_at, requests: vec![request("a"), request("b"), request("c")] };
        assert_eq!(decode(&bytes), Some(batch.clone()));
        assert_eq!(bytes[1..], postcard::to_stdvec(&batch).unwrap());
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
        assert_eq!(decode(&[]), None);
        assert_eq!(decode(&[VERSION]), None);
        assert_eq!(decode(&[VERSION + 1, 0, 0, 0]), None);
        let mut longer = assemble(Timestamp::default(), [].iter()).to_vec();
        longer.push(0);
        assert_eq!(decode(&longer), None);
    }
}
