//! The wire form of a job.

use wire::v1::{self, RestorePhase, restore_job};

use super::report::ARCHIVED_MAX;
use super::{Counts, Job, Scope, Source, Stage};

impl From<Job> for v1::RestoreJob {
    fn from(job: Job) -> Self {
        let (incomplete, waiting) = (job.is_incomplete(), job.problem.clone().or_else(|| thaw_advice(&job)));
        let (mut total, mut report) = (job.report.restored, job.report);
        total.add(job.queue.plan.unwrap_or_default().counts);
        report.add(&job.queue.report);
        report.restored.bytes = report.restored.bytes.saturating_add(job.queue.partial_bytes());
        let (phase, problem) = match job.stage {
            Stage::Prepare | Stage::Adopt => (RestorePhase::Preparing, waiting),
            Stage::Copy(_) | Stage::Snapshot(_) => (RestorePhase::Copying, waiting),
            Stage::Configure => (RestorePhase::Configuring, waiting),
            Stage::RecallFiles | Stage::RecallRest => (RestorePhase::Recalling, waiting),
            Stage::Finished => (RestorePhase::Finished, None),
            Stage::Failed(reason) => (RestorePhase::Failed, Some(reason)),
            Stage::Cancelled => (RestorePhase::Cancelled, None),
        };
        let source = |Source { policy, epoch, time, .. }| v1::RestoreSource {
            policy,
            backup: epoch.0,
            interval: time.map(Into::into),
        };
        Self {
            id: job.id,
            url: job.site.url,
            scope: Some(job.scope.into()),
            phase: phase.into(),
            problem: problem.unwrap_or_default(),
            sources: job.sources.into_iter().map(source).collect(),
            restored: Some(report.restored.into()),
            total: Some(total.into()),
            failed: report.failed,
            damaged: report.damaged,
            failures: report.failures,
            warnings: job.warnings,
            bytes_by_node: job.bytes_by_node,
            generation: job.site.generation.0,
            started: Some(job.started.into()),
            finished: job.finished.map(Into::into),
            unreadable: report.unreadable,
            archived_objects: job.archived.into_iter().collect(),
            tiered_bytes: 0,
            configuration_time: job.configuration_time.map(Into::into),
            incomplete,
        }
    }
}

fn thaw_advice(job: &Job) -> Option<String> {
    let what = match job.archived.len() {
        0 => return None,
        ARCHIVED_MAX.. => "everything below objects/".to_owned(),
        _ => "those that `holdfast restore-job wait` lists".to_owned(),
    };
    Some(format!("files are waiting for archived objects: thaw {what} (S3 restore-object, Azure rehydration)"))
}

impl From<Scope> for restore_job::Scope {
    fn from(scope: Scope) -> Self {
        match scope {
            Scope::Cluster { adopt, instant, at } => {
                Self::Cluster(v1::RecoverCluster { adopt, instant, at: at.map(Into::into), has_kit: false })
            }
            Scope::Path { backup, interval, path, destination, .. } => {
                Self::Path(v1::RestorePath { backup: backup.0, interval: interval.map(Into::into), path, destination })
            }
        }
    }
}

impl From<Counts> for v1::RestoreCounts {
    fn from(Counts { directories, files, symlinks, special_files, hard_links, bytes }: Counts) -> Self {
        Self { directories, files, symlinks, special_files, hard_links, bytes }
    }
}
