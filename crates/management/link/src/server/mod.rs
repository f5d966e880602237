//! The listener for visitors.
//!
//! `/s/TOKEN` is the page of a link, and `/s/TOKEN/PATH` a directory's page or a file's content. Whatever is not served gets
//! the same 404, and without a quorum every link gets the same 503.

mod download;
mod page;
pub mod visit;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Extension, State};
use axum::http::header::{CACHE_CONTROL, REFERRER_POLICY};
use axum::http::{HeaderMap, HeaderName, Method, StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use cluster::{ClusterError, ReplicatedState};
use gateway::Gateway;
use runtime::net::{NetError, TcpListener};
use runtime::{Clock, Files, OnError, Seed, Tasks, blocking};
use tokio::sync::Semaphore;
use types::{Auditor, Observation, Principal};

use self::visit::{Content, Found, Visit};
use crate::Config;
use crate::counter::{Counter, Flusher};
use crate::figures::Counts;
use crate::link::current_time;

/// The most connections that the listener should have. Each may hold a chunk of a download.
pub const CONNECTIONS_MAX: usize = 512;
/// How long shutdown waits for responses, and then for their figures to be stored.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The handles of a cluster member that a [`Listener`] uses.
pub struct Context {
    /// The replicated state.
    pub state: ReplicatedState,
    /// Reads file data.
    pub gateway: Arc<Gateway>,
    /// The listener's connections.
    pub connections: runtime::limits::Connections,
    /// Records requests for unknown links.
    pub auditor: Arc<dyn Auditor>,
    /// Decides what has expired.
    pub clock: Clock,
    /// The source of batch IDs.
    pub seed: Seed,
}

/// A bound port for share links.
pub struct Listener {
    config: Config,
    socket: TcpListener,
    tls: Option<web::Tls>,
}

impl Listener {
    /// Loads the certificate and binds the port.
    pub async fn bind(config: Config, files: Files) -> Result<Self, NetError> {
        let paths = config.certificate.clone().zip(config.key.clone());
        let load = move || paths.map(|(certificate, key)| web::Tls::load(&files, &certificate, &key));
        let tls = blocking(load).await;
        Ok(Self { socket: runtime::net::listen(config.listen).await?, config, tls })
    }

    /// Binds a port for HTTPS, with the default settings.
    pub async fn bind_https(address: std::net::SocketAddr, tls: web::Tls) -> Result<Self, NetError> {
        Ok(Self { socket: runtime::net::listen(address).await?, config: Config::of_address(address), tls: Some(tls) })
    }

    /// Returns the certificate, unless the listener speaks plain HTTP.
    pub fn tls(&self) -> Option<web::Tls> {
        self.tls.clone()
    }

    /// Serves links until `tasks` shuts down, and then stores the remaining figures.
    pub fn spawn(self, context: Context, tasks: &Tasks) {
        let clock = context.clock.clone();
        let counter = Counter::default();
        let connections = tasks.child("share");
        let shutdown = tasks.shutdown();
        let mut flusher = Flusher::new(counter.clone(), context.state.clone(), clock.clone(), context.seed.clone());
        let reads = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        let config = self.config.clone();
        let http = web::Server { connections: context.connections.clone(), tls: self.tls };
        let server = Arc::new(Server { config: self.config, context, reads, counter });
        let router: Router = web::stylesheet::<Arc<Server>>().fallback(get(handle)).with_state(server);
        let serving = http.serve_with(move |peer| config.admission(peer), self.socket, router, connections.clone());
        connections.spawn("listener", OnError::Exit, serving);
        tasks.spawn("share figures", OnError::Exit, async move {
            shutdown.unless_cancelled(Box::pin(flusher.run())).await;
            // Downloads that take longer are aborted anyway.
            let _ = connections.close(CLOSE_TIMEOUT).await;
            if clock.timeout(FLUSH_TIMEOUT, Box::pin(flusher.drain())).await.is_err() {
                tracing::warn!("cannot store the latest access figures of share links");
            }
        });
    }
}

/// What requests share.
struct Server {
    config: Config,
    context: Context,
    /// Bounds the reads in progress, which can outlive their connections.
    reads: Arc<Semaphore>,
    counter: Counter,
}

impl Server {
    /// Finds what a visit asks for, in the current state.
    async fn find(&self, visit: &Arc<Visit>) -> Result<Option<Found>, ClusterError> {
        let visit = Arc::clone(visit);
        let (state, clock) = (self.context.state.clone(), self.context.clock.clone());
        let find = move |view| visit.find(&view, &*state.directory(&view)?, current_time(&view, &clock));
        self.context.state.recalling(|| self.context.state.read(find.clone())).await
    }

    fn count(&self, visit: &Visit, counts: Counts) {
        let content = web::name::display(&types::RelativePath::from_iter(&visit.path).absolute());
        self.counter.add(&visit.token.id(), &content, &visit.region, counts);
    }

    async fn respond(self: Arc<Self>, visit: Arc<Visit>, method: &Method, headers: &HeaderMap) -> Response {
        match self.find(&visit).await {
            Ok(Some(Found { content: Content::Download(file), .. })) => {
                download::respond(self, visit, file, method, headers)
            }
            Ok(Some(found)) => {
                if method == Method::GET {
                    self.count(&visit, Counts::VIEW);
                }
                web::html(page::shared(&visit, &found))
            }
            Ok(None) => not_found(),
            Err(error) => {
                tracing::debug!(%error, "cannot serve a share link");
                let page = page::error("Temporarily unavailable", "Please try again in a moment.");
                (StatusCode::SERVICE_UNAVAILABLE, web::html(page)).into_response()
            }
        }
    }
}

async fn handle(
    State(server): State<Arc<Server>>,
    Extension(web::Peer(peer)): Extension<web::Peer>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    let visitor = server.config.visitor(peer.ip(), forwarded(&headers));
    let region = server.config.region(visitor).to_owned();
    let response = match Visit::parse(&uri, region) {
        Some(visit) => {
            let visit = Visit { address: Some(visitor.unwrap_or(peer.ip()).to_canonical()), ..visit };
            let response = Arc::clone(&server).respond(Arc::new(visit), &method, &headers).await;
            if response.status() == StatusCode::NOT_FOUND {
                let reason = "the link is unknown or has ended, or lacks the path";
                let denial = Observation::denial(Principal::Anonymous, Some(peer.ip()), "share link", reason);
                server.context.auditor.observe(denial);
            }
            response
        }
        None => not_found(),
    };
    // The URL is a secret, and no cache may outlive a revocation.
    let private = [
        (CACHE_CONTROL, "no-store"),
        (REFERRER_POLICY, "no-referrer"),
        (HeaderName::from_static("x-robots-tag"), "noindex, nofollow"),
    ];
    (private, response).into_response()
}

/// Returns the addresses in `X-Forwarded-For`, last first.
fn forwarded(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    headers.get_all("x-forwarded-for").into_iter().rev().flat_map(|line| line.to_str().unwrap_or_default().rsplit(','))
}

fn not_found() -> Response {
    let page = page::error("Not found", "This link does not exist, has expired, or has been revoked.");
    (StatusCode::NOT_FOUND, web::html(page)).into_response()
}
