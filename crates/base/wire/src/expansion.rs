//! Refuses a request that would take far more memory decoded than encoded (docs/protocols/base.md#fair-shares).
//!
//! Two bytes encode an empty element of a repeated field, which takes hundreds once it is decoded. Nothing else grows in
//! this way. The check adds up the sizes of those elements in one pass over the encoded request, without allocating.

use std::any::TypeId;
use std::sync::Arc;

use prost::encoding::{DecodeContext, WireType, decode_key, skip_field};
use tonic::Status;

use crate::{Failure, InvalidMessage};

/// The bytes that the elements of any request may take. The most changes that a request can have fit, however small.
const ALLOWED_MIN: usize = 512 << 10;
/// The further bytes that they may take for each encoded byte. A list of small numbers needs this much.
const ALLOWED_PER_BYTE: usize = 8;
/// The bytes that they may take in the longest request, which consists mostly of file data.
const ALLOWED_MAX: usize = 32 << 20;

/// The fields of a message that are repeated or contain repeated ones, by their tags.
type Layout = &'static [(u32, Field)];

enum Field {
    /// One message.
    Single(Layout),
    /// Messages, strings or entries of a map, each of which takes this many bytes.
    Repeated(usize, Layout),
    /// Numbers, which may be packed into one record.
    Numbers,
}

/// Generated from `proto/` by the build script, so that a new method or field needs no code here.
static REQUESTS: &[(TypeId, Layout)] = include!(concat!(env!("OUT_DIR"), "/request_layouts.rs"));

/// Charges the bytes that the repeated fields of a request will take. An error refuses the request.
pub type DecodeBudget = Arc<dyn Fn(usize) -> Result<(), Failure> + Send + Sync>;

tokio::task_local! {
    // tonic creates the decoder without access to the request.
    static BUDGET: Option<DecodeBudget>;
}

/// Runs the handler of a call, whose request is charged to `budget` before it is decoded.
pub fn with_decode_budget<F: Future>(budget: Option<DecodeBudget>, handler: F) -> impl Future<Output = F::Output> {
    BUDGET.scope(budget, handler)
}

/// Checks an encoded message of type `M`, and charges its repeated fields to the budget of the current call, if any.
pub(crate) fn admit<M: 'static>(message: &[u8]) -> Result<(), Status> {
    let bytes = check::<M>(message)?;
    match BUDGET.try_with(Option::clone) {
        Ok(Some(charge)) => charge(bytes).map_err(Status::from),
        Ok(None) | Err(_) => Ok(()),
    }
}

/// Returns the bytes that the repeated fields of an encoded message will take. Only requests are counted and limited.
fn check<M: 'static>(message: &[u8]) -> Result<usize, InvalidMessage> {
    let Some((_, layout)) = REQUESTS.iter().find(|(id, _)| *id == TypeId::of::<M>()) else { return Ok(0) };
    let limit = (ALLOWED_MIN + message.len() * ALLOWED_PER_BYTE).min(ALLOWED_MAX);
    // The decoder could allocate much for a malformed message before it notices the fault.
    let decoded = element_bytes(layout, message, limit).ok_or(InvalidMessage::Encoding)?;
    if decoded > limit { Err(InvalidMessage::Expansion { length: message.len(), limit }) } else { Ok(decoded) }
}

/// Returns the decoded size of all repeated fields, counting only until it exceeds `limit`, or `None` for a malformed message.
fn element_bytes(layout: Layout, mut message: &[u8], limit: usize) -> Option<usize> {
    let mut total = 0;
    while !message.is_empty() && total <= limit {
        let (tag, wire_type) = decode_key(&mut message).ok()?;
        let mut content: &[u8] = &[];
        if wire_type == WireType::LengthDelimited {
            let length = prost::decode_length_delimiter(&mut message).ok()?;
            (content, message) = message.split_at_checked(length)?;
        } else {
            skip_field(wire_type, tag, &mut message, DecodeContext::default()).ok()?;
        }
        total += match layout.iter().find(|(known, _)| *known == tag).map(|(_, field)| field) {
            None => 0,
            Some(Field::Repeated(size, [])) => *size,
            Some(Field::Repeated(size, nested)) => size + element_bytes(nested, content, limit)?,
            Some(Field::Single(nested)) => element_bytes(nested, content, limit)?,
            Some(Field::Numbers) => size_of::<u64>() * content.len().max(1),
        };
    }
    Some(total)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use prost::Message;
    use types::{Change, LeaseMode, Lin, Recall};

    use super::*;
    use crate::v1;

    fn is_refused<M: Message + 'static>(request: &M) -> bool {
        match check::<M>(&request.encode_to_vec()) {
            Ok(_) => false,
            Err(InvalidMessage::Expansion { .. }) => true,
            Err(other) => panic!("{other}"),
        }
    }

    fn execute(change: Option<Change>, count: usize) -> v1::ExecuteRequest {
        let change = v1::NumberedChange { sequence: 0, change: change.map(|change| change.try_into().unwrap()) };
        v1::ExecuteRequest { changes: vec![change; count], ..Default::default() }
    }

    #[test]
    fn many_small_elements_are_refused_at_any_depth() {
        assert!(is_refused(&execute(None, 10_000)));
        let recalls = vec![Recall { directory: None, keep_shared: false }; 1 << 20];
        assert!(is_refused(&execute(Some(Change::ReleaseLeases { recalls }), 1)));
        let directories = vec![Lin(1); 1 << 20];
        assert!(is_refused(&execute(Some(Change::AcquireLeases { directories, mode: LeaseMode::Shared }), 5)));
        assert!(is_refused(&v1::LookupRequest { names: vec![Bytes::new(); 100_000], ..Default::default() }));
        let update_mask = Some(crate::mask(&vec![""; 100_000]));
        assert!(is_refused(&v1::UpdateExportRequest { export: None, update_mask, validate_only: false }));
    }

    #[test]
    fn densest_valid_requests_and_all_responses_are_accepted() {
        assert!(!is_refused(&execute(None, 1024)));
        let changes = vec![v1::TimedChange::default(); 1024];
        assert!(!is_refused(&v1::ApplyLogRequest { changes, ..Default::default() }));
        let recalls = vec![Recall { directory: Some(Lin(1)), keep_shared: false }; 256];
        assert!(!is_refused(&execute(Some(Change::ReleaseLeases { recalls }), 1024)));
        let ranges = vec![v1::BlockRange::default(); 4096];
        assert!(!is_refused(&v1::FetchRequest {
            ids: vec![v1::BlockId::default(); 4096],
            ranges,
            ..Default::default()
        }));
        assert!(!is_refused(&v1::ExecuteResponse { results: vec![v1::ChangeResult::default(); 100_000] }));
    }

    #[test]
    fn element_that_overruns_its_message_is_refused() {
        // A numbered change of two bytes, whose change claims the four bytes that follow it.
        let request = [0x1a, 2, 0x12, 4, 8, 1, 8, 1];
        assert_eq!(check::<v1::ExecuteRequest>(&request), Err(InvalidMessage::Encoding));
    }
}
