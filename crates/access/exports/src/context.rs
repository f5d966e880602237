//! The handles that the management of exports and permissions uses.

use std::sync::Arc;

use cluster::ReplicatedState;
use control::job::Jobs;
use runtime::Seed;
use service::FileContext;
use types::ClusterId;

/// What a node needs to manage exports and ACLs. A node creates one when it becomes a member of a cluster.
pub struct ExportContext {
    /// The ID of the cluster, which a mount receives when it attaches to an export.
    pub cluster: ClusterId,
    /// The replicated state, which has the files and the records of the exports.
    pub state: ReplicatedState,
    /// The source of the IDs of exports.
    pub seed: Seed,
    /// The `host:port` that this node advertises.
    pub address: String,
    /// The handles of the file services, for admitting a client to an export and for checking metadata space.
    pub files: Arc<FileContext>,
    /// Starts the jobs that change the ACLs of a tree.
    pub jobs: Jobs,
    /// The SMB servers, which must apply a change of a share before its request returns.
    pub smb: smb::Smb,
}
