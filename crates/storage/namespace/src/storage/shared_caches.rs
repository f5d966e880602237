//! The caches that all versions of the state share, because their entries need no invalidation.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use types::{AccessLists, BlockId, Digest, FileKind, Lin};

use crate::error::{Result, StoreError};
use crate::schema::family::Family;
use crate::schema::keys::{Key as _, LinkKey, RecordKey};
use crate::schema::rows::RecordRow;
use crate::storage::database::Rows;
use crate::storage::read::{Read as _, decode_row};
use crate::storage::write_feed::WriteFeed;

/// At least this many of the latest entries are kept, and at most twice as many, which take 25 MiB.
const GENERATION_LENGTH: usize = 200_000;
/// Maximum hints; on overflow they are all dropped.
const HINTS_MAX: usize = 4096;

#[derive(Default)]
pub struct SharedCaches {
    pub digests: DigestCache,
    pub links: LinkHints,
    pub writes: WriteFeed,
    lists: ListCache,
}

/// The digests of blocks that were given up, by the ID in their extents.
///
/// Such a block has no row, so only its extents record the digest, and no index leads to them. The cache saves most searches. It is
/// not part of the replicated state. An entry never becomes wrong, because a block ID is published only once.
#[derive(Default)]
pub struct DigestCache(Mutex<Generations>);

#[derive(Default)]
struct Generations {
    current: HashMap<BlockId, Digest>,
    previous: HashMap<BlockId, Digest>,
}

impl DigestCache {
    pub fn get(&self, block: BlockId) -> Option<Digest> {
        let generations = self.0.lock();
        generations.current.get(&block).or_else(|| generations.previous.get(&block)).copied()
    }

    pub fn insert(&self, block: BlockId, digest: Digest) {
        let mut generations = self.0.lock();
        if generations.current.len() >= GENERATION_LENGTH {
            generations.previous = std::mem::take(&mut generations.current);
        }
        generations.current.insert(block, digest);
    }
}

/// Where directories and new files were last found. Each permission check walks up to the root of its export, and looking up a known link
/// costs a fraction of a scan for it.
///
/// A hint is verified before each use, so nothing invalidates it, and all versions of the state share the hints.
#[derive(Default)]
pub struct LinkHints(Mutex<BTreeMap<Lin, (LinkKey, FileKind)>>);

impl LinkHints {
    /// Returns a link that is the inode's only one if it still exists. Unless the inode is known to have one link, that holds only
    /// for a directory.
    pub fn get(&self, lin: Lin, has_one_link: bool) -> Option<LinkKey> {
        let hints = self.0.lock();
        hints.get(&lin).filter(|(_, kind)| has_one_link || *kind == FileKind::Directory).map(|(link, _)| link.clone())
    }

    pub fn insert(&self, link: LinkKey, kind: FileKind) {
        let mut hints = self.0.lock();
        if hints.len() >= HINTS_MAX {
            hints.clear();
        }
        hints.insert(link.lin, (link, kind));
    }
}

/// The decoded access lists, which every permission check reads, also in the state machine. Those that were read last are used
/// only for an identical row, so the cache needs no invalidation.
#[derive(Default)]
struct ListCache(Mutex<Option<Decoded>>);

struct Decoded {
    row: Vec<u8>,
    lists: Arc<AccessLists>,
}

impl ListCache {
    fn decode(&self, key: &[u8], row: &[u8]) -> Result<Arc<AccessLists>> {
        let mut cached = self.0.lock();
        if let Some(known) = cached.as_ref().filter(|known| known.row == row) {
            return Ok(Arc::clone(&known.lists));
        }
        let record: RecordRow = decode_row(Family::Record, key, row)?;
        let lists: AccessLists = serde_json::from_slice(&record.value)
            .map_err(|error| StoreError::corrupt(Family::Record.name(), key, error))?;
        Ok(Arc::clone(&cached.insert(Decoded { row: row.to_vec(), lists: Arc::new(lists) }).lists))
    }
}

/// Returns the cluster's access lists.
pub fn access_lists(rows: &dyn Rows) -> Result<Arc<AccessLists>> {
    let key = RecordKey::of::<AccessLists>(AccessLists::NAME).encode();
    let unshared = ListCache::default();
    let cache = rows.caches().map_or(&unshared, |caches| &caches.lists);
    Ok(rows.get_with(Family::Record, &key, |row| cache.decode(&key, row))?.transpose()?.unwrap_or_default())
}
