//! Serves data connections (see [`wire::data`]), through the same layers and handlers as gRPC.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use auth::{Authorizer, AuthorizerLayer, Listener, LocalConnection, PeerCertificate, RolePolicy, TlsConnection};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use runtime::net::PeerCredentials;
use runtime::{OnError, Shutdown};
use service::budget::{charge, decode_budget};
use service::{BlocksService, LeasesService, NamespaceService, Origin};
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::sync::oneshot;
use tonic::transport::server::Connected as _;
use tonic::{Request, Response, Status};
use tower::{Layer as _, Service};
use wire::data::{ALPN, BODY_LENGTH_MAX, Body, Frame, FrameHead, Method};
use wire::peer::raft_server::Raft;
use wire::peer::replicas_server::Replicas;
use wire::v1::blocks_server::Blocks;
use wire::v1::leases_server::Leases;
use wire::v1::namespace_server::Namespace;
use wire::{REQUEST_TIMEOUT_MAX, peer, v1};

use super::middleware::{TrackingLayer, TrackingService, stopping};
use super::peer::PeerService;
use crate::daemon::Daemon;

/// A local client that has sent nothing by then may be waiting for the settings of HTTP/2.
const PREFACE_TIMEOUT: Duration = Duration::from_secs(1);

/// The server of one listener's data connections.
#[derive(Clone)]
pub struct DataServer {
    daemon: Arc<Daemon>,
    service: TrackingService<Authorizer<Dispatcher>>,
}

impl DataServer {
    pub fn new(daemon: &Arc<Daemon>, tracking: &TrackingLayer, authorizer: &AuthorizerLayer) -> Self {
        Self { daemon: Arc::clone(daemon), service: tracking.layer(authorizer.layer(Dispatcher(Arc::clone(daemon)))) }
    }

    /// Starts serving a connection if it is a data connection, and otherwise returns it.
    pub fn offer(&self, mut connection: TlsConnection) -> Option<TlsConnection> {
        if connection.protocol() != Some(ALPN) {
            return Some(connection);
        }
        // An unauthenticated peer must not make the node buffer a request.
        if connection.is_authenticated() {
            connection.set_buffer_limit(wire::data::TLS_BUFFER_BYTES);
            let serving = until_closed(Box::pin(self.clone().serve(connection)), self.daemon.network.shutdown());
            self.daemon.network.spawn("data connection", OnError::Log, serving);
        }
        None
    }

    /// Like [`Self::offer`], for the admin socket.
    pub async fn offer_local(self, mut connection: LocalConnection) -> Option<LocalConnection> {
        let daemon = Arc::clone(&self.daemon);
        if !daemon.platform.clock.timeout(PREFACE_TIMEOUT, connection.take_preface(ALPN)).await.unwrap_or(false) {
            return Some(connection);
        }
        let serving = until_closed(Box::pin(self.serve_local(connection)), daemon.listeners.shutdown());
        daemon.listeners.spawn("data connection", OnError::Log, serving);
        None
    }

    async fn serve_local(mut self, mut connection: LocalConnection) -> io::Result<Infallible> {
        let process = connection.connect_info();
        connection.write_all(ALPN).await?;
        loop {
            let mut request = self.request(Frame::read(&mut connection, BODY_LENGTH_MAX).await?)?;
            request.extensions_mut().insert(process);
            let Ok(response) = self.service.call(request).await;
            write(response, &mut connection).await?;
        }
    }

    fn request(&self, Frame { path, metadata, body }: Frame) -> io::Result<http::Request<Body>> {
        self.daemon.requests.data_requests.inc();
        let mut request = http::Request::new(body);
        *request.uri_mut() = path.try_into().map_err(io::Error::other)?;
        *request.headers_mut() = metadata;
        Ok(request)
    }

    async fn serve(mut self, mut connection: TlsConnection) -> io::Result<Infallible> {
        let certificate = connection.connect_info();
        let clock = self.daemon.platform.clock.clone();
        loop {
            let exchange = self.exchange(&mut connection, &certificate);
            clock.timeout(REQUEST_TIMEOUT_MAX, exchange).await.map_err(io::Error::other)??;
        }
    }

    async fn exchange(&mut self, connection: &mut TlsConnection, certificate: &PeerCertificate) -> io::Result<()> {
        let charge = |bytes| certificate.allowance.as_ref().map(|allowance| charge(allowance, bytes)).transpose();
        let head = FrameHead::read(connection, BODY_LENGTH_MAX).await?;
        let request_charge = match charge(head.memory_bytes()) {
            Ok(charge) => charge,
            Err(refusal) => {
                head.skip_body(connection).await?;
                return write(self.refusal(refusal.into(), certificate), connection).await;
            }
        };
        let mut request = self.request(head.read_body(connection).await?)?;
        request.extensions_mut().insert(certificate.clone());
        let lists = certificate.allowance.clone().map(decode_budget);
        let Ok(response) = wire::with_decode_budget(lists, self.service.call(request)).await;
        drop(request_charge);
        match charge(response.body().memory_bytes()) {
            Ok(_charge) => write(response, connection).await,
            Err(refusal) => {
                drop(response);
                write(self.refusal(refusal.into(), certificate), connection).await
            }
        }
    }

    /// Serves a request from this process, until its caller gives up or the listeners stop.
    async fn answer(mut self, request: http::Request<Body>, mut caller: oneshot::Sender<http::Response<Body>>) {
        let shutdown = self.daemon.listeners.shutdown();
        tokio::select! {
            biased;
            Ok(response) = self.service.call(request) => drop(caller.send(response)),
            () = caller.closed() => {}
            () = shutdown.cancelled() => {}
        }
    }

    /// Returns the answer to a request that exceeds a limit, and audits that.
    fn refusal(&self, status: Status, peer: &PeerCertificate) -> http::Response<Body> {
        Origin::Network(peer.clone()).audit_call(self.daemon.audit(), "data connection", Some(&status));
        status.into_http()
    }
}

async fn until_closed(exchanges: BoxFuture<'static, io::Result<Infallible>>, shutdown: Shutdown) {
    tokio::select! {
        // A request that has just been drained still gets its response.
        biased;
        Err(error) = exchanges => tracing::debug!(%error, "data connection closed"),
        () = shutdown.cancelled() => {}
    }
}

async fn write(response: http::Response<Body>, connection: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    let (head, body) = response.into_parts();
    Frame { path: String::new(), metadata: head.headers, body }.write(connection).await
}

/// Returns the handler through which the node calls itself. Its requests count as those of this process on the admin socket.
pub fn in_process(daemon: &Arc<Daemon>) -> wire::data::Handler {
    let authorizer = AuthorizerLayer::new(RolePolicy::of_protocol(), Listener::Local, daemon.platform.clock.clone());
    let process = PeerCredentials { uid: rustix::process::geteuid().as_raw(), pid: Some(std::process::id()) };
    // The daemon owns the callers.
    let daemon = Arc::downgrade(daemon);
    Arc::new(move |mut request: http::Request<Body>| {
        request.extensions_mut().insert(Some(process));
        let (sender, response) = oneshot::channel();
        if let Some(daemon) = daemon.upgrade() {
            let server = DataServer::new(&daemon, &TrackingLayer::new(&daemon, "gateway"), &authorizer);
            // In the caller's task, requests to other nodes would inherit its requester and session.
            daemon.listeners.spawn("own request", OnError::Log, server.answer(request, sender));
        }
        response.map(|response| response.unwrap_or_else(|_| stopping().into_http())).boxed()
    })
}

/// Passes each request to the handler of its method.
#[derive(Clone)]
struct Dispatcher(Arc<Daemon>);

impl Service<http::Request<Body>> for Dispatcher {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let respond = |result: Result<Body, Status>| Ok(result.map_or_else(Status::into_http, http::Response::new));
        dispatch(Arc::clone(&self.0), request).map(respond).boxed()
    }
}

async fn dispatch(daemon: Arc<Daemon>, request: http::Request<Body>) -> Result<Body, Status> {
    match request.uri().path() {
        v1::FetchRequest::PATH => BlocksService(daemon).fetch(decode(request)?).await.map(encode),
        v1::ReplicateRequest::PATH => BlocksService(daemon).replicate(decode(request)?).await.map(encode),
        v1::ExecuteRequest::PATH => NamespaceService(daemon).execute(decode(request)?).await.map(encode),
        v1::ApplyLogRequest::PATH => LeasesService(daemon).apply_log(decode(request)?).await.map(encode),
        peer::GetRequest::PATH => PeerService { daemon }.get(decode(request)?).await.map(encode),
        peer::PutRequest::PATH => PeerService { daemon }.put(decode(request)?).await.map(encode),
        peer::RaftMessage::PATH => PeerService { daemon }.exchange(decode(request)?).await.map(encode),
        path => Err(Status::unimplemented(format!("{path} is served only over gRPC"))),
    }
}

fn decode<M: Method>(request: http::Request<Body>) -> Result<Request<M>, Status> {
    let (head, body) = request.into_parts();
    Ok(Request::from_http(http::Request::from_parts(head, body.decode()?)))
}

fn encode(response: Response<impl wire::data::Payload>) -> Body {
    Body::encode(response.into_inner())
}
