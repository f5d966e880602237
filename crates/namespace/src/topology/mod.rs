//! Cluster topology: nodes, pools and placement groups ([`registry`]), and replica reassignment ([`backfill`]).

pub mod backfill;
pub mod registry;
