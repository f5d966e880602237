//! The jobs that bring files back from a snapshot of this cluster: a restore to a new path, a rollback in place, and the
//! undo of one user's changes. Each job opens a client session on the node that runs it. Restored files share their
//! blocks with the snapshot, so no file data is copied.
//!
//! | module | responsibility |
//! | --- | --- |
//! | `requests` | validating a request and starting its job |
//! | `restore` | the job that restores a file or tree to a new path |
//! | `rollback` | the job that makes a path equal to its version in a snapshot |
//! | `comparison`, `moves` | what a rollback must change; moving renamed directories back |
//! | `undo` | planning and applying the undo of one user's changes, from the file audit |
//! | `copy` | creating live copies of a snapshot's files and directories, for all of these |
//! | `survey` | the size of a tree in a snapshot, and its files that cannot be read |
//! | `settings` | giving restored directories their exports, quotas and placement rules back |

mod comparison;
mod copy;
mod moves;
mod requests;
mod restore;
mod rollback;
mod safeguards;
mod settings;
mod survey;
mod undo;

pub use self::copy::{Restored, TreeCopy};
pub use self::requests::SnapshotRestorer;
pub use self::restore::SnapshotRestore;
pub use self::rollback::Rollback;
pub use self::safeguards::Safeguards;
pub use self::settings::missing_export_alerts;

/// A result whose error is a [`cluster::ClusterError`], unless it names another.
type Result<T, E = cluster::ClusterError> = std::result::Result<T, E>;
