//! Exports and the permissions of files: the `Exports` and `Permissions` gRPC services.
//!
//! An export is a record that makes a directory available to mounts, NFS and SMB. Who may use it is the ACL of that directory.
//!
//! | module | responsibility |
//! | --- | --- |
//! | `handlers`, `permissions` | the `Exports` and the `Permissions` service |
//! | `context` | the handles that they use |
//! | `acl` | reading, explaining and editing ACLs, and the job that edits a whole tree |

mod acl;
mod context;
mod handlers;
mod permissions;

pub use self::acl::EditTree;
pub use self::context::ExportContext;
pub use self::handlers::ExportsService;
pub use self::permissions::PermissionsService;
