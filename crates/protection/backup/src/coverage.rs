//! Tells whether a file is in a verified backup, so that it may be coded with a single parity shard
//! (docs/protocols/storage-data.md#erasure-coding).
//!
//! A verification usually covers an older backup than the newest, and only the newest still has its snapshot. A file of the
//! newest backup was in the older one too if its content, its paths and the definition of the set have not changed since.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is backed up")]

use std::collections::BTreeMap;

use namespace::View;
use parking_lot::Mutex;
use types::{Epoch, Lin, Revision, SetDefinition, SetId, SiteId, Target};

use crate::verify::Verification;
use crate::{PlanError, members};

/// The backups remembered for each set, while no verification has covered them.
const EPOCHS_MAX: usize = 1024;

/// The revisions of recent backups, which the state does not keep. After a restart, files therefore wait for the next
/// verification, unless the newest backup has had one.
#[derive(Default)]
pub struct VerifiedCoverage(Mutex<BTreeMap<(SiteId, SetId), History>>);

/// The backups of a set since its definition last changed.
struct History {
    definition: SetDefinition,
    revisions: BTreeMap<Epoch, Revision>,
}

impl VerifiedCoverage {
    /// Remembers the newest backup of each policy at each site. Returns the revisions of those backups and of the sites'
    /// verifications, on which [`Self::contains`] depends. Blocks.
    pub fn observe(&self, view: &View) -> Result<Vec<Revision>, PlanError> {
        let policies = view.policies()?;
        let mut inputs: Vec<_> = view.records::<Verification>()?.iter().map(|record| record.modified).collect();
        let mut known = self.0.lock();
        let mut before = std::mem::take(&mut *known);
        for target in policies.iter().flat_map(|policy| &policy.targets) {
            let Some((epoch, snapshot)) = target.base.zip(target.last_snapshot()) else { continue };
            let Some(definition) = target.base_definition.clone() else { continue };
            let key = (target.site, target.set);
            let history = before.remove(&key).filter(|history| history.definition == definition);
            let mut revisions = history.map(|history| history.revisions).unwrap_or_default();
            // A snapshot's ID is its revision.
            let revision = Revision(snapshot.0);
            inputs.push(revision);
            // Otherwise the backup can lack a file that a later one has, although neither the file nor its path changed.
            if target.base_unreadable.is_empty() && !definition.exclude_caches {
                revisions.insert(epoch, revision);
            }
            if revisions.len() > EPOCHS_MAX {
                revisions.pop_first();
            }
            known.insert(key, History { definition, revisions });
        }
        Ok(inputs)
    }

    /// Returns whether a file, as it is now, is in a policy's newest backup and in one whose objects have all been
    /// read, at a site without known damage. Blocks.
    pub fn contains(&self, view: &View, lin: Lin) -> Result<bool, PlanError> {
        for policy in view.policies()? {
            for target in &policy.targets {
                let record = Verification::of(view, &view.site(target.site)?)?;
                if let Some(epoch) = record.read_backup(&policy.spec.name)
                    && let Some(verified) = self.revision(target, epoch)
                    && is_in_set_since(view, target, lin, verified)?
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Returns the revision of the target's newest known backup up to `epoch`.
    fn revision(&self, target: &Target, epoch: Epoch) -> Option<Revision> {
        if target.base? <= epoch {
            return target.last_snapshot().map(|snapshot| Revision(snapshot.0));
        }
        let known = self.0.lock();
        let history = known.get(&(target.site, target.set))?;
        let (_, revision) = history.revisions.range(..=epoch).next_back()?;
        (target.base_definition.as_ref() == Some(&history.definition)).then_some(*revision)
    }
}

/// Returns whether a file is in a target's newest backup, and has had its content and its paths there since a revision.
fn is_in_set_since(view: &View, target: &Target, lin: Lin, since: Revision) -> Result<bool, PlanError> {
    let Some((snapshot, definition)) = target.base_snapshot.zip(target.base_definition.as_ref()) else {
        return Ok(false);
    };
    let newest = view.at(snapshot)?;
    Ok(view.attributes(lin)?.revision <= since
        && newest.path_revision(lin)? <= since
        && target.base_unreadable.iter().all(|(unreadable, _)| *unreadable != lin)
        && !members(&newest, definition, vec![lin])?.is_empty())
}
