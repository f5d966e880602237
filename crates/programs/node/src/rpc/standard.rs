//! The standard gRPC services: server reflection and health checking.
//!
//! A node is `SERVING` from the moment it runs as a cluster member until it starts to shut down. This says nothing
//! about quorum or disks; `Cluster.Status` reports those.

use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};

use auth::RolePolicy;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use tonic_reflection::server::Builder;
use tower::util::Oneshot;
use tower::{Service, ServiceExt as _};
use wire::RpcResult;

use crate::daemon::Daemon;

/// Adds health checking and both versions of reflection to `routes`.
pub fn add_services(routes: Routes, daemon: Arc<Daemon>) -> Routes {
    routes
        .add_service(HealthServer::from_arc(daemon))
        .add_service(Lazy::new(|| reflection().build_v1().expect("the built-in descriptors are valid")))
        .add_service(Lazy::new(|| reflection().build_v1alpha().expect("the built-in descriptors are valid")))
}

fn reflection() -> Builder<'static> {
    let sets = wire::FILE_DESCRIPTOR_SETS.into_iter().chain([tonic_health::pb::FILE_DESCRIPTOR_SET]);
    sets.fold(Builder::configure(), Builder::register_encoded_file_descriptor_set)
}

/// A service that is built for its first request. Reflection is rarely used, and decoding its descriptors is slow.
#[derive(Clone)]
struct Lazy<S>(Arc<LazyLock<S>>);

impl<S> Lazy<S> {
    fn new(build: fn() -> S) -> Self {
        Self(Arc::new(LazyLock::new(build)))
    }
}

impl<S: NamedService> NamedService for Lazy<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: Service<R> + Clone, R> Service<R> for Lazy<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = Oneshot<S, R>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: R) -> Self::Future {
        S::clone(&self.0).oneshot(request)
    }
}

#[tonic::async_trait]
impl Health for Daemon {
    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn check(&self, request: Request<HealthCheckRequest>) -> RpcResult<HealthCheckResponse> {
        if !is_known(&request.get_ref().service) {
            return Err(Status::not_found("unknown service"));
        }
        Ok(Response::new(response(*self.serving.borrow())))
    }

    async fn watch(&self, request: Request<HealthCheckRequest>) -> RpcResult<Self::WatchStream> {
        let updates = if is_known(&request.get_ref().service) {
            let mut serving = self.serving.subscribe();
            serving.mark_changed();
            let next = |mut serving: tokio::sync::watch::Receiver<bool>| async move {
                serving.changed().await.ok()?;
                let is_serving = *serving.borrow_and_update();
                Some((response(is_serving), serving))
            };
            stream::unfold(serving, next).boxed()
        } else {
            // The protocol requires the stream to stay open.
            let unknown = HealthCheckResponse { status: ServingStatus::ServiceUnknown.into() };
            stream::iter([unknown]).chain(stream::pending()).boxed()
        };
        // An open stream would keep the listener from closing.
        Ok(Response::new(updates.take_until(self.listeners.shutdown().cancelled_owned()).map(Ok).boxed()))
    }
}

/// Returns whether `service` names the whole server (the empty string) or one of its services.
fn is_known(service: &str) -> bool {
    let prefix = format!("/{service}/");
    service.is_empty() || RolePolicy::rules().any(|rule| rule.method.starts_with(&prefix))
}

fn response(is_serving: bool) -> HealthCheckResponse {
    let status = if is_serving { ServingStatus::Serving } else { ServingStatus::NotServing };
    HealthCheckResponse { status: status.into() }
}
