//! What a node does when it learns that it has been removed from its cluster.
//!
//! It stops serving, marks its identity as removed, and deletes the shared secrets. The process keeps running, so that
//! its admin socket can explain the situation. After a crash between these steps the node learns it again. Blocks and
//! metadata stay on its disks.

use std::sync::Arc;

use auth::{Identity, Keystore, MembershipState};
use runtime::blocking;

use super::file_access;
use crate::NodeError;
use crate::daemon::Daemon;

/// Stops everything but the admin socket, for good.
pub async fn leave(daemon: &Arc<Daemon>, identity: Identity) -> Result<(), NodeError> {
    // Close the TLS port first, so that clients fail over instead of receiving an error.
    daemon.network.shutdown().cancel();
    if let Some(member) = daemon.started_member() {
        member.background.shutdown().cancel();
        member.file_servers.shutdown().cancel();
    }
    let files = daemon.platform.files.clone();
    let keystore = daemon.dir.keystore();
    let file = daemon.identity_file();
    let mut removed = identity.clone();
    removed.state = MembershipState::Removed;
    let recorded = blocking(move || {
        file.write(&removed)?;
        Ok::<_, NodeError>(Keystore::open(files, keystore)?.remove_shared_secrets()?)
    })
    .await;
    daemon.set_removed(&identity);
    if let Some(member) = daemon.started_member() {
        file_access::stop(member).await;
    }
    recorded
}
