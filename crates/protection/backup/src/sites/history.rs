//! What protects the history at a site, and what has been deleted from it
//! (docs/protocols/protection-repository.md#soft-delete).
//!
//! Every node must compute the same alerts without a request to the site, so that knowledge is a record. It is updated
//! before the commit that deletes, so that no crash or cancellation hides a deletion. It outlives the site, and no request
//! changes it, so only time and undeleting end an alert.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is deleted")]

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use control::hold::Hold;
use control::{By, StateError};
use namespace::{StoreError, View};
use repo::{BackupInfo, Deletion, Manifest};
use serde::{Deserialize, Serialize};
use types::problem::{Remedy, Span, Text};
use types::{Epoch, PolicySpec, PolicyTarget, Record, Site, SiteId, Timestamp, text};
use wire::{AlertCode, v1};

use crate::BackupContext;
use crate::retention::Suspension;

/// A result whose error is a [`StateError`], unless it names another.
type Result<T, E = StateError> = std::result::Result<T, E>;

/// This many removals are a mass deletion, however many backups remain.
const MASS_DELETION_MIN: usize = 10;
/// A removal counts for its soft-delete period, but at least for this long.
const REMEMBERED_MIN: Duration = Duration::from_hours(24);
/// The removals that the record lists.
const REMOVALS_MAX: usize = 1000;

/// Brings a manifest up to date with the site's soft-delete setting, its pending holds, and cluster time, which it returns.
pub(crate) fn apply_soft_delete(manifest: &mut Manifest, view: &View, site: SiteId) -> Result<Timestamp> {
    let now = view.state_time();
    manifest.soft_delete.set_period(view.site(site)?.settings.soft_delete(), now);
    if Hold::widest(view)?.is_none() {
        manifest.purge(|deletion| is_over(deletion, view));
    }
    let pending = SiteHistory::of(view, site)?.pending_holds;
    manifest.backups.iter_mut().for_each(|backup| backup.held |= pending.contains(&backup.epoch));
    Ok(now)
}

fn is_over(deletion: Deletion, view: &View) -> bool {
    deletion.purge_time() <= view.time_excluding_jumps(deletion.period)
}

/// The record's name is the site ID.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SiteHistory {
    /// The site's name.
    site: String,
    pub has_object_lock: bool,
    /// The addresses that the site has recently left, each with the time and the period of its alert.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    departures: BTreeMap<String, Deletion>,
    /// The place that the site has left last, until that has its pointer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub left: Option<Box<Site>>,
    /// The end of the first soft-delete period that is running.
    pub next_purge: Option<Timestamp>,
    /// The wait for a lower soft-delete period.
    lowering: Option<Deletion>,
    /// By policy name, the settings with which retention was last applied.
    rules: BTreeMap<String, String>,
    /// By policy name, its schedule.
    schedules: BTreeMap<String, KnownSchedule>,
    /// The backups that were removed other than by ordinary retention.
    removals: BTreeMap<Epoch, Removal>,
    /// The backups that each commit holds, until one is known to have done so.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pending_holds: BTreeSet<Epoch>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct KnownSchedule {
    expression: Option<String>,
    /// The number of the site's last backup before the schedule changed, if it has.
    changed_after: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Removal {
    deletion: Deletion,
    /// Whether it was part of a mass deletion. Later backups do not change that.
    is_mass: bool,
}

impl Removal {
    fn remembered(self) -> Deletion {
        Deletion { period: self.deletion.period.max(REMEMBERED_MIN), ..self.deletion }
    }
}

/// What a commit is about to do.
#[derive(Clone, Copy)]
pub(crate) struct Change<'a> {
    /// The manifest of its parent, if it has one.
    pub before: Option<&'a Manifest>,
    pub after: &'a Manifest,
    /// The policies whose retention rules it applies, unless they are suspended.
    pub expiring: &'a [PolicyTarget],
}

impl Record for SiteHistory {
    const KIND: &'static str = "site history";
}

impl SiteHistory {
    pub fn of(view: &View, site: SiteId) -> Result<Self, StoreError> {
        Ok(view.record(&site.to_string())?.map(|stored| stored.value).unwrap_or_default())
    }

    /// Records a change. If that fails, the change must not be committed.
    pub async fn note(context: &BackupContext, site: &Site, change: Change<'_>) -> Result<()> {
        let view = context.state.latest().await?;
        let suspension = Suspension::of(&view)?;
        let update = |record: &mut Self| {
            record.site.clone_from(&site.name);
            record.removals.retain(|_, removal| !is_over(removal.remembered(), &view));
            // Rules that change during a suspension must still count as new when they first remove a backup.
            let is_noted = |policy: &&PolicyTarget| {
                suspension.reason(policy).is_none() || !record.schedules.contains_key(&policy.spec.name)
            };
            let expiring: Vec<_> = change.expiring.iter().filter(is_noted).cloned().collect();
            record.add(Change { expiring: &expiring, ..change }, view.state_time());
        };
        Box::pin(context.state.update(&site.id.to_string(), By::NODE, update)).await
    }

    /// Records that a site is about to leave its address. If that fails, it must stay.
    pub async fn note_departure(context: &BackupContext, site: &Site, needs_pointer: bool) -> Result<()> {
        let view = context.state.latest().await?;
        let service = site.settings.endpoint.as_ref().or(site.settings.account.as_ref());
        let address = service.map_or_else(|| site.url.clone(), |service| format!("{} at {service}", site.url));
        let update = |record: &mut Self| {
            record.site.clone_from(&site.name);
            record.left = needs_pointer.then(|| Box::new(site.clone())).or(record.left.take());
            record.departures.retain(|_, departure| !is_over(*departure, &view));
            let former = record.lowering.iter().chain(record.departures.values()).map(|wait| wait.period);
            let period = former.fold(site.settings.soft_delete().max(REMEMBERED_MIN), Duration::max);
            record.departures.insert(address.clone(), Deletion { time: view.state_time(), period });
        };
        Box::pin(context.state.update(&site.id.to_string(), By::NODE, update)).await
    }

    /// Makes the site's next commit hold some backups, before it applies retention.
    pub async fn request_holds(context: &BackupContext, site: SiteId, backups: &BTreeSet<Epoch>) -> Result<()> {
        let add = |record: &mut Self| record.pending_holds.extend(backups);
        Box::pin(context.state.update(&site.to_string(), By::NODE, add)).await
    }

    /// Records that a commit has brought a backup back.
    pub async fn note_undeleted(context: &BackupContext, site: SiteId, backup: Epoch) -> Result<()> {
        let forget = |record: &mut Self| _ = record.removals.remove(&backup);
        Box::pin(context.state.update(&site.to_string(), By::NODE, forget)).await
    }

    /// A failure costs only the accuracy of a notice, so it must not stop the caller.
    pub async fn note_object_lock(context: &BackupContext, site: SiteId, has_object_lock: bool) {
        let set = |record: &mut Self| record.has_object_lock = has_object_lock;
        if let Err(error) = Box::pin(context.state.update(&site.to_string(), By::NODE, set)).await {
            tracing::warn!(%site, %error, "cannot record whether the site has Object Lock");
        }
    }

    fn add(&mut self, Change { before, after, expiring }: Change<'_>, now: Timestamp) {
        self.next_purge = after.soft_delete.next_purge_time();
        let period = after.soft_delete.period;
        self.lowering = after.soft_delete.lowering.map(|(_, time)| Deletion { time, period });
        let retained: BTreeMap<_, _> = after.retained().map(|backup| (backup.epoch, backup)).collect();
        let policies: BTreeSet<_> = retained.values().map(|backup| &backup.policy).collect();
        let mut unchanged = BTreeSet::new();
        for PolicyTarget { spec, minimum, .. } in expiring {
            let rules =
                serde_json::json!([spec.retention, spec.keep_within, minimum, spec.continuous, spec.keep_journal]);
            if self.rules.insert(spec.name.clone(), rules.to_string()) == Some(rules.to_string()) {
                unchanged.insert(&spec.name);
            }
            self.note_schedule(spec, before);
        }
        self.rules.retain(|policy, _| policies.contains(policy));
        self.schedules.retain(|policy, _| policies.contains(policy));
        let Some(before) = before else { return };
        for backup in before.backups.iter().filter(|backup| backup.held) {
            self.pending_holds.remove(&backup.epoch);
        }
        for backup in retained.values() {
            // The rules that removed an undeleted backup may remove it again.
            if before.deletion(backup.epoch).is_some() && self.removals.contains_key(&backup.epoch) {
                self.rules.remove(&backup.policy);
            }
        }
        let displaced = self.displaced(before, after, expiring);
        let mut has_removed = false;
        let mut has_emptied_policy = false;
        for backup in before.retained() {
            if let Some(kept) = retained.get(&backup.epoch) {
                // A hold may have delayed the effect of stricter rules.
                if backup.held && !kept.held {
                    self.rules.remove(&backup.policy);
                }
                continue;
            }
            if displaced == Some(backup.epoch) || !unchanged.contains(&backup.policy) {
                let deletion = after.deletion(backup.epoch).unwrap_or(Deletion { time: now, period: Duration::ZERO });
                self.removals.entry(backup.epoch).or_insert(Removal { deletion, is_mass: false });
                has_removed = true;
                has_emptied_policy |= !policies.contains(&backup.policy);
            }
        }
        let count = self.removals.len();
        if has_removed && (has_emptied_policy || count > retained.len() || count >= MASS_DELETION_MIN) {
            self.removals.values_mut().for_each(|removal| removal.is_mass = true);
        }
        while self.removals.len() > REMOVALS_MAX {
            self.removals.pop_first();
        }
    }

    fn note_schedule(&mut self, spec: &PolicySpec, before: Option<&Manifest>) {
        let expression = &spec.schedule.expression;
        let first = KnownSchedule { expression: expression.clone(), changed_after: None };
        let known = self.schedules.entry(spec.name.clone()).or_insert(first);
        if known.expression != *expression {
            known.expression.clone_from(expression);
            known.changed_after = before.and_then(|manifest| manifest.last_backup);
        }
    }

    /// Returns the backup that a new one has pushed out of `--keep-last` early: by a manual run, or by a new schedule that runs
    /// at least twice as often.
    fn displaced(&self, before: &Manifest, after: &Manifest, expiring: &[PolicyTarget]) -> Option<Epoch> {
        let added = after.backups.last().filter(|_| after.last_backup != before.last_backup)?;
        expiring.iter().find(|policy| policy.spec.name == added.policy && policy.spec.retention.last > 0)?;
        let earlier: Vec<_> = before.retained().filter(|backup| backup.policy == added.policy).collect();
        let is_removed = |backup: &&BackupInfo| after.retained().all(|kept| kept.epoch != backup.epoch);
        let position = earlier.iter().rposition(is_removed)?;
        let removed = earlier.get(position)?;
        if added.circumstances.is_manual {
            return (!removed.circumstances.is_manual).then_some(removed.epoch);
        }
        let interval = |older: &BackupInfo, newer: &BackupInfo| {
            newer.snapshot_time.seconds.saturating_sub(older.snapshot_time.seconds)
        };
        let is_faster =
            interval(earlier.last()?, added).saturating_mul(2) <= interval(removed, earlier.get(position + 1)?);
        (is_faster && removed.epoch.0 <= self.schedules.get(&added.policy)?.changed_after?).then_some(removed.epoch)
    }

    /// Returns the alert about a soft-delete period that is about to fall.
    pub fn lowering_alert(&self, view: &View) -> Option<v1::Alert> {
        let wait = self.lowering.filter(|wait| !is_over(*wait, view))?;
        let summary = text!(
            "The soft-delete period of site {} will be shortened at {}.",
            Span::site(&self.site),
            Span::time(wait.purge_time())
        );
        Some(AlertCode::ProtectionLowered.alert(&self.site, summary).since(Some(wait.time.into())))
    }

    /// Returns the alerts about mass deletions and moves, also at sites that have since been removed.
    pub fn deletion_alerts(view: &View) -> Result<Vec<v1::Alert>, StoreError> {
        let records = view.records::<Self>()?.into_iter().map(|stored| stored.value);
        Ok(records.flat_map(|record| [record.deletion_alert(view), record.move_alert(view)]).flatten().collect())
    }

    fn move_alert(&self, view: &View) -> Option<v1::Alert> {
        let recent = self.departures.iter().filter(|(_, departure)| !is_over(**departure, view));
        let last = recent.clone().map(|(_, departure)| departure.time).max()?;
        let addresses = Text::join(recent.map(|(address, _)| Span::address(address)), ", ");
        let summary = text!("Site {} was moved or rerouted from {}.", Span::site(&self.site), addresses);
        let repeat = self.left.is_some().then(|| Remedy::repeat_site_move(&self.site));
        Some(AlertCode::SiteMoved.alert(&self.site, summary).preferring(repeat).since(Some(last.into())))
    }

    fn deletion_alert(&self, view: &View) -> Option<v1::Alert> {
        let recent = self.removals.values().filter(|removal| removal.is_mass && !is_over(removal.remembered(), view));
        let deletions: Vec<_> = recent.map(|removal| removal.deletion).collect();
        let first = deletions.iter().min_by_key(|deletion| deletion.purge_time())?;
        let count = match deletions.len() {
            1 => text!("1 backup was"),
            REMOVALS_MAX => text!("At least {} backups were", REMOVALS_MAX),
            count => text!("{} backups were", count),
        };
        let outlook = if is_over(*first, view) {
            text!("The soft-delete period is over, or was turned off")
        } else {
            text!("Nothing is purged before {}", Span::time(first.purge_time()))
        };
        let summary = text!(
            "{} deleted at site {}, other than by its usual retention. {}.",
            count,
            Span::site(&self.site),
            outlook
        );
        let alert = AlertCode::BackupsDeleted.alert(&self.site, summary).since(Some(first.time.into()));
        let is_final = deletions.iter().all(|deletion| is_over(*deletion, view));
        Some(if is_final { alert.with_remedies([Remedy::read_audit_log()]) } else { alert })
    }

    pub fn object_lock_alert(&self, site: &Site) -> Option<v1::Alert> {
        let summary = text!("Site {} has no Object Lock that its credentials can see.", Span::site(&site.name));
        (!self.has_object_lock && !site.is_read_only()).then(|| AlertCode::NoObjectLock.alert(&site.name, summary))
    }
}

/// Describes the space of deleted backups, the first of which is purged at `next_purge`.
pub(crate) fn held_space(next_purge: Timestamp) -> Text {
    text!("deleted backups keep their space until a prune after {} or later", Span::time(next_purge))
}

#[cfg(test)]
mod tests {
    use types::{Circumstances, PolicyId, Target};

    use super::*;

    const DAY: i64 = 86_400;

    fn policy() -> PolicyTarget {
        let spec = PolicySpec::new("p", SiteId(1), &["/"]);
        PolicyTarget { id: PolicyId(1), spec, target: Target::default(), minimum: None, protected_after: None }
    }

    fn add(manifest: &mut Manifest, interval: i64, is_manual: bool) -> Epoch {
        let epoch = Epoch(*manifest.last_backup.insert(manifest.last_backup.unwrap_or(0) + 1));
        let seconds = manifest.backups.last().map_or(0, |last| last.snapshot_time.seconds) + interval;
        manifest.backups.push(BackupInfo {
            epoch,
            policy: "p".into(),
            snapshot_time: Timestamp { seconds, nanoseconds: 0 },
            circumstances: Circumstances { is_manual, ..Circumstances::default() },
            ..BackupInfo::default()
        });
        epoch
    }

    #[derive(Default)]
    struct Site {
        history: SiteHistory,
        manifest: Manifest,
    }

    impl Site {
        fn with_backups(count: u32) -> Self {
            let mut site = Self::default();
            (0..count).for_each(|_| site.back_up(count, false));
            site
        }

        fn commit(&mut self, expiring: &[PolicyTarget], change: impl FnOnce(&mut Manifest)) {
            let before = self.manifest.clone();
            change(&mut self.manifest);
            self.history.add(Change { before: Some(&before), after: &self.manifest, expiring }, Timestamp::default());
        }

        fn back_up(&mut self, keep_last: u32, is_manual: bool) {
            self.back_up_every(DAY, keep_last, is_manual);
        }

        /// Makes a backup `interval` seconds after the previous one, under a schedule with that interval.
        fn back_up_every(&mut self, interval: i64, keep_last: u32, is_manual: bool) {
            let mut policy = policy();
            policy.spec.retention.last = keep_last;
            policy.spec.schedule.expression = Some(format!("@every {interval}s"));
            self.commit(&[policy], |manifest| {
                let epoch = add(manifest, interval, is_manual);
                manifest.backups.retain(|backup| backup.held || backup.epoch.0 + u64::from(keep_last) > epoch.0);
            });
        }

        fn delete(&mut self, backup: u64) {
            self.commit(&[], |manifest| manifest.delete(Epoch(backup), Timestamp::default()));
        }

        fn alerts(&self) -> bool {
            self.history.removals.values().any(|removal| removal.is_mass)
        }
    }

    #[test]
    fn ordinary_retention_and_a_few_deletions_are_no_mass_deletion() {
        let mut site = Site::with_backups(5);
        (0..50).for_each(|_| site.back_up(5, false));
        [51, 52].into_iter().for_each(|backup| site.delete(backup));
        assert!(!site.alerts());
        site.delete(53);
        (0..20).for_each(|_| site.back_up(100, true));
        assert!(site.alerts(), "further backups do not hide it");
    }

    #[test]
    fn manual_run_after_an_outage_and_a_similar_schedule_are_no_mass_deletion() {
        let mut site = Site::with_backups(30);
        site.commit(&[policy()], |_| {});
        site.commit(&[policy()], |manifest| {
            add(manifest, 12 * DAY, true);
            manifest.backups.drain(..12);
        });
        assert!(!site.alerts());

        let mut site = Site::with_backups(3);
        (0..10).for_each(|_| site.back_up_every(DAY - 3600, 3, false));
        assert!(!site.alerts());
    }

    #[test]
    fn every_way_to_remove_many_backups_is_a_mass_deletion() {
        let attacks: [fn(&mut Site); 7] = [
            |site| (0..10).for_each(|_| site.back_up_every(60, 30, false)),
            |site| {
                // A former minimum retention ends.
                site.commit(&[PolicyTarget { minimum: Some(Duration::from_hours(720)), ..policy() }], |_| {});
                site.commit(&[policy()], |manifest| drop(manifest.backups.drain(..29)));
            },
            |site| (1..=10).for_each(|backup| site.delete(backup)),
            |site| site.back_up(1, false),
            |site| (20..30).rev().for_each(|keep_last| site.back_up(keep_last, false)),
            |site| (0..10).for_each(|_| site.back_up(30, true)),
            |site| {
                site.commit(&[], |manifest| manifest.backups.iter_mut().for_each(|backup| backup.held = true));
                site.back_up(1, false);
                site.commit(&[], |manifest| manifest.backups.iter_mut().for_each(|backup| backup.held = false));
                site.back_up(1, false);
            },
        ];
        for (number, attack) in attacks.into_iter().enumerate() {
            let mut site = Site::with_backups(30);
            attack(&mut site);
            assert!(site.alerts(), "attack {number}");
        }
    }
}
