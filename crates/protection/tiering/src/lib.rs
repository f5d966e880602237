//! Decides which files live only in the cloud, and brings them back (docs/protocols/storage-data.md#block-locations).
//!
//! [`CloudTier`] moves single blocks to a site and reads them there, and [`cluster::data::BlockMover`] gives them
//! replicas again. This crate applies both to files: on request through [`jobs`], and by policy through the
//! [`TieringTask`]. [`Reads`] observes clients, to read ahead and to record accesses.
//!
//! No work needs to be resumed after a crash: each batch is one atomic relocation, and a new scan skips what has moved.

mod age;
mod cloud;
mod files;
pub mod jobs;
mod keys;
mod pins;
mod policy;
mod reads;
mod recall;
mod scan;
mod status;
mod task;
#[cfg(test)]
mod tests;

pub use cloud::{CloudTier, TierContext, TierError, TierOutcome};
pub use keys::{MissingKeys, TieringKeys};
pub use pins::set_pin;
pub use policy::AccessesReset;
pub use reads::{CloudReader, Reads};
pub use status::{describe, status};
pub use task::TieringTask;

use std::sync::Arc;

use cluster::ClusterError;
use cluster::data::BlockMover;
use control::State;
use futures::future::BoxFuture;
use tokio::sync::watch;
use types::{BlockId, PgId};
use wire::v1;

/// The totals of a run, which its caller may watch.
pub type Totals = watch::Sender<v1::MoveReport>;

/// Gives tiered blocks replicas again.
pub trait Mover: Send + Sync + 'static {
    /// See [`BlockMover::recall`].
    fn recall<'a>(&'a self, pg: PgId, blocks: &'a [BlockId]) -> BoxFuture<'a, Result<u64, ClusterError>>;

    /// See [`BlockMover::room`].
    fn room(&self) -> BoxFuture<'_, Result<u64, ClusterError>>;
}

impl Mover for BlockMover {
    fn recall<'a>(&'a self, pg: PgId, blocks: &'a [BlockId]) -> BoxFuture<'a, Result<u64, ClusterError>> {
        Box::pin(Self::recall(self, pg, blocks))
    }

    fn room(&self) -> BoxFuture<'_, Result<u64, ClusterError>> {
        Box::pin(Self::room(self))
    }
}

/// Tiers and recalls files. Dropping a future is safe at any point.
#[derive(Clone)]
pub struct Tiering {
    /// The replicated state.
    pub state: Arc<dyn State>,
    /// Access to the sites.
    pub cloud: Arc<CloudTier>,
    /// Stores recalled blocks.
    pub mover: Arc<dyn Mover>,
}

/// A result whose error is a [`cluster::ClusterError`], unless it names another.
type Result<T, E = ClusterError> = std::result::Result<T, E>;
