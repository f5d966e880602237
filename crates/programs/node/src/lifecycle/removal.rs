//! What a node does when it learns that it has been removed from its cluster.
//!
//! It stops serving, marks its identity as removed, and deletes the shared secrets. The process keeps running, so that
//! its admin socket can explain the situation. After a crash between these steps the node learns it again. Blocks and
//! metadata stay on its disks.
//!
//! After a restart it can join again as a new node. Its metadata is put aside first, the identity file last, so that a
//! crash leaves either a removed node or an empty one.

use std::sync::Arc;

use auth::{IDENTITY_FILE, Identity, MembershipState};

use super::file_access;
use crate::daemon::{Daemon, DataDir};
use crate::{NodeError, Result};

/// Stops everything but the admin socket.
pub async fn leave(daemon: &Arc<Daemon>, identity: Identity) -> Result<()> {
    if let Some(member) = daemon.started_member() {
        // Close the TLS port first, so that clients fail over instead of receiving an error.
        daemon.network.shutdown().cancel();
        member.background.shutdown().cancel();
        member.file_servers.shutdown().cancel();
    }
    let mut removed = identity.clone();
    removed.state = MembershipState::Removed;
    let recording = daemon.blocking(move |daemon| {
        daemon.identity_file().write(&removed)?;
        Ok::<_, NodeError>(daemon.open_keystore()?.remove_shared_secrets()?)
    });
    let recorded = recording.await;
    daemon.set_removed(&identity);
    if let Some(member) = daemon.started_member() {
        file_access::stop(member).await;
    }
    recorded
}

/// Moves the metadata of a removed node into a subdirectory, in place of that of any earlier one. Blocks the calling
/// thread.
pub fn set_aside(daemon: &Daemon) -> Result<()> {
    let files = &daemon.platform.files;
    let dir = &daemon.dir;
    let former = &dir.former;
    files.create_dirs(former)?;
    let identity = dir.path.join(IDENTITY_FILE);
    let report = DataDir::repair_report(&dir.path);
    let positions = [&dir.force_marker, &dir.clock, &dir.notified, &dir.syslog_position, &dir.file_syslog_position];
    let membership = [&dir.raft, &dir.raft_marker, &dir.keystore, &dir.tokens, &identity];
    for path in positions.into_iter().chain([&report]).chain(membership) {
        let Some(name) = path.file_name() else { continue };
        if !files.exists(path)? {
            continue;
        }
        let target = former.join(name);
        if target.is_dir() {
            files.remove_dir_all(&target)?;
        }
        files.rename(path, &target)?;
        files.sync_dir(former)?;
        files.sync_dir(&dir.path)?;
    }
    tracing::warn!(path = %former.display(), "put the metadata of the removed node aside");
    Ok(())
}
