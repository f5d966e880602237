//! The outermost layer of every listener: assigns request IDs, logs and audits results, and rejects requests during shutdown.
//!
//! Shutdown is handled here instead of by stopping the servers, because requests in flight may still depend on incoming
//! Raft messages. Those are neither rejected nor tracked. A streaming request counts only until its response starts.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures::FutureExt as _;
use futures::future::{BoxFuture, Either, Ready, ready};
use http::HeaderValue;
use runtime::metrics::Gauge;
use service::Origin;
use tonic::{Code, Status};
use tower::{Layer, Service};
use tracing::Instrument as _;
use types::ErrorKind;
use wire::{ErrorCode, Failure, REQUEST_HEADER, RequestId};

use crate::daemon::Daemon;

const RAFT_PREFIX: &str = "/holdfast.peer.v1.Raft/";

pub fn stopping() -> Status {
    let message = "node is shutting down: use another node or retry later";
    Failure::new(ErrorKind::Unavailable, ErrorCode::Stopping, message).into()
}

/// Returns the ID of the request that a peer is forwarding, if any.
fn forwarded_id<B>(request: &http::Request<B>) -> Option<RequestId> {
    RequestId::parse(request.headers().get(REQUEST_HEADER)?.to_str().ok()?)
}

fn with_request_id<B>(mut response: http::Response<B>, id: Option<&RequestId>) -> http::Response<B> {
    if let Some(Ok(mut id)) = id.map(|id| HeaderValue::from_str(id.as_str())) {
        // Keep one-off values out of the HPACK table (RFC 7541, section 7.1.3).
        id.set_sensitive(true);
        response.headers_mut().insert(REQUEST_HEADER, id);
    }
    response
}

/// Logs the result of a request. Client errors are logged only at debug level.
fn log(error: Option<&Status>) {
    let Some(status) = error else { return tracing::debug!("request completed") };
    match status.code() {
        Code::Unavailable | Code::Internal | Code::DataLoss | Code::Unknown | Code::ResourceExhausted => {
            tracing::info!(code = ?status.code(), reason = status.message(), "request failed");
        }
        code => tracing::debug!(?code, reason = status.message(), "request rejected"),
    }
}

/// A request in progress. It is audited once, with its result or when it is abandoned.
struct Call {
    daemon: Arc<Daemon>,
    origin: Origin,
    uri: http::Uri,
    is_answered: bool,
}

impl Call {
    fn answer(mut self, error: Option<&Status>) {
        self.is_answered = true;
        self.origin.audit_call(self.daemon.audit(), self.uri.path(), error);
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if !self.is_answered {
            let status = Status::cancelled("the caller hung up before the answer");
            self.origin.audit_call(self.daemon.audit(), self.uri.path(), Some(&status));
        }
    }
}

/// Wraps services in a [`TrackingService`].
#[derive(Clone)]
pub struct TrackingLayer {
    daemon: Arc<Daemon>,
    gauge: Gauge,
}

impl TrackingLayer {
    /// Creates the layer for one listener, whose name labels the metric.
    pub fn new(daemon: &Arc<Daemon>, listener: &'static str) -> Self {
        Self { daemon: Arc::clone(daemon), gauge: daemon.requests.gauge(listener) }
    }
}

impl<S> Layer<S> for TrackingLayer {
    type Service = TrackingService<S>;

    fn layer(&self, inner: S) -> TrackingService<S> {
        TrackingService { layer: self.clone(), inner }
    }
}

/// Tracks the requests of the inner service. A Raft message has a request ID only if it forwards a single request.
#[derive(Clone)]
pub struct TrackingService<S> {
    layer: TrackingLayer,
    inner: S,
}

impl<S, RequestBody, ResponseBody> Service<http::Request<RequestBody>> for TrackingService<S>
where
    S: Service<http::Request<RequestBody>, Response = http::Response<ResponseBody>>,
    S::Future: Send + 'static,
    S::Error: 'static,
    ResponseBody: Default + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<BoxFuture<'static, Result<S::Response, S::Error>>, Ready<Result<S::Response, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<RequestBody>) -> Self::Future {
        let TrackingLayer { daemon, gauge } = &self.layer;
        let tracker = &daemon.requests;
        let method = request.uri().path();
        let is_raft = method.starts_with(RAFT_PREFIX);
        let number = tracker.next_number();
        let id = forwarded_id(&request).or_else(|| (!is_raft).then(|| tracker.id_of(number)));
        let span = match &id {
            Some(id) => tracing::info_span!("rpc", request = %id, method),
            None => tracing::debug_span!("rpc", method),
        };
        let guard = if is_raft { Some(None) } else { tracker.admit(number, method, gauge).map(Some) };
        let Some(guard) = guard else {
            return Either::Right(ready(Ok(with_request_id(stopping().into_http(), id.as_ref()))));
        };
        let daemon = Arc::clone(daemon);
        let uri = request.uri().clone();
        let extensions = request.extensions();
        let origin = Origin::of(extensions.get(), extensions.get(), extensions.get());
        let response = wire::warning::collect(span.in_scope(|| self.inner.call(request)));
        let tracked = async move {
            let _guard = guard;
            let call = Call { daemon, origin, uri, is_answered: false };
            let response = match &id {
                Some(id) => id.clone().scope(response).await?,
                None => response.await?,
            };
            let error = Status::from_header_map(response.headers());
            log(error.as_ref());
            call.answer(error.as_ref());
            // The ID is only needed to look up a failure in the logs.
            Ok(if error.is_some() { with_request_id(response, id.as_ref()) } else { response })
        };
        Either::Left(tracked.instrument(span).boxed())
    }
}
