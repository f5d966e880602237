//! Tiers the blocks of files.

use std::collections::{BTreeMap, BTreeSet};

use backup::sites::TieringKey;
use namespace::View;
use types::{BlockId, ErrorKind, Extent, Lin, Revision, Site, SiteId, SnapshotId};
use wire::{ErrorCode, Failure};

use crate::pins::Pins;
use crate::scan::{Batch, Scan};
use crate::{Result, Tiering, Totals};

impl Tiering {
    /// Tiers the blocks of a file or tree that are not pinned, each to the first site that has it.
    pub(crate) async fn tier(&self, root: Lin, snapshot: Option<SnapshotId>, progress: &Totals) -> Result<()> {
        let sites = self.state.read(|view| readable_sites(&view)).await?;
        if sites.is_empty() {
            let message = "no policy has a site with a tiering key";
            return Err(Failure::new(ErrorKind::Conflict, ErrorCode::NoTieringKey, message).into());
        }
        let mut scan = Scan::new(vec![root], snapshot);
        while let Some(batch) = scan.next(&*self.state).await? {
            self.tier_batch(&sites, batch, progress).await?;
        }
        Ok(())
    }

    /// Returns whether every block that is not pinned has been tiered.
    pub(crate) async fn tier_batch(&self, sites: &[SiteId], mut batch: Batch, progress: &Totals) -> Result<bool> {
        let mut seen = BTreeSet::new();
        batch.retain(|found| !found.is_tiered() && seen.insert(found.extent.block));
        if batch.is_empty() {
            return Ok(true);
        }
        let (mut extents, pinned_bytes) = self.state.read(move |view| unpinned(&view, batch)).await?;
        progress.send_modify(|progress| progress.pinned_bytes += pinned_bytes);
        let locks = self.state.read(|view| Locks::load(&view)).await?;
        let mut failure = None;
        let mut lacks_keys = false;
        for &site in sites {
            if extents.is_empty() {
                break;
            }
            let (withheld, offered): (Vec<_>, Vec<_>) =
                extents.iter().cloned().partition(|extent| locks.withhold(extent.block, site));
            match Box::pin(self.cloud.tier(site, &offered)).await {
                Ok(outcome) => {
                    progress.send_modify(|progress| {
                        progress.moved_bytes += outcome.bytes;
                        progress.damage = outcome.damage.as_ref().map_or(progress.damage.clone(), ToString::to_string);
                    });
                    lacks_keys |= outcome.lacks_keys;
                    extents = [outcome.kept, withheld].concat();
                }
                Err(error) => failure = failure.or(Some(Failure::from(error))),
            }
        }
        let (withheld, kept): (Vec<_>, Vec<_>) =
            extents.iter().cloned().partition(|extent| sites.iter().any(|site| locks.withhold(extent.block, *site)));
        let kept = block_bytes(&kept);
        progress.send_modify(|progress| {
            progress.pinned_bytes += block_bytes(&withheld);
            progress.skipped_bytes += kept;
            progress.lacks_keys |= lacks_keys && kept > 0;
        });
        failure.filter(|_| kept > 0).map_or(Ok(extents.is_empty()), |failure| Err(failure.into()))
    }
}

fn block_bytes(extents: &[Extent]) -> u64 {
    extents.iter().map(|extent| u64::from(extent.block_length)).sum()
}

/// Keeps the data of a locked snapshot from the stores that were configured after it. Otherwise an admin could move that data to a
/// store of its own, and destroy it there.
struct Locks {
    /// The revisions of the locked snapshots.
    snapshots: Vec<Revision>,
    /// The revision since which each site has led to the same store.
    sites: BTreeMap<SiteId, Revision>,
}

impl Locks {
    fn load(view: &View) -> Result<Self> {
        let locked = view.snapshots()?.into_iter().filter(|snapshot| snapshot.locked_until.is_some());
        // The ID of a site is the revision that added it.
        let since = |site: Site| (site.id, site.state.rerouted.max(Revision(site.id.0)));
        let snapshots = locked.map(|snapshot| snapshot.revision).collect();
        Ok(Self { snapshots, sites: view.sites()?.into_iter().map(since).collect() })
    }

    fn withhold(&self, block: BlockId, site: SiteId) -> bool {
        // The ID of a session is the revision that opened it, so no earlier snapshot has its blocks.
        let opened = Revision(block.session.0);
        self.sites.get(&site).is_none_or(|since| self.snapshots.iter().any(|locked| (opened..*since).contains(locked)))
    }
}

/// Returns the sites of all policies that have a tiering key, preferred ones first.
fn readable_sites(view: &View) -> Result<Vec<SiteId>> {
    let mut sites = Vec::new();
    for site in view.policies()?.into_iter().flat_map(|policy| policy.spec.sites) {
        if !sites.contains(&site) && TieringKey::of(view, view.site(site)?.repository)?.is_some() {
            sites.push(site);
        }
    }
    Ok(sites)
}

/// Returns the extents whose blocks are not pinned, and the bytes of the others.
fn unpinned(view: &View, batch: Batch) -> Result<(Vec<Extent>, u64)> {
    let pins = Pins::load(view)?;
    let mut extents = Vec::new();
    let mut pinned_bytes = 0;
    for found in batch {
        if pins.covers_block(view, found.lin, found.extent.block)? {
            pinned_bytes += found.length();
        } else {
            extents.push(found.extent);
        }
    }
    Ok((extents, pinned_bytes))
}
