//! A repository opened for reading blocks, and lookups by digest in its tables.

use std::sync::Arc;
use std::time::Duration;

use namespace::View;
use repo::{BlockAddress, BlockRow, Inventory, OpenedSlot, ReaderKeys};
use runtime::{FileError, blocking};
use site::{Retry, Site};
use types::{Digest, RepositoryId, SiteId};

use super::{CloudTier, TierError};
use backup::IndexFile;

/// A reader is waiting, so requests are retried for only about three seconds.
const RETRIES: u32 = 4;
const RETRY_FIRST: Duration = Duration::from_millis(200);
const REQUEST_DEADLINE: Duration = Duration::from_secs(20);

/// What is kept of a site between reads.
pub(super) struct Connection {
    /// The URL and the repository that it was opened for.
    identity: (String, RepositoryId),
    site: Site,
    index: futures::lock::Mutex<Option<Arc<BlockIndex>>>,
}

/// A site with its current record and keys.
pub(super) struct Source {
    pub(super) record: types::Site,
    pub(super) keys: ReaderKeys,
    connection: Arc<Connection>,
}

/// The blocks of a repository as of one commit.
pub(super) struct BlockIndex {
    pub(super) commit: u64,
    inventory: Inventory,
    /// Newest first.
    files: Arc<[IndexFile]>,
}

impl CloudTier {
    /// Opens a site without making a request.
    pub(super) async fn open(&self, view: View, id: SiteId) -> Result<Source, TierError> {
        let context = self.context.clone();
        let known = self.connections.lock().get(&id).cloned();
        let open = move || {
            let record = view.site(id).map_err(control::StateError::from)?;
            let missing = || TierError::NoReadKey { site: record.name.clone() };
            let keys = ReaderKeys::derive(context.keys.read_key(record.repository).ok_or_else(missing)?);
            let identity = (record.url.clone(), record.repository);
            let connection = match known.filter(|known| known.identity == identity) {
                Some(known) => known,
                None => {
                    let retry = Retry::new(&context.clock, RETRIES, RETRY_FIRST);
                    let site = context.sites.open(&record)?.with_retries(REQUEST_DEADLINE, retry);
                    Arc::new(Connection { identity, site, index: futures::lock::Mutex::new(None) })
                }
            };
            Ok::<_, TierError>(Source { record, keys, connection })
        };
        let source = blocking(open).await?;
        self.connections.lock().insert(id, Arc::clone(&source.connection));
        Ok(source)
    }

    /// Makes the next request open a site again if it was unreachable: a directory may have been remounted.
    pub(super) fn close_after(&self, id: SiteId, error: &TierError) {
        if !error.is_damage() {
            self.connections.lock().remove(&id);
        }
    }

    /// Returns the index of the site's newest commit, if it has one. Downloads the runs that this node lacks.
    pub(super) async fn block_index(&self, source: &Source) -> Result<Option<Arc<BlockIndex>>, TierError> {
        let Some(head) = &source.record.state.head else { return Ok(None) };
        let mut index = source.connection.index.lock().await;
        if index.as_ref().is_none_or(|index| index.commit != head.number) {
            let id = source.record.repository;
            let keys = &source.keys.writer;
            let inventory = Box::pin(Inventory::open(source.site(), id, keys, Some(&head.name))).await?;
            let files = Box::pin(self.index.update(id, &inventory)).await?.into();
            *index = Some(Arc::new(BlockIndex { commit: head.number, inventory, files }));
        }
        Ok(index.clone())
    }
}

impl Source {
    pub(super) fn site(&self) -> &Site {
        &self.connection.site
    }

    pub(super) async fn read_slot(&self, address: &BlockAddress) -> Result<OpenedSlot, TierError> {
        Ok(address.read_slot(self.site(), self.record.repository, &self.keys.private).await?)
    }
}

impl BlockIndex {
    /// Returns the addresses of a block's copies, newest first.
    pub(super) async fn find(&self, digest: Digest, length: u32) -> Result<Vec<BlockAddress>, TierError> {
        let files = Arc::clone(&self.files);
        let digest = self.inventory.keys().keyed(&digest);
        let find = move || -> Result<Vec<BlockRow>, FileError> {
            files.iter().filter_map(|file| file.find(&digest).transpose()).collect()
        };
        let mut addresses = Vec::new();
        for BlockRow { location, .. } in blocking(find).await.map_err(repo::RepoError::from)? {
            if location.plain_length == length {
                addresses.extend(self.inventory.address(location).await?);
            }
        }
        Ok(addresses)
    }
}
