//! The in-process transport to the node's gRPC services.

use std::convert::Infallible;
use std::task::{Context, Poll};

use auth::Delegation;
use axum::http::{Request, Response};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tonic::body::Body;
use tower::util::BoxCloneSyncService;
use tower::{Service, ServiceExt as _};

/// The node's services, behind an authorizer for [`auth::Listener::Delegated`].
pub type Api = BoxCloneSyncService<Request<Body>, Response<Body>, Infallible>;

/// A transport for generated gRPC clients, whose requests are made on behalf of one user.
#[derive(Clone)]
pub struct Channel {
    pub(crate) api: Api,
    pub(crate) delegation: Delegation,
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        request.extensions_mut().insert(self.delegation.clone());
        self.api.clone().oneshot(request).boxed()
    }
}
