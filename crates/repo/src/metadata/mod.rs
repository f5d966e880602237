//! The small objects that describe a repository: bootstrap, owners, commits and saved cluster states.
//!
//! Bootstrap and owners are cleartext JSON. Commits and states are encrypted under the metadata key ([`sealed`]).

pub(crate) mod bootstrap;
pub(crate) mod commit;
pub(crate) mod owner;
mod sealed;
pub(crate) mod state;
