//! The session on whose behalf a client reads, so that its own leases are not recalled. It travels as gRPC metadata.
//!
//! Nodes need not verify it: a client that names another's session only deprives itself of that session's buffered changes.
//! If the session decides which allowance applies, the node does check that it is the caller's.

use tonic::metadata::MetadataMap;
use types::SessionId;

const HEADER: &str = "holdfast-session";

tokio::task_local! {
    static CURRENT: Option<SessionId>;
}

/// Runs a future whose RPCs all name `session`.
pub fn read_as<F: Future>(session: Option<SessionId>, work: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(session, work)
}

/// Returns the session that a received request names, if any.
pub fn reading_session(metadata: &MetadataMap) -> Option<SessionId> {
    metadata.get(HEADER)?.to_str().ok()?.parse().ok()
}

pub(crate) fn attach(metadata: &mut MetadataMap) {
    if let Ok(Some(session)) = CURRENT.try_with(|session| *session) {
        metadata.insert(HEADER, session.0.into());
    }
}
