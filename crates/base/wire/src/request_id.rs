//! Request IDs, which correlate the log lines of all nodes that work on a request.
//!
//! A client assigns an ID to a request that it may retry, so that all attempts share it; otherwise the receiving node
//! assigns one. The ID travels in the [`HEADER`] metadata of downstream RPCs and of error responses. RPCs that serve
//! several requests at once, such as most Raft messages, carry none.

use std::sync::Arc;

use tonic::metadata::MetadataValue;
use tonic::{Request, Status};

use crate::Requester;

/// The gRPC metadata key that carries the request ID.
pub const HEADER: &str = "holdfast-request";

/// The number of hex digits in the random per-process prefix.
const START_DIGITS: usize = 12;
/// The maximum number of decimal digits in the counter.
const NUMBER_DIGITS_MAX: usize = 20;

tokio::task_local! {
    static CURRENT: RequestId;
}

/// A request ID: `<random per-process prefix>-<counter>`, or a UUID chosen by the client.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{text}")]
pub struct RequestId {
    text: Arc<str>,
}

impl RequestId {
    /// Creates an ID from the top 48 bits of the random value `start` and a counter.
    pub fn new(start: u64, number: u64) -> Self {
        Self { text: format!("{:0START_DIGITS$x}-{number}", start >> 16).into() }
    }

    /// Parses an untrusted ID; returns `None` if it is malformed.
    pub fn parse(text: &str) -> Option<Self> {
        if let Ok(uuid) = uuid::Uuid::try_parse(text) {
            return Some(Self { text: uuid.to_string().into() });
        }
        let (start, number) = text.split_once('-')?;
        let is_start = start.len() == START_DIGITS && start.bytes().all(|byte| byte.is_ascii_hexdigit());
        let is_number =
            (1..=NUMBER_DIGITS_MAX).contains(&number.len()) && number.bytes().all(|byte| byte.is_ascii_digit());
        (is_start && is_number).then(|| Self { text: text.into() })
    }

    /// Returns the ID of the request that the current task is serving, if any.
    pub fn current() -> Option<Self> {
        CURRENT.try_with(Clone::clone).ok()
    }

    /// Runs a future with this as the current request ID.
    pub async fn scope<F: Future>(self, work: F) -> F::Output {
        CURRENT.scope(self, work).await
    }

    /// Returns the ID under which this request proposes an operation again after a conflict. Under the same ID, the
    /// state machine would only repeat the rejection.
    pub fn retry(&self, number: u32) -> Self {
        Self { text: format!("{self}.{number}").into() }
    }

    /// Returns the ID of one step of a request that proposes several audited operations. Under a single ID, the state machine
    /// would take each later operation for a retry of the first.
    pub fn step(&self, name: &str) -> Self {
        Self { text: format!("{self}.{name}").into() }
    }

    /// Returns the ID as a string.
    pub fn as_str(&self) -> &str {
        &self.text
    }
}

/// Attaches the current request ID, [`Requester`] and reading session to an outgoing RPC.
pub(crate) fn attach_metadata(mut request: Request<()>) -> Result<Request<()>, Status> {
    let id = RequestId::current().and_then(|current| MetadataValue::try_from(current.as_str()).ok());
    if let Some(mut id) = id {
        // IDs never repeat, so keep them out of the HPACK table (RFC 7541, section 7.1.3).
        id.set_sensitive(true);
        request.metadata_mut().insert(HEADER, id);
    }
    if let Some(requester) = Requester::current() {
        requester.attach(request.metadata_mut())?;
    }
    crate::reading_session::attach(request.metadata_mut());
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_accepts_only_well_formed_ids() {
        let id = RequestId::new(u64::MAX, 17);
        assert_eq!(id.to_string(), "ffffffffffff-17");
        assert_eq!(RequestId::parse(id.as_str()), Some(id));
        let uuid = RequestId::parse("6BA7B810-9DAD-11D1-80B4-00C04FD430C8").unwrap();
        assert_eq!(uuid.as_str(), "6ba7b810-9dad-11d1-80b4-00c04fd430c8");
        let long = format!("0123456789ab-{}", "1".repeat(21));
        for text in ["", "-", "0123456789ab-", "0123456789ab", "0123456789ag-1", "0123456789ab-1\n", long.as_str()] {
            assert_eq!(RequestId::parse(text), None, "{text:?}");
        }
    }

    #[tokio::test]
    async fn interceptor_attaches_current_id() {
        let carried = || {
            let request = attach_metadata(Request::new(())).unwrap();
            request.metadata().get(HEADER).map(|id| id.to_str().unwrap().to_owned())
        };
        assert_eq!(carried(), None);
        assert_eq!(RequestId::new(1 << 16, 2).scope(async { carried() }).await.as_deref(), Some("000000000001-2"));
    }
}
