//! An HTTP/1.1 listener that slow or idle clients cannot exhaust.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderName, HeaderValue, Request, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use futures::FutureExt as _;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use runtime::limits::{Connections, Slot};
use runtime::net::{TcpListener, TcpStream};
use runtime::{Clock, OnError, Tasks};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, BufReader};
use tower::ServiceExt as _;

use crate::{Deadline, Tls};

/// For the TLS handshake, and for the head of each request. It therefore also closes idle connections.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// From the head of a request to the head of its response, which includes reading the request body. See [`Deadline`].
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(240);
/// How long a client may accept no bytes of a response (`TCP_USER_TIMEOUT`, RFC 5482).
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// Bounds the head of a request, and the output that is buffered for a connection.
const BUFFER_LENGTH_MAX: usize = 128 << 10;
/// The delay after a failed `accept`, which usually means that file descriptors are exhausted.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The first byte that a TLS client sends (RFC 8446, section 5.1).
const TLS_HANDSHAKE: u8 = 22;

/// Added to every response that does not set them itself.
const DEFAULT_HEADERS: [(HeaderName, &str); 5] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    // With `no-referrer`, browsers would send `Origin: null` with our own forms.
    (header::REFERRER_POLICY, "same-origin"),
    (header::CACHE_CONTROL, "no-store"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
];

/// The client's address. Handlers find it in the request extensions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer(pub SocketAddr);

/// How a listener treats the connections from an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// They are closed at once.
    Denied,
    /// The limit for one peer applies.
    Limited,
    /// Only the listener's total applies, because the address stands for many clients.
    Unlimited,
}

impl Admission {
    /// Limits every address but loopback, from which tunnels and local proxies connect.
    pub const fn unless_loopback(address: IpAddr) -> Self {
        if address.to_canonical().is_loopback() { Self::Unlimited } else { Self::Limited }
    }
}

/// The settings of a listener.
#[derive(Clone, Debug)]
pub struct Server {
    /// The open connections. One is in use from the head of a request to the end of its response.
    pub connections: Connections,
    /// The certificate for HTTPS, or `None` for plain HTTP.
    pub tls: Option<Tls>,
}

impl Server {
    /// Serves `router` until `tasks` shuts down, which also closes the open connections. Clients are admitted by
    /// [`Admission::unless_loopback`].
    pub async fn serve(self, listener: TcpListener, router: Router, tasks: Tasks) {
        self.serve_with(Admission::unless_loopback, listener, router, tasks).await;
    }

    /// Like [`Self::serve`], but `admission` decides how each address is treated.
    pub async fn serve_with(
        self,
        admission: impl Fn(IpAddr) -> Admission,
        listener: TcpListener,
        router: Router,
        tasks: Tasks,
    ) {
        // Prepares the routes once instead of for each request.
        let router: Router = router.with_state(());
        let shutdown = tasks.shutdown();
        while let Some(accepted) = shutdown.unless_cancelled(listener.accept()).await {
            match accepted {
                Ok((stream, address)) => {
                    let slot = match admission(address.ip()) {
                        Admission::Denied => None,
                        Admission::Limited => self.connections.admit(address.ip().into()),
                        Admission::Unlimited => self.connections.admit_proxy(address.ip().into()),
                    };
                    let Some(slot) = slot.map(Arc::new) else { continue };
                    let client = Client { peer: Peer(address), slot: Arc::clone(&slot) };
                    let connection = serve_connection(stream, client, self.tls.clone(), router.clone()).boxed();
                    let shutdown = shutdown.clone();
                    tasks.spawn("http connection", OnError::Log, async move {
                        if let Some(Some(Err(error))) = shutdown.unless_cancelled(slot.unless_evicted(connection)).await
                        {
                            tracing::debug!(%address, %error, "HTTP connection failed");
                        }
                    });
                    // Evicted connections close, and new ones proceed, only when their tasks run.
                    tokio::task::yield_now().await;
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept connection");
                    Clock::real().sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }
}

/// The other end of a connection.
#[derive(Clone)]
struct Client {
    peer: Peer,
    slot: Arc<Slot>,
}

/// Marks a connection as unused when it is dropped.
struct InUse(Arc<Slot>);

impl Drop for InUse {
    fn drop(&mut self) {
        self.0.mark_unused();
    }
}

async fn serve_connection(stream: TcpStream, client: Client, tls: Option<Tls>, router: Router) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    stream.set_send_timeout(SEND_TIMEOUT)?;
    let Some(tls) = tls else { return serve_requests(stream, client, router).await };
    let timed_out = |_| std::io::Error::from(std::io::ErrorKind::TimedOut);
    let mut stream = BufReader::new(stream);
    let first_bytes = Clock::real().timeout(HEADER_TIMEOUT, stream.fill_buf()).await.map_err(timed_out)??;
    if first_bytes.first() != Some(&TLS_HANDSHAKE) {
        return serve_requests(stream, client, Router::new().fallback(redirect_to_https)).await;
    }
    let acceptor = tls.acceptor().ok_or_else(|| std::io::Error::other("no certificate has been loaded"))?;
    let stream = Clock::real().timeout(HEADER_TIMEOUT, acceptor.accept(stream)).await.map_err(timed_out)??;
    serve_requests(stream, client, router).await
}

/// A browser speaks plain HTTP to an address that was typed with a port but without a scheme.
async fn redirect_to_https(request: Request<Body>) -> Response {
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
    (StatusCode::SEE_OTHER, [(header::LOCATION, format!("https://{host}{path}"))]).into_response()
}

async fn serve_requests<S>(stream: S, client: Client, router: Router) -> std::io::Result<()>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        respond(request, client.clone(), router.clone()).boxed()
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(BUFFER_LENGTH_MAX)
        .serve_connection(TokioIo::new(stream), service);
    connection.await.map_err(std::io::Error::other)
}

async fn respond(mut request: Request<Incoming>, client: Client, router: Router) -> Result<Response, Infallible> {
    client.slot.mark_in_use();
    let in_use = InUse(client.slot);
    request.extensions_mut().insert(client.peer);
    let deadline = Deadline::default();
    request.extensions_mut().insert(deadline.clone());
    let mut response = match deadline.limit(&Clock::real(), RESPONSE_TIMEOUT, router.oneshot(request)).await {
        Some(response) => response?,
        None => StatusCode::REQUEST_TIMEOUT.into_response(),
    };
    for (name, value) in DEFAULT_HEADERS {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    // Unlike the other adapters, `map_err` preserves the body's length.
    let hold = move |error| {
        let _held = &in_use;
        error
    };
    Ok(response.map(|body| Body::new(body.map_err(hold))))
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use runtime::limits::{ConnectionLimits, LimitMetrics};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// Paused time skips to the timeout whenever all tasks wait.
    #[tokio::test(start_paused = true)]
    async fn stalled_client_loses_its_connection() {
        for sent in [&b""[..], b"GET / HT", b"GET / HTTP/1.1\r\n\r\n"] {
            let (mut client, server) = tokio::io::duplex(4096);
            client.write_all(sent).await.unwrap();
            let router = Router::new().route("/", get("hello"));
            let peer = Peer(([127, 0, 0, 1], 1).into());
            let connections =
                Connections::new("test", ConnectionLimits { total: 1, per_peer: 1 }, &LimitMetrics::default());
            let slot = Arc::new(connections.admit(peer.0.ip().into()).unwrap());
            let closed =
                Clock::real().timeout(HEADER_TIMEOUT * 2, serve_requests(server, Client { peer, slot }, router)).await;
            assert!(closed.is_ok(), "still open after {sent:?}");
            let mut response = String::new();
            client.read_to_string(&mut response).await.unwrap();
            assert_eq!(response.ends_with("hello"), sent.ends_with(b"\n"), "{response}");
        }
    }
}
