//! Which backups are kept, and why.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is deleted")]

use std::collections::BTreeMap;
use std::time::Duration;

use control::StateError;
use namespace::View;
use policy::schedule;
use repo::{BackupInfo, Manifest};
use types::{Epoch, PolicyTarget, Timestamp};

use crate::restores::Restores;

/// How far back journals reach if the policy does not say.
const KEEP_JOURNAL_DEFAULT: Duration = Duration::from_hours(24);

/// Why a backup is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub enum Reason {
    /// An administrator placed a hold on it.
    #[display("held")]
    Held,
    /// It is younger than its policy's minimum retention, or than one that was lowered too recently.
    #[display("minimum retention")]
    Minimum,
    /// It is its policy's newest complete backup.
    #[display("last complete backup")]
    LastGood,
    /// Its policy's next backup builds on it.
    #[display("base of the next backup")]
    Base,
    /// A journal that has not expired builds on it.
    #[display("keep-journal")]
    Journal,
    /// The retention rule with this name selects it.
    Rule(&'static str),
    /// Its policy has no retention rules.
    #[display("no retention rules")]
    NoRules,
    /// Its policy has been deleted, or moved to another site.
    #[display("policy no longer uses this site")]
    NoPolicy,
    /// It would expire, but its policy is paused.
    #[display("policy is paused")]
    Paused,
    /// It would expire, but a restore from its policy is running, or has left files out of the newest backup.
    #[display("a restore is incomplete, or not backed up yet")]
    IncompleteRestore,
    /// It would expire, but may have files that the cluster's metadata has lost.
    #[display("the cluster has a hold")]
    ClusterHold,
}

/// What retention decides for one backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The backup.
    pub epoch: Epoch,
    /// Its policy's name.
    pub policy: String,
    /// The time of its snapshot.
    pub time: Timestamp,
    /// The bytes that it uploaded. Other backups may share them.
    pub bytes_uploaded: u64,
    /// Why it is kept; empty if it expires.
    pub reasons: Vec<Reason>,
}

impl Decision {
    /// Returns whether the backup is kept.
    pub const fn is_kept(&self) -> bool {
        !self.reasons.is_empty()
    }
}

impl From<Decision> for wire::v1::RetentionDecision {
    fn from(Decision { epoch, policy, time, bytes_uploaded, reasons }: Decision) -> Self {
        let reasons = reasons.iter().map(ToString::to_string).collect();
        Self { backup: epoch.0, policy, time: Some(time.into()), bytes_uploaded, reasons }
    }
}

impl Reason {
    /// Returns whether even an administrator may not delete the backup.
    pub(super) const fn forbids_deletion(&self) -> bool {
        match self {
            Self::Held | Self::Minimum | Self::LastGood | Self::Base => true,
            Self::Journal
            | Self::Rule(_)
            | Self::NoRules
            | Self::NoPolicy
            | Self::Paused
            | Self::IncompleteRestore
            | Self::ClusterHold => false,
        }
    }
}

/// Tells for which policies nothing may expire, because their older backups may be the only ones with files that the cluster
/// lacks (docs/protocols/protection-backups.md#incomplete-restores).
pub(crate) struct Suspension {
    is_held: bool,
    restores: Restores,
}

impl Suspension {
    pub fn of(view: &View) -> Result<Self, StateError> {
        Ok(Self { is_held: control::hold::Hold::widest(view)?.is_some(), restores: Restores::of(view)? })
    }

    /// Returns why the policy's retention is suspended, if it is.
    pub fn reason(&self, policy: &PolicyTarget) -> Option<Reason> {
        let restore = self.restores.need(policy).then_some(Reason::IncompleteRestore);
        let paused = policy.spec.schedule.paused.then_some(Reason::Paused);
        self.is_held.then_some(Reason::ClusterHold).or(restore).or(paused)
    }
}

/// Deletes the expired backups and journals of `policies`, and returns the decisions for all retained backups.
pub(crate) fn apply(
    manifest: &mut Manifest,
    policies: &[PolicyTarget],
    suspension: &Suspension,
    now: Timestamp,
) -> Vec<Decision> {
    let backups: Vec<_> = manifest.retained().cloned().collect();
    let mut decisions = decide(&backups, policies);
    for policy in policies {
        if let Some(reason) = suspension.reason(policy) {
            let expiring =
                decisions.iter_mut().filter(|decision| decision.policy == policy.spec.name && !decision.is_kept());
            expiring.for_each(|decision| decision.reasons.push(reason));
            continue;
        }
        // A rebuild gives old backups new epochs.
        let anchors = anchors(policy, &newest_first(&backups, policy));
        if let Some(oldest) = anchors.into_iter().chain(policy.target.base).min() {
            manifest.expire_journals(&policy.spec.name, oldest, now);
        }
    }
    for expired in decisions.iter().filter(|decision| !decision.is_kept()) {
        manifest.delete(expired.epoch, now);
    }
    decisions
}

/// Decides on each backup, given oldest first. Backups belong to policies by name, since a full backup starts a new set.
pub(super) fn decide(backups: &[BackupInfo], policies: &[PolicyTarget]) -> Vec<Decision> {
    let mut reasons = BTreeMap::<Epoch, Vec<Reason>>::new();
    for policy in policies {
        for (epoch, reason) in kept_by(policy, &newest_first(backups, policy)) {
            reasons.entry(epoch).or_default().push(reason);
        }
    }
    let decision = |backup: &BackupInfo| {
        let mut reasons = reasons.remove(&backup.epoch).unwrap_or_default();
        reasons.extend(backup.held.then_some(Reason::Held));
        reasons.extend(policies.iter().all(|policy| policy.spec.name != backup.policy).then_some(Reason::NoPolicy));
        let BackupInfo { epoch, snapshot_time: time, totals, .. } = *backup;
        Decision { epoch, policy: backup.policy.clone(), time, bytes_uploaded: totals.bytes_uploaded, reasons }
    };
    backups.iter().map(decision).collect()
}

fn newest_first<'a>(backups: &'a [BackupInfo], policy: &PolicyTarget) -> Vec<&'a BackupInfo> {
    backups.iter().rev().filter(|backup| backup.policy == policy.spec.name).collect()
}

/// Returns the backups whose journals reach into the retention window, newest first. The window ends at the newest
/// backup rather than now, so that nothing expires while backups fail (docs/protocols/storage-cluster.md#cluster-time).
fn anchors(policy: &PolicyTarget, all: &[&BackupInfo]) -> Vec<Epoch> {
    let Some(newest) = all.first() else { return Vec::new() };
    let window = policy.spec.keep_journal.unwrap_or(KEEP_JOURNAL_DEFAULT);
    let recent = all.iter().take_while(|backup| backup.snapshot_time.plus(window) > newest.snapshot_time).count();
    // The journal of the backup before those leads up to them.
    all.iter().take(recent.max(1) + 1).map(|backup| backup.epoch).collect()
}

fn kept_by(policy: &PolicyTarget, all: &[&BackupInfo]) -> Vec<(Epoch, Reason)> {
    let (partial, complete): (Vec<&BackupInfo>, _) = all.iter().partition(|backup| !backup.unreadable.is_empty());
    let mut kept = Vec::new();
    let retention = policy.spec.retention;
    match schedule::time_zone(policy.spec.schedule.timezone.as_deref()) {
        Ok(zone) if policy.spec.has_retention_rules() => {
            let select = |backups: &[&BackupInfo]| -> Vec<(Epoch, Reason)> {
                let items: Vec<_> = backups.iter().map(|backup| (backup.snapshot_time, backup.circumstances)).collect();
                let selected =
                    backups.iter().map(|backup| backup.epoch).zip(schedule::keeping_rules(retention, &zone, &items));
                let names = selected.flat_map(|(epoch, names)| std::iter::repeat(epoch).zip(names));
                names.map(|(epoch, name)| (epoch, Reason::Rule(name))).collect()
            };
            // A partial backup never takes the place of a complete one.
            kept.extend(select(&complete));
            let is_partial = |epoch| partial.iter().any(|backup| backup.epoch == epoch);
            kept.extend(select(all).into_iter().filter(|(epoch, _)| is_partial(*epoch)));
        }
        _ => kept.extend(all.iter().map(|backup| (backup.epoch, Reason::NoRules))),
    }
    // Like the other rules, this one lets nothing expire while backups fail.
    let newest = complete.iter().find(|backup| !backup.circumstances.is_by_operator).or(complete.last());
    let end = newest.filter(|newest| !newest.circumstances.is_time_uncertain).map(|newest| newest.snapshot_time);
    for backup in all {
        let is_recent = |period| end.is_none_or(|end| backup.snapshot_time.plus(period) > end);
        if policy.protected_after.is_some_and(|time| backup.snapshot_time > time) {
            kept.push((backup.epoch, Reason::Minimum));
        } else if policy.spec.keep_within.is_some_and(is_recent) {
            kept.push((backup.epoch, Reason::Rule("keep-within")));
        }
    }
    if policy.spec.continuous.is_some() {
        kept.extend(anchors(policy, all).into_iter().map(|epoch| (epoch, Reason::Journal)));
    }
    let last_good = complete.first().map(|backup| backup.epoch);
    kept.extend(last_good.map(|epoch| (epoch, Reason::LastGood)));
    kept.extend(policy.target.base.filter(|base| Some(*base) != last_good).map(|epoch| (epoch, Reason::Base)));
    kept
}

#[cfg(test)]
mod tests {
    use types::{Lin, PolicyId, PolicySpec, Retention, SiteId, Target};

    use super::*;

    /// Takes one letter per daily backup, oldest first: complete, partial, held, or of another policy.
    fn kept(retention: Retention, history: &str) -> String {
        kept_within(retention, None, None, history)
    }

    /// Like [`kept`], with a minimum retention in days, and the last day that it no longer protects.
    fn kept_within(retention: Retention, days: Option<u64>, protected_after: Option<i64>, history: &str) -> String {
        let backup = |(day, letter): (u32, char)| BackupInfo {
            epoch: Epoch(day.into()),
            policy: if letter == 'o' { "other" } else { "nightly" }.into(),
            snapshot_time: Timestamp { seconds: i64::from(day) * 86_400, nanoseconds: 0 },
            unreadable: (letter == 'p').then_some(Lin(9)).into_iter().collect(),
            held: letter == 'h',
            ..BackupInfo::default()
        };
        let backups: Vec<_> = (1..).zip(history.chars()).map(backup).collect();
        let keep_within = days.map(|days| Duration::from_hours(24 * days));
        let protected_after = protected_after.map(|day| Timestamp { seconds: day * 86_400, nanoseconds: 0 });
        let spec = PolicySpec { retention, keep_within, ..PolicySpec::new("nightly", SiteId(1), &["/"]) };
        let target = Target { base: backups.last().map(|last| last.epoch), ..Target::default() };
        let policy = PolicyTarget { id: PolicyId(1), spec, target, minimum: None, protected_after };
        let decisions = decide(&backups, &[policy]);
        history.chars().zip(decisions).map(|(letter, decision)| if decision.is_kept() { letter } else { '.' }).collect()
    }

    #[test]
    fn minimum_retention_keeps_young_backups_and_those_near_the_newest() {
        let none = Retention::default();
        let last = Retention { last: 1, ..none };
        assert_eq!(kept_within(none, Some(3), Some(2), "ccccc"), "..ccc");
        assert_eq!(kept_within(none, Some(3), Some(90), "ccccc"), "..ccc", "backups have been failing");
        assert_eq!(kept_within(last, None, Some(1), "ccccc"), ".cccc", "the minimum was removed recently");
    }

    #[test]
    fn partial_backups_displace_no_complete_one() {
        let none = Retention::default();
        assert_eq!(kept(none, "cpcc"), "cpcc");
        assert_eq!(kept(Retention { last: 2, ..none }, "ohcpcc"), "oh..cc");
        assert_eq!(kept(Retention { last: 2, ..none }, "cccpppp"), ".cc..pp");
        assert_eq!(kept(Retention { daily: 1, ..none }, "ccppp"), ".c..p");
    }
}
