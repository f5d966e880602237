//! The files that a policy may tier, and the pass that tiers them while the cluster is above a watermark.

use std::collections::{BTreeMap, BTreeSet};

use backup::sites::TieringKey;
use control::optional;
use namespace::View;
use types::problem::Remedy;
use types::{ErrorKind, Lin, Name, PolicySpec, SetDefinition, SetId, SiteId, SnapshotId, Target, Timestamp, text};
use wire::{ErrorCode, Failure, v1};

use crate::scan::{Filter, LocatedExtent, Scan};
use crate::{Result, Tiering, Totals};

/// The record of when the cluster was recovered. Backups do not save last accesses, so every file counts as read then.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub struct AccessesReset(pub Timestamp);

impl AccessesReset {
    /// The name of the only such record.
    pub const NAME: &'static str = "recovery";
}

impl types::Record for AccessesReset {
    const KIND: &'static str = "reset of last accesses";
}

/// The coldest files that one pass considers: a few MiB of memory.
const CANDIDATES_MAX: usize = 100_000;
/// A pass frees this share of the watermark more than it must, so that passes are rare.
const HYSTERESIS_DIVISOR: u64 = 10;

/// The files that a policy may tier, and where to.
pub struct Scope {
    pub sites: Vec<SiteId>,
    roots: Vec<Lin>,
    pub definition: SetDefinition,
    /// The newest snapshot that has the required number of copies. It may have been released.
    pub snapshot: SnapshotId,
    /// When that snapshot was taken.
    pub changed_by: Timestamp,
    /// The backup set at each site. One changes when `snapshot` passes a base that was released. Without that base, a file may
    /// have changed and kept its position in the change index.
    pub sets: Vec<SetId>,
}

impl Scope {
    /// Returns `None` until the policy has its required number of copies.
    pub fn of(view: &View, spec: &PolicySpec, targets: &[Target]) -> Result<Option<Self>> {
        let mut sites = Vec::new();
        for &site in &spec.sites {
            sites.extend(TieringKey::of(view, view.site(site)?.repository)?.map(|_| site));
        }
        let mut backed_up = Vec::new();
        for base in targets.iter().filter_map(|target| target.base_snapshot) {
            backed_up.push((view.snapshot(base)?.created, base));
        }
        backed_up.extend(targets.iter().filter_map(|target| target.released).map(|base| (base.created, base.snapshot)));
        backed_up.sort_unstable();
        let Some(&(changed_by, snapshot)) = backed_up.iter().rev().nth(spec.required_copies().saturating_sub(1)) else {
            return Ok(None);
        };
        let roots = roots(view, spec)?;
        let set = |target: &Target| {
            // The backup that passes a released base may have gone to another site.
            target.released.filter(|base| base.snapshot < snapshot).map_or(target.set, |base| base.next_set)
        };
        let sets = targets.iter().map(set).collect();
        Ok(Some(Self { sites, roots, definition: spec.definition.clone(), snapshot, changed_by, sets }))
    }
}

/// Returns those of a policy's roots that exist. Blocks.
pub fn roots(view: &View, spec: &PolicySpec) -> Result<Vec<Lin>> {
    let mut roots = Vec::new();
    for path in &spec.definition.paths {
        let components = types::path_components(path.as_bytes());
        let names: Vec<_> = components.filter_map(|name| Name::new(name.to_vec()).ok()).collect();
        roots.extend(backup::verify::resolve(view, &names)?);
    }
    Ok(roots)
}

impl Tiering {
    /// Tiers about `bytes` of the files of a policy, the least recently used first.
    pub(crate) async fn tier_coldest(&self, spec: &PolicySpec, bytes: u64) -> Result<u64> {
        let Some(scope) = self.scope(spec).await? else { return Ok(0) };
        let filter = Filter { definition: scope.definition, changed_by: Some(scope.changed_by) };
        let mut scan = Scan::new(scope.roots, None).filtered(filter);
        let mut coldest = BTreeSet::new();
        while let Some(batch) = scan.next(&*self.state).await? {
            for (lin, used) in self.state.read_local(move |view| last_uses(&view, &batch)).await? {
                coldest.insert((used, lin));
                if coldest.len() > CANDIDATES_MAX {
                    coldest.pop_last();
                }
            }
        }
        let mut scan = Scan::new(coldest.into_iter().map(|(_, lin)| lin).collect(), None);
        let progress = Totals::new(v1::MoveReport::default());
        while let Some(mut batch) = scan.next(&*self.state).await? {
            batch.retain(|found| !found.is_tiered());
            while !batch.is_empty() {
                let left = bytes.saturating_sub(progress.borrow().moved_bytes);
                if left == 0 {
                    return moved(&progress);
                }
                let rest = batch.split_off(count_reaching(&batch, left));
                self.tier_batch(&scope.sites, std::mem::replace(&mut batch, rest), &progress).await?;
            }
        }
        moved(&progress)
    }

    pub(crate) async fn scope(&self, spec: &PolicySpec) -> Result<Option<Scope>> {
        let spec = spec.clone();
        let read = move |view: View| {
            let policy = view.policies()?.into_iter().find(|policy| policy.spec.name == spec.name);
            Scope::of(&view, &spec, &policy.map(|policy| policy.targets).unwrap_or_default())
        };
        Ok(self.state.read(read).await?)
    }
}

/// Returns the bytes that a pass has tiered, or the damage that it has found.
pub fn moved(progress: &Totals) -> Result<u64> {
    let v1::MoveReport { moved_bytes, damage, lacks_keys, .. } = progress.borrow().clone();
    if lacks_keys {
        let message = "data keeps its replicas because the nodes lack the keys of its backup";
        return Err(Failure::new(ErrorKind::Conflict, ErrorCode::NoObjectKey, message)
            .remedy(Remedy::grant_policy_keys())
            .into());
    }
    if damage.is_empty() {
        return Ok(moved_bytes);
    }
    let message = text!("data keeps its replicas because its backup is damaged ({})", damage);
    Err(Failure::new(ErrorKind::Corrupt, ErrorCode::Tiering, message).remedy(Remedy::verify_site("SITE")).into())
}

/// Returns how many of the first blocks it takes to reach `bytes`; all if they do not.
fn count_reaching(batch: &[LocatedExtent], bytes: u64) -> usize {
    let mut sum = 0;
    let last = batch.iter().position(|found| {
        sum += found.length();
        sum >= bytes
    });
    last.map_or(batch.len(), |last| last + 1)
}

/// Returns when each file that has a local block in the batch was last read or changed.
pub fn last_uses(view: &View, batch: &[LocatedExtent]) -> Result<BTreeMap<Lin, Timestamp>> {
    let files: BTreeSet<_> = batch.iter().filter(|found| !found.is_tiered()).map(|found| found.lin).collect();
    let mut uses = BTreeMap::new();
    for lin in files {
        if let Some(attributes) = optional(view.attributes(lin))? {
            uses.insert(lin, view.last_access(lin)?.map_or(attributes.ctime, |read| read.max(attributes.ctime)));
        }
    }
    Ok(uses)
}

/// Returns the bytes of file data to tier if a node is fuller than `percent`, and otherwise 0. Tiering frees space on all
/// nodes in about the same proportion.
pub fn excess(nodes: &[v1::NodeStatus], replicas: u64, percent: u8) -> u64 {
    let capacity = nodes.iter().map(|node| u128::from(node.capacity_bytes)).sum::<u128>();
    let of_node = |node: &v1::NodeStatus| {
        let used = node.capacity_bytes.saturating_sub(node.free_bytes);
        let limit = node.capacity_bytes / 100 * u64::from(percent);
        let over = if used > limit { used - limit + limit / HYSTERESIS_DIVISOR } else { 0 };
        (u128::from(over) * capacity).checked_div(u128::from(node.capacity_bytes) * u128::from(replicas))
    };
    u64::try_from(nodes.iter().filter_map(of_node).max().unwrap_or(0)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fullest_node_decides_the_excess() {
        let node = |capacity_bytes, free_bytes| v1::NodeStatus { capacity_bytes, free_bytes, ..Default::default() };
        assert_eq!(excess(&[node(1000, 500), node(1000, 200), node(0, 0)], 2, 80), 0);
        assert_eq!(excess(&[node(1000, 500), node(1000, 100), node(0, 0)], 2, 80), 180);
        assert_eq!(excess(&[], 3, 1), 0);
    }
}
