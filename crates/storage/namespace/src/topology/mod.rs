//! Cluster topology: nodes ([`registry`]), pools ([`pools`]), and the replicas of placement groups ([`backfill`]).

pub mod backfill;
pub mod pools;
pub mod registry;
