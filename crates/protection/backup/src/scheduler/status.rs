//! The one assessment of a schedule that alerts, metrics and the API all report.

use std::collections::BTreeMap;

use control::StateError;
use namespace::{Destination, Destinations, View};
use policy::schedule::Timing;
use types::problem::{Problem, Remedy, Span};
use types::{Health, Job, JobPhase, Schedule, ScheduledTask, TargetId, Timestamp, text};
use wire::{AlertCode, ErrorCode, JobName, Numbered as _, v1};

/// The status of a policy or snapshot schedule.
pub struct ScheduleStatus {
    /// Its settings and state.
    pub schedule: Schedule,
    /// Its deadlines.
    pub timing: Timing,
    /// Whether it needs attention.
    pub health: Health,
    /// The reason, if it does.
    pub problem: Option<Problem>,
    /// The job that committed the policy's newest backup.
    pub last_backup: Option<Job>,
    /// Findings that do not affect the health.
    pub warnings: Vec<Problem>,
    /// The sites at which the policy's last job has failed.
    pub(crate) failed_sites: Vec<FailedSite>,
}

/// A site at which the last job of a policy has failed.
pub(crate) struct FailedSite {
    pub name: String,
    /// The job's error.
    pub reason: Problem,
}

impl ScheduleStatus {
    /// Assesses all schedules at the wall clock time `now`.
    pub fn all(view: &View, now: Timestamp) -> Result<Vec<Self>, StateError> {
        let settings = view.snapshot_schedules()?.into_iter();
        let paths: BTreeMap<_, _> = settings.filter_map(|settings| Some((settings.name, settings.path?))).collect();
        let status = |schedule: Schedule| {
            let path = paths
                .get(&schedule.name)
                .filter(|_| !schedule.spec.paused && matches!(schedule.task, ScheduledTask::Snapshot(_)));
            let missing = path.map_or(Ok(None), |path| missing_directory(view, path))?;
            Self::of(view, schedule, missing, now)
        };
        view.schedules()?.into_iter().map(status).collect()
    }

    /// `missing` is set for a snapshot schedule whose directory has gone.
    fn of(view: &View, schedule: Schedule, missing: Option<Problem>, now: Timestamp) -> Result<Self, StateError> {
        let (timing, mut blocked) = match Timing::of(&schedule.spec, &schedule.state, now) {
            Ok(timing) => (timing, missing),
            Err(error) => (Timing::default(), Some(error.explain().or_code(ErrorCode::InvalidSetting))),
        };
        let mut last_backup = None;
        let mut shortfall = None;
        let mut cause = "";
        let mut warnings = Vec::new();
        let mut failed_sites = Vec::new();
        if let ScheduledTask::Backup { policy, .. } = schedule.task {
            let destinations = view.destinations(policy)?;
            let mut running = destinations.all.iter().filter(|to| to.target.open_job.is_some());
            if running.any(|to| to.site.settings.bandwidth_limit.is_some()) {
                cause = "; a backup is running under its site's bandwidth limit";
            }
            (blocked, shortfall) = (blocked.or(blocker(&destinations)), too_few_sites(&destinations));
            if let Some(newest) = destinations.policy.newest() {
                let target = TargetId { policy, site: newest.site };
                last_backup = view.last_job(target, |job| Some(job.snapshot) == newest.last_snapshot())?;
            }
            warnings = last_backup.as_ref().map(|job| job.totals.warnings.clone()).unwrap_or_default();
            failed_sites = FailedSite::all(view, &destinations)?;
            // The other sites have made up for them.
            if schedule.state.failure.is_none() && destinations.all.len() > 1 {
                let warning = |site: &FailedSite| {
                    site.reason.clone().context(text!("site {} did not take its last copy", Span::site(&site.name)))
                };
                warnings.extend(failed_sites.iter().map(warning));
            }
        }
        let failure = schedule.state.failure.as_ref();
        let partial = last_backup.as_ref().filter(|job| job.is_partial()).map(|job| {
            ErrorCode::PartialBackup
                .problem(text!("backup {} lacks unreadable files", Span::value(job.epoch)))
                .remedy(Remedy::show_job(JobName::backup(job.id)))
        });
        let overdue = timing.overdue_since.map(|slot| {
            ErrorCode::Overdue
                .problem(text!("the run due at {} has not completed{}", Span::time(slot), cause))
                .remedy(Remedy::list_jobs())
        });
        let by_severity = [
            (Health::Blocked, blocked),
            (Health::Degraded, shortfall),
            (
                Health::Failed,
                failure.map(|failure| failure.reason.clone().context(text!("failed at {}", Span::time(failure.at)))),
            ),
            (Health::Overdue, overdue),
            (Health::Partial, partial),
        ];
        let (health, problem) = by_severity.into_iter().find(|(_, why)| why.is_some()).unwrap_or((Health::Ok, None));
        Ok(Self { schedule, timing, health, problem, last_backup, warnings, failed_sites })
    }

    /// Returns the number of failures since the last success.
    pub fn consecutive_failures(&self) -> u32 {
        self.schedule.state.failure.as_ref().map_or(0, |failure| failure.count)
    }

    /// Returns whether this is a backup policy rather than a snapshot schedule.
    pub const fn is_policy(&self) -> bool {
        matches!(self.schedule.task, ScheduledTask::Backup { .. })
    }

    /// Returns the policy's running job.
    pub const fn running_job(&self) -> Option<types::JobId> {
        match self.schedule.task {
            ScheduledTask::Backup { running, .. } => running,
            ScheduledTask::Snapshot(_) => None,
        }
    }
}

fn missing_directory(view: &View, path: &str) -> Result<Option<Problem>, StateError> {
    match view.resolve_directory(path.as_bytes()) {
        Err(namespace::Failure::Rejected(_)) => Ok(Some(ErrorCode::NoDirectory.problem(text!(
            "there is no directory at {}, so no snapshot is taken and none expires: restore it, or change or delete the schedule",
            Span::path(path)
        )))),
        found => Ok(found.map(|_| None)?),
    }
}

/// Returns what an administrator must do before a policy can run.
fn blocker(destinations: &Destinations) -> Option<Problem> {
    match destinations.all.as_slice() {
        _ if !destinations.eligible().is_empty() => None,
        [Destination { site, .. }] if !site.state.kit_exported && !site.awaits_adoption() => Some(
            ErrorCode::NoRecoveryKit
                .problem("backups wait for the recovery kit to be exported")
                .remedy(Remedy::save_kit(&site.name)),
        ),
        _ => too_few_sites(destinations),
    }
}

fn too_few_sites(destinations: &Destinations) -> Option<Problem> {
    Some(destinations.shortfall()?.or_code(ErrorCode::TooFewSites))
}

impl FailedSite {
    fn all(view: &View, destinations: &Destinations) -> Result<Vec<Self>, StateError> {
        let mut failed = Vec::new();
        for Destination { site, .. } in &destinations.all {
            let last = view.last_job(TargetId { policy: destinations.policy.id, site: site.id }, Job::is_finished)?;
            if let Some(Job { phase: JobPhase::Failed(reason), .. }) = last {
                failed.push(Self { name: site.name.clone(), reason });
            }
        }
        Ok(failed)
    }

    /// Returns the kind of alert about the site that explains the failure.
    pub fn cause(&self) -> Option<AlertCode> {
        match ErrorCode::of(&self.reason) {
            ErrorCode::SiteFull => Some(AlertCode::SiteFull),
            ErrorCode::SiteUnusable => Some(AlertCode::SiteUnreachable),
            _ => None,
        }
    }
}

impl From<ScheduleStatus> for v1::ScheduleStatus {
    fn from(status: ScheduleStatus) -> Self {
        Self {
            health: status.health.number(),
            last_success: status.schedule.state.last_success.map(Into::into),
            next_run: status.timing.next_run.map(Into::into),
            consecutive_failures: status.consecutive_failures(),
            running_job: status.running_job().map(|job| job.0),
            problem: status.problem.map(Into::into),
            warnings: status.warnings.into_iter().map(Into::into).collect(),
            name: status.schedule.name,
            schedule: Some(status.schedule.spec.into()),
        }
    }
}
