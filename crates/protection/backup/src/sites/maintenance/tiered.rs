//! Keeps tiered blocks across prunes, and updates their addresses afterwards
//! (docs/protocols/storage-data.md#block-locations).

use std::collections::{BTreeMap, BTreeSet};

use control::StateError;
use namespace::View;
use repo::{
    BlockAddress, Inventory, KeyedDigest, Location, ObjectNumber, ObjectRow, Roots, SecondRecipient, Table, Writer,
};
use types::{
    BlockId, BlockLocation, CloudCopy, Condition, NewLocation, Operation, RecordUpdate, Relocation, RepositoryId,
    SiteId,
};

use super::session::ClaimedSite;
use super::{MaintenanceError, Result};
use crate::sites::{GrantedKey, ReadKey, TieringKey, Verification, unfinished};

/// Blocks read per page, and relocated per operation.
const PAGE: usize = 1024;
/// Moved blocks that are looked up in one pass over the table `blocks`: about 30 MiB.
const LOOKUPS_MAX: usize = 1 << 16;

/// Returns the tiered blocks. Those of other sites count, because this one may have their only other copy. While its
/// lock is held, no block can be tiered to this site.
pub async fn roots(session: &ClaimedSite, view: View) -> Result<Roots> {
    let mut roots = Roots::new(session.resources()).await?;
    let mut blocks = TieredBlocks::of(view, None).await?;
    while let Some(page) = blocks.next().await? {
        for (_, copy) in page {
            let known = BlockAddress::decode(&copy.address).filter(|_| copy.site == session.record.id);
            let known = known.map(|address| address.location);
            roots.add(session.keys.keyed(&copy.digest), known).await?;
        }
    }
    Ok(roots)
}

/// Returns the site's tiering key, with all keys that are wrapped to it
/// (docs/protocols/protection-backups.md#tiering-keys).
pub async fn second_recipient(session: &ClaimedSite) -> Result<Option<SecondRecipient>, StateError> {
    let repository = session.record.repository;
    let read = move |view: View| {
        let Some(TieringKey { public, .. }) = TieringKey::of(&view, repository)? else { return Ok(None) };
        let mut keys = BTreeMap::<_, Vec<_>>::new();
        for record in view.records_with_prefix::<GrantedKey>(&GrantedKey::prefix(repository))? {
            keys.entry(record.value.0.holder).or_default().push(record.value.0);
        }
        Ok::<_, StateError>(Some(SecondRecipient { public, keys }))
    };
    session.state().read(read).await
}

/// Returns the names of the granted keys of objects that the head no longer lists. Those that a prune is about to release stay
/// until the next one, because the addresses of tiered blocks still name them. No backup may be running.
pub async fn unused_keys(session: &ClaimedSite) -> Result<Vec<String>> {
    let mut keys = second_recipient(session).await?.map(|second| second.keys).unwrap_or_default();
    let site = session.record.id;
    // No table lists the objects of an unfinished backup.
    if keys.is_empty() || session.state().read(move |view| unfinished::has_unfinished_uploads(&view, site)).await? {
        return Ok(Vec::new());
    }
    let Some((inventory, _)) = head(session).await? else { return Ok(Vec::new()) };
    let mut unread: u64 = inventory.runs().iter().filter(|run| run.table == Table::Objects).map(|run| run.rows).sum();
    let mut objects = Box::pin(inventory.scan::<ObjectRow>()).await?;
    while let Ok(Some(object)) = objects.next().await {
        keys.remove(&object.salt);
        unread = unread.saturating_sub(1);
    }
    // A run that cannot be read may list any object.
    if unread > 0 {
        return Ok(Vec::new());
    }
    Ok(keys.values().flatten().map(|key| GrantedKey::name(session.record.repository, key)).collect())
}

/// Deletes granted keys by name. What a failure leaves is deleted by the next prune.
pub async fn delete_keys(session: &ClaimedSite, names: &[String]) {
    for page in names.chunks(GrantedKey::PAGE) {
        let delete = |update: RecordUpdate, name: &String| update.delete::<GrantedKey>(name, Condition::Any);
        if let Err(error) = session.state().propose(page.iter().fold(RecordUpdate::default(), delete)).await {
            tracing::warn!(site = %session.record.name, %error, "failed to delete the keys of pruned objects");
            return;
        }
    }
}

/// Returns those of the `lost` objects that blocks tiered to a site are still in, and the bytes of these blocks.
pub(crate) async fn tiered_in(
    view: View,
    site: SiteId,
    lost: &BTreeSet<ObjectNumber>,
) -> Result<(BTreeSet<ObjectNumber>, u64), StateError> {
    let mut blocks = TieredBlocks::of(view, Some(site)).await?;
    let mut objects = BTreeSet::new();
    let mut bytes = 0;
    while !lost.is_empty()
        && let Some(page) = blocks.next().await?
    {
        for (_, copy) in page {
            let object = BlockAddress::decode(&copy.address).map(|address| address.location.object);
            if let Some(object) = object.filter(|object| lost.contains(object)) {
                objects.insert(object);
                bytes += u64::from(copy.length);
            }
        }
    }
    Ok((objects, bytes))
}

/// Finds the blocks that are tiered to a site, outside the `lost` objects. Returns one location in each object that has any,
/// and the number of blocks that were not found.
pub(crate) async fn locate(
    view: View,
    site: SiteId,
    inventory: &Inventory,
    lost: &BTreeSet<ObjectNumber>,
) -> Result<(BTreeMap<ObjectNumber, Location>, usize)> {
    let mut blocks = TieredBlocks::of(view, Some(site)).await?;
    let mut objects = BTreeMap::new();
    // An address is out of date in an older copy, after a rebuild, or if a prune has failed to update it.
    let mut moved = BTreeSet::new();
    let mut missing = 0;
    while let Some(page) = blocks.next().await? {
        for (_, copy) in page {
            match BlockAddress::decode(&copy.address).filter(|known| !lost.contains(&known.location.object)) {
                Some(known) if objects.contains_key(&known.location.object) => {}
                Some(known) if inventory.address(known.location).await.ok().flatten().as_ref() == Some(&known) => {
                    objects.insert(known.location.object, known.location);
                }
                _ => _ = moved.insert(inventory.keys().keyed(&copy.digest)),
            }
        }
        if moved.len() >= LOOKUPS_MAX || blocks.is_done {
            let rows = Box::pin(inventory.find_blocks(&moved)).await?.into_values().flatten();
            for row in rows.filter(|row| !lost.contains(&row.location.object)) {
                objects.insert(row.location.object, row.location);
                moved.remove(&row.digest);
            }
            missing += std::mem::take(&mut moved).len();
        }
    }
    Ok((objects, missing))
}

/// The numbers of tiered blocks that cannot be read at their recorded addresses, according to a site's tables.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Survey {
    /// Those that a lookup finds elsewhere.
    pub moved: usize,
    /// Those that are only in objects for which the nodes have no key.
    pub keyless: usize,
    /// Those that no table lists.
    pub missing: usize,
}

/// Compares the blocks that are tiered to a site with the head of the same `view`. They differ if the cluster has been reverted
/// to before a prune, because the addresses and keys that the prune recorded are then lost.
pub(crate) async fn survey(session: &ClaimedSite, view: View) -> Result<Survey> {
    let types::Site { id, repository, .. } = session.record;
    let head = view.site(id)?.state.head;
    let head = session.site_head().read::<MaintenanceError>(head.as_ref()).await?;
    let reads_all = ReadKey::is_granted(&view, repository)?;
    let inventory = Inventory::at(session.repository(), head);
    let mut copies = Copies { inventory, view: view.clone(), repository, reads_all, readable: BTreeMap::new() };
    let mut blocks = TieredBlocks::of(view, Some(id)).await?;
    let mut survey = Survey::default();
    let mut suspects = BTreeSet::new();
    while let Some(page) = blocks.next().await? {
        for (_, copy) in page {
            let known = BlockAddress::decode(&copy.address);
            let current = if let Some(known) = &known { copies.readable(known.location).await? } else { None };
            if known.is_none_or(|known| Some(known.object.writer) != current) {
                suspects.insert(session.keys.keyed(&copy.digest));
            }
        }
        if suspects.len() >= LOOKUPS_MAX || blocks.is_done {
            Box::pin(copies.classify(std::mem::take(&mut suspects), &mut survey)).await?;
        }
    }
    Ok(survey)
}

/// The copies of blocks in one commit, and the nodes' keys at that time.
struct Copies {
    inventory: Inventory,
    view: View,
    repository: RepositoryId,
    /// Whether the nodes have the private key.
    reads_all: bool,
    readable: BTreeMap<ObjectNumber, Option<Writer>>,
}

impl Copies {
    /// Returns the object that a location is in, if the tables list it and the nodes have a key of it.
    async fn readable(&mut self, location: Location) -> Result<Option<Writer>> {
        if let Some(known) = self.readable.get(&location.object) {
            return Ok(*known);
        }
        let mut readable = None;
        if let Some(BlockAddress { object, .. }) = self.inventory.address(location).await? {
            let view = self.view.clone();
            let repository = self.repository;
            let salt = object.salt;
            let has_key =
                self.reads_all || runtime::blocking(move || GrantedKey::any_of(&view, repository, salt)).await?;
            readable = has_key.then_some(object.writer);
        }
        self.readable.insert(location.object, readable);
        Ok(readable)
    }

    async fn classify(&mut self, digests: BTreeSet<KeyedDigest>, survey: &mut Survey) -> Result<()> {
        let found = Box::pin(self.inventory.find_blocks(&digests)).await?;
        survey.missing += digests.len() - found.len();
        for rows in found.into_values() {
            let mut has_key = false;
            for row in rows {
                has_key |= self.readable(row.location).await?.is_some();
            }
            *(if has_key { &mut survey.moved } else { &mut survey.keyless }) += 1;
        }
        Ok(())
    }
}

/// Updates the addresses of the tiered blocks that were repacked, or whose object is lost. If that fails, their reads need a lookup until the
/// next prune.
pub async fn update_addresses(session: &ClaimedSite) {
    if let Err(error) = try_update_addresses(session).await {
        tracing::warn!(site = %session.record.name, %error, "failed to update the addresses of tiered blocks");
    }
}

async fn try_update_addresses(session: &ClaimedSite) -> Result<()> {
    let mut blocks = TieredBlocks::of(session.view().await?, Some(session.record.id)).await?;
    if blocks.is_done {
        return Ok(());
    }
    let Some((inventory, _)) = head(session).await? else { return Ok(()) };
    let lost = Verification::read(session.state(), &session.record).await?.lost;
    let mut moved = Vec::new();
    while let Some(page) = blocks.next().await? {
        for (block, copy) in page {
            let known = BlockAddress::decode(&copy.address);
            let current = if let Some(known) = &known { inventory.address(known.location).await? } else { None };
            if current != known || current.is_none_or(|current| lost.contains(&current.location.object)) {
                moved.push((block, copy));
            }
        }
        if moved.len() >= LOOKUPS_MAX || (blocks.is_done && !moved.is_empty()) {
            Box::pin(look_up(session, std::mem::take(&mut moved))).await?;
        }
    }
    Ok(())
}

async fn look_up(session: &ClaimedSite, moved: Vec<(BlockId, CloudCopy)>) -> Result<()> {
    let Some((inventory, commit)) = head(session).await? else { return Ok(()) };
    let digests: BTreeSet<_> = moved.iter().map(|(_, copy)| session.keys.keyed(&copy.digest)).collect();
    let found = inventory.find_blocks(&digests).await?;
    let lost = Verification::read(session.state(), &session.record).await?.lost;
    let mut relocations = Vec::new();
    for (block, old) in moved {
        let copies = found.get(&session.keys.keyed(&old.digest)).map_or(&[][..], Vec::as_slice);
        let mut ranked = Vec::new();
        for row in copies {
            let Some(address) = inventory.address(row.location).await? else { continue };
            let repository = session.record.repository;
            let salt = address.object.salt;
            let is_granted = move |view: View| GrantedKey::any_of(&view, repository, salt);
            let has_key = copies.len() == 1 || session.state().read_local(is_granted).await?;
            ranked.push(((!lost.contains(&row.location.object), has_key), address));
        }
        let Some((_, address)) = ranked.into_iter().max_by_key(|(rank, _)| *rank) else { continue };
        let to = NewLocation::Cloud { copy: CloudCopy { address: address.encode(), ..old.clone() }, commit };
        relocations.push(Relocation { block, from: BlockLocation::Cloud(old), to });
    }
    for relocations in relocations.chunks(PAGE) {
        session.state().propose(Operation::Relocate(relocations.to_vec())).await?;
    }
    Ok(())
}

/// Opens the site's newest commit, and returns its number too.
async fn head(session: &ClaimedSite) -> Result<Option<(Inventory, u64)>> {
    let id = session.record.id;
    let Some(head) = session.state().read(move |view| view.site(id)).await?.state.head else { return Ok(None) };
    let read = session.site_head().read::<MaintenanceError>(Some(&head)).await?;
    Ok(Some((Inventory::at(session.repository(), read), head.number)))
}

/// The blocks that are tiered to a site, as of one view.
struct TieredBlocks {
    view: View,
    /// `None` selects all sites.
    site: Option<SiteId>,
    after: Option<BlockId>,
    is_done: bool,
}

impl TieredBlocks {
    async fn of(view: View, site: Option<SiteId>) -> Result<Self, StateError> {
        let open = move || {
            let is_done = !view.tiered_usage()?.keys().any(|id| site.is_none_or(|site| site == *id));
            Ok(Self { view, site, after: None, is_done })
        };
        runtime::blocking(open).await
    }

    async fn next(&mut self) -> Result<Option<Vec<(BlockId, CloudCopy)>>, StateError> {
        if self.is_done {
            return Ok(None);
        }
        let view = self.view.clone();
        let after = self.after;
        let mut page = runtime::blocking(move || view.tiered_blocks(after, PAGE)).await?;
        (self.after, self.is_done) = (page.next, page.next.is_none());
        page.blocks.retain(|(_, copy)| self.site.is_none_or(|site| site == copy.site));
        Ok(Some(page.blocks))
    }
}
