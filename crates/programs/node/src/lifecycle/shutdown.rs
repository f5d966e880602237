//! Orderly shutdown, in these steps under one deadline:
//!
//! 1. Release the floating addresses. Stop SMB, NFS and share links, and commit their buffered writes and figures. Reject new requests,
//!    signal the background tasks, and drain the requests in flight while Raft keeps running. Commit what is pending for the
//!    audit log, and stamp the volumes.
//! 2. Transfer leadership, so that the other nodes need not wait for an election timeout.
//! 3. Wait for the background tasks.
//! 4. Close the listeners.
//! 5. Stop Raft, which makes the applied state durable.
//! 6. Close the volumes.
//! 7. Stop the metrics endpoint and all other tasks.
//!
//! A step that fails or times out does not skip the later ones; the process exits with the first error. Aborted
//! requests are not errors, since clients retry them. A crash at any step loses no acknowledged data.

use std::time::Duration;

use control::Task as _;
use runtime::Clock;
use tokio::time::Instant;

use super::sealed_keystore::KeystoreSealer;
use crate::daemon::{Daemon, Member};
use crate::{NodeError, Result};

/// For all steps together; well below systemd's default of 90 seconds.
const DEADLINE: Duration = Duration::from_secs(28);
/// Enough for two commits.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// Enough for SMB clients to send the writes that they have cached, and for a commit.
const SMB_TIMEOUT: Duration = Duration::from_secs(5);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Enough for a commit.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Enough for one election.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// An upload notices shutdown only between two requests.
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(8);
/// Only connections with aborted requests remain by then.
const LISTENERS_TIMEOUT: Duration = Duration::from_secs(2);
/// Enough for a commit and a small file on each volume, unless its disk hangs.
const STAMP_TIMEOUT: Duration = Duration::from_secs(1);

/// Shuts the node down.
///
/// # Errors
/// The first step that failed or timed out.
pub async fn run(daemon: &Daemon) -> Result<()> {
    let clock = daemon.platform.clock.clone();
    let mut progress = Progress { deadline: clock.now() + DEADLINE, clock, first_failure: None };
    let member = daemon.started_member().cloned();
    daemon.serving.send_replace(false);
    if let Some(member) = &member {
        release_addresses(member).await;
        super::file_access::stop(member).await;
    }
    daemon.requests.close();
    tracing::info!("rejecting new requests");
    if let Some(member) = &member {
        member.background.shutdown().cancel();
    }
    let aborted = daemon.requests.drain(&progress.clock, progress.at_most(DRAIN_TIMEOUT)).await;
    if !aborted.is_empty() {
        tracing::warn!(methods = aborted.join(", "), "aborting requests that did not finish in time");
    }
    if let Some(member) = &member {
        flush_observations(daemon, member).await;
        stamp_volumes(member, &progress).await;
        seal_keystore(member, &progress).await;
        transfer_leadership(member, &progress).await;
        progress.record(member.background.close(progress.at_most(BACKGROUND_TIMEOUT)).await);
    }
    if let Err(stuck) = daemon.listeners.close(progress.at_most(LISTENERS_TIMEOUT)).await {
        tracing::warn!(%stuck, "aborting open connections");
    }
    if let Some(member) = &member {
        progress.record(close(member, progress.remaining()).await);
    }
    progress.record(daemon.platform.tasks.close(progress.remaining()).await);
    progress.first_failure.map_or(Ok(()), Err)
}

async fn release_addresses(member: &Member) {
    let clock = &member.platform.clock;
    if clock.timeout(RELEASE_TIMEOUT, address::released(&member.state, clock)).await.is_err() {
        tracing::info!("the floating addresses will move only when their lease has expired");
    }
    if clock.timeout(SMB_TIMEOUT, smb::stopped(&member.gateway, clock)).await.is_err() {
        tracing::warn!("the latest writes of SMB clients may not have been committed");
    }
}

async fn flush_observations(daemon: &Daemon, member: &Member) {
    let flushing = Box::pin(async {
        daemon.observations.flush(&member.state).await?;
        daemon.accesses.flush(&member.state).await?;
        let Some(backups) = member.backups.get() else { return Ok::<_, wire::Failure>(()) };
        Ok(backup::sites::save_usage(&backups.maintainer.context).await?)
    });
    if !matches!(daemon.platform.clock.timeout(AUDIT_TIMEOUT, flushing).await, Ok(Ok(()))) {
        tracing::info!("the latest denials, logins and requests to sites may not have been recorded");
    }
}

/// Lets the next start notice a data directory that lacks even the last few seconds.
async fn stamp_volumes(member: &Member, progress: &Progress) {
    let stamped = progress.clock.timeout(progress.at_most(STAMP_TIMEOUT), member.files.revert_guard.stamp()).await;
    if !matches!(stamped, Ok(Ok(()))) {
        tracing::info!("the volumes may lack a stamp for the latest changes");
    }
}

/// Lets an import find the secrets that have changed in the last second.
async fn seal_keystore(member: &Member, progress: &Progress) {
    let mut sealer = KeystoreSealer::new(member);
    let sealed = progress.clock.timeout(progress.at_most(STAMP_TIMEOUT), Box::pin(sealer.step(&progress.clock))).await;
    if !matches!(sealed, Ok(Ok(_))) {
        tracing::info!("the volumes may lack the latest secrets");
    }
}

struct Progress {
    clock: Clock,
    deadline: Instant,
    first_failure: Option<NodeError>,
}

impl Progress {
    fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(self.clock.now())
    }

    fn at_most(&self, limit: Duration) -> Duration {
        limit.min(self.remaining())
    }

    fn record<E: Into<NodeError>>(&mut self, result: Result<(), E>) {
        if let Err(failure) = result.map_err(Into::into) {
            tracing::warn!(%failure, "shutdown step failed; continuing");
            self.first_failure.get_or_insert(failure);
        }
    }
}

async fn transfer_leadership(member: &Member, progress: &Progress) {
    // An evicted process sends no Raft messages, and does not learn that it has been deposed.
    if !member.state.consensus.is_leader() || member.peers.processes.eviction().is_some() {
        return;
    }
    let transferred = member.state.consensus.transfer_leadership(progress.at_most(TRANSFER_TIMEOUT)).await;
    let status = member.state.consensus.status();
    match (transferred, status.leader) {
        (Ok(()), Some(leader)) if leader != member.node() => {
            tracing::info!(%leader, term = status.term, "transferred leadership");
        }
        (Ok(()), _) => {}
        (Err(error), _) => {
            tracing::info!(%error, "failed to transfer leadership; the other nodes will hold an election")
        }
    }
}

/// Stops Raft and closes the volumes, the latter even if the former fails.
pub async fn close(member: &Member, limit: Duration) -> Result<()> {
    let clock = &member.platform.clock;
    let deadline = clock.now() + limit;
    let stopped = member.state.consensus.stop(limit).await;
    let remaining = deadline.saturating_duration_since(clock.now());
    let closed = clock.timeout(remaining, member.volumes.close()).await;
    stopped?;
    closed.map_err(|_| NodeError::CloseTimeout { limit })
}
