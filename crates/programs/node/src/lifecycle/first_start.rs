//! `--bootstrap` and `--join`: makes an empty node a member while it starts
//! (docs/protocols/programs.md#creating-a-cluster).
//!
//! The node's record outside its data directory gets the cluster's ID after the identity file does. If a crash
//! separates the two, the next start completes the record.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use auth::{LocalNode, LocalNodes};
use blockstore::volumes::VolumeError;
use client::{Client, ClientError, Options};
use cluster::ClusterError;
use futures::future::try_join_all;
use rustix::process::{getegid, geteuid};
use types::{AttributeChanges, Change, ErrorKind, Lin, Principal};
use wire::Endpoint;

use super::{bootstrap, join};
use crate::cli::FirstStart;
use crate::config::absolute;
use crate::daemon::Daemon;
use crate::{NodeError, Result};

/// How long a founder listens for former peers, which send a heartbeat every second.
const LISTEN_PERIOD: Duration = Duration::from_secs(3);
/// The lowest ID of an account that belongs to a person, as in login.defs(5).
const UID_MIN: u32 = 1000;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A new cluster is ready within a second. One that is joined may be waiting for further nodes, and is not waited for.
const WELCOME_TIMEOUT: Duration = Duration::from_secs(30);

/// Founds or joins a cluster. The node must not be a member.
pub async fn run(daemon: &Arc<Daemon>, options: &FirstStart) -> Result<()> {
    if !options.bootstrap {
        let token = read_token(daemon, options).await?;
        let joined = Box::pin(join::join(daemon, token.trim(), daemon.config.labels())).await;
        return joined.map(drop).map_err(|error| refusal(error, &daemon.dir.path));
    }
    daemon.blocking(refuse_if_recorded).await?;
    // Before this node listens, since one of the addresses may be its own.
    Box::pin(try_join_all(options.peer.iter().map(|address| refuse_if_member_at(daemon, address)))).await?;
    Box::pin(refuse_if_called(daemon)).await?;
    let principal = Principal::User(geteuid().as_raw());
    Box::pin(bootstrap::found(daemon, &principal, 1, &daemon.config.labels())).await.map(drop)
}

async fn read_token(daemon: &Arc<Daemon>, options: &FirstStart) -> Result<String> {
    let Some(path) = options.join_file.clone() else { return Ok(options.join.clone().unwrap_or_default()) };
    let bytes = daemon.blocking(move |daemon| daemon.platform.files.read(&path)).await?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Marks the errors that another attempt with the same token would repeat.
fn refusal(error: NodeError, data_dir: &Path) -> NodeError {
    match error {
        NodeError::Token(error) => NodeError::CannotJoin { reason: error.to_string() },
        NodeError::Cluster(error) if error.kind() == ErrorKind::Denied => stale_token(&error.to_string(), data_dir),
        NodeError::Cluster(error @ ClusterError::Volume(VolumeError::OtherCluster { .. })) => {
            NodeError::CannotJoin { reason: error.explain().for_shell() }
        }
        error => error,
    }
}

/// A member ignores `--join`, so the option usually stays in place, and its old token is tried if the data directory is missing.
fn stale_token(rejection: &str, data_dir: &Path) -> NodeError {
    let reason = format!(
        "{} holds no member. If this node has joined before and its disk is not mounted, mount it and start again, which \
         needs no token. Otherwise: {rejection}",
        absolute(data_dir).display()
    );
    NodeError::CannotJoin { reason }
}

fn refuse_if_recorded(daemon: &Daemon) -> Result<()> {
    let nodes = LocalNodes::of_user(daemon.platform.files.clone());
    let data_dir = absolute(&daemon.config.data_dir);
    let evidence = match nodes.get(&data_dir).and_then(|node| node.cluster) {
        Some(cluster) => format!("{} held a node of cluster {cluster}, and no longer does", data_dir.display()),
        None if is_unreadable(&nodes, &data_dir) => format!("the record of {} is unreadable", data_dir.display()),
        None => return Ok(()),
    };
    Err(NodeError::CannotBootstrap { evidence, remedy: format!("delete {}", nodes.path(&data_dir).display()) })
}

fn is_unreadable(nodes: &LocalNodes, data_dir: &Path) -> bool {
    nodes.path(data_dir).exists() && nodes.get(data_dir).is_none()
}

async fn refuse_if_member_at(daemon: &Daemon, address: &str) -> Result<()> {
    if !auth::is_member_at(address, &daemon.platform.clock).await? {
        return Ok(());
    }
    let evidence = format!("a member of a cluster answers at {address}");
    Err(NodeError::CannotBootstrap { evidence, remedy: "leave out that --peer".to_owned() })
}

async fn refuse_if_called(daemon: &Daemon) -> Result<()> {
    tracing::info!("listening for the nodes of an existing cluster before creating a new one");
    let clock = &daemon.platform.clock;
    let listener = runtime::net::listen(daemon.config.network.listen).await?;
    let Ok(caller) = clock.timeout(LISTEN_PERIOD, auth::next_calling_node(&listener, clock)).await else {
        return Ok(());
    };
    Err(NodeError::CannotBootstrap {
        evidence: format!("a node at {caller} expects a member of its cluster at {}", daemon.config.network.advertise),
        remedy: "stop the nodes of that cluster, or choose another port with --listen".to_owned(),
    })
}

/// Records the node's socket and cluster outside its data directory. A failure is only logged, because a node must also
/// start without a writable home. Blocks the calling thread.
pub fn record(daemon: &Daemon, instance: Option<u16>) {
    let nodes = LocalNodes::of_user(daemon.platform.files.clone());
    let data_dir = absolute(&daemon.config.data_dir);
    let socket = absolute(&daemon.config.admin.socket);
    let current = daemon.started_member().map(|member| member.identity.cluster);
    // An unreadable record may name the cluster that an empty node belonged to.
    if current.is_none() && is_unreadable(&nodes, &data_dir) {
        return;
    }
    let cluster = current.or_else(|| nodes.get(&data_dir)?.cluster);
    if let Err(error) = nodes.put(&LocalNode { data_dir, socket, instance, cluster }) {
        tracing::warn!(
            %error,
            "cannot record this node outside its data directory, so `holdfast` may need --socket, and a lost disk may go \
             unnoticed: set XDG_STATE_HOME to a writable directory"
        );
    }
}

/// Prepares a new cluster for its founder, and prints what to do next. A failure is no reason to stop the node.
/// The node takes these last steps as a client of its own admin socket.
pub async fn complete(daemon: &Daemon, is_founder: bool) {
    match daemon.platform.clock.timeout(WELCOME_TIMEOUT, Box::pin(welcome(daemon, is_founder))).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!(%error, "cannot complete the first start: check `holdfast status`"),
        Err(_) => tracing::warn!("the cluster is not ready yet: check `holdfast status`"),
    }
}

async fn welcome(daemon: &Daemon, is_founder: bool) -> Result<(), ClientError> {
    let config = &daemon.config;
    let endpoints = vec![Endpoint::Unix(config.admin.socket.clone())];
    let client = Client::connect(Options::new(endpoints, daemon.platform.tasks.child("welcome"))).await?;
    if is_founder {
        while !client.status().await?.ready {
            daemon.platform.clock.sleep(POLL_INTERVAL).await;
        }
        Box::pin(give_root_to_user(&client)).await?;
    }
    let action = if is_founder { "Founded" } else { "Joined" };
    let cluster = client.status().await?.cluster;
    let mut lines = vec![format!("{action} cluster {cluster}. This node is at {}.", config.network.advertise)];
    if config.console.enabled {
        lines.push(format!("  Console:    {}", client.console_link(None).await?.url));
        lines.push("              The link works once; `holdfast console` prints another.".to_owned());
    }
    let steps = [
        "  Mount:      holdfast mount /mnt/nas",
        "  Back up:    holdfast protect / s3://bucket/prefix --kit nas.kit",
        "  Add a node: run `holdfast cluster token` here, and `holdfastd --data-dir DIR --join TOKEN` there",
    ];
    lines.extend(steps.map(str::to_owned));
    crate::print_line(std::io::stdout(), &lines.join("\n"));
    Ok(())
}

/// An ordinary user could otherwise neither write to their mount nor change its owner.
async fn give_root_to_user(client: &Client) -> Result<(), ClientError> {
    let uid = geteuid().as_raw();
    if uid < UID_MIN {
        return Ok(());
    }
    let changes = AttributeChanges { uid: Some(uid), gid: Some(getegid().as_raw()), ..AttributeChanges::default() };
    let session = client.open_session("first start").await?;
    let change = Change::SetAttributes { lin: Lin::ROOT, changes };
    session.execute_one("change the owner of the root directory", change).await?;
    session.close().await
}
