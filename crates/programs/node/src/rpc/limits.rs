//! Per-method limits on request size.
//!
//! The server rejects an oversized message by its length prefix, before buffering it. A connection can carry hundreds
//! of concurrent requests, so only methods that need large messages get a large limit.

use wire::{BULK_LENGTH_MAX, MESSAGE_LENGTH_MAX, REQUEST_LENGTH_MAX};

use super::peer::enrolment;

/// The methods that carry blocks, file system changes or backup work units.
const BULK: &[&str] = &[
    "/holdfast.v1.Blocks/Replicate",
    "/holdfast.v1.Verification/RestoreBlock",
    "/holdfast.peer.v1.Probes/Run",
    "/holdfast.peer.v1.Replicas/Put",
    "/holdfast.v1.Namespace/Execute",
    "/holdfast.v1.Leases/ApplyLog",
    "/holdfast.v1.Files/Write",
    "/holdfast.peer.v1.Work/Pull",
    "/holdfast.peer.v1.Work/Report",
];
/// The method that carries log entries and chunks of Raft snapshots.
const RAFT: &str = "/holdfast.peer.v1.Raft/Exchange";
/// The prefix of the methods that a peer without a certificate may call.
const ENROLMENT: &str = "/holdfast.peer.v1.Enrolment/";

/// Returns the most bytes that a request message for the method with this path may have.
pub fn request_length_max(method: &str) -> usize {
    match method {
        RAFT => MESSAGE_LENGTH_MAX,
        _ if BULK.contains(&method) => BULK_LENGTH_MAX,
        _ if method.starts_with(ENROLMENT) => enrolment::MESSAGE_LENGTH_MAX,
        _ => REQUEST_LENGTH_MAX,
    }
}

#[cfg(test)]
mod tests {
    use auth::RolePolicy;

    use super::*;

    #[test]
    fn every_listed_method_exists_and_no_other_accepts_large_requests() {
        let limits = || RolePolicy::rules().map(|rule| request_length_max(rule.method));
        assert_eq!(limits().filter(|limit| *limit > 1 << 20).count(), BULK.len() + 1);
        assert!(limits().any(|limit| limit == enrolment::MESSAGE_LENGTH_MAX));
    }
}
