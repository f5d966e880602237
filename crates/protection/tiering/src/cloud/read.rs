//! Reads tiered blocks through a cache of decrypted slots.
//!
//! A read tries the block's recorded address, which costs one request. If that fails, it looks the digest up in the
//! site's tables, because a prune may have moved the block, and then at the other sites whose keys the cluster holds.
//! Every block is verified before any of it is returned.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use control::By;
use namespace::View;
use parking_lot::Mutex;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};
use repo::{BlockAddress, OpenedSlot, Writer, WriterKeys};
use runtime::blocking;
use types::{CloudCopy, Digest, SiteId};

use super::{CloudTier, Result, TierError};
use backup::sites::Verification;

/// The limit for the recorded address, and again for all other copies together. Clients wait for 60 s.
const DEADLINE: Duration = Duration::from_secs(25);
/// The limit for recording a failure.
const REPORT_DEADLINE: Duration = Duration::from_secs(2);

/// Slots by site, object and number. Objects are never overwritten, so an entry cannot be stale.
pub(super) type SlotCache = Cache<SlotKey, Arc<Slot>, SlotLength>;
type SlotKey = (SiteId, Writer, u32);

/// A decrypted slot. Small files share one, so reading one of them also caches its neighbours.
pub(super) struct Slot {
    opened: OpenedSlot,
    keys: WriterKeys,
    /// The blocks that have been verified, in their stored form.
    verified: Mutex<BTreeMap<Digest, Bytes>>,
}

#[derive(Clone)]
pub(super) struct SlotLength;

impl Weighter<SlotKey, Arc<Slot>> for SlotLength {
    fn weight(&self, _: &SlotKey, slot: &Arc<Slot>) -> u64 {
        slot.opened.length().max(4096) as u64
    }
}

pub(super) fn new_cache(bytes: u64) -> SlotCache {
    // Slots that were read ahead wait in the cold part.
    let mut options = OptionsBuilder::new();
    options.shards(1).hot_allocation(0.5).estimated_items_capacity(1024).weight_capacity(bytes.max(1));
    let options = options.build().expect("the options are valid for any capacity");
    Cache::with_options(options, SlotLength, DefaultHashBuilder::default(), DefaultLifecycle::default())
}

impl CloudTier {
    /// Returns a tiered block in its stored form. Concurrent reads of one slot share a request.
    ///
    /// # Errors
    /// No site returned an intact copy within 50 s. The error is that of the block's own site.
    pub async fn read(&self, copy: &CloudCopy) -> Result<Bytes> {
        let clock = &self.context.clock;
        let mut error = None;
        if let Some(address) = BlockAddress::decode(&copy.address) {
            let read = Box::pin(self.read_at(copy.site, address, copy.digest));
            match clock.timeout(DEADLINE, read).await.unwrap_or(Err(TierError::Timeout)) {
                Ok(stored) => return Ok(stored),
                Err(failed) => error = Some(failed),
            }
        }
        // The key of an address that a prune has outdated is deleted, and this node may lag behind a grant.
        let at_own_site =
            error.as_ref().is_none_or(|error| error.is_damage() || matches!(error, TierError::NoKey { .. }));
        let search = Box::pin(self.search(copy, at_own_site));
        let found = clock.timeout(DEADLINE, search).await.unwrap_or(Err(TierError::Timeout));
        let error = match found {
            Ok(stored) => return Ok(stored),
            Err(failed) => error.unwrap_or(failed),
        };
        if !matches!(error, TierError::State(_)) {
            // Best effort: the next read that fails tries again.
            let _ = clock.timeout(REPORT_DEADLINE, Box::pin(self.report(copy.site, error.to_string()))).await;
        }
        Err(error)
    }

    /// Makes `status` show a failed read until the site's next verification. Later failures write nothing.
    async fn report(&self, id: SiteId, reason: String) -> Result<()> {
        let _only = self.reporting.lock().await;
        let read = move |view: View| {
            let site = view.site(id)?;
            Ok::<_, namespace::Failure>((Verification::of(&view, &site)?.failed_read.is_some(), site))
        };
        let (is_known, site) = self.context.state.read_local(read).await?;
        // No verification would clear the record of a read-only site.
        if !is_known && !site.is_read_only() {
            let failure = (control::wall_time(&self.context.clock), reason);
            let note = |record: &mut Verification| record.failed_read = Some(failure.clone());
            Verification::update_by(&*self.context.state, By::NODE, &site, &note).await?;
        }
        Ok(())
    }

    /// Looks for other copies: first at the block's own site if `at_own_site`, then at the others.
    async fn search(&self, copy: &CloudCopy, at_own_site: bool) -> Result<Bytes> {
        let own = copy.site;
        let read = move |view: View| Ok::<_, control::StateError>((view.site(own)?.name, view.sites()?, view));
        let (name, mut sites, view) = self.context.state.read(read).await?;
        sites.retain(|site| at_own_site || site.id != own);
        sites.sort_by_key(|site| site.id != own);
        for site in sites {
            match Box::pin(self.search_site(view.clone(), site.id, copy)).await {
                Ok(Some(stored)) => return Ok(stored),
                Ok(None) | Err(TierError::NoKey { .. }) => {}
                Err(error) => tracing::info!(site = %site.name, %error, "failed to look up a tiered block"),
            }
        }
        Err(TierError::Lost { site: name })
    }

    async fn search_site(&self, view: View, site: SiteId, copy: &CloudCopy) -> Result<Option<Bytes>> {
        let source = self.open(view, site).await?;
        let Some(index) = self.block_index(&source).await? else { return Ok(None) };
        match self.read_any(site, index.find(copy.digest, copy.length).await?, copy.digest).await {
            Err(TierError::NoKey { .. }) => self.read_any(site, index.find_all(copy.digest).await?, copy.digest).await,
            read => read,
        }
    }

    /// Returns the first intact copy that this node has the key of.
    async fn read_any(&self, site: SiteId, copies: Vec<BlockAddress>, digest: Digest) -> Result<Option<Bytes>> {
        let mut none = Ok(None);
        for address in copies {
            match Box::pin(self.read_at(site, address, digest)).await {
                Err(error) if error.is_damage() => {}
                Err(error @ TierError::NoKey { .. }) => none = Err(error),
                read => return read.map(Some),
            }
        }
        none
    }

    async fn read_at(&self, site: SiteId, address: BlockAddress, digest: Digest) -> Result<Bytes> {
        let download = async {
            let source = self.open(self.context.state.view()?, site).await?;
            let opened = source.read_slot(&address).await.inspect_err(|error| self.close_after(site, error))?;
            Ok::<_, TierError>(Arc::new(Slot { opened, keys: source.keys.clone(), verified: Mutex::default() }))
        };
        let key = (site, address.object.writer, address.location.slot);
        let slot = self.slots.get_or_insert_async(&key, Box::pin(download)).await?;
        let verified = slot.verified.lock().get(&digest).cloned();
        if let Some(stored) = verified {
            return Ok(stored);
        }
        let verify = move || {
            let stored = address.extract(&slot.opened, &digest, &slot.keys)?;
            slot.verified.lock().insert(digest, stored.clone());
            Ok::<_, TierError>(stored)
        };
        // A damaged download must not hide a later, intact one.
        blocking(verify).await.inspect_err(|_| drop(self.slots.remove(&key)))
    }
}
