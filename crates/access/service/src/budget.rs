//! Limits the memory that one user's requests and responses may occupy on this node
//! (docs/protocols/base.md#fair-shares). To *charge* bytes is to count them against that limit until the returned guard
//! is dropped.
//!
//! A message is charged by its length prefix, before it is buffered. A request that does not fit is refused, and its client
//! repeats it later. Waiting instead would leave its bytes in the HTTP/2 window that the admitted requests need.
//! The repeated fields of a request are charged too, before it is decoded.

use std::sync::Arc;
use std::task::{Context, Poll};

use auth::{Allowance, PeerCertificate};
use bytes::Bytes;
use futures::future::{BoxFuture, Either};
use futures::{FutureExt as _, StreamExt as _};
use http_body::{Body as _, Frame};
use http_body_util::{BodyStream, StreamBody};
use parking_lot::Mutex;
use runtime::limits::Charge;
use tonic::Status;
use tonic::body::Body;
use tower::Service;
use types::ErrorKind;
use wire::{BULK_LENGTH_MAX, DecodeBudget, ErrorCode, Failure};

/// The bytes that are charged for every call. They cover small messages, and bound the number of idle streams that a
/// user can keep open.
const CALL_BYTES: usize = 64 << 10;
/// The bytes that are charged instead for the streaming methods in `BUFFERING`, whose handlers keep data between
/// messages.
const BUFFERING_CALL_BYTES: usize = 8 << 20;
const BUFFERING: [&str; 4] =
    ["/holdfast.v1.Files/Read", "/holdfast.v1.Files/Write", "/holdfast.v1.Namespace/DiskUsage", "/grpc.reflection."];
/// The length of the prefix of a gRPC message: one byte for the compression flag, and four for the message's length.
const PREFIX_LENGTH: usize = 5;

/// Returns the resource limits of the user who has presented `certificate`. Nodes and admins on the Unix socket have
/// none.
pub fn allowance(certificate: Option<&PeerCertificate>) -> Option<Arc<Allowance>> {
    certificate?.allowance.clone()
}

/// Counts `bytes` against a user's memory limit until the result is dropped.
///
/// # Errors
/// A retryable `OverLimit` if they do not fit.
pub fn charge(allowance: &Allowance, bytes: usize) -> Result<Charge, Failure> {
    allowance.memory.charge(bytes).map_err(|exceeded| {
        let message = format!(
            "the requests of {} may use {} MiB on this node: send fewer at once, or raise limits.request_mib",
            exceeded.scope,
            exceeded.limit >> 20
        );
        Failure::new(ErrorKind::Unavailable, ErrorCode::OverLimit, message)
    })
}

/// Returns a callback that charges the memory which the repeated fields of one request take once decoded. That can be
/// far more than their encoded size. They stay charged until the callback is dropped.
pub fn decode_budget(allowance: Arc<Allowance>) -> DecodeBudget {
    let held = Mutex::new(None::<Charge>);
    Arc::new(move |bytes: usize| -> Result<(), Failure> {
        if bytes > CALL_BYTES {
            *held.lock() = Some(charge(&allowance, bytes)?);
        }
        Ok(())
    })
}

/// Wraps a gRPC service, and charges each call's request and response to the calling user.
#[derive(Clone)]
pub struct Budgeted<S>(pub S);

impl<S> Service<http::Request<Body>> for Budgeted<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>>,
    S::Future: Send + 'static,
    S::Error: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<'static, Result<S::Response, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let Some(allowance) = allowance(request.extensions().get()) else { return Either::Left(self.0.call(request)) };
        let is_buffering = BUFFERING.iter().any(|prefix| request.uri().path().starts_with(prefix));
        let lists = decode_budget(Arc::clone(&allowance));
        let call = match charge(&allowance, if is_buffering { BUFFERING_CALL_BYTES } else { CALL_BYTES }) {
            Ok(charge) => {
                Arc::new(Call { allowance, _base: charge, _lists: Arc::clone(&lists), message: Mutex::default() })
            }
            Err(refusal) => return Either::Right(std::future::ready(Ok(Status::from(refusal).into_http())).boxed()),
        };
        let response = self.0.call(request.map(|body| Arc::clone(&call).charge_request(body)));
        let response = wire::with_decode_budget(Some(lists), response);
        Either::Right(response.map(|response| Ok(response?.map(|body| call.charge_response(body)))).boxed())
    }
}

/// The charges of a call, which last until its response has been sent.
struct Call {
    allowance: Arc<Allowance>,
    _base: Charge,
    /// Keeps the request's repeated fields charged, because a streaming response may hold on to its request.
    _lists: DecodeBudget,
    /// The charge for the longest message that the request has had so far. It is kept because the decoder's buffer does
    /// not shrink.
    message: Mutex<Option<Charge>>,
}

impl Call {
    fn charge_request(self: Arc<Self>, body: Body) -> Body {
        let mut prefixes = Prefixes::default();
        let mut covered = CALL_BYTES;
        Body::new(StreamBody::new(BodyStream::new(body).map(move |frame| {
            let frame = frame?;
            // The decoder rejects anything longer, with an error that is not retried.
            let length = frame.data_ref().map_or(0, |data| prefixes.longest(data)).min(BULK_LENGTH_MAX);
            if length > covered {
                let mut message = self.message.lock();
                *message = None;
                *message = Some(charge(&self.allowance, length)?);
                covered = length;
            }
            Ok::<_, Status>(frame)
        })))
    }

    fn charge_response(self: Arc<Self>, body: Body) -> Body {
        if body.is_end_stream() {
            return body;
        }
        Body::new(StreamBody::new(BodyStream::new(body).map(move |frame| {
            let frame = frame?;
            let length = frame.data_ref().map_or(0, Bytes::len);
            if length <= CALL_BYTES {
                return Ok::<_, Status>(frame);
            }
            match charge(&self.allowance, length) {
                Ok(charge) => Ok(frame.map_data(|bytes| Bytes::from_owner(Charged { bytes, _charge: charge }))),
                Err(refusal) => {
                    let mut trailers = http::HeaderMap::new();
                    Status::from(refusal).add_header(&mut trailers)?;
                    Ok(Frame::trailers(trailers))
                }
            }
        })))
    }
}

/// Bytes that stay charged while they wait for a client that does not read.
struct Charged {
    bytes: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Finds the length prefixes in a stream of gRPC messages.
#[derive(Default)]
struct Prefixes {
    /// The bytes of the current message that have not arrived yet.
    remaining: usize,
    /// How many bytes of the next prefix have arrived.
    received: usize,
    /// The last four bytes of that prefix to have arrived. They are the message's length once the prefix is complete.
    length: u32,
}

impl Prefixes {
    /// Consumes the next bytes of the stream, and returns the greatest message length among the prefixes that end in
    /// them.
    fn longest(&mut self, mut data: &[u8]) -> usize {
        let mut longest = 0;
        while let Some((&byte, rest)) = data.get(self.remaining..).and_then(<[u8]>::split_first) {
            data = rest;
            self.length = (self.length << 8) | u32::from(byte);
            self.received = (self.received + 1) % PREFIX_LENGTH;
            self.remaining = if self.received == 0 { self.length as usize } else { 0 };
            longest = longest.max(self.remaining);
        }
        self.remaining -= data.len();
        longest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_are_found_however_the_stream_is_split() {
        let message = |length: u32| [&[0][..], &length.to_be_bytes(), &vec![0xff; length as usize]].concat();
        let stream = [message(3), message(0), message(300), message(7)].concat();
        for chunk in 1..=stream.len() {
            let mut prefixes = Prefixes::default();
            assert_eq!(stream.chunks(chunk).map(|data| prefixes.longest(data)).max(), Some(300));
            assert_eq!((prefixes.remaining, prefixes.received), (0, 0));
        }
    }
}
