//! Tells whether a file is in a verified backup, so that it may be coded with a single parity shard
//! (docs/protocols.md#erasure-coding).

use std::collections::BTreeMap;

use namespace::View;
use parking_lot::Mutex;
use types::{Epoch, Lin, Revision, SetId, SiteId};

use crate::verify::Verification;
use crate::{PlanError, members};

/// The backups remembered for each set, while no verification has covered them.
const EPOCHS_MAX: usize = 1024;

/// The revisions of recent backups. The state has only that of the newest, and a verification usually covers an older one.
/// After a restart, files therefore wait for the next verification, unless the newest backup has had one.
#[derive(Default)]
pub struct VerifiedCoverage(Mutex<BTreeMap<(SiteId, SetId), BTreeMap<Epoch, Revision>>>);

impl VerifiedCoverage {
    /// Remembers the newest backup of each policy at each site. Returns the revisions of those backups and of the sites'
    /// verifications, on which [`Self::contains`] depends. Blocks.
    pub fn observe(&self, view: &View) -> Result<Vec<Revision>, PlanError> {
        let policies = view.policies()?;
        let mut revisions: Vec<_> = view.records::<Verification>()?.iter().map(|record| record.modified).collect();
        let mut known = self.0.lock();
        let mut before = std::mem::take(&mut *known);
        for target in policies.iter().flat_map(|policy| &policy.targets) {
            let Some((epoch, snapshot)) = target.base.zip(target.last_snapshot()) else { continue };
            let key = (target.site, target.set);
            let mut epochs = before.remove(&key).unwrap_or_default();
            // A snapshot's ID is its revision.
            epochs.insert(epoch, Revision(snapshot.0));
            revisions.push(Revision(snapshot.0));
            if epochs.len() > EPOCHS_MAX {
                epochs.pop_first();
            }
            known.insert(key, epochs);
        }
        Ok(revisions)
    }

    /// Returns whether a file is in a policy's newest backup, and unchanged since one that a verification has covered, at
    /// a site without known damage. Blocks.
    pub fn contains(&self, view: &View, lin: Lin) -> Result<bool, PlanError> {
        let changed = view.attributes(lin)?.revision;
        for policy in view.policies()? {
            for target in &policy.targets {
                let record = Verification::of(view, &view.site(target.site)?)?;
                let name = &policy.spec.name;
                let is_intact = record.lost.is_empty()
                    && record.suspected.is_none()
                    && record.damaged_metadata.is_empty()
                    && !record.lost_policies.contains(name);
                let epoch = record.verified.as_ref().and_then(|checkpoint| checkpoint.backups.get(name));
                let verified = epoch.and_then(|epoch| {
                    let known = self.0.lock();
                    Some(*known.get(&(target.site, target.set))?.range(..=epoch).next_back()?.1)
                });
                // A file can enter the set without a change of its own, so membership is judged as the backup saw it.
                if is_intact
                    && verified.is_some_and(|verified| changed <= verified)
                    && target.base_unreadable.iter().all(|(unreadable, _)| *unreadable != lin)
                    && let Some((snapshot, definition)) = target.base_snapshot.zip(target.base_definition.as_ref())
                    && !members(&view.at(snapshot)?, definition, vec![lin])?.is_empty()
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}
