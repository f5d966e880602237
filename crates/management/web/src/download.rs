//! File downloads with conditional and range requests (RFC 9110, sections 13 and 14).

use std::ops::Range;

use axum::BoxError;
use axum::body::{Body, Bytes};
use axum::http::header::{
    ACCEPT_RANGES, CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, IF_RANGE, RANGE,
};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use futures::{Stream, StreamExt as _, stream};
use headers::{ETag, HeaderMapExt as _, IfMatch, IfNoneMatch, IfRange};

/// A file to send. It is always an attachment of an opaque type, so a browser never renders or runs it.
pub struct Download<'a> {
    /// The name under which it is saved.
    pub name: &'a [u8],
    /// The length in bytes.
    pub size: u64,
    /// Changes whenever the content does. It becomes the strong entity tag, so it must be ASCII without quotes.
    pub version: &'a str,
}

/// The part of a file that a request asks for.
#[derive(Debug, PartialEq, Eq)]
enum Selection {
    Whole,
    Part(Range<u64>),
    Unsatisfiable,
}

impl Download<'_> {
    /// Answers a `GET` or `HEAD` request. `read` is called only if the response has a body, and returns the bytes of a range.
    ///
    /// If its stream fails, or does not have the length of the range, the connection is closed before the announced
    /// length has been sent. So a client cannot mistake the result for the file.
    pub fn respond<S, E>(&self, method: &Method, request: &HeaderMap, read: impl FnOnce(Range<u64>) -> S) -> Response
    where
        S: Stream<Item = Result<Bytes, E>> + Send + 'static,
        E: Into<BoxError> + 'static,
    {
        let Ok(tag) = format!("\"{}\"", self.version).parse::<ETag>() else {
            return StatusCode::INTERNAL_SERVER_ERROR.into_response();
        };
        let mut response = if request.typed_get::<IfMatch>().is_some_and(|header| !header.precondition_passes(&tag)) {
            StatusCode::PRECONDITION_FAILED.into_response()
        } else if request.typed_get::<IfNoneMatch>().is_some_and(|header| !header.precondition_passes(&tag)) {
            StatusCode::NOT_MODIFIED.into_response()
        } else if method == Method::HEAD {
            self.content(self.size, Body::empty())
        } else {
            let send = |range: Range<u64>| {
                let length = range.end - range.start;
                self.content(length, Body::from_stream(exactly(length, read(range))))
            };
            match self.selection(request, &tag) {
                Selection::Whole => send(0..self.size),
                Selection::Part(range) => {
                    let position = format!("bytes {}-{}/{}", range.start, range.end - 1, self.size);
                    (StatusCode::PARTIAL_CONTENT, [(CONTENT_RANGE, position)], send(range)).into_response()
                }
                Selection::Unsatisfiable => {
                    let position = format!("bytes */{}", self.size);
                    (StatusCode::RANGE_NOT_SATISFIABLE, [(CONTENT_RANGE, position)]).into_response()
                }
            }
        };
        response.headers_mut().typed_insert(tag);
        response
    }

    fn selection(&self, request: &HeaderMap, tag: &ETag) -> Selection {
        let is_same_version = !request.contains_key(IF_RANGE)
            || request.typed_get::<IfRange>().is_some_and(|header| !header.is_modified(Some(tag), None));
        let header = request.get(RANGE).filter(|_| is_same_version).and_then(|value| value.to_str().ok());
        header.and_then(|header| parse_range(header, self.size)).unwrap_or(Selection::Whole)
    }

    fn content(&self, length: u64, body: Body) -> Response {
        let headers = [
            (ACCEPT_RANGES, HeaderValue::from_static("bytes")),
            (CONTENT_DISPOSITION, crate::name::attachment(self.name)),
            (CONTENT_LENGTH, HeaderValue::from(length)),
            (CONTENT_TYPE, HeaderValue::from_static("application/octet-stream")),
        ];
        (headers, body).into_response()
    }
}

/// Parses a `Range` header. Returns `None` if it is to be ignored, because it is invalid or has several ranges.
///
/// `headers::Range` would reject a suffix that is longer than the file, which selects all of it.
fn parse_range(header: &str, size: u64) -> Option<Selection> {
    let number = |digits: &str| {
        let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        is_number.then(|| digits.parse().unwrap_or(u64::MAX))
    };
    let (_, ranges) = header.split_once('=').filter(|(unit, _)| unit.eq_ignore_ascii_case("bytes"))?;
    let range = match ranges.trim().split_once('-')? {
        ("", suffix) => size.saturating_sub(number(suffix)?)..size,
        (first, "") => number(first)?..size,
        (first, last) => {
            let first = number(first)?;
            first..number(last).filter(|last| *last >= first)?.saturating_add(1).min(size)
        }
    };
    Some(if range.is_empty() { Selection::Unsatisfiable } else { Selection::Part(range) })
}

/// Passes on `length` bytes, or fails.
fn exactly<E: Into<BoxError> + 'static>(
    length: u64,
    chunks: impl Stream<Item = Result<Bytes, E>> + Send + 'static,
) -> impl Stream<Item = Result<Bytes, BoxError>> + Send + 'static {
    let chunks = chunks.map(|chunk| chunk.map_err(Into::<BoxError>::into)).boxed();
    stream::try_unfold((chunks, length), |(mut chunks, remaining)| async move {
        match chunks.next().await.transpose()? {
            Some(chunk) if chunk.len() as u64 <= remaining => {
                let remaining = remaining - chunk.len() as u64;
                Ok(Some((chunk, (chunks, remaining))))
            }
            None if remaining == 0 => Ok(None),
            _ => Err(BoxError::from("the file's length changed while it was read")),
        }
    })
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt as _;
    use futures::executor::block_on;

    use super::*;

    #[test]
    fn range_is_clamped_rejected_or_ignored() {
        for (header, range) in [
            ("bytes=0-0", 0..1),
            ("Bytes=2-", 2..10),
            ("bytes=2-99999999999999999999", 2..10),
            ("bytes=-3", 7..10),
            ("bytes=-11", 0..10),
        ] {
            assert_eq!(parse_range(header, 10), Some(Selection::Part(range)), "{header}");
        }
        for header in ["bytes=10-", "bytes=10-20", "bytes=-0"] {
            assert_eq!(parse_range(header, 10), Some(Selection::Unsatisfiable), "{header}");
        }
        for header in ["", "bytes=", "bytes=-", "bytes=3-2", "bytes=+1-2", "bytes=0-1,4-5", "lines=1-2"] {
            assert_eq!(parse_range(header, 10), None, "{header}");
        }
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "this test has no runtime")]
    fn stream_of_another_length_fails() {
        let send = |length| {
            let chunks = stream::iter(["ab", "c"].map(|chunk| Ok::<_, BoxError>(Bytes::from(chunk))));
            block_on(exactly(length, chunks).try_collect::<Vec<_>>()).is_ok()
        };
        assert_eq!([2, 3, 4].map(send), [false, true, false]);
    }
}
