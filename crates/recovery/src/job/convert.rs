//! The wire form of a job.

use wire::v1::{self, RestorePhase, restore_job};

use super::{Counts, Job, Scope, Source, Stage};

impl From<Job> for v1::RestoreJob {
    fn from(job: Job) -> Self {
        let (mut total, mut report) = (job.report.restored, job.report);
        total.add(job.queue.plan.unwrap_or_default().counts);
        report.add(&job.queue.report);
        report.restored.bytes = report.restored.bytes.saturating_add(job.queue.partial_bytes());
        let (phase, problem) = match job.stage {
            Stage::Prepare | Stage::Adopt => (RestorePhase::Preparing, job.problem),
            Stage::Copy(_) | Stage::Snapshot(_) => (RestorePhase::Copying, job.problem),
            Stage::Configure => (RestorePhase::Configuring, job.problem),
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
        }
    }
}

impl From<Scope> for restore_job::Scope {
    fn from(scope: Scope) -> Self {
        match scope {
            Scope::Cluster { adopt } => Self::Cluster(v1::RecoverCluster { adopt }),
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
