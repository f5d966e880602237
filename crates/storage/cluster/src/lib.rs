//! The distributed layer of a node: everything between the RPC handlers and the storage engines.
//!
//! | module | responsibility |
//! | --- | --- |
//! | [`net`] | connections, addresses, failure detection, the Raft transport |
//! | [`accounts`] | the cached directory of users and groups |
//! | [`data`] | quorum writes and reads of blocks |
//! | [`repair`] | detection of lost replicas, and replica repair |
//! | [`balance`] | pools, and the moves of replicas between volumes |
//! | [`capacity`] | the daily samples of the usable space |
//! | [`copies`] | which volumes keep a copy of the metadata |
//! | [`defragment`] | flushing tails, merging short extents, and replacing mostly dead blocks |
//! | [`erasure`] | conversion of cold blocks to shards, and back |
//! | [`gc`] | deletion of freed, orphaned and stray replicas |
//! | [`leases`] | recall and revocation of directory leases |
//! | [`maintenance`] | scrubs of blocks and metadata, compaction, volume retries, consistency checks, deferred metadata work |
//! | [`membership`] | node states, failure detection, voters and removal |
//! | [`rules`] | the placement rules of directories, and moving data to obey them |
//! | [`secrets`] | distribution of keys and site credentials |
//! | [`pki`] | the certificate and roots of a node, and the rotation of the CA |
//! | [`time`] | lease ticks and state time |
//! | [`format_level`] | which formats the nodes may write, and which releases may be members |
//! | [`health`] | healthy, degraded or unavailable, and the progress of recovery |
//! | [`status`] | the report behind `holdfast cluster status` |
//!
//! Background work is written as [`control::Task`]s. Each holds only the handles that it needs, such as [`net::Peers`] or
//! [`ReplicatedState`], the implementation of [`control::State`] on Raft. The `node` crate constructs and starts them.

pub mod accounts;
mod action_rate;
mod alerts;
pub mod balance;
pub mod capacity;
pub mod copies;
pub mod data;
pub mod defragment;
pub mod device;
pub mod erasure;
mod error;
pub mod format_level;
#[cfg(feature = "fuzzing")]
#[path = "../tests/internal/fuzzing.rs"]
pub mod fuzzing;
pub mod gc;
pub mod health;
pub mod leases;
pub mod maintenance;
pub mod membership;
pub mod net;
mod owner_check;
pub mod pacing;
pub mod pki;
pub mod repair;
pub mod rules;
pub mod secrets;
mod state;
pub mod status;
mod survival;
pub mod time;

pub use action_rate::ActionRate;
pub use alerts::metadata_damage;
pub use error::ClusterError;
pub(crate) use error::Result;
pub use state::ReplicatedState;
