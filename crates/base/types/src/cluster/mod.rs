//! The cluster model: topology, replica bookkeeping and state consistency checks.

pub(crate) mod address;
pub(crate) mod consistency;
pub(crate) mod distance;
pub(crate) mod erasure;
pub(crate) mod labels;
pub(crate) mod location;
pub(crate) mod pool;
pub(crate) mod replica;
pub(crate) mod room;
pub(crate) mod rule;
pub(crate) mod topology;
