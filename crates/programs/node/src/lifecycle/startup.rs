//! Starts the process and runs it until shutdown.

use std::os::unix::net::UnixDatagram;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use auth::MembershipState;
use cluster::net::Eviction;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use runtime::{OnError, Shutdown, blocking};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;
use wire::ErrorCode;

use super::{
    commands, conversion, file_access, first_start, import_disks, member, polling, removal, repair, shutdown, volumes,
};
use crate::cli::Arguments;
use crate::config::{Config, Instance};
use crate::daemon::{COMMAND_QUEUE, Command, Daemon, DataDir, Platform};
use crate::rpc;
use crate::updates::UpdateWatcher;
use crate::{NodeError, Result};

/// Anyone who can open the socket is an administrator.
const SOCKET_MODE: u32 = 0o600;
/// How long to wait for blocking threads at exit.
const THREADS_TIMEOUT: Duration = Duration::from_secs(1);
/// For two state stores (one being received) of up to 1,024 files each, the Raft log and sockets.
const OPEN_FILES: u64 = 4096;
/// For the segments and index of each volume.
const OPEN_FILES_PER_VOLUME: u64 = 512;
/// How often the configured certificates are read again without a SIGHUP, which not every tool that renews them can send.
const RELOAD_INTERVAL: Duration = Duration::from_mins(1);

/// Runs a node until SIGTERM or SIGINT. SIGHUP reloads the certificates of its HTTPS listeners.
pub fn run(arguments: &Arguments) -> Result<()> {
    let platform = Platform::real();
    let overrides = &arguments.overrides;
    if arguments.repair {
        // Opening the instance would create its directory.
        overrides.data_dir.as_deref().map_or(Ok(()), |dir| repair::require_node(&dir.join("data")))?;
    }
    let instance = overrides.data_dir.as_deref().map(|dir| Instance::open(&platform.files, dir)).transpose()?;
    let config = overrides.load(&platform.files, arguments.config.as_deref(), instance.as_ref())?;
    runtime::telemetry::init(&config.telemetry())?;
    raise_open_file_limit(&config);
    if arguments.repair {
        return repair::run(&platform.files, &config, arguments.accept_loss);
    }
    let confinement = config.confinement.clone();
    runtime::net::restrict_resolution(move |address| confinement.allows(address));
    let threads = polling::build_runtime(config.metadata.busy_poll).map_err(|source| NodeError::Runtime { source })?;
    runtime::buffers::release_when_idle(&threads);
    let number = instance.as_ref().map(|instance| instance.number);
    let result = threads.block_on(serve(platform, config, arguments, number, None));
    // Any remaining threads are stuck in disk I/O whose result is no longer needed.
    threads.shutdown_timeout(THREADS_TIMEOUT);
    if let Err(cause @ (NodeError::RestartForRepair | NodeError::Evicted(Eviction::Outdated))) = &result {
        repair::restart(cause);
    }
    result
}

/// Runs a node on the caller's runtime until `stop` is cancelled, and changes nothing that belongs to the whole process.
pub async fn run_embedded(arguments: &Arguments, stop: Shutdown) -> Result<()> {
    let platform = Platform::real();
    let config = arguments.overrides.load(&platform.files, arguments.config.as_deref(), None)?;
    if arguments.repair {
        return repair::run(&platform.files, &config, arguments.accept_loss);
    }
    Box::pin(serve(platform, config, arguments, None, Some(stop))).await
}

/// Raises `RLIMIT_NOFILE` to the hard limit. A low limit is only a warning, since a small node needs fewer files.
fn raise_open_file_limit(config: &Config) {
    let limit = runtime::raise_open_files_limit();
    let wanted = OPEN_FILES + OPEN_FILES_PER_VOLUME * config.volumes.len() as u64;
    if limit < wanted {
        tracing::warn!(
            "open file limit is only {limit} and the node exits if it runs out: raise the hard limit to {wanted} \
             (ulimit -Hn, or LimitNOFILE in the systemd unit)"
        );
    }
}

/// Runs the node until `stop` is cancelled or, without one, until a signal arrives.
async fn serve(
    platform: Platform,
    config: Config,
    arguments: &Arguments,
    instance: Option<u16>,
    stop: Option<Shutdown>,
) -> Result<()> {
    // Install the handlers first, so that a signal during startup also causes an orderly shutdown.
    let hangups = stop.is_none().then(|| watch_signal(SignalKind::hangup())).transpose()?;
    let mut stop = stop_request(stop)?;
    let (sender, receiver) = mpsc::channel(COMMAND_QUEUE);
    let files = platform.files.clone();
    let path = config.data_dir.clone();
    let dir = blocking(move || DataDir::open(&files, &path)).await?;
    let (listener, socket) = runtime::net::listen_unix(&config.admin.socket, SOCKET_MODE)?;
    let daemon = Arc::new(Daemon::new(platform, config, arguments, dir, sender));
    let serving = rpc::serve_local(Arc::clone(&daemon), listener);
    daemon.listeners.spawn("admin", OnError::Exit, serving);
    daemon.listeners.spawn("certificates", OnError::Exit, reload_certificates(Arc::clone(&daemon), hangups));
    let result = tokio::select! {
        result = Box::pin(start_and_wait(&daemon, receiver, arguments, instance)) => result,
        () = daemon.repair.restart.cancelled() => Err(NodeError::RestartForRepair),
        eviction = evicted(&daemon) => {
            tracing::error!("{eviction}");
            Err(NodeError::Evicted(eviction))
        }
        name = &mut stop => {
            tracing::info!("received {name}; shutting down");
            Ok(())
        }
    };
    let stopped = shutdown::run(&daemon).await;
    let removed = blocking(move || socket.remove()).await;
    if result.as_ref().is_err_and(|error| repair::needs_restart(&daemon, error)) {
        repair::before_restarting(&daemon).await?;
        // The new program would not get a signal that arrived during the shutdown.
        let is_stopping = stop.now_or_never().is_some();
        return if is_stopping { Ok(()) } else { Err(NodeError::RestartForRepair) };
    }
    if matches!(result, Err(NodeError::Evicted(Eviction::Outdated))) && stop.now_or_never().is_some() {
        return Ok(());
    }
    result.and(stopped).and(removed.map_err(Into::into))
}

/// Reloads the certificates of the HTTPS listeners at each SIGHUP and periodically, until those shut down.
async fn reload_certificates(daemon: Arc<Daemon>, mut hangups: Option<Signal>) {
    let shutdown = daemon.listeners.shutdown();
    loop {
        tokio::select! {
            biased;
            () = shutdown.cancelled() => return,
            Some(()) = async { hangups.as_mut()?.recv().await } => tracing::info!("received SIGHUP; reloading certificates"),
            () = daemon.platform.clock.sleep(RELOAD_INTERVAL) => {}
        }
        let now = control::wall_time(&daemon.platform.clock);
        daemon.blocking(move |daemon| daemon.certificates.reload(&daemon.platform.files, now)).await;
    }
}

/// Waits until the process is a member, and has learnt that it may no longer act as its node.
async fn evicted(daemon: &Daemon) -> Eviction {
    let mut serving = daemon.serving.subscribe();
    loop {
        if let Some(member) = daemon.started_member() {
            return member.peers.processes.evicted().await;
        }
        serving.changed().await.expect("the daemon has the sender");
    }
}

/// Starts the node and waits until an essential task fails.
async fn start_and_wait(
    daemon: &Arc<Daemon>,
    receiver: mpsc::Receiver<Command>,
    arguments: &Arguments,
    instance: Option<u16>,
) -> Result<()> {
    let first = &arguments.first_start;
    daemon.blocking(repair::heal_identity_files).await;
    if let Some(import) = arguments.import() {
        Box::pin(import_disks::run(daemon, &import)).await?;
        if import.dry_run {
            return Ok(());
        }
    }
    // A node that has only a configuration file writes nothing outside the directories in it.
    let is_recorded = instance.is_some() || first.is_requested();
    if is_recorded {
        daemon.blocking(move |daemon| first_start::record(daemon, instance)).await;
    }
    crate::metrics::start(daemon).await?;
    serve_console(daemon).await?;
    file_access::start(daemon).await?;
    let is_empty = !resume_membership(daemon).await?;
    let is_removed = !is_empty && daemon.started_member().is_none();
    let is_first_start = first.is_requested() && (is_empty || (is_removed && !first.bootstrap));
    if is_first_start {
        Box::pin(first_start::run(daemon, first)).await?;
    } else if is_empty {
        daemon.set_unjoined();
        tracing::info!("this node does not belong to a cluster yet");
    }
    if is_recorded {
        daemon.blocking(move |daemon| first_start::record(daemon, instance)).await;
    }
    let serving = commands::serve(Arc::clone(daemon), receiver);
    daemon.platform.tasks.spawn("commands", OnError::Exit, serving);
    tracing::info!(socket = %daemon.config.admin.socket.display(), "node started");
    if is_first_start {
        first_start::complete(daemon, first.bootstrap).await;
    }
    notify_readiness();
    daemon.platform.tasks.shutdown().cancelled().await;
    daemon.platform.tasks.failure().map_or(Ok(()), |failure| Err(failure.into()))
}

async fn serve_console(daemon: &Arc<Daemon>) -> Result<()> {
    let Platform { clock, seed, files, .. } = daemon.platform.clone();
    let (owner, candidate) = (Arc::clone(daemon), Arc::clone(daemon));
    let (newer_release, updates) = tokio::sync::watch::channel(None);
    if UpdateWatcher::applies() {
        let runner = control::TaskRunner { tasks: daemon.listeners.child("updates"), clock: clock.clone() };
        runner.spawn("package lists", UpdateWatcher(newer_release));
    }
    let environment = console::Environment {
        newer_release: updates,
        was_member: daemon
            .blocking(|daemon| daemon.identity_file().read().is_ok_and(|identity| identity.is_some()))
            .await,
        node: daemon.config.name.clone(),
        advertise: daemon.config.network.advertise.clone(),
        certificate_path: daemon.dir.console_certificate.clone(),
        setup_link_path: daemon.dir.setup_link.clone(),
        is_unjoined: Arc::new(move || candidate.member().is_err_and(|failure| failure.code == ErrorCode::NoCluster)),
        api: rpc::delegated(daemon),
        connections: daemon.limits.console.clone(),
        auditor: Arc::clone(&daemon.observations) as _,
        has_billing: Arc::new(move || owner.member().is_ok_and(|member| member.has_billing())),
        passwords: Arc::new(crate::sign_in::SignIn(Arc::clone(daemon) as _)),
        importer: Arc::new(import_disks::Offer(Arc::clone(daemon))),
        clock,
        seed,
        files,
        tasks: daemon.listeners.child("console"),
    };
    daemon.console.start(&daemon.config.console, environment).await.map_err(NodeError::Console)?;
    daemon.certificates.add("console", daemon.console.configured_tls());
    Ok(())
}

/// Resumes membership. Returns false if the node has never completed a bootstrap or a join.
pub(super) async fn resume_membership(daemon: &Arc<Daemon>) -> Result<bool> {
    let found = daemon.blocking(|daemon| daemon.identity_file().read()).await?;
    if daemon.force_new_cluster && found.as_ref().is_none_or(|identity| identity.state != MembershipState::Member) {
        return Err(NodeError::CannotForce { reason: "this node is not a member of a cluster".to_owned() });
    }
    let found = match found {
        Some(identity) if identity.state == MembershipState::Member && identity.needs_conversion() => {
            Some(Box::pin(conversion::run(daemon, identity)).await?)
        }
        other => other,
    };
    match found.filter(|identity| identity.state != MembershipState::Joining) {
        None => return Ok(false),
        Some(identity) if identity.state == MembershipState::Removed => removal::leave(daemon, identity).await?,
        Some(mut identity) => {
            daemon.repair.is_resumed.store(true, Ordering::Relaxed);
            let listener = runtime::net::listen(daemon.config.network.listen).await?;
            let volumes = volumes::open(daemon, &mut identity).await?;
            let opened = member::open(daemon, identity, volumes).await;
            member::start(daemon, &opened.map_err(|error| repair::explain_start(daemon, error))?, listener);
        }
    }
    Ok(true)
}

/// Returns a future that waits until `stop` is cancelled or, without one, for SIGTERM or SIGINT. It yields the cause's name.
fn stop_request(stop: Option<Shutdown>) -> Result<BoxFuture<'static, &'static str>> {
    if let Some(stop) = stop {
        return Ok(stop.cancelled_owned().map(|()| "a request to stop").boxed());
    }
    let (mut terminate, mut interrupt) =
        (watch_signal(SignalKind::terminate())?, watch_signal(SignalKind::interrupt())?);
    Ok(Box::pin(async move {
        tokio::select! {
            _ = terminate.recv() => "SIGTERM",
            _ = interrupt.recv() => "SIGINT",
        }
    }))
}

fn watch_signal(kind: SignalKind) -> Result<Signal> {
    signal(kind).map_err(|source| NodeError::Runtime { source })
}

/// Makes `systemctl start` return, as described in sd_notify(3). Does nothing outside a unit with `Type=notify`.
pub fn notify_readiness() {
    let Some(path) = std::env::var_os("NOTIFY_SOCKET") else { return };
    if let Err(error) = UnixDatagram::unbound().and_then(|socket| socket.send_to(b"READY=1", &path)) {
        tracing::warn!(%error, socket = %path.display(), "failed to notify the service manager");
    }
}
