//! Block I/O: storing blocks on a placement group, publishing their extents, and fetching them.
//!
//! The client chunks data with FastCDC, hashes and compresses each chunk once, and assigns its block ID. The encoded
//! bytes then travel unchanged to the replicas and, later, into backups.

pub(crate) mod fetch;
pub(crate) mod pack;
pub(crate) mod publish;
pub(crate) mod put;
