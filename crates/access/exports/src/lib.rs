//! Exports and the permissions of files: the `Exports` and `Permissions` gRPC services.
//!
//! An export is a record that makes a directory available to mounts, NFS and SMB. The directory's access list says who may use it,
//! and the ACLs of the files restrict that further.
//!
//! | module | responsibility |
//! | --- | --- |
//! | `handlers`, `permissions` | the `Exports` and the `Permissions` service |
//! | `context` | the handles that they use |
//! | `lists` | setting access lists, deriving them from ACLs, and describing them to mounts |
//! | `acl` | reading, explaining and editing ACLs, and the job that edits a whole tree |
//! | `homes`, `recycle` | the checks of an export with homes; the task that empties recycle bins |

mod acl;
mod context;
mod handlers;
mod homes;
mod lists;
mod permissions;
mod recycle;

pub use self::acl::EditTree;
pub use self::context::ExportContext;
pub use self::handlers::ExportsService;
pub use self::lists::{check_convertible, convert_acls};
pub use self::permissions::PermissionsService;
pub use self::recycle::BinEmptier;
