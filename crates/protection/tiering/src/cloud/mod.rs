//! The cloud tier: blocks whose only copy is in a repository (docs/protocols/storage-data.md#block-locations).
//!
//! Tiering uploads nothing. [`CloudTier::tier`] finds a block that a backup has stored, downloads and verifies that
//! copy, and only then frees the replicas. [`CloudTier::read`] gets it back in one request, through a cache.

mod read;
mod source;
mod verify;

pub use source::{BlockIndex, Source};
pub use verify::TierOutcome;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use backup::{BlockSource, IndexCache, Keys, Sites};
use control::{State, StateError};
use parking_lot::Mutex;
use repo::RepoError;
use runtime::{Clock, Files};
use site::SiteError;
use thiserror::Error;
use types::problem::{Problem, Remedy};
use types::{ErrorKind, SiteId};
use wire::ErrorCode;

use self::read::SlotCache;
use self::source::Connection;

/// A result whose error is a [`TierError`], unless it names another.
type Result<T, E = TierError> = std::result::Result<T, E>;

/// What the cloud tier needs from its node.
#[derive(Clone)]
pub struct TierContext {
    /// The replicated state.
    pub state: Arc<dyn State>,
    /// Reads of replicas.
    pub blocks: Arc<dyn BlockSource>,
    /// The keystore.
    pub keys: Arc<dyn Keys>,
    /// Site access.
    pub sites: Arc<dyn Sites>,
    /// The time source.
    pub clock: Clock,
    /// The local file system.
    pub files: Files,
    /// Scratch directory. Its contents need not survive a restart.
    pub dir: PathBuf,
    /// The memory for downloaded blocks, in bytes.
    pub cache_bytes: u64,
}

/// One node's access to tiered blocks.
pub struct CloudTier {
    context: TierContext,
    index: IndexCache,
    connections: Mutex<BTreeMap<SiteId, Arc<Connection>>>,
    slots: SlotCache,
    /// Held while a failed read is recorded.
    reporting: futures::lock::Mutex<()>,
}

impl CloudTier {
    /// Creates the tier, which does no I/O until it is used.
    pub fn new(context: TierContext) -> Self {
        let index = IndexCache::new(context.files.clone(), context.dir.clone());
        let reporting = futures::lock::Mutex::new(());
        Self { index, reporting, connections: Mutex::default(), slots: read::new_cache(context.cache_bytes), context }
    }

    /// Returns the bytes in the cache.
    pub fn cached_bytes(&self) -> u64 {
        self.slots.weight()
    }
}

/// An error while tiering a block or reading a tiered one.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "a field without a comment is what its name says")]
pub enum TierError {
    /// The replicated state cannot be read or changed.
    #[error(transparent)]
    State(#[from] StateError),
    /// The repository cannot be read.
    #[error(transparent)]
    Repository(#[from] RepoError),
    /// The node lacks the key of an object, or the site's tiering key.
    #[error("this node lacks the keys for that data at site {site:?}")]
    NoKey { site: String },
    /// The site did not return a block in time.
    #[error("the site that holds the data did not respond in time")]
    Timeout,
    /// The repository's tables do not list a tiered block.
    #[error("site {site:?} has lost a tiered block")]
    Lost { site: String },
    /// A prune is running, or new commits keep invalidating the verification.
    #[error("site {site:?} is being pruned or changed: try again when that has finished")]
    Busy { site: String },
}

impl TierError {
    /// Returns whether the site answered, but without an intact copy.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Lost { .. }) || matches!(self, Self::Repository(error) if error.is_damage())
    }
}

/// Clients do not retry the code `site`, since the node has done so. They report an I/O error, whatever the site said.
impl From<TierError> for wire::Failure {
    fn from(error: TierError) -> Self {
        let (kind, code) = match &error {
            TierError::State(error) => (error.kind(), ErrorCode::Tiering),
            TierError::Busy { .. } => (ErrorKind::Conflict, ErrorCode::Tiering),
            error if error.is_damage() => (ErrorKind::Corrupt, ErrorCode::Site),
            _ => (ErrorKind::Unavailable, ErrorCode::Site),
        };
        let problem = match &error {
            TierError::Repository(error) => error.explain(),
            TierError::NoKey { .. } => Problem::opaque(error.to_string()).remedy(Remedy::grant_tiering_keys()),
            TierError::Lost { site } => Problem::opaque(error.to_string()).remedy(Remedy::verify_site(site)),
            _ => error.to_string().into(),
        };
        Self::explained(kind, code, problem).context("cannot access tiered data")
    }
}

impl From<SiteError> for TierError {
    fn from(error: SiteError) -> Self {
        Self::Repository(error.into())
    }
}
