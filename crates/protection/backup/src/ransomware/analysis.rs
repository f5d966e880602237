//! Decides which replaced files were encrypted, and which snapshot precedes that.

use std::collections::BTreeMap;
use std::sync::Arc;

use control::CancelOnDrop;
use namespace::{ChangeCursor, Failure, View};
use parking_lot::Mutex;
use types::{Lin, Snapshot, SnapshotId};

use super::Result;
use super::changes::{self, Comparison, Diff, Replacement};
use super::sample::{Fingerprint, Sample, first_extents, has_data_only_in, read_profile};
use super::signature::Profile;
use crate::{BackupContext, BlockSource};

/// Extents read per comparison. The next pass finds these in the cache, and reads further ones.
pub const READS_MAX: usize = 512;
const CACHED_PROFILES_MAX: usize = 200_000;
/// A snapshot counts as clean after comparisons with this many before it, and with fewer and fewer of the older ones.
const NEIGHBOURS: usize = 8;

/// What a node has read from blocks. Clones share it.
#[derive(Clone, Default)]
pub struct ProfileCache(Arc<Mutex<BTreeMap<Fingerprint, Profile>>>);

/// Compares snapshots, and remembers what it has read from blocks.
pub struct Analyst {
    blocks: Arc<dyn BlockSource>,
    view: View,
    cache: ProfileCache,
    /// The extents that each comparison may read.
    reads_max: usize,
    reads_left: usize,
    /// Set when a block was not read, so that another comparison may find more.
    pub has_skipped: bool,
    /// Limits comparisons to these positions of the change index.
    pub positions: Option<Arc<[ChangeCursor]>>,
}

impl Analyst {
    pub fn new(context: &BackupContext, view: &View, cache: ProfileCache, reads_max: usize) -> Self {
        let blocks = Arc::clone(&context.blocks);
        Self {
            blocks,
            view: view.clone(),
            cache,
            reads_max,
            reads_left: reads_max,
            has_skipped: false,
            positions: None,
        }
    }

    /// Returns the files whose data in `base` has been encrypted in `to`.
    pub async fn encrypted(&mut self, base: SnapshotId, to: SnapshotId) -> Result<Vec<Replacement>> {
        Ok(self.compare(base, Some(to), 1).await?.replaced)
    }

    /// Like [`Self::encrypted`], but also returns the files that it could not judge.
    /// Without `to`, compares with the head. Finds none, and reads no block, if fewer than `wanted` were replaced.
    pub async fn compare(&mut self, base: SnapshotId, to: Option<SnapshotId>, wanted: usize) -> Result<Comparison> {
        self.reads_left = self.reads_max;
        let view = self.view.clone();
        let cancel = CancelOnDrop::default();
        let stop = cancel.0.clone();
        let positions = self.positions.clone();
        let compare = move || {
            let diff = Diff { view: &view, base, to, positions: positions.as_deref(), stop: &stop };
            let newer = to.map_or_else(|| Ok(view.clone()), |to| view.at_covered(to))?;
            Ok::<_, Failure>((view.at_covered(base)?, newer, changes::replacements(&diff)?))
        };
        let (older, newer, Comparison { replaced, mut unexamined }) = runtime::blocking(compare).await?;
        if replaced.len() < wanted {
            return Ok(Comparison { replaced: Vec::new(), unexamined });
        }
        if self.cache.0.lock().len() > CACHED_PROFILES_MAX {
            self.cache.0.lock().clear();
        }
        let mut encrypted = Vec::new();
        for replacement in replaced {
            let Replacement { original, file, before, after, is_signature_suspect, .. } = replacement;
            let Some(after) = self.profile(&newer, file, after).await? else {
                unexamined.push(file);
                continue;
            };
            let after = if is_signature_suspect { after.without_signature() } else { after };
            if after.may_be_ciphertext() {
                match self.profile(&older, original, before).await? {
                    Some(before) if after.is_encryption_of(before) => encrypted.push(replacement),
                    Some(_) => {}
                    None => unexamined.push(file),
                }
            }
        }
        Ok(Comparison { replaced: encrypted, unexamined })
    }

    /// Returns `None` if the file's blocks cannot be read in this comparison.
    pub async fn profile(&mut self, view: &View, lin: Lin, sample: Sample) -> Result<Option<Profile>> {
        let fingerprint = match sample {
            Sample::Known(profile) => return Ok(Some(profile)),
            Sample::Stored(fingerprint) => fingerprint,
        };
        let mut profile = self.cache.0.lock().get(&fingerprint).copied();
        if profile.is_none() && self.reads_left > 0 {
            let view = view.clone();
            let extents = runtime::blocking(move || first_extents(&view, lin)).await?;
            self.reads_left = self.reads_left.saturating_sub(extents.len());
            profile = read_profile(&*self.blocks, &extents).await;
            self.cache.0.lock().extend(profile.map(|profile| (fingerprint, profile)));
        }
        self.has_skipped |= profile.is_none();
        Ok(profile)
    }

    /// Returns the newest of `snapshots`, which are oldest first, that contains no encrypted file. A single one disqualifies
    /// it, because an attack may start slowly. `victims` are the files that were encrypted since the one at index `base`.
    pub async fn last_clean<'a>(
        &mut self,
        snapshots: &'a [Snapshot],
        base: usize,
        victims: &[Replacement],
    ) -> Result<Option<&'a Snapshot>> {
        let mut clean = self.bisect(snapshots, base, snapshots.len()).await?;
        'search: while let Some(candidate) = snapshots.get(clean) {
            // The attack may be older than `base`, or have begun with newer files.
            for (index, older) in baselines(snapshots.get(..clean).unwrap_or_default(), NEIGHBOURS) {
                if !self.encrypted(older.id, candidate.id).await?.is_empty() {
                    clean = self.bisect(snapshots, index, clean).await?;
                    continue 'search;
                }
            }
            // The candidate may have caught a victim after its data was removed, but before the ciphertext was written.
            let originals = victims.iter().map(|victim| victim.original).collect();
            let Some(previous) = clean.checked_sub(1).and_then(|index| snapshots.get(index)) else { break };
            if !has_data_only_in(&self.view, previous.id, candidate.id, originals).await? {
                break;
            }
            clean -= 1;
        }
        Ok(snapshots.get(clean))
    }

    /// Returns the last index below `end` up to which nothing of the snapshot at `base` has been encrypted.
    async fn bisect(&mut self, snapshots: &[Snapshot], base: usize, mut end: usize) -> Result<usize> {
        let mut clean = base;
        while clean + 1 < end
            && let middle = clean.midpoint(end)
            && let (Some(from), Some(to)) = (snapshots.get(base), snapshots.get(middle))
        {
            if self.encrypted(from.id, to.id).await?.is_empty() {
                clean = middle;
            } else {
                end = middle;
            }
        }
        Ok(clean)
    }
}

/// Returns the snapshots to compare with, newest first and with their indexes: the `dense` newest, then at doubling
/// distances, and the oldest.
pub fn baselines(snapshots: &[Snapshot], dense: usize) -> Vec<(usize, &Snapshot)> {
    let is_chosen = |&(index, _): &(usize, &Snapshot)| {
        let distance = snapshots.len() - index;
        distance <= dense || distance.is_power_of_two() || index == 0
    };
    snapshots.iter().enumerate().rev().filter(is_chosen).collect()
}
