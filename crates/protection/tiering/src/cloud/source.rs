//! A repository opened for reading blocks, and lookups by digest in its tables.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use control::StateError;
use namespace::View;
use repo::{BlockAddress, BlockRow, Inventory, OpenedSlot, PrivateKey, Repository, SlotKey, WriterKeys};
use runtime::blocking;
use site::{Retry, Site};
use types::{Digest, Generation, RepositoryId, SiteId};

use super::{CloudTier, Result, TierError};
use backup::sites::{GrantedKey, SiteHead, TieringKey};
use backup::{Activity, IndexFile};

/// A reader is waiting, so requests are retried for only about three seconds.
const RETRIES: u32 = 4;
const RETRY_FIRST: Duration = Duration::from_millis(200);
const REQUEST_DEADLINE: Duration = Duration::from_secs(20);

/// What is kept of a site between reads.
pub(super) struct Connection {
    /// The generation and the repository that it was opened for.
    identity: (Generation, RepositoryId),
    site: Site,
    index: futures::lock::Mutex<Option<Arc<BlockIndex>>>,
}

/// A site with its current record and keys.
#[derive(Clone)]
pub struct Source {
    pub record: types::Site,
    pub(super) keys: WriterKeys,
    /// The repository's private key, during an instant recovery.
    pub private: Option<PrivateKey>,
    /// The versions of the tiering key.
    tiering: Vec<PrivateKey>,
    view: View,
    connection: Arc<Connection>,
}

/// The blocks of a repository as of one commit.
pub struct BlockIndex {
    pub(super) commit: u64,
    pub inventory: Inventory,
    /// Newest first.
    files: Arc<[IndexFile]>,
}

impl CloudTier {
    /// Opens a site without making a request.
    pub(crate) async fn open(&self, view: View, id: SiteId) -> Result<Source> {
        let context = self.context.clone();
        let known = self.connections.lock().get(&id).cloned();
        let open = move || {
            let record = view.site(id).map_err(StateError::from)?;
            let missing = || TierError::NoKey { site: record.name.clone() };
            let private = context.keys.read_key(record.repository);
            let versions = TieringKey::of(&view, record.repository).map_err(StateError::from)?.map(|key| key.versions);
            let tiering: Vec<_> =
                versions.into_iter().flatten().filter_map(|id| context.keys.tiering_key(id)).collect();
            if private.is_none() && tiering.is_empty() {
                return Err(missing());
            }
            let keys = context.keys.writer_keys(record.repository).ok_or_else(missing)?;
            let identity = (record.generation, record.repository);
            let connection = match known.filter(|known| known.identity == identity) {
                Some(known) => known,
                None => {
                    let retry = Retry::new(&context.clock, RETRIES, RETRY_FIRST);
                    let site = context.sites.open(&record)?;
                    let site = context.sites.meter().count(&site, record.repository, Activity::Tiering);
                    let site = site.with_retries(REQUEST_DEADLINE, retry);
                    Arc::new(Connection { identity, site, index: futures::lock::Mutex::new(None) })
                }
            };
            Ok::<_, TierError>(Source { record, keys, private, tiering, view, connection })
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
    pub(crate) async fn block_index(&self, source: &Source) -> Result<Option<Arc<BlockIndex>>> {
        let Some(head) = &source.record.state.head else { return Ok(None) };
        let mut index = source.connection.index.lock().await;
        if index.as_ref().is_none_or(|index| index.commit != head.number) {
            let id = source.record.repository;
            let keys = &source.keys;
            let site_head = SiteHead::new(&*self.context.state, &source.record, source.site(), keys);
            let read = Box::pin(site_head.read::<TierError>(Some(head))).await?;
            let inventory = Inventory::at(Repository::with_keys(source.site(), id, keys), read);
            let files = Box::pin(self.index.update(id, &inventory, usize::MAX)).await?.unwrap_or_default().into();
            *index = Some(Arc::new(BlockIndex { commit: head.number, inventory, files }));
        }
        Ok(index.clone())
    }
}

impl Source {
    pub fn site(&self) -> &Site {
        &self.connection.site
    }

    /// Downloads and decrypts a slot. If it seems damaged, does so again on a new connection.
    pub(super) async fn read_slot(&self, address: &BlockAddress) -> Result<OpenedSlot> {
        match Box::pin(self.read_slot_once(address)).await {
            Err(error) if error.is_damage() => self.site().reconnect(),
            result => return result,
        }
        Box::pin(self.read_slot_once(address)).await
    }

    async fn read_slot_once(&self, address: &BlockAddress) -> Result<OpenedSlot> {
        let missing = TierError::NoKey { site: self.record.name.clone() };
        if self.private.is_none() && !self.has_keys_of(address).await? {
            return Err(missing);
        }
        let sealed = address.fetch_slot(self.site()).await?;
        let this = self.clone();
        blocking(move || {
            let id = this.record.repository;
            if let Some(private) = &this.private {
                return Ok(sealed.open(id, &sealed.key, private)?);
            }
            let (key, version) = this.granted(&sealed.key)?.ok_or(missing)?;
            Ok(sealed.open(id, &key, version)?)
        })
        .await
    }

    /// Returns whether any key of a block's object is granted.
    pub(super) async fn has_keys_of(&self, address: &BlockAddress) -> Result<bool, StateError> {
        let view = self.view.clone();
        let repository = self.record.repository;
        let salt = address.object.salt;
        Ok(blocking(move || GrantedKey::any_of(&view, repository, salt)).await?)
    }

    /// Returns a key as it is wrapped to the tiering key, and the version that opens it. Blocks.
    pub fn granted(&self, key: &SlotKey) -> Result<Option<(SlotKey, &PrivateKey)>, StateError> {
        let record = self.view.record::<GrantedKey>(&GrantedKey::name(self.record.repository, key))?;
        Ok(record.and_then(|record| self.version_of(&record.value.0).map(|version| (record.value.0, version))))
    }

    /// Returns the version of the tiering key that a key is wrapped to. Blocks.
    pub fn version_of(&self, key: &SlotKey) -> Option<&PrivateKey> {
        self.tiering.iter().find(|version| key.opens_with(self.record.repository, version))
    }
}

impl BlockIndex {
    /// Like [`Self::find`], which returns one copy for each run, but returns all and reads from the site.
    pub(super) async fn find_all(&self, digest: Digest) -> Result<Vec<BlockAddress>> {
        let digests = BTreeSet::from([self.inventory.keys().keyed(&digest)]);
        let mut addresses = Vec::new();
        for row in Box::pin(self.inventory.find_blocks(&digests)).await?.into_values().flatten().rev() {
            addresses.extend(self.inventory.address(row.location).await?);
        }
        Ok(addresses)
    }

    /// Returns the addresses of a block's copies, newest first.
    pub async fn find(&self, digest: Digest, length: u32) -> Result<Vec<BlockAddress>> {
        let files = Arc::clone(&self.files);
        let digest = self.inventory.keys().keyed(&digest);
        let find =
            move || files.iter().filter_map(|file| file.find(&digest).transpose()).collect::<Result<Vec<_>, _>>();
        let mut addresses = Vec::new();
        for BlockRow { location, .. } in blocking(find).await.map_err(repo::RepoError::from)? {
            if location.plain_length == length {
                addresses.extend(self.inventory.address(location).await?);
            }
        }
        Ok(addresses)
    }
}
