//! Access control: users and their roles, exports, and POSIX permissions
//! (docs/protocols/storage-cluster.md#authorization).

pub(crate) mod account;
pub(crate) mod acl;
pub(crate) mod blocklist;
pub(crate) mod credentials;
pub(crate) mod directory;
pub(crate) mod export;
pub(crate) mod list;
pub(crate) mod network;
pub(crate) mod permission;
pub(crate) mod user;
