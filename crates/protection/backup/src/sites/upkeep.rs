//! The progress and the results of a site's prunes.

use std::time::Duration;

use control::{By, State, StateError};
use namespace::{StoreError, View};
use repo::{Replacement, SweepReport, Writer};
use serde::{Deserialize, Serialize};
use types::encoding::is_default;
use types::problem::{Remedy, Span, Text};
use types::{Condition, PolicyTarget, Record, RecordUpdate, SiteId, Stored, Timestamp, rounded_bytes, text};
use wire::{AlertCode, v1};

/// A result whose error is a [`StateError`], unless it names another.
type Result<T, E = StateError> = std::result::Result<T, E>;

/// For how long backups may keep a due prune from running before that raises an alert.
const KEPT_OUT_MAX: Duration = Duration::from_hours(7 * 24);
/// For how long unused objects may wait for a sweep with other credentials. That allows a weekly one with a week of grace.
const UNSWEPT_MAX: Duration = Duration::from_hours(15 * 24);
/// Records deleted per operation.
const PAGE: usize = 1000;

/// The record's name is the site ID.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SiteUpkeep {
    /// Replacements with earlier names may be deleted at any time.
    pub discarded_before: Option<Writer>,
    /// The repository as the last completed mark saw it.
    pub marked: Option<MarkSummary>,
    /// Since when a prune has been due, with a backup unfinished all the time.
    pub kept_out: Option<Timestamp>,
    /// The generation for which the last check could not confirm that this cluster owns the site, and what it found.
    pub owner: Option<(types::Generation, super::promotion::Owner)>,
    /// What the last sweep was not allowed to delete, and why.
    deferred: Option<String>,
    /// The bytes that the last sweep with any deletions has merely turned into noncurrent versions.
    bytes_noncurrent: u64,
    /// An unused object that the site's credentials may not delete. It shows whether anyone else sweeps.
    #[serde(skip_serializing_if = "is_default")]
    pub undeleted: Option<Undeleted>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Undeleted {
    pub name: String,
    /// The state time of the first attempt to delete it.
    since: Timestamp,
    /// Whether a prune has still found it after [`UNSWEPT_MAX`].
    is_overdue: bool,
}

/// The figures by which an automatic prune tells whether another mark could find anything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MarkSummary {
    /// The number of commits less that of the listed backups. Only a backup that purges none leaves it unchanged.
    pub surplus_commits: u64,
    /// The bytes that are tiered to any site.
    pub bytes_tiered: u64,
    /// The objects of the listed backups that have written small ones.
    pub objects_small: u64,
    pub bytes_live: u64,
    pub objects_live: u64,
}

impl Record for SiteUpkeep {
    const KIND: &'static str = "site upkeep";
}

impl SiteUpkeep {
    pub fn of(view: &View, site: SiteId) -> Result<Self, StoreError> {
        Ok(view.record(&site.to_string())?.map(|stored| stored.value).unwrap_or_default())
    }

    pub async fn update(state: &dyn State, site: SiteId, change: impl Fn(&mut Self) + Send + Sync) -> Result<()> {
        Box::pin(state.update(&site.to_string(), By::NODE, change)).await?;
        Ok(())
    }

    /// Notes the space that a sweep has failed to free, at the state time `now`. `is_gone` is about [`Self::undeleted`].
    pub fn add_sweep(&mut self, sweep: &SweepReport, is_gone: bool, now: Timestamp) {
        let has_deleted = sweep.deleted.objects > 0;
        let earlier = self.undeleted.take().filter(|_| !is_gone && !has_deleted);
        let earlier = earlier.map(|object| Undeleted { is_overdue: object.since.plus(UNSWEPT_MAX) <= now, ..object });
        self.undeleted =
            earlier.or_else(|| Some(Undeleted { name: sweep.refused.clone()?, since: now, is_overdue: false }));
        let bytes = rounded_bytes(sweep.deferred.bytes);
        self.deferred =
            sweep.deferral.as_ref().map(|reason| format!("the last prune could not delete {bytes}: {reason}"));
        if has_deleted {
            self.bytes_noncurrent = if sweep.is_versioned { sweep.deleted.bytes } else { 0 };
        }
    }

    /// Returns the alerts about space that prunes have not freed. That is only a notice while sweeps with other credentials keep up.
    pub fn space_alerts(&self, site: &str, has_object_lock: bool) -> Vec<v1::Alert> {
        let mut deferred = self.deferred.clone();
        let refused =
            deferred.take_if(|_| self.undeleted.as_ref().is_some_and(|object| object.is_overdue)).map(|cause| {
                let summary = text!(
                    "Site {} needs regular sweeps with other credentials: {}.",
                    Span::site(site),
                    Text::from(cause)
                );
                AlertCode::DeletionRefused.alert(site, summary)
            });
        refused.into_iter().chain(self.space_notice(site, deferred, has_object_lock)).collect()
    }

    fn space_notice(&self, site: &str, deferred: Option<String>, has_object_lock: bool) -> Option<v1::Alert> {
        let mut causes = Vec::from_iter(deferred.map(Text::from));
        let mut remedies = Vec::new();
        if !causes.is_empty() {
            remedies.extend(has_object_lock.then(Remedy::wait_for_locks));
            // A sweep works without the cluster, which learns of it only by its next prune.
            remedies.extend([Remedy::sweep_site(site), Remedy::prune_site(site)]);
        }
        if self.bytes_noncurrent > 0 {
            let bytes = Span::bytes(self.bytes_noncurrent);
            causes.push(text!(
                "the bucket is versioned, so the {} deleted last are stored until a lifecycle rule expires them",
                bytes
            ));
            remedies.push(Remedy::expire_old_versions());
        }
        (!causes.is_empty()).then(|| {
            let summary = text!("Site {}: {}.", Span::site(site), Text::join(causes, "; "));
            AlertCode::SpaceNotFreed.alert(site, summary).with_remedies(remedies)
        })
    }

    /// Returns the alert about prunes that cannot run, at the state time `now`. The `policies` back up to the site.
    pub fn prune_alert(&self, site: &str, policies: &[PolicyTarget], now: Timestamp) -> Option<v1::Alert> {
        self.kept_out.filter(|since| since.plus(KEPT_OUT_MAX) <= now).map(|since| {
            let summary =
                text!("Unfinished backups have blocked the pruning of site {} for over a week.", Span::site(site));
            // An interrupted backup counts as unfinished until the next one of its policy has ended.
            let active = policies.iter().filter(|policy| !policy.spec.schedule.paused);
            let backups = active.map(|policy| Remedy::run_backup(&policy.spec.name));
            AlertCode::PruneOverdue.alert(site, summary).preferring(backups).since(Some(since.into()))
        })
    }
}

/// An object that a prune or healing has uploaded without the lock. The record's name is the site ID and the object's writer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SavedReplacement(Replacement);

impl Record for SavedReplacement {
    const KIND: &'static str = "repacked object";
}

impl SavedReplacement {
    pub async fn save(state: &dyn State, site: SiteId, replacement: &Replacement) -> Result<()> {
        let name = format!("{site}/{}", replacement.object.writer);
        state.propose(RecordUpdate::default().put(&name, &Self(replacement.clone()), Condition::Any)).await.map(drop)
    }

    /// Returns those that no sweep may delete, given the writer of the last prune commit. Those from before a move may not
    /// have been copied.
    pub fn usable(view: &View, site: SiteId, pruned: Option<Writer>) -> Result<Vec<Replacement>, StoreError> {
        let floor = pruned.max(SiteUpkeep::of(view, site)?.discarded_before);
        let arrival = view.sites()?.into_iter().find(|record| record.id == site).map(|record| record.state.arrival);
        let saved = view.records_with_prefix::<Self>(&format!("{site}/"))?.into_iter().map(|stored| stored.value.0);
        let saved = saved.filter(|replacement| Some(replacement.object.writer.generation) >= arrival);
        Ok(saved.filter(|replacement| Some(replacement.object.writer) > floor).collect())
    }

    /// Forgets all of them, and voids those before `before` that are still being uploaded. The caller must hold the lock.
    pub async fn discard(state: &dyn State, site: SiteId, before: Writer) -> Result<()> {
        let saved = state.read(move |view| view.records_with_prefix::<Self>(&format!("{site}/"))).await?;
        let raise = |record: &mut SiteUpkeep| record.discarded_before = record.discarded_before.max(Some(before));
        SiteUpkeep::update(state, site, raise).await?;
        for page in saved.chunks(PAGE) {
            let delete = |update: RecordUpdate, old: &Stored<Self>| update.delete::<Self>(&old.name, Condition::Any);
            state.propose(page.iter().fold(RecordUpdate::default(), delete)).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_deletions_are_a_warning_unless_another_sweep_keeps_up() {
        let sweep =
            SweepReport { deferral: Some("denied".into()), refused: Some("objects/a".into()), ..Default::default() };
        let mut upkeep = SiteUpkeep::default();
        for (day, is_gone, expected) in [
            (0, false, AlertCode::SpaceNotFreed),
            (14, true, AlertCode::SpaceNotFreed),
            (28, false, AlertCode::SpaceNotFreed),
            (29, false, AlertCode::DeletionRefused),
            (30, true, AlertCode::SpaceNotFreed),
        ] {
            let now = Timestamp::default().plus(Duration::from_hours(24 * day));
            upkeep.add_sweep(&sweep, is_gone, now);
            let codes = Vec::from_iter(upkeep.space_alerts("cloud", false).into_iter().map(|alert| alert.code));
            assert_eq!(codes, [expected.name()], "day {day}");
        }
    }
}
