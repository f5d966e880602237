//! Disconnects the clients that have a file open which an access list no longer lets them use. An open file would keep its access,
//! whereas every new request is checked.

use std::collections::BTreeSet;

use types::{Credentials, Export, Name, Permissions, Protocol};
use vfs::{Node, Relay, Requester, Vfs};

use crate::Problem;
use crate::open_files::{self, SmbOpenFile};
use crate::settings::Settings;

/// Runs in the child, once `vfs` has the new lists.
pub async fn disconnect(vfs: &Vfs, settings: &Settings) -> Result<(), Problem> {
    let mut processes = BTreeSet::new();
    for file in open_files::list(settings).await? {
        let Some(share) = settings.shares.iter().find(|share| share.name == file.share) else { continue };
        if !processes.contains(&file.process) && opener(&file).scope(Box::pin(check(vfs, share, &file))).await.is_err()
        {
            processes.insert(file.process);
        }
    }
    if !processes.is_empty() {
        // A client must open a durable handle again, which is checked.
        crate::peers::end_sessions(|session| processes.contains(&session.process)).await?;
    }
    Ok(())
}

/// The cluster adds the account's groups.
fn opener(file: &SmbOpenFile) -> Requester {
    let relay = Relay { protocol: Protocol::Smb, uid: Some(file.uid), address: file.address, is_confined: true };
    let credentials = Credentials::new(file.uid, Credentials::NOBODY.gid);
    Requester { export: file.share.clone(), credentials, relay: Some(relay), caller: None }
}

/// Checks the lists as far down the file's path as it can be followed. It may have been renamed, or be a stream.
async fn check(vfs: &Vfs, share: &Export, file: &SmbOpenFile) -> vfs::Result<()> {
    let wanted = if file.is_writing { Permissions::WRITE } else { Permissions::READ };
    if vfs.is_listed(&opener(file).credentials, wanted).await {
        return Ok(());
    }
    let mut node = Node::head(share.root);
    for name in types::path_components(&file.path).map_while(|name| Name::new(name.to_vec()).ok()) {
        let Ok(found) = Requester::scope_of(None, vfs.lookup(node, &name)).await else { break };
        node = found.node;
    }
    vfs.check_limit(node, wanted).await
}
