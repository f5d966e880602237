//! The gRPC services for file system clients, and the admission of a caller to an export, which other services use too.
//!
//! Handlers translate between the protocol and the layers below. The `auth` crate decides who may call a method, and the
//! state machine decides what an operation does.
//!
//! | module | responsibility |
//! | --- | --- |
//! | `namespace`, `leases`, `blocks`, `files` | the four services |
//! | `context` | the handles that they use |
//! | `admission`, `attribution` | what a request may access, and whom the file audit names for it |
//! | `reads`, `disk_usage`, `results` | the responses to metadata reads and changes |
//! | `allowances` | the room in quotas that is reserved for the changes that a client buffers |
//! | `budget`, `sessions` | the limits on each user's memory and sessions |
//! | `mount_losses` | the alert about changes that a mount could not commit |
//! | `io_history` | the statistics of recent client I/O |
//! | `handler`, `origin` | what the handlers of all crates share, and the auditing of their results |

// Proving that the futures of the `Files` service are `Send` exceeds the default.
#![recursion_limit = "256"]

pub mod admission;
mod allowances;
mod attribution;
pub mod blocks;
pub mod budget;
mod context;
mod disk_usage;
#[cfg(debug_assertions)]
mod early_ack;
mod files;
mod handler;
mod io_history;
mod leases;
pub mod mount_losses;
mod namespace;
mod origin;
mod reads;
mod results;
mod sessions;

use std::sync::Arc;

use wire::v1;

pub use self::blocks::BlocksService;
pub use self::context::FileContext;
pub use self::handler::{
    NAME_LENGTH_MAX, Provider, check_name, existing, is_from_node, node_addresses, principal, too_many,
};
pub use self::io_history::{IoHistory, IoKind};
pub use self::leases::LeasesService;
pub use self::namespace::NamespaceService;
pub use self::origin::{AuditContext, Origin};
pub use self::sessions::SessionCharges;

/// Returns the methods of the four services. Naming them here compiles their codecs with this crate, which is fully optimized.
pub fn methods(context: Arc<dyn Provider<FileContext>>) -> Vec<wire::ServedMethod> {
    let mut methods = v1::namespace_server::methods(NamespaceService(Arc::clone(&context)));
    methods.extend(v1::leases_server::methods(LeasesService(Arc::clone(&context))));
    methods.extend(v1::blocks_server::methods(BlocksService(Arc::clone(&context))));
    methods.extend(v1::files_server::methods(files::FilesService(context)));
    methods
}

/// A result whose error is a [`cluster::ClusterError`], unless it names another.
type Result<T, E = cluster::ClusterError> = std::result::Result<T, E>;
