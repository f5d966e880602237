//! Soft delete: a deleted backup stays in the manifest for a period that nothing shortens
//! (docs/protocols/protection-repository.md#soft-delete).
//!
//! Because it is still listed, prune, verification and Object Lock treat it like any other.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use types::{Epoch, Timestamp};

use crate::{BackupInfo, Manifest};

/// A repository's soft-delete period, and what is waiting for it to pass.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SoftDelete {
    /// The period that a deletion gets.
    pub period: Duration,
    /// A shorter period, and the time from which the current one must pass before that replaces it.
    pub lowering: Option<(Duration, Timestamp)>,
    /// The deleted backups.
    pub backups: BTreeMap<Epoch, Deletion>,
    /// The backups whose journals have expired.
    pub journals: BTreeMap<Epoch, Deletion>,
}

/// When something was deleted, and for how long it is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletion {
    /// In cluster time.
    pub time: Timestamp,
    /// The period that was in force then.
    pub period: Duration,
}

impl Deletion {
    /// Returns the earliest time at which it is purged.
    pub fn purge_time(self) -> Timestamp {
        self.time.plus(self.period)
    }
}

impl SoftDelete {
    /// Raises the period at once, or starts the wait for a lower one.
    pub fn set_period(&mut self, period: Duration, now: Timestamp) {
        if period >= self.period {
            self.period = period;
            self.lowering = None;
        } else if self.lowering.is_none_or(|(lower, _)| lower != period) {
            self.lowering = Some((period, now));
        }
    }

    /// Returns the end of the first period of a deleted backup.
    pub fn next_purge_time(&self) -> Option<Timestamp> {
        self.backups.values().map(|deletion| deletion.purge_time()).min()
    }

    /// Returns the longest time for which anything is protected.
    pub(crate) fn longest_period(&self) -> Duration {
        let deletions = self.backups.values().chain(self.journals.values());
        deletions.map(|deletion| deletion.period).fold(self.period, Duration::max)
    }

    /// Returns what deleting something at `time` amounts to.
    pub(crate) fn deletion_at(&self, time: Timestamp) -> Deletion {
        let lowered = self.lowering.filter(|(_, since)| since.plus(self.period) <= time);
        Deletion { time, period: lowered.map_or(self.period, |(lower, _)| lower) }
    }

    /// Returns `None` if soft delete is off.
    fn start(&self, time: Timestamp) -> Option<Deletion> {
        (!self.period.is_zero()).then_some(Deletion { time, period: self.period })
    }
}

impl Manifest {
    /// Returns the backups that are not deleted, oldest first.
    pub fn retained(&self) -> impl DoubleEndedIterator<Item = &BackupInfo> {
        self.backups.iter().filter(|backup| self.deletion(backup.epoch).is_none())
    }

    /// Returns the deletion of a backup that is deleted but not yet purged.
    pub fn deletion(&self, backup: Epoch) -> Option<Deletion> {
        self.soft_delete.backups.get(&backup).copied()
    }

    /// Deletes a backup. One that is already deleted keeps its purge time.
    pub fn delete(&mut self, backup: Epoch, now: Timestamp) {
        match self.soft_delete.start(now) {
            Some(deletion) => _ = self.soft_delete.backups.entry(backup).or_insert(deletion),
            None if self.deletion(backup).is_some() => {}
            None => self.backups.retain(|other| other.epoch != backup),
        }
    }

    /// Brings a deleted backup back.
    pub fn undelete(&mut self, backup: Epoch) {
        self.soft_delete.backups.remove(&backup);
    }

    /// Expires the journals of a policy's backups before `oldest`. Those of a held backup are not purged until its release.
    pub fn expire_journals(&mut self, policy: &str, oldest: Epoch, now: Timestamp) {
        let from = self.journals_from.entry(policy.to_owned()).or_default();
        let expired = *from..oldest;
        *from = (*from).max(oldest);
        let deletion = Deletion { time: now, period: self.soft_delete.period };
        let anchors = self.backups.iter().filter(|backup| backup.policy == policy && expired.contains(&backup.epoch));
        let kept = anchors.filter(|backup| backup.held || !deletion.period.is_zero());
        self.soft_delete.journals.extend(kept.map(|backup| (backup.epoch, deletion)));
    }

    /// Removes what has been deleted for its whole period, and applies a lower period that has waited as long.
    /// `is_over` must not count jumps of the clock.
    pub fn purge(&mut self, is_over: impl Fn(Deletion) -> bool) {
        let SoftDelete { period, lowering, backups, journals } = &mut self.soft_delete;
        if let Some((lower, _)) = lowering.take_if(|(_, since)| is_over(Deletion { time: *since, period: *period })) {
            *period = lower;
        }
        self.backups.retain(|backup| backups.get(&backup.epoch).is_none_or(|deletion| !is_over(*deletion)));
        backups.retain(|_, deletion| !is_over(*deletion));
        let is_held = |epoch: Epoch| self.backups.iter().any(|backup| backup.held && backup.epoch == epoch);
        journals.retain(|epoch, deletion| !is_over(*deletion) || is_held(*epoch));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: i64) -> Timestamp {
        Timestamp { seconds, nanoseconds: 0 }
    }

    /// Returns four backups, with a period of 100 s.
    fn manifest() -> Manifest {
        let backups = (1..=4).map(|epoch| BackupInfo { epoch: Epoch(epoch), ..BackupInfo::default() }).collect();
        Manifest { backups, ..Manifest::default() }.configured(100, 0)
    }

    impl Manifest {
        fn configured(mut self, period: u64, now: i64) -> Self {
            self.soft_delete.set_period(Duration::from_secs(period), at(now));
            self.purge(|deletion| deletion.purge_time() <= at(now));
            self
        }

        fn listed(&self) -> Vec<u64> {
            self.backups.iter().map(|backup| backup.epoch.0).collect()
        }
    }

    #[test]
    fn lower_period_waits_for_the_old_one_and_shortens_no_deletion() {
        let mut manifest = manifest();
        manifest.delete(Epoch(1), at(0));
        manifest = manifest.configured(0, 10).configured(0, 99);
        assert_eq!(manifest.listed(), [1, 2, 3, 4]);
        manifest = manifest.configured(0, 109);
        manifest.delete(Epoch(2), at(109));
        manifest = manifest.configured(0, 110);
        manifest.delete(Epoch(2), at(110));
        manifest.delete(Epoch(3), at(110));
        assert_eq!(manifest.clone().configured(0, 208).listed(), [2, 4]);
        assert_eq!(manifest.configured(0, 209).listed(), [4]);
    }

    #[test]
    fn further_lowering_does_not_inherit_the_wait_of_an_earlier_one() {
        let manifest = manifest().configured(99, 0).configured(0, 90).configured(0, 189);
        assert_eq!(manifest.soft_delete.period.as_secs(), 100);
    }

    #[test]
    fn expired_journals_are_kept_for_the_period() {
        let mut manifest = manifest();
        manifest.expire_journals("", Epoch(2), at(0));
        manifest.expire_journals("", Epoch(4), at(50));
        let anchors = |now| manifest.clone().configured(100, now).anchors().len();
        assert_eq!([99, 100, 150].map(anchors), [4, 3, 1]);
        manifest.backups.iter_mut().take(1).for_each(|backup| backup.held = true);
        assert_eq!(manifest.configured(100, 150).anchors().len(), 2, "a hold keeps the journals too");
    }
}
