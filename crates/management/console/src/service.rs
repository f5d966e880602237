//! The listener, its routes and the state that they share, and the `Console` service, which issues login links.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use auth::{Caller, Delegation, RolePolicy};
use axum::Router;
use axum::middleware::from_fn_with_state;
use axum::routing::post;
use client::Client;
use runtime::net::{NetError, TcpListener};
use runtime::{Clock, Files, OnError, Seed, Tasks, blocking};
use thiserror::Error;
use tonic::{Request, Response, Status};
use types::{ErrorKind, UserRole};
use web::{Tls, TlsError};
use wire::{Connection, Endpoint, ErrorCode, Failure, Numbered as _, RpcResult, v1};

use crate::links::{Grant, Links};
use crate::sessions::Sessions;
use crate::{Config, PageError, Result, guard, layout, login, pages};

/// Outlasts a leader election, but not the deadline of a page.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// What the console needs from its node.
pub struct Environment {
    /// The node's name.
    pub node: String,
    /// The `host:port` at which clients reach the node.
    pub advertise: String,
    /// Where to keep the self-signed certificate and its key.
    pub certificate_path: PathBuf,
    /// Where to keep the digest of the setup link.
    pub setup_link_path: PathBuf,
    /// Returns whether the node waits to create or join a cluster.
    pub is_unjoined: Arc<dyn Fn() -> bool + Send + Sync>,
    /// Whether the node had begun to create or join a cluster when the process started.
    pub was_member: bool,
    /// The release that the host's package manager offers, if it is newer than the one that runs.
    pub newer_release: tokio::sync::watch::Receiver<Option<String>>,
    /// The node's services, behind an authorizer for [`auth::Listener::Delegated`].
    pub api: wire::Handler,
    /// The listener's connections.
    pub connections: runtime::limits::Connections,
    /// Records logins and denials.
    pub auditor: Arc<dyn types::Auditor>,
    /// Checks the passwords of users.
    pub passwords: Arc<dyn login::PasswordSignIn>,
    /// Imports the disks of a former installation.
    pub importer: Arc<dyn crate::DiskImporter>,
    /// Returns whether billing is enabled. It is called for every page, so it must not wait for a quorum.
    pub has_billing: Arc<dyn Fn() -> bool + Send + Sync>,
    /// The time source.
    pub clock: Clock,
    /// The source of tokens.
    pub seed: Seed,
    /// The file system.
    pub files: Files,
    /// The owner of the listener's tasks.
    pub tasks: Tasks,
}

/// The console cannot start.
#[derive(Debug, Error)]
pub enum StartError {
    /// The address cannot be bound.
    #[error("console.listen: {0}")]
    Listen(#[from] NetError),
    /// The bound address cannot be read.
    #[error("cannot read the console's address: {0}")]
    Address(#[from] std::io::Error),
    /// The self-signed certificate is unusable.
    #[error("cannot use the console's self-signed certificate: {0}")]
    Tls(#[from] TlsError),
}

/// The `Console` gRPC service. Clones share the console.
#[derive(Clone, Default)]
pub struct Console {
    /// Unset until the node has started; `None` if the console is disabled.
    running: Arc<OnceLock<Option<Running>>>,
}

struct Running {
    app: App,
    /// The fields that all links share. Its URL is only the origin.
    link: v1::ConsoleLink,
    /// Unset if the console has no certificate, or a self-signed one that it has generated.
    configured_tls: Option<Tls>,
}

impl Console {
    /// Starts to serve the console, unless it is disabled.
    pub async fn start(&self, config: &Config, environment: Environment) -> Result<(), StartError> {
        let running = if config.enabled { Some(serve(config, environment).await?) } else { None };
        self.running.get_or_init(|| running);
        Ok(())
    }

    /// Returns the URL of the console, if it has started. It signs nobody in.
    pub fn url(&self) -> Option<String> {
        Some(self.running().ok()?.link.url.clone())
    }

    /// Returns the certificate from the configuration, if the console has started with one.
    pub fn configured_tls(&self) -> Option<Tls> {
        self.running().ok()?.configured_tls.clone()
    }

    fn running(&self) -> Result<&Running, Failure> {
        let starting =
            || Failure::new(ErrorKind::Unavailable, ErrorCode::Starting, "node is starting: try again shortly");
        self.running.get().ok_or_else(starting)?.as_ref().ok_or_else(|| {
            let message = "the console is disabled on this node: set `enabled = true` under [console] and restart it";
            Failure::new(ErrorKind::Conflict, ErrorCode::ConsoleDisabled, message)
        })
    }
}

async fn serve(config: &Config, environment: Environment) -> Result<Running, StartError> {
    let environment = Arc::new(environment);
    let Environment { advertise, connections, clock, seed, tasks, .. } = &*environment;
    let listener = listen(config).await?;
    let bound = listener.local_addr()?;
    let address = match &config.advertise {
        Some(address) => address.clone(),
        None if bound.ip().is_unspecified() => format!("{}:{}", host_of(advertise), bound.port()),
        None => bound.to_string(),
    };
    let host = Arc::<str>::from(host_of(&address));
    let is_loopback = bound.ip().is_loopback();
    let configured = config.certificate.clone().zip(config.key.clone());
    let subject = Arc::clone(&host);
    let is_self_signed = configured.is_none();
    let (files, certificate_path) = (environment.files.clone(), environment.certificate_path.clone());
    let load = move || match configured {
        Some((certificate, key)) => Ok(Some(Tls::load(&files, &certificate, &key))),
        None if is_loopback => Ok(None),
        None => Tls::self_signed(&files, &certificate_path, subject.trim_matches(['[', ']'])).map(Some),
    };
    let tls = blocking(load).await?;
    let origin = format!("{}://{address}", if tls.is_some() { "https" } else { "http" });
    let link = v1::ConsoleLink {
        url: origin.clone(),
        role: v1::UserRole::Unspecified.into(),
        lifetime: None,
        node_host: host_of(advertise).to_owned(),
        loopback_address: is_loopback.then(|| bound.to_string()),
        certificate_sha256: tls.as_ref().filter(|_| is_self_signed).map(Tls::fingerprint),
        is_setup: false,
    };
    // Cookies are not scoped by port (RFC 6265, section 8.5), and one host may lead to several nodes.
    let cookie = format!("holdfast-{}", hex::encode(seed.bytes::<4>())).into();
    let sessions = Arc::new(Sessions::new(clock, seed));
    let policy = Arc::new(RolePolicy::of_protocol());
    let is_https = tls.is_some();
    let setup_turn = Arc::default();
    let shared = Arc::clone(&environment);
    let links = Arc::new(blocking(move || Links::load(shared)).await);
    let app =
        App { environment: Arc::clone(&environment), policy, links, sessions, host, cookie, is_https, setup_turn };
    let configured_tls = tls.clone().filter(|_| !is_self_signed);
    let server = web::Server { connections: connections.clone(), tls };
    tasks.spawn("console", OnError::Exit, server.serve(listener, app.clone().into_router(), tasks.clone()));
    tracing::info!(url = origin, "serving the console; sign in with `holdfast console`");
    Ok(Running { app, link, configured_tls })
}

async fn listen(config: &Config) -> Result<TcpListener, NetError> {
    let mut address = config.listen.unwrap_or(Config::DEFAULT_ADDRESS);
    match runtime::net::listen(address).await {
        // Another node on this host has the default port.
        Err(error) if config.listen.is_none() && error.source.kind() == std::io::ErrorKind::AddrInUse => {
            address.set_port(0);
            runtime::net::listen(address).await
        }
        result => result,
    }
}

/// Returns the host of `host` or `host:port`. An IPv6 address keeps its brackets.
pub fn host_of(address: &str) -> &str {
    address.rsplit_once(':').filter(|(_, port)| !port.contains(']')).map_or(address, |(host, _)| host)
}

#[tonic::async_trait]
impl v1::console_server::Console for Console {
    async fn create_link(&self, request: Request<v1::CreateLinkRequest>) -> RpcResult<v1::ConsoleLink> {
        let Running { app, link, .. } = self.running()?;
        let delegation = request.extensions().get::<Delegation>().cloned();
        let mut delegation = delegation.ok_or_else(|| Status::permission_denied("only users can sign in"))?;
        if request.get_ref().role != 0 {
            delegation = delegation.restrict(UserRole::from_number("role", request.get_ref().role)?)?;
        }
        tracing::info!(user = %delegation.caller(), "issued a console link");
        let mut link = v1::ConsoleLink { role: delegation.role().number(), ..link.clone() };
        let grant = match *delegation.caller() {
            Caller::Local { uid } if request.get_ref().role == 0 && (app.environment.is_unjoined)() => {
                Grant::SetUp { uid }
            }
            _ => Grant::SignIn(delegation),
        };
        link.lifetime = Some(wire::duration_message(grant.lifetime()));
        link.is_setup = grant.is_setup();
        let links = Arc::clone(&app.links);
        let token = blocking(move || links.issue(grant)).await;
        let token = token.map_err(|error| Status::internal(runtime::error_chain(&error)))?;
        link.url = format!("{}{}?token={token}", link.url, login::PATH);
        Ok(Response::new(link))
    }
}

/// The state of the console's router. Clones share it.
#[derive(Clone)]
pub struct App {
    pub(crate) environment: Arc<Environment>,
    pub(crate) policy: Arc<RolePolicy>,
    pub(crate) links: Arc<Links>,
    pub(crate) sessions: Arc<Sessions>,
    /// The host in login links.
    pub(crate) host: Arc<str>,
    /// The name of the session cookie.
    pub(crate) cookie: Arc<str>,
    pub(crate) is_https: bool,
    /// Lets one submission of the setup form run at a time.
    pub(crate) setup_turn: Arc<tokio::sync::Mutex<()>>,
}

impl App {
    /// Runs `work` to its end, even if the browser abandons its request. Fails if the node stops first.
    pub async fn detached<T: Send + 'static>(
        &self,
        name: &str,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T> {
        let (reply, result) = tokio::sync::oneshot::channel();
        let work = Box::pin(work);
        self.environment.tasks.spawn(name, OnError::Log, async move { drop(reply.send(work.await)) });
        result.await.map_err(|_| PageError::new(axum::http::StatusCode::SERVICE_UNAVAILABLE, "The node is stopping."))
    }

    pub(crate) fn into_router(self) -> Router {
        let not_found = || std::future::ready(PageError::not_found("There is no page at this address."));
        let private = pages::routes().route("/logout", post(login::log_out)).fallback(not_found);
        let public = web::stylesheet().merge(layout::assets()).merge(login::routes());
        private
            .layer(from_fn_with_state(self.clone(), guard::require_session))
            .merge(public)
            .layer(from_fn_with_state(self.clone(), guard::require_known_host))
            .with_state(self)
    }

    /// Returns a connection to this node that acts with the rights of `delegation`.
    pub(crate) fn api(&self, delegation: Delegation) -> Connection {
        let api = Arc::clone(&self.environment.api);
        Connection::in_process(Arc::new(move |mut request: axum::extract::Request<tonic::body::Body>| {
            request.extensions_mut().insert(delegation.clone());
            api(request)
        }))
    }

    /// Returns a client on such a connection.
    pub(crate) async fn client(&self, delegation: Delegation) -> Result<Client> {
        let Environment { clock, tasks, .. } = &*self.environment;
        let defaults = client::Options::new(vec![Endpoint::InProcess(self.api(delegation))], tasks.clone());
        Ok(Client::connect(client::Options { clock: clock.clone(), retry_timeout: RETRY_TIMEOUT, ..defaults }).await?)
    }
}
