//! The alerts about policies, snapshot schedules, sites, and files that no policy covers.

use std::collections::VecDeque;

use control::StateError;
use namespace::{Failure, View};
use parking_lot::Mutex;
use types::problem::{Problem, Remedy, Span};
use types::{FileKind, Health, Lin, Revision, SiteId, Timestamp, text};
use wire::{AlertCode, ErrorCode, JobName, v1};

use crate::exposure::{Detail, ExposureCache};
use crate::ransomware::Findings;
use crate::scheduler::ScheduleStatus;
use crate::sites::promotion::{Owner, recorded_owner};
use crate::sites::upkeep::SiteUpkeep;
use crate::sites::{SiteHistory, SiteSpace, Verification};

/// Directory entries that the search for files in no policy reads. Beyond them, the counts are lower bounds.
const ENTRIES_MAX: usize = 2000;

/// Lets [`alerts`] read no file while none changes.
#[derive(Default)]
pub struct AlertCache {
    exposures: ExposureCache,
    uncovered: Mutex<Option<Uncovered>>,
}

/// The result of a search for files in no policy.
struct Uncovered {
    last_change: Revision,
    /// The paths of all policies.
    roots: Vec<String>,
    alert: Option<v1::Alert>,
}

impl AlertCache {
    fn uncovered_files(&self, view: &View) -> Result<Option<v1::Alert>, Failure> {
        // The files of a standby are those of the primary's backups.
        if matches!(view.role()?, Some(types::ClusterRole::Standby { .. } | types::ClusterRole::Testing { .. })) {
            return Ok(None);
        }
        let roots: Vec<_> = view.policies()?.into_iter().flat_map(|policy| policy.spec.definition.paths).collect();
        let last_change = view.last_change();
        let known =
            self.uncovered.lock().take().filter(|known| known.last_change == last_change && known.roots == roots);
        let alert = known.map_or_else(|| of_uncovered_files(view, &roots), |known| Ok(known.alert))?;
        *self.uncovered.lock() = Some(Uncovered { last_change, roots, alert: alert.clone() });
        Ok(alert)
    }
}

/// Returns the alerts at the wall clock time `now`. Blocks.
pub fn alerts(view: &View, now: Timestamp, cache: &AlertCache) -> Vec<v1::Alert> {
    [
        v1::Alert::of_check("schedules", of_schedules(view, now, cache)),
        v1::Alert::of_check("sites", of_sites(view)),
        v1::Alert::of_check("owners of sites", crate::sites::promotion::alerts(view)),
        v1::Alert::of_check("policies", of_policies(view)),
        v1::Alert::of_check("withdrawals", crate::withdrawals::alerts(view)),
        v1::Alert::of_check("ransomware", Findings::of(view).map(Findings::alerts)),
        v1::Alert::of_check("files in no policy", cache.uncovered_files(view)),
    ]
    .concat()
}

fn of_schedules(view: &View, now: Timestamp, cache: &AlertCache) -> Result<Vec<v1::Alert>, StateError> {
    let schedules = ScheduleStatus::all(view, now)?;
    let mut alerts: Vec<_> = schedules.iter().flat_map(of_schedule).collect();
    for site in view.sites()? {
        let mut failures = schedules.iter().flat_map(|status| &status.failed_sites).filter(|it| it.name == site.name);
        if failures.any(|failure| failure.cause() == Some(AlertCode::SiteUnreachable))
            || recorded_owner(view, &site)? == Owner::Unknown
        {
            alerts.push(ending_with_backup(unreachable(&site.name), view, site.id)?);
        }
    }
    match cache.exposures.exposures(view, now, Detail::Problems) {
        Ok(exposures) => alerts.extend(exposures.iter().filter_map(|exposure| of_exposure(exposure, &schedules))),
        // The other alerts must not depend on this one.
        Err(error) => {
            let summary = text!("The unprotected changes cannot be determined: {}.", Span::detail(error));
            alerts.push(AlertCode::ProtectionLagging.alert("", summary).with_remedies([Remedy::check_metadata()]));
        }
    }
    Ok(alerts)
}

/// The node lists this alert only while it has consequences.
fn unreachable(site: &str) -> v1::Alert {
    AlertCode::SiteUnreachable
        .alert(site, text!("Site {} could not be reached, or has refused access.", Span::site(site)))
}

/// Adds a backup to the remedies of an alert about a site, because only a backup shows that the site works again.
fn ending_with_backup(alert: v1::Alert, view: &View, site: SiteId) -> Result<v1::Alert, StateError> {
    let remedies = alert.typed_remedies().into_iter().chain(backups_to(view, site)?);
    Ok(alert.with_remedies(remedies))
}

/// Returns the remedies that start the active policies of a site.
fn backups_to(view: &View, site: SiteId) -> Result<Vec<Remedy>, StateError> {
    let policies = view.policies()?.into_iter();
    let active = policies.filter(|policy| policy.target(site).is_some() && !policy.spec.schedule.paused);
    Ok(active.map(|policy| Remedy::run_backup(policy.spec.name)).collect())
}

fn of_sites(view: &View) -> Result<Vec<v1::Alert>, StateError> {
    let mut alerts = SiteHistory::deletion_alerts(view)?;
    for site in view.sites()? {
        let history = SiteHistory::of(view, site.id)?;
        alerts.extend(history.object_lock_alert(&site));
        alerts.extend(history.lowering_alert(view));
        if site.state.kit_outdated {
            let summary = text!("The recovery kit of site {} has its former address.", Span::site(&site.name));
            alerts.push(AlertCode::KitOutdated.alert(&site.name, summary));
        }
        let space = SiteSpace::of(view, site.id)?;
        for alert in space.alerts(&site.name, history.next_purge) {
            alerts.push(if alert.is(AlertCode::SiteFull) { ending_with_backup(alert, view, site.id)? } else { alert });
        }
        let upkeep = SiteUpkeep::of(view, site.id)?;
        alerts.extend(upkeep.space_alerts(&site.name, history.has_object_lock));
        alerts.extend(upkeep.prune_alert(&site.name, &view.policies_at(site.id)?, view.state_time()));
        let verification = Verification::of(view, &site)?;
        // A recovery copies the record, but nothing checks the locks of a site that it has not adopted.
        if !site.is_read_only() {
            // Each commit makes the leader try again, which it otherwise does only after some minutes.
            let unextended = verification.lock_alert(&site.name);
            alerts.extend(unextended.map(|alert| ending_with_backup(alert, view, site.id)).transpose()?);
            alerts.extend(verification.protection_alert(&site.name, view.state_time(), backups_to(view, site.id)?));
        }
        let mut problems = verification.problems(&site.name);
        problems.extend(space.damage(&site.name));
        if !problems.is_empty() {
            let summary = text!("Site {}: {}.", Span::site(&site.name), Problem::join(problems.clone(), "; ").text);
            let is_only_unverified = problems.len() == 1 && verification.failure.is_some();
            let causes = Vec::from_iter(is_only_unverified.then(|| AlertCode::SiteUnreachable.key(&site.name)));
            alerts.push(v1::Alert { causes, ..AlertCode::SiteDamaged.alert(&site.name, summary).reporting(&problems) });
        }
    }
    Ok(alerts)
}

fn of_policies(view: &View) -> Result<Vec<v1::Alert>, StateError> {
    let mut alerts = Vec::new();
    for policy in view.policies()? {
        if policy.targets.iter().any(|target| target.released.is_some()) {
            let name = &policy.spec.name;
            let summary = text!(
                "The snapshot of the last backup of policy {} was deleted to free space. Its backups are intact.",
                Span::policy(name)
            );
            alerts.push(AlertCode::BaseReleased.alert(name, summary));
        }
    }
    for (policy, time) in view.falling_minimums()? {
        let summary = text!(
            "The minimum retention of policy {} will be shortened at {}.",
            Span::policy(&policy),
            Span::time(time)
        );
        alerts.push(AlertCode::ProtectionLowered.alert(&format!("policy {policy}"), summary));
    }
    Ok(alerts)
}

fn of_schedule(status: &ScheduleStatus) -> Vec<v1::Alert> {
    let name = &status.schedule.name;
    let named = if status.is_policy() {
        text!("Policy {}", Span::policy(name))
    } else {
        text!("Snapshot schedule {}", Span::schedule(name))
    };
    let code = match status.health {
        _ if !status.is_policy() => AlertCode::SnapshotsFailing,
        Health::Overdue => AlertCode::BackupOverdue,
        Health::Partial => AlertCode::BackupPartial,
        _ => AlertCode::BackupFailing,
    };
    let since = status.timing.overdue_since.filter(|_| status.health == Health::Overdue);
    // The sites explain an alert only if they explain all of it.
    let sites = status.failed_sites.iter().map(|site| Some(site.cause()?.key(&site.name)));
    let sites: Option<Vec<_>> = sites.collect();
    let causes = |is_explained: bool| sites.clone().filter(|_| is_explained).unwrap_or_default();
    let mut alerts = Vec::new();
    if let Some(problem) = &status.problem {
        let alert =
            code.alert(name, text!("{}: {}.", named.clone(), problem.text.clone())).since(since.map(Into::into));
        let alert = alert.reporting(std::slice::from_ref(problem));
        alerts.push(v1::Alert { causes: causes(status.health == Health::Failed), ..alert });
    }
    if !status.warnings.is_empty() {
        let alert = AlertCode::BackupWarning
            .alert(name, text!("{}: {}.", named, Problem::join(status.warnings.clone(), "; ").text))
            .with_remedies([Remedy::list_policy_jobs(name), Remedy::run_backup(name)])
            .reporting(&status.warnings);
        let is_of_sites = status.last_backup.as_ref().is_none_or(|job| job.totals.warnings.is_empty());
        alerts.push(v1::Alert { causes: causes(is_of_sites), ..alert });
    }
    alerts
}

fn of_exposure(exposure: &v1::Exposure, schedules: &[ScheduleStatus]) -> Option<v1::Alert> {
    let v1::Exposure { policy, site, .. } = exposure;
    let subject = format!("{policy} at {site}");
    let status = schedules.iter().find(|status| status.is_policy() && status.schedule.name == *policy);
    let is_paused = status.is_some_and(|status| status.schedule.spec.paused);
    // The other alerts advise a backup, which would lack the files that are still to be restored.
    if is_paused && (exposure.problem.is_none() || exposure.recovery_point.is_none()) {
        let alert = AlertCode::BackupWaiting.alert(&subject, text!("Policy {} is paused.", Span::policy(policy)));
        return Some(alert.with_remedies([Remedy::resume_policy(policy)]));
    }
    if let Some(problem) = exposure.problem.as_ref().map(Problem::from) {
        let summary = text!("Policy {} at site {}: {}.", Span::policy(policy), Span::site(site), problem.text.clone());
        // Only a journal that cannot be written or is behind may be held up by its site.
        let is_stalled = !matches!(ErrorCode::of(&problem), ErrorCode::Exposure | ErrorCode::Unreadable);
        let alert = AlertCode::ProtectionLagging.alert(&subject, summary);
        let alert = alert.preferring(is_stalled.then(|| Remedy::test_site(site))).reporting(&[problem]);
        let causes = [AlertCode::SiteUnreachable, AlertCode::SiteFull].into_iter().filter(|_| is_stalled);
        return Some(v1::Alert { causes: causes.map(|code| code.key(site)).collect(), ..alert });
    }
    let status = status?;
    let has_schedule = status.schedule.spec.expression.is_some();
    let summary = if exposure.recovery_point.is_none() {
        text!("Waiting for the first backup of policy {} at site {}.", Span::policy(policy), Span::site(site))
    } else if exposure.changed && !exposure.continuous && !has_schedule {
        // Such a policy is never overdue, however old its backup is.
        text!("Policy {} has changes that site {} lacks, and no schedule.", Span::policy(policy), Span::site(site))
    } else {
        return None;
    };
    let running = status.running_job().map(|job| Remedy::wait_for_job(JobName::backup(job)));
    let backup = running.unwrap_or_else(|| Remedy::run_backup(policy));
    let remedies = std::iter::once(backup).chain((!has_schedule).then(|| Remedy::schedule_policy(policy)));
    Some(AlertCode::BackupWaiting.alert(&subject, summary).with_remedies(remedies))
}

/// Reports the files outside the paths of all policies. Those that a policy excludes were left out on purpose.
fn of_uncovered_files(view: &View, roots: &[String]) -> Result<Option<v1::Alert>, Failure> {
    let is_root = |path: &str| roots.iter().any(|root| root.trim_end_matches('/') == path);
    let mut pending = VecDeque::from_iter((!is_root("")).then(|| (Lin::ROOT, String::new())));
    let mut budget = ENTRIES_MAX;
    let mut example = None;
    let mut directories = 0_u64;
    let mut files = 0_u64;
    let mut bytes = 0_u64;
    while budget > 0
        && let Some((directory, path)) = pending.pop_front()
    {
        for entry in view.read_directory(directory, None, budget)? {
            budget -= 1;
            let path = format!("{path}/{}", entry.name);
            if is_root(&path) {
                continue;
            }
            if entry.kind == FileKind::Directory {
                directories += 1;
                pending.push_back((entry.lin, path));
            } else {
                files += 1;
                bytes = bytes.saturating_add(view.attributes(entry.lin)?.size);
                example.get_or_insert(path);
            }
        }
    }
    let bound = if budget == 0 { "at least " } else { "" };
    let summary = match (example, pending.back()) {
        (None, None) => return Ok(None),
        _ if roots.is_empty() => text!("No backup policies: {} in no policy.", Span::bytes(view.usage().bytes)),
        (Some(example), _) => {
            text!(
                "Files in no policy: {}{}, with {}{}, such as {}.",
                bound,
                files,
                bound,
                Span::bytes(bytes),
                Span::path(example)
            )
        }
        // The directories that were not read may contain files.
        (None, Some((_, example))) => {
            text!("Directories in no policy: at least {}, such as {}.", directories, Span::path(example))
        }
    };
    let remedy = if roots.is_empty() { Remedy::protect_files() } else { Remedy::extend_policy() };
    Ok(Some(AlertCode::NoPolicy.alert("", summary).with_remedies([remedy])))
}
