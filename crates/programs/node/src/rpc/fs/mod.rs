//! Services for file system clients: metadata and block data.

pub mod admission;
mod allowances;
mod attribution;
pub mod blocks;
mod disk_usage;
#[cfg(debug_assertions)]
mod early_ack;
mod files;
mod leases;
mod namespace;
mod reads;
mod results;
mod sessions;

pub use self::blocks::BlocksService;
pub use self::files::FilesService;
pub use self::leases::LeasesService;
pub use self::namespace::NamespaceService;
pub use self::sessions::SessionCharges;
