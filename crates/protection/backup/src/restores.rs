//! What the restores into the cluster have yet to bring back (docs/protocols/protection-backups.md#incomplete-restores).

use std::collections::BTreeSet;

use control::job::Unfinished;
use namespace::{StoreError, View};
use repo::{Interval, Omission};
use serde::{Deserialize, Serialize};
use types::{Epoch, PolicyTarget, Site, SnapshotId};
use wire::JobName;

/// The stored fields of a restore job that matter here. Its crate is above this one.
#[derive(Clone, Serialize, Deserialize)]
struct Restore {
    site: Site,
    sources: Vec<Source>,
    report: Report,
    #[serde(default)]
    omissions: BTreeSet<Omission>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Source {
    policy: String,
    epoch: Epoch,
    interval: Option<Interval>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Report {
    failed: usize,
}

/// The restores that are running or have failed.
pub struct Restores(Vec<Unfinished<Restore>>);

impl Restores {
    pub fn of(view: &View) -> Result<Self, StoreError> {
        control::job::unfinished(view, JobName::RESTORE).map(Self)
    }

    /// Returns whether one of them needs files of this policy that its newest backup may lack.
    pub fn need(&self, policy: &PolicyTarget) -> bool {
        self.as_of(policy.target.last_snapshot()).any(|Unfinished { value, .. }| {
            value.sources.iter().any(|source| source.policy == policy.spec.name)
                || value.omissions.iter().any(|omission| omission.policy == policy.spec.name)
        })
    }

    /// Returns the recovery points with files that have been left out of a snapshot.
    pub fn omissions(&self, snapshot: SnapshotId) -> BTreeSet<Omission> {
        let mut all = BTreeSet::new();
        for Unfinished { value, is_open, .. } in self.as_of(Some(snapshot)) {
            let Restore { site, sources, report, omissions } = value;
            all.extend(omissions.iter().cloned());
            // Each of the job's own omissions counts as one failure.
            if report.failed > omissions.len() || (!is_open && omissions.is_empty()) {
                all.extend(sources.iter().map(|source| Omission {
                    site: site.url.clone(),
                    policy: source.policy.clone(),
                    backup: source.epoch,
                    interval: source.interval.map(|interval| interval.time),
                }));
            }
        }
        all
    }

    /// Leaves out those that had been repeated when a snapshot was taken, or else by now. Its ID is its revision.
    fn as_of(&self, snapshot: Option<SnapshotId>) -> impl Iterator<Item = &Unfinished<Restore>> {
        let taken = snapshot.map_or(u64::MAX, |snapshot| snapshot.0);
        self.0.iter().filter(move |job| job.superseded.is_none_or(|revision| revision.0 > taken))
    }
}
