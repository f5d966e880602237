//! The life cycle of blocks: [`publish`], track their [`mappings`], [`location`] and missing [`replicas`], and [`gc`] them.
//!
//! The state holds only block metadata. Nodes act on it by polling their repair and deletion queues, which are rows
//! rather than events, so a node that was offline misses nothing.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is deleted")]

pub mod digests;
pub mod gc;
pub mod location;
pub mod mappings;
pub mod publish;
pub mod replicas;
pub mod shards;
