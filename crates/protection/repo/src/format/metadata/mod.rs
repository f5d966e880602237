//! The small objects that describe a repository: bootstrap, owners, commits, manifests and saved cluster states.
//!
//! Bootstrap and owners are cleartext JSON. The others are encrypted under the metadata key ([`sealed`]).

pub(crate) mod bootstrap;
pub(crate) mod commit;
pub(crate) mod head;
pub(crate) mod head_copy;
pub(crate) mod manifest;
pub(crate) mod owner;
pub(crate) mod sealed;
pub(crate) mod soft_delete;
pub(crate) mod state;
