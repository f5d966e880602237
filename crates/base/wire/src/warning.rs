//! Warnings that accompany the response to a request, as gRPC metadata.

use std::cell::RefCell;
use std::collections::BTreeSet;

use tonic::codegen::http::{HeaderValue, Response};
use tonic::metadata::MetadataMap;

const HEADER: &str = "holdfast-warning";
/// These keep the warnings well within the 16 KiB of metadata that clients accept.
const WARNINGS_MAX: usize = 16;
const LENGTH_MAX: usize = 400;

tokio::task_local! {
    static CURRENT: RefCell<BTreeSet<String>>;
}

/// Adds a warning to the response to the request that the current task is serving, if any.
pub fn add(text: &str) {
    let printable = |letter: char| if letter.is_ascii_graphic() || letter == ' ' { letter } else { '?' };
    let text = text.chars().take(LENGTH_MAX).map(printable).collect();
    let _outside_a_request = CURRENT.try_with(|warnings| warnings.borrow_mut().insert(text));
}

/// Runs the handler of a request, and attaches the warnings that it adds to its response.
pub fn collect<B, E>(
    handler: impl Future<Output = Result<Response<B>, E>>,
) -> impl Future<Output = Result<Response<B>, E>> {
    let attach = |mut response: Response<B>| {
        for text in CURRENT.with(RefCell::take).into_iter().take(WARNINGS_MAX) {
            if let Ok(value) = HeaderValue::try_from(text) {
                response.headers_mut().append(HEADER, value);
            }
        }
        response
    };
    CURRENT.scope(RefCell::default(), futures::TryFutureExt::map_ok(handler, attach))
}

/// Returns the warnings in the metadata of a response.
pub fn received(metadata: &MetadataMap) -> impl Iterator<Item = &str> {
    metadata.get_all(HEADER).into_iter().filter_map(|value| value.to_str().ok())
}
