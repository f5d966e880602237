//! The last steps of a first start, which the node takes as a client of its own admin socket.

use std::time::Duration;

use client::{Client, ClientError, Options};
use rustix::process::{getegid, geteuid};
use types::{AttributeChanges, Change, Lin};
use wire::Endpoint;

use crate::daemon::Daemon;

/// The lowest ID of an account that belongs to a person, as in login.defs(5).
const UID_MIN: u32 = 1000;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A new cluster is ready within a second. One that is joined may be waiting for further nodes, and is not waited for.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Prepares a new cluster for its founder, and prints what to do next. A failure is no reason to stop the node.
pub async fn run(daemon: &Daemon, is_founder: bool) {
    match daemon.platform.clock.timeout(TIMEOUT, Box::pin(welcome(daemon, is_founder))).await {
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
    session
        .execute_one("change the owner of the root directory", Change::SetAttributes { lin: Lin::ROOT, changes })
        .await?;
    session.close().await
}
