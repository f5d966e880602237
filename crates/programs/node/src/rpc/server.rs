//! The two listeners: the Unix socket for local administrators, and the TLS port for peers and clients.
//!
//! The TLS port has two servers. One serves connections with a cluster certificate. The other serves unauthenticated
//! peers, which may only enrol and get small windows and a limited connection lifetime.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use auth::{Acceptor, AuthorizerLayer, ConnectionQueues, Listener, LocalConnection, RolePolicy, TlsConnection};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use runtime::OnError;
use runtime::net::{TcpListener, UnixListener};
use service::budget::Budgeted;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Routes;
use tonic::transport::Server;
use tower::{Layer as _, ServiceExt as _};
use wire::{peer, v1};

use super::admin::AdminService;
use super::data::DataServer;
use super::limits::request_length_max;
use super::middleware::TrackingLayer;
use super::peer::PeerService;
use crate::daemon::{Daemon, Member};
use crate::{NodeError, Result};

/// HTTP/2's default of 64 KiB would stall a 4 MiB block 64 times.
const STREAM_WINDOW: u32 = 8 << 20;
/// Several blocks in flight on one connection.
const CONNECTION_WINDOW: u32 = 32 << 20;
/// Concurrent requests per connection; further ones queue in the client.
const STREAMS_MAX: u32 = 256;
const HEADERS_MAX: u32 = 16 << 10;
/// Detects a dead client within half a minute.
const PING_INTERVAL: Duration = Duration::from_secs(10);

/// An enrolment request fits in HTTP/2's default window.
const UNAUTHENTICATED_WINDOW: u32 = 64 << 10;
/// HTTP/2's default.
const UNAUTHENTICATED_FRAME_LENGTH_MAX: u32 = 16 << 10;
const UNAUTHENTICATED_STREAMS_MAX: u32 = 2;
/// Shorter than the connection lifetime, so that a slow join gets an error instead of a reset.
const UNAUTHENTICATED_TIMEOUT: Duration = Duration::from_secs(50);
/// Accepted connections queued for each server.
const ACCEPT_QUEUE: usize = 16;
/// Connections that can wait for this node to look for their certificates in the newest state, or for their first bytes.
const ADMISSIONS_MAX: usize = 512;
/// The longest such wait. It is reached only without a leader.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves the admin socket until the listeners are shut down.
pub async fn serve_local(daemon: Arc<Daemon>, listener: UnixListener) -> Result<()> {
    let stopped = daemon.listeners.shutdown().cancelled_owned();
    let tracking = TrackingLayer::new(&daemon, "admin");
    let authorizer = AuthorizerLayer::new(RolePolicy::of_protocol(), Listener::Local, daemon.platform.clock.clone());
    let data = DataServer::new(&daemon, &tracking, &authorizer);
    let connections = LocalConnection::incoming(listener)
        .map_ok(move |connection| data.clone().offer_local(connection).map(Ok).boxed())
        .try_buffer_unordered(ADMISSIONS_MAX)
        .filter_map(|offered| ready(offered.transpose()))
        .boxed();
    let router = builder().layer(tracking).layer(authorizer).add_routes(routes(&daemon));
    let served = router.serve_with_incoming_shutdown(connections, stopped).await;
    served.map_err(|source| NodeError::Server { server: "admin", source })
}

/// Returns the services for calls within the process, which present a user's [`auth::Delegation`].
pub fn delegated(daemon: &Arc<Daemon>) -> wire::Handler {
    let authorizer =
        AuthorizerLayer::new(RolePolicy::of_protocol(), Listener::Delegated, daemon.platform.clock.clone());
    let service = TrackingLayer::new(daemon, "console").layer(authorizer.layer(routes(daemon).prepare()));
    Arc::new(move |request: http::Request<tonic::body::Body>| {
        service.clone().oneshot(request).map(|response| response.unwrap_or_else(|never| match never {})).boxed()
    })
}

/// Serves the TLS port until the listeners are shut down.
pub async fn serve_network(daemon: Arc<Daemon>, member: Arc<Member>, listener: TcpListener) -> Result<()> {
    let (authenticated_tx, authenticated) = mpsc::channel(ACCEPT_QUEUE);
    let (unauthenticated_tx, unauthenticated) = mpsc::channel(ACCEPT_QUEUE);
    let roots = || member.pki.roots.borrow().all();
    let authority = member.pki.roots.borrow().current()?;
    let mut renewals = member.pki.credentials.subscribe();
    let credentials = renewals.borrow_and_update().clone();
    let clock = member.platform.clock.clone();
    let acceptor =
        Acceptor::new(&credentials, &authority, Some(wire::data::ALPN), daemon.limits.acceptor.clone(), clock)?;
    let acceptor = acceptor.with_auditor(Arc::clone(&daemon.observations) as _);
    acceptor.set_credentials(&credentials, &roots()?)?;
    let acceptor = Arc::new(acceptor.with_former_clusters(super::former_clusters::Recorded(Arc::clone(&member))));
    let connections = ConnectionQueues { authenticated: authenticated_tx, unauthenticated: unauthenticated_tx };
    let accepting = Arc::clone(&acceptor).run(listener, daemon.network.child("tls acceptor"), connections);
    daemon.network.spawn("tls acceptor", OnError::Exit, accepting);
    let shutdown = daemon.network.shutdown();
    let follow_renewals = async {
        while let Some(Ok(())) = shutdown.unless_cancelled(renewals.changed()).await {
            acceptor.set_credentials(&renewals.borrow_and_update(), &roots()?)?;
        }
        Ok::<_, NodeError>(())
    };
    let serve = |server, routes, connections| serve_connections(&daemon, &member, server, routes, connections);
    let enrolment = peer::enrolment_server::methods(PeerService { daemon: Arc::clone(&daemon) });
    tokio::try_join!(
        follow_renewals,
        serve(builder(), routes(&daemon), authenticated),
        serve(unauthenticated_builder(), wire::routes(enrolment, request_length_max), unauthenticated)
    )?;
    Ok(())
}

/// What a node knows of the members while it has no usable state. It serves no data, and only answers probes.
struct UnknownMembers;

impl auth::Membership for UnknownMembers {
    fn key_of(&self, _: types::NodeId) -> auth::KnownKey {
        auth::KnownKey::Any
    }
}

/// Serves probes, to the nodes of the cluster that a candidate wants to join, until `tasks` shuts down.
pub async fn serve_probes(
    daemon: Arc<Daemon>,
    cluster: types::ClusterId,
    (credentials, authority): (auth::Credentials, auth::AuthorityCertificate),
    listener: TcpListener,
    tasks: runtime::Tasks,
) -> Result<()> {
    let clock = daemon.platform.clock.clone();
    let acceptor = Acceptor::new(&credentials, &authority, None, daemon.limits.acceptor.clone(), clock.clone())?;
    serve_nodes(cluster, acceptor, peer::probes_server::methods(PeerService { daemon }), listener, tasks, clock).await
}

/// Serves `methods` to everyone who has a node's certificate of the cluster, until `tasks` shuts down.
pub(super) async fn serve_nodes(
    cluster: types::ClusterId,
    acceptor: Acceptor,
    methods: Vec<wire::ServedMethod>,
    listener: TcpListener,
    tasks: runtime::Tasks,
    clock: runtime::Clock,
) -> Result<()> {
    let (authenticated, connections) = mpsc::channel(ACCEPT_QUEUE);
    // The receiver is dropped, which closes every connection without a certificate.
    let (unauthenticated, _) = mpsc::channel(1);
    let accepting =
        Arc::new(acceptor).run(listener, tasks.clone(), ConnectionQueues { authenticated, unauthenticated });
    tasks.spawn("tls acceptor", OnError::Log, accepting);
    let membership = Arc::new(UnknownMembers);
    let listener = Listener::Network { cluster, membership, revocations: auth::Revocations::default() };
    let authorizer = AuthorizerLayer::new(RolePolicy::of_protocol(), listener, clock);
    let router = builder().layer(authorizer).add_routes(wire::routes(methods, request_length_max));
    let connections = ReceiverStream::new(connections).map(Ok::<_, Infallible>);
    let served = router.serve_with_incoming_shutdown(connections, tasks.shutdown().cancelled_owned()).await;
    served.map_err(|source| NodeError::Server { server: "probe", source })
}

async fn serve_connections(
    daemon: &Arc<Daemon>,
    member: &Member,
    server: Server,
    routes: Routes,
    connections: mpsc::Receiver<TlsConnection>,
) -> Result<()> {
    let cluster = member.identity.cluster;
    let membership = Arc::new(member.peers.registry.clone());
    let listener = Listener::Network { cluster, membership, revocations: member.revocations.list.clone() };
    let tracking = TrackingLayer::new(daemon, "network");
    let authorizer = AuthorizerLayer::new(RolePolicy::of_protocol(), listener.clone(), member.platform.clock.clone());
    let data = DataServer::new(daemon, &tracking, &authorizer);
    let clock = &member.platform.clock;
    let limits = &daemon.limits;
    let users = &member.revocations;
    let catch_up = move || async move {
        users.refresh().await.is_ok() && matches!(clock.timeout(CATCH_UP_TIMEOUT, users.catch_up()).await, Ok(Ok(())))
    };
    let connections = ReceiverStream::new(connections)
        .map(|connection| listener.admit(connection, clock.clone(), catch_up()).boxed())
        .buffer_unordered(ADMISSIONS_MAX)
        .filter_map(ready)
        .filter_map(|connection| ready(connection.admit(cluster, &limits.users, &limits.acceptor, clock)))
        .filter_map(move |connection| ready(data.offer(connection)))
        .boxed();
    let router = server.layer(tracking).layer(authorizer).layer(tower::layer::layer_fn(Budgeted)).add_routes(routes);
    let stopped = daemon.network.shutdown().cancelled_owned();
    let served = router.serve_with_incoming_shutdown(connections.map(Ok::<_, Infallible>), stopped).await;
    served.map_err(|source| NodeError::Server { server: "network", source })
}

fn builder() -> Server {
    Server::builder()
        .tcp_nodelay(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(wire::FRAME_LENGTH_MAX)
        .max_concurrent_streams(STREAMS_MAX)
        .http2_max_header_list_size(HEADERS_MAX)
        .http2_keepalive_interval(Some(PING_INTERVAL))
}

fn unauthenticated_builder() -> Server {
    builder()
        .initial_stream_window_size(UNAUTHENTICATED_WINDOW)
        .initial_connection_window_size(UNAUTHENTICATED_WINDOW)
        .max_frame_size(UNAUTHENTICATED_FRAME_LENGTH_MAX)
        .max_concurrent_streams(UNAUTHENTICATED_STREAMS_MAX)
        .timeout(UNAUTHENTICATED_TIMEOUT)
}

fn routes(daemon: &Arc<Daemon>) -> Routes {
    let daemon = || Arc::clone(daemon);
    let admin = || AdminService { daemon: daemon() };
    let peers = || PeerService { daemon: daemon() };
    let services = [
        service::methods(daemon()),
        v1::cluster_server::methods(admin()),
        v1::console_server::methods(daemon().console.clone()),
        v1::nodes_server::methods(admin()),
        v1::exports_server::methods(exports::ExportsService(daemon())),
        v1::shares_server::methods(admin()),
        v1::users_server::methods(accounts::AccountsService(daemon())),
        v1::accounts_server::methods(accounts::AccountsService(daemon())),
        v1::permissions_server::methods(exports::PermissionsService(daemon())),
        v1::trees_server::methods(exports::TreesService(daemon())),
        v1::snapshots_server::methods(admin()),
        v1::sites_server::methods(admin()),
        v1::restores_server::methods(admin()),
        v1::schedules_server::methods(admin()),
        v1::policies_server::methods(admin()),
        v1::activity_server::methods(admin()),
        v1::addresses_server::methods(admin()),
        v1::smb_server::methods(admin()),
        v1::alerts_server::methods(admin()),
        v1::notifications_server::methods(admin()),
        v1::pools_server::methods(admin()),
        v1::placement_server::methods(admin()),
        v1::diagnosis_server::methods(admin()),
        v1::quotas_server::methods(admin()),
        v1::billing_server::methods(admin()),
        v1::backups_server::methods(admin()),
        v1::jobs_server::methods(admin()),
        v1::verification_server::methods(admin()),
        v1::tiering_server::methods(admin()),
        v1::repositories_server::methods(admin()),
        v1::catalog_server::methods(catalog(daemon())),
        v1::audit_server::methods(audit::AuditService(daemon())),
        v1::file_audit_server::methods(audit::FileAuditService(daemon())),
        peer::raft_server::methods(peers()),
        peer::work_server::methods(daemon().work.clone()),
        peer::replicas_server::methods(peers()),
        peer::liveness_server::methods(peers()),
        peer::probes_server::methods(peers()),
        peer::keys_server::methods(peers()),
        peer::enrolment_server::methods(peers()),
    ];
    super::standard::add_services(wire::routes(services.into_iter().flatten().collect(), request_length_max), daemon())
}

fn catalog(daemon: Arc<Daemon>) -> backup::CatalogService {
    backup::CatalogService::new(move || Some(daemon.member().ok()?.backups().ok()?.maintainer.context.clone()))
}
