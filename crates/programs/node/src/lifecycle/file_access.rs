//! Starts and stops the file gateway and the servers that use it: NFS and share links.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cluster::ReplicatedState;
use control::{Task, TaskRunner};
use gateway::Gateway;
use runtime::net::TcpListener;
use runtime::{Clock, OnError, Tasks};
use rustix::io::Errno;
use types::Export;
use wire::Endpoint;

use crate::Result;
use crate::daemon::{Daemon, LinkSwitch, Member, Platform};

/// How long the gateway retries through an outage. Until then its session makes a change apply exactly once, whereas a
/// client's own retry might find that the first attempt had succeeded.
const RETRY_TIMEOUT: Duration = Duration::from_secs(300);
/// How often a node whose NFS ports are closed looks for an export that needs them.
const DEMAND_INTERVAL: Duration = Duration::from_millis(250);
/// For each of the two steps of [`stop`].
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// Creates the gateway. Its tasks form a separate root group, which shutdown does not wait for: without a quorum they would
/// keep retrying, although no client has been promised their result.
pub fn new_gateway(daemon: &Arc<Daemon>, state: ReplicatedState) -> Gateway {
    let Platform { clock, seed, .. } = daemon.platform.clone();
    let socket = Endpoint::Unix(daemon.config.admin.socket.clone()).connect_lazily();
    let socket = socket.expect("only the address and TLS settings of a TCP endpoint can be invalid");
    let endpoints = vec![Endpoint::InProcess(socket.with_data_handler(crate::rpc::in_process(daemon)))];
    let tasks = Tasks::new("gateway");
    let buffer_bytes = crate::config::memory::file_server_buffer_bytes(&daemon.platform.files);
    let options = client::Options {
        clock,
        seed,
        buffer_bytes,
        retry_timeout: RETRY_TIMEOUT,
        ..client::Options::new(endpoints, tasks)
    };
    let manage_gids = daemon.config.nfs.as_ref().is_some_and(|nfs| nfs.manage_gids);
    Gateway::new(state, options, manage_gids, Arc::clone(&daemon.accesses) as _)
}

/// Binds the configured ports, and serves them once the node is a member.
///
/// # Errors
/// A port cannot be bound, or a certificate cannot be loaded.
pub async fn start(daemon: &Arc<Daemon>) -> Result<()> {
    let listener = match &daemon.config.nfs {
        Some(nfs) if !nfs.on_demand => Some(runtime::net::listen(nfs.listen).await?),
        _ => None,
    };
    let links = match daemon.config.share.clone() {
        Some(config) => Some(link::Listener::bind(config, daemon.platform.files.clone()).await?),
        None => None,
    };
    daemon.certificates.add("share", links.as_ref().and_then(link::Listener::tls));
    let tasks = &daemon.platform.tasks;
    let daemon = Arc::clone(daemon);
    let shutdown = tasks.shutdown();
    let supervising =
        async move { shutdown.unless_cancelled(supervise(&daemon, listener, links)).await.unwrap_or(Ok(())) };
    tasks.spawn("gateway", OnError::Exit, supervising);
    Ok(())
}

/// Starts the servers, and reports a panic in the gateway's tasks.
async fn supervise(daemon: &Arc<Daemon>, listener: Option<TcpListener>, links: Option<link::Listener>) -> Result<()> {
    // The daemon owns the sender, so this cannot fail.
    let _ = daemon.serving.subscribe().wait_for(|is_serving| *is_serving).await.map(drop);
    let Ok(member) = daemon.member() else { return Ok(()) };
    let runner = TaskRunner { tasks: member.file_servers.clone(), clock: member.platform.clock.clone() };
    if let Some(listener) = listener {
        serve_nfs(daemon, member, listener);
    } else if let Some(nfs) = &daemon.config.nfs {
        runner.spawn("nfs port", NfsOnDemand { daemon: Arc::clone(daemon), address: Some(nfs.listen) });
    }
    if let Some(links) = links {
        daemon.serve_links(member, links, &member.file_servers);
    } else if daemon.may_switch_links() {
        runner.spawn("link port", LinkSwitch(Arc::clone(daemon)));
    }
    let tasks = member.gateway.tasks();
    tasks.shutdown().cancelled().await;
    tasks.failure().map_or(Ok(()), |failure| Err(failure.into()))
}

fn serve_nfs(daemon: &Daemon, member: &Member, listener: TcpListener) {
    let Platform { clock, metrics, .. } = &member.platform;
    let secret = format!("{} {}", member.identity.cluster, member.files.gear_seed);
    let auditor = Arc::clone(&daemon.observations);
    let gateway = Arc::clone(&member.gateway);
    let limits = &daemon.limits.metrics;
    let server = nfs::Server::new(gateway, secret.as_bytes(), auditor, clock.clone(), metrics, limits);
    let tasks = member.file_servers.child("nfs");
    tasks.spawn("listener", OnError::Exit, nfs::serve(server, listener, daemon.limits.nfs.clone(), tasks.clone()));
    if let Some(config) = daemon.config.nfs.as_ref().filter(|config| config.has_portmapper()) {
        let serving = nfs::serve_portmapper(config.listen, daemon.limits.nfs.clone(), clock.clone(), tasks.clone());
        tasks.spawn("portmapper", OnError::Log, serving);
    }
}

/// Starts the NFS server once an export admits NFS clients. It then runs until the node stops.
struct NfsOnDemand {
    daemon: Arc<Daemon>,
    /// `None` once the server runs.
    address: Option<SocketAddr>,
}

impl Task for NfsOnDemand {
    type Error = String;

    async fn step(&mut self, _: &Clock) -> Result<Duration, String> {
        let (Some(address), Ok(member)) = (self.address, self.daemon.member()) else {
            return Ok(Duration::from_hours(1));
        };
        let exports =
            member.state.read_local(|view| view.records::<Export>()).await.map_err(|error| error.to_string())?;
        if exports.iter().any(|export| export.value.nfs) {
            let mut listener = runtime::net::listen(address).await;
            let errno = listener.as_ref().err().and_then(|error| Errno::from_io_error(&error.source));
            // The kernel has no IPv6.
            if errno == Some(Errno::AFNOSUPPORT) && address.ip().is_unspecified() {
                listener = runtime::net::listen(SocketAddr::from(([0; 4], address.port()))).await;
            }
            let advice = "stop the host's other NFS server, or change nfs.listen";
            let listener =
                listener.map_err(|error| format!("cannot serve NFS on {address}: {}: {advice}", error.source))?;
            serve_nfs(&self.daemon, member, listener);
            self.address = None;
        }
        Ok(DEMAND_INTERVAL)
    }
}

/// Answers the NFS calls in progress, and commits buffered writes. Failures are harmless, since clients then repeat both.
pub async fn stop(member: &Member) {
    if let Err(stuck) = member.file_servers.close(STOP_TIMEOUT).await {
        tracing::warn!(%stuck, "aborting NFS calls");
    }
    let result = member.platform.clock.timeout(STOP_TIMEOUT, Box::pin(member.gateway.shutdown())).await;
    if !matches!(result, Ok(Ok(()))) {
        tracing::warn!(?result, "cannot close the gateway's session");
    }
    member.gateway.tasks().shutdown().cancel();
}
