//! Warnings that accompany the response to a request, as gRPC metadata.

use std::cell::RefCell;
use std::collections::BTreeSet;

use prost::Message as _;
use tonic::codegen::http::Response;
use tonic::metadata::{MetadataMap, MetadataValue};
use types::problem::Problem;

use crate::{ErrorCode, v1};

/// Each value is an encoded [`v1::Problem`].
const HEADER: &str = "holdfast-warning-bin";
/// These keep the warnings within the 16 KiB of metadata that clients accept, although Base64 adds a third. The lengths are in bytes.
const WARNINGS_MAX: usize = 16;
const TEXT_LENGTH_MAX: usize = 600;
const TOTAL_LENGTH_MAX: usize = 8 << 10;

tokio::task_local! {
    static CURRENT: RefCell<BTreeSet<Problem>>;
}

/// Adds a warning to the response to the request that the current task is serving, if any.
pub fn add(warning: impl Into<Problem>) {
    let warning = warning.into().or_code(ErrorCode::Warning).truncated(TEXT_LENGTH_MAX);
    let _outside_a_request = CURRENT.try_with(|warnings| warnings.borrow_mut().insert(warning));
}

/// Removes paths and opaque details from the warnings that the current task has added so far.
pub(crate) fn redact() {
    let _outside_a_request =
        CURRENT.try_with(|all| all.replace_with(|all| all.iter().map(Problem::for_viewer).collect()));
}

/// Runs the handler of a request, and attaches the warnings that it adds to its response.
pub fn collect<B, E>(
    handler: impl Future<Output = Result<Response<B>, E>>,
) -> impl Future<Output = Result<Response<B>, E>> {
    let attach = |mut response: Response<B>| {
        let mut metadata = MetadataMap::new();
        let mut length = 0;
        for warning in CURRENT.with(RefCell::take).into_iter().take(WARNINGS_MAX) {
            let encoded = v1::Problem::from(warning).encode_to_vec();
            if length + encoded.len() <= TOTAL_LENGTH_MAX {
                length += encoded.len();
                metadata.append_bin(HEADER, MetadataValue::from_bytes(&encoded));
            }
        }
        response.headers_mut().extend(metadata.into_headers());
        response
    };
    CURRENT.scope(RefCell::default(), futures::TryFutureExt::map_ok(handler, attach))
}

/// Returns the warnings in the metadata of a response.
pub fn received(metadata: &MetadataMap) -> Vec<Problem> {
    let values = metadata.get_all_bin(HEADER).into_iter().filter_map(|value| value.to_bytes().ok());
    values.filter_map(|encoded| v1::Problem::decode(encoded).ok()).map(Problem::from).collect()
}
