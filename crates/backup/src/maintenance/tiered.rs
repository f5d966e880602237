//! What maintenance owes to tiered blocks: to keep them, and to record where it has moved them (rule P41).

use std::collections::BTreeSet;

use namespace::View;
use repo::{BlockAddress, Inventory, Roots};
use types::{BlockId, BlockLocation, CloudCopy, NewLocation, Relocation, SiteId};

use super::MaintenanceError;
use super::session::Session;
use crate::{State, StateError};

/// Blocks read per page, and relocated per operation.
const PAGE: usize = 1024;
/// Moved blocks that are looked up in one pass over the table `blocks`: about 30 MiB.
const LOOKUPS_MAX: usize = 1 << 16;

/// Returns the blocks that are tiered to the site. While its lock is held, no others can be added.
pub async fn roots(session: &Session) -> Result<Roots, MaintenanceError> {
    let mut roots = Roots::new(session.resources()).await?;
    let mut blocks = TieredBlocks::new(session).await?;
    while let Some(page) = blocks.next().await? {
        for (_, copy) in page {
            let known = BlockAddress::decode(&copy.address).map(|address| address.location);
            roots.add(session.keys.keyed(&copy.digest), known).await?;
        }
    }
    Ok(roots)
}

/// Updates the addresses of the tiered blocks that were repacked. If that fails, their reads need a lookup until the
/// next prune.
pub async fn update_addresses(session: &Session, state: &dyn State) {
    if let Err(error) = try_update_addresses(session, state).await {
        tracing::warn!(site = %session.record.name, %error, "failed to update the addresses of tiered blocks");
    }
}

async fn try_update_addresses(session: &Session, state: &dyn State) -> Result<(), MaintenanceError> {
    let mut blocks = TieredBlocks::new(session).await?;
    if blocks.is_done {
        return Ok(());
    }
    let Some((inventory, _)) = head(session).await? else { return Ok(()) };
    let mut moved = Vec::new();
    while let Some(page) = blocks.next().await? {
        for (block, copy) in page {
            let known = BlockAddress::decode(&copy.address);
            let current = match &known {
                Some(known) => inventory.address(known.location).await?,
                None => None,
            };
            if current.is_none() || current != known {
                moved.push((block, copy));
            }
        }
        if moved.len() >= LOOKUPS_MAX || (blocks.is_done && !moved.is_empty()) {
            Box::pin(look_up(session, state, std::mem::take(&mut moved))).await?;
        }
    }
    Ok(())
}

async fn look_up(
    session: &Session,
    state: &dyn State,
    moved: Vec<(BlockId, CloudCopy)>,
) -> Result<(), MaintenanceError> {
    let Some((inventory, commit)) = head(session).await? else { return Ok(()) };
    let digests: BTreeSet<_> = moved.iter().map(|(_, copy)| session.keys.keyed(&copy.digest)).collect();
    let found = inventory.find_blocks(&digests).await?;
    let mut relocations = Vec::new();
    for (block, old) in moved {
        let Some(row) = found.get(&session.keys.keyed(&old.digest)).and_then(|rows| rows.last()) else { continue };
        let Some(address) = inventory.address(row.location).await? else { continue };
        let to = NewLocation::Cloud { copy: CloudCopy { address: address.encode(), ..old.clone() }, commit };
        relocations.push(Relocation { block, from: BlockLocation::Cloud(old), to });
    }
    for relocations in relocations.chunks(PAGE) {
        state.relocate(relocations.to_vec()).await?;
    }
    Ok(())
}

/// Opens the site's newest commit, and returns its number too.
async fn head(session: &Session) -> Result<Option<(Inventory, u64)>, MaintenanceError> {
    let (view, id) = (session.view().await?, session.record.id);
    let Some(head) = runtime::blocking(move || view.site(id)).await?.state.head else { return Ok(None) };
    let open = Inventory::open(&session.site, session.record.repository, &session.keys, Some(&head.name));
    Ok(Some((Box::pin(open).await?, head.number)))
}

/// The blocks that are tiered to a site, as of one view.
struct TieredBlocks {
    view: View,
    site: SiteId,
    after: Option<BlockId>,
    is_done: bool,
}

impl TieredBlocks {
    async fn new(session: &Session) -> Result<Self, StateError> {
        let (view, site) = (session.view().await?, session.record.id);
        let open = move || {
            let is_done = !view.tiered_usage()?.contains_key(&site);
            Ok(Self { view, site, after: None, is_done })
        };
        runtime::blocking(open).await
    }

    async fn next(&mut self) -> Result<Option<Vec<(BlockId, CloudCopy)>>, StateError> {
        if self.is_done {
            return Ok(None);
        }
        let (view, after) = (self.view.clone(), self.after);
        let mut page = runtime::blocking(move || view.tiered_blocks(after, PAGE)).await?;
        (self.after, self.is_done) = (page.next, page.next.is_none());
        page.blocks.retain(|(_, copy)| copy.site == self.site);
        Ok(Some(page.blocks))
    }
}
