//! Per-method limits on request size.
//!
//! The server rejects an oversized message by its length prefix, before buffering it. A connection can carry hundreds
//! of concurrent requests, so only methods that need large messages get a large limit.

use std::task::{Context, Poll};

use tonic::codegen::http::Request;
use tonic::server::NamedService;
use tower::Service;
use wire::{BULK_LENGTH_MAX, MESSAGE_LENGTH_MAX, REQUEST_LENGTH_MAX};

/// The size class of a method's requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SizeClass {
    Ordinary,
    /// Blocks, file system changes and backup work units.
    Bulk,
    /// Log entries and chunks of Raft snapshots.
    Raft,
}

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
const RAFT: &[&str] = &["/holdfast.peer.v1.Raft/Exchange"];

impl SizeClass {
    fn of(method: &str) -> Self {
        if BULK.contains(&method) {
            Self::Bulk
        } else if RAFT.contains(&method) {
            Self::Raft
        } else {
            Self::Ordinary
        }
    }
}

/// Dispatches each request to an instance of the service with the method's size limit.
#[derive(Clone)]
pub struct SizedByMethod<S> {
    ordinary: S,
    bulk: S,
    raft: S,
}

impl<S> SizedByMethod<S> {
    /// Calls `make` once for each limit, in bytes.
    pub fn new(make: impl Fn(usize) -> S) -> Self {
        Self { ordinary: make(REQUEST_LENGTH_MAX), bulk: make(BULK_LENGTH_MAX), raft: make(MESSAGE_LENGTH_MAX) }
    }
}

impl<S: NamedService> NamedService for SizedByMethod<S> {
    const NAME: &'static str = S::NAME;
}

impl<S, Body> Service<Request<Body>> for SizedByMethod<S>
where
    S: Service<Request<Body>>,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        for service in [&mut self.ordinary, &mut self.bulk, &mut self.raft] {
            match service.poll_ready(context) {
                Poll::Ready(Ok(())) => {}
                not_ready => return not_ready,
            }
        }
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> S::Future {
        match SizeClass::of(request.uri().path()) {
            SizeClass::Ordinary => &mut self.ordinary,
            SizeClass::Bulk => &mut self.bulk,
            SizeClass::Raft => &mut self.raft,
        }
        .call(request)
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use auth::RolePolicy;
    use tower::{ServiceExt as _, service_fn};

    use super::*;

    #[test]
    fn large_methods_exist() {
        let methods: Vec<_> = RolePolicy::rules().map(|rule| rule.method).collect();
        for long in BULK.iter().chain(RAFT) {
            assert!(methods.contains(long), "{long}");
        }
    }

    #[tokio::test]
    async fn only_listed_methods_accept_large_requests() {
        let limited =
            SizedByMethod::new(|limit| service_fn(move |_: Request<()>| async move { Ok::<_, Infallible>(limit) }));
        for rule in RolePolicy::rules() {
            let request = Request::builder().uri(rule.method).body(()).unwrap();
            let limit = limited.clone().oneshot(request).await.unwrap();
            let is_long = BULK.contains(&rule.method) || RAFT.contains(&rule.method);
            assert_eq!(limit > 1 << 20, is_long, "{} accepts {limit} bytes", rule.method);
        }
    }
}
