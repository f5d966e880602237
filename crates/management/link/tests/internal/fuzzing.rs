//! The fuzz target for what visitors send.

use std::convert::Infallible;

use axum::http::header::RANGE;
use axum::http::{HeaderMap, HeaderValue, Method, Uri};
use bytes::Bytes;
use runtime::Seed;

use crate::server::visit::Visit;
use crate::token::Token;

const SIZE: u64 = 1000;

/// Parses the bytes as a URL, whose names must stay beneath the link, and as a range, which must stay within the file.
pub fn request(bytes: &[u8]) {
    let visit = Uri::try_from(bytes).ok().and_then(|uri| Visit::parse(&uri, String::new()));
    for name in visit.iter().flat_map(|visit| &visit.path) {
        assert!(name.as_bytes() != b".." && !name.as_bytes().contains(&b'/'), "{name:?} leaves the link");
    }
    let headers: HeaderMap = HeaderValue::from_bytes(bytes).into_iter().map(|value| (RANGE, value)).collect();
    let _response = web::Download { name: bytes, size: SIZE, version: "1" }.respond(&Method::GET, &headers, |range| {
        assert!(range.start < range.end && range.end <= SIZE, "{range:?} is not in the file");
        futures::stream::empty::<Result<Bytes, Infallible>>()
    });
}

/// Returns valid inputs for [`request`].
pub fn request_examples() -> Vec<Vec<u8>> {
    let url = Token::generate(&Seed::fixed(1)).path() + "/a%20b/%2e%2ec?after=%ff";
    vec![url.into_bytes(), b"bytes=10-999".to_vec(), b"bytes=-100".to_vec()]
}
