//! Frees the replicas of blocks that a repository verifiably holds.
//!
//! 1. Each block's digest is looked up in the site's newest commit.
//! 2. That copy is downloaded, never taken from the cache, and is decrypted and verified.
//! 3. A replica is verified too. A digest is only the writer's claim, and a false one would expose another file's data.
//! 4. The blocks are relocated, unless the site has a newer commit or a prune has begun.

use std::collections::BTreeMap;

use backup::sites::SiteHead;
use bytes::Bytes;
use control::StateError;
use futures::stream::{self, StreamExt as _};
use repo::BlockAddress;
use runtime::blocking;
use types::{BlockId, BlockLocation, CloudCopy, Extent, NewLocation, Operation, Outcome, Relocation, SiteId};

use super::source::Source;
use super::{CloudTier, Result, TierError};

/// Concurrent downloads.
const DOWNLOADS_MAX: usize = 16;
/// How often the blocks are verified if backups keep committing meanwhile.
const ROUNDS_MAX: usize = 4;

/// The result of [`CloudTier::tier`].
#[derive(Debug, Default)]
pub struct TierOutcome {
    /// The uncompressed bytes that gave up their replicas.
    pub bytes: u64,
    /// Extents whose blocks keep their replicas, because the site has no intact copy or a replica is not intact.
    pub kept: Vec<Extent>,
    /// The last damage found at the site.
    pub damage: Option<TierError>,
    /// Whether the key of a copy is not granted.
    pub lacks_keys: bool,
}

/// A block that has replicas, and a copy at an address.
struct Candidate {
    extent: Extent,
    from: BlockLocation,
    address: BlockAddress,
    is_intact: bool,
}

impl CloudTier {
    /// Tiers the blocks of up to 1,024 extents to a site. Ignores those that are dead or tiered already.
    ///
    /// # Errors
    /// The site is unreachable, is being pruned or belongs to another cluster, or this node lacks its tiering key.
    pub async fn tier(&self, site: SiteId, extents: &[Extent]) -> Result<TierOutcome> {
        let mut bytes = 0;
        let mut name = String::new();
        for _ in 0..ROUNDS_MAX {
            let view = self.context.state.latest().await?;
            let mut source = self.open(view.clone(), site).await?;
            // The copy must stay readable after an instant recovery has given up the private key.
            source.private = None;
            name.clone_from(&source.record.name);
            if source.record.state.maintenance.is_some() {
                break;
            }
            let extents = extents.to_vec();
            let local = blocking(move || with_replicas(&view, extents)).await?;
            let mut outcome = TierOutcome::default();
            let verified = Box::pin(self.verify(&source, local, &mut outcome)).await;
            let relocations = verified.inspect_err(|error| self.close_after(site, error))?;
            let count = relocations.len() as u64;
            let skipped = if count == 0 { 0 } else { self.relocate(relocations).await? };
            // A block that is skipped on its own has been deleted or moved, so the sum is at most slightly too large.
            bytes += if skipped < count { outcome.bytes } else { 0 };
            if skipped == 0 {
                return Ok(TierOutcome { bytes, ..outcome });
            }
        }
        Err(TierError::Busy { site: name })
    }

    /// Proposes moves of blocks, and returns how many were skipped.
    async fn relocate(&self, relocations: Vec<Relocation>) -> Result<u64, StateError> {
        match self.context.state.propose(Operation::Relocate(relocations)).await? {
            Outcome::Remaining(skipped) => Ok(skipped),
            other => Err(StateError::Unavailable { source: format!("Relocate returned {other:?}").into() }),
        }
    }

    /// Returns the moves of the blocks that pass, and records the rest in `outcome`.
    async fn verify(
        &self,
        source: &Source,
        local: Vec<(Extent, BlockLocation)>,
        outcome: &mut TierOutcome,
    ) -> Result<Vec<Relocation>> {
        let Some(index) = self.block_index(source).await? else {
            outcome.kept.extend(local.into_iter().map(|(extent, _)| extent));
            return Ok(Vec::new());
        };
        let mut slots = BTreeMap::<_, Vec<Candidate>>::new();
        for (extent, from) in local {
            let copies = index.find(extent.digest, extent.block_length).await?;
            let is_backed_up = !copies.is_empty();
            let granted = first_granted(source, copies).await?;
            outcome.lacks_keys |= is_backed_up && granted.is_none();
            match granted {
                Some(address) => {
                    let slot = (address.location.object, address.location.slot);
                    slots.entry(slot).or_default().push(Candidate { extent, from, address, is_intact: false });
                }
                None => outcome.kept.push(extent),
            }
        }
        let has_candidates = !slots.is_empty();
        let check = |mut slot: Vec<_>| async move { (self.verify_slot(source, &mut slot).await, slot) };
        let checks: Vec<_> = slots.into_values().map(check).collect();
        let mut checks = stream::iter(checks).buffer_unordered(DOWNLOADS_MAX);
        let mut relocations = Vec::new();
        while let Some((damage, candidates)) = checks.next().await {
            match damage? {
                Some(TierError::NoKey { .. }) => outcome.lacks_keys = true,
                damage => outcome.damage = damage.or(outcome.damage.take()),
            }
            for Candidate { extent, from, address, is_intact } in candidates {
                if !is_intact {
                    outcome.kept.push(extent);
                    continue;
                }
                outcome.bytes += u64::from(extent.block_length);
                let Extent { block, digest, block_length: length, .. } = extent;
                let copy = CloudCopy { site: source.record.id, digest, length, address: address.encode() };
                let to = NewLocation::Cloud { copy, commit: index.commit };
                relocations.push(Relocation { block, from, to });
            }
        }
        // Last, because these requests also fail if the site has moved meanwhile, perhaps to an older copy.
        if has_candidates {
            // Another owner's prunes know nothing of this cluster's tiered blocks.
            Box::pin(repo::check_owner(source.site(), source.record.repository, source.record.generation)).await?;
            // Nor do those of a later image of this cluster.
            let head = SiteHead::new(&*self.context.state, &source.record, source.site(), &source.keys);
            Box::pin(head.check_known::<TierError>()).await?;
        }
        Ok(relocations)
    }

    /// Notes whether each block of one slot is intact at the site and in the cluster. Returns any damage at the site.
    async fn verify_slot(&self, source: &Source, candidates: &mut [Candidate]) -> Result<Option<TierError>> {
        let Some(first) = candidates.first() else { return Ok(None) };
        let slot = match source.read_slot(&first.address).await {
            Ok(slot) => slot,
            Err(error) if error.is_damage() || matches!(error, TierError::NoKey { .. }) => return Ok(Some(error)),
            Err(error) => return Err(error),
        };
        let mut damage = None;
        for candidate in candidates {
            let replica = self.context.blocks.read(&candidate.extent).await;
            let slot = slot.clone();
            let keys = source.keys.clone();
            let address = candidate.address.clone();
            let digest = candidate.extent.digest;
            let is_replicated = move |copy: Bytes| {
                replica.is_ok_and(|replica| replica == copy || block::decode(&replica, &digest).is_ok())
            };
            match blocking(move || address.extract(&slot, &digest, &keys).map(is_replicated)).await {
                Ok(is_intact) => candidate.is_intact = is_intact,
                Err(error) => damage = Some(error.into()),
            }
        }
        Ok(damage)
    }
}

async fn first_granted(source: &Source, copies: Vec<BlockAddress>) -> Result<Option<BlockAddress>, StateError> {
    for address in copies {
        if source.has_keys_of(&address).await? {
            return Ok(Some(address));
        }
    }
    Ok(None)
}

/// Returns one extent of each block that has replicas, with their location.
fn with_replicas(view: &namespace::View, extents: Vec<Extent>) -> Result<Vec<(Extent, BlockLocation)>, StateError> {
    let blocks: BTreeMap<BlockId, Extent> = extents.into_iter().map(|extent| (extent.block, extent)).collect();
    let mut local = Vec::new();
    for (block, extent) in blocks {
        local.extend(view.block_location(block)?.filter(|at| at.pg().is_some()).map(|at| (extent, at)));
    }
    Ok(local)
}
