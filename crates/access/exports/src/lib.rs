//! Exports and the permissions of files: the `Exports`, `Permissions` and `Trees` gRPC services.
//!
//! An export is a record that makes a directory available to mounts, NFS and SMB. The directory's access list says who may use it,
//! and the ACLs of the files restrict that further.
//!
//! | module | responsibility |
//! | --- | --- |
//! | `handlers`, `permissions`, `trees` | the services; the last has the job that deletes a tree, and the handover of a home |
//! | `lists` | setting access lists, deriving them from ACLs, and describing them to mounts |
//! | `acl` | reading, explaining and editing ACLs, and the job that edits a whole tree |
//! | `homes`, `recycle` | finding and checking homes, and their default quota; finding and emptying recycle bins |

mod acl;
mod handlers;
mod homes;
mod lists;
mod permissions;
mod recycle;
mod snapshots;
mod trees;

use std::sync::Arc;

use cluster::ReplicatedState;
use control::job::Jobs;
use runtime::Seed;
use service::FileContext;
use types::ClusterId;

pub use self::acl::EditTree;
pub use self::handlers::ExportsService;
pub use self::homes::HomeLimiter;
pub use self::permissions::PermissionsService;
pub use self::recycle::BinEmptier;
pub use self::trees::{DeleteTree, SnapshotExpirer, TreesService};

/// A result whose error is a [`cluster::ClusterError`], unless it names another.
type Result<T, E = cluster::ClusterError> = std::result::Result<T, E>;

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
    /// Starts the jobs that change the ACLs of a tree, or delete it.
    pub jobs: Jobs,
    /// The SMB servers, which must apply a change of a share before its request returns.
    pub smb: smb::Smb,
}
