//! Starts the verifications that are due, on the leader, and exports their results as metrics, on every node.

use std::time::Duration;

use control::{StateError, Task, TaskRunner};
use namespace::View;
use runtime::{Clock, Metrics};
use types::Site;
use wire::Failure;

use super::Verify;
use crate::Maintainer;
use crate::metrics::{Definition, Gauges};
use crate::sites::Verification;
use crate::sites::verification::RETRY_DELAY;

/// How often the records are read.
const INTERVAL: Duration = Duration::from_secs(2);
/// How long a verification waits for a disk that is away. Then it fails, since the disk may be lost.
const ABSENCE_MAX: Duration = Duration::from_hours(35 * 24);

/// Exported as `repository_NAME{site}`.
const GAUGES: [Definition<Verification>; 9] = [
    ("healthy", "1 unless a verification or drill failed or left damage", |of| Some(of.problems().is_empty().into())),
    ("lost_objects", "Missing or corrupt data objects that backups reference", |of| of.lost.len().try_into().ok()),
    ("damaged_files", "Files that some backup cannot restore", |of| of.damaged_files_total.try_into().ok()),
    ("verified_timestamp_seconds", "Unix time of the last verification", |of| Some(of.verified.as_ref()?.time.seconds)),
    ("data_read_timestamp_seconds", "Unix time since which all data has been read", |of| {
        Some(of.data_read.as_ref()?.time.seconds)
    }),
    ("drill_passed", "1 if the last restore drill passed", |of| Some(of.drill.as_ref()?.failure.is_none().into())),
    ("drill_timestamp_seconds", "Unix time of the last restore drill", |of| Some(of.drill.as_ref()?.time.seconds)),
    ("drills_passed", "Restore drills that have passed", |of| of.drills_passed.try_into().ok()),
    ("drills_failed", "Restore drills that have failed", |of| of.drills_failed.try_into().ok()),
];

struct VerificationTask {
    maintainer: Maintainer,
    gauges: Gauges<Verification>,
}

impl Task for VerificationTask {
    type Error = Failure;

    async fn step(&mut self, _: &Clock) -> Result<Duration, Failure> {
        let with_record = |view: &View, site| Verification::of(view, &site).map(|record| (site, record));
        let read = move |view: View| -> Result<Vec<_>, StateError> {
            view.sites()?.into_iter().map(|site| Ok(with_record(&view, site)?)).collect()
        };
        let records = self.maintainer.context.state.read_local(read).await?;
        self.gauges.set(&records.iter().map(|(site, record)| (vec![("site", site.name.clone())], record)).collect());
        self.maintainer.start_due(records).await?;
        Ok(INTERVAL)
    }
}

impl Maintainer {
    /// Starts the background task of verification.
    pub fn schedule_verifications(self, runner: &TaskRunner, metrics: &Metrics) {
        let gauges = Gauges::new(metrics, "repository", &GAUGES);
        runner.spawn("verification", VerificationTask { maintainer: self, gauges });
    }

    async fn start_due(&self, records: Vec<(Site, Verification)>) -> Result<(), Failure> {
        for (site, record) in records {
            let now = self.context.now();
            if !self.context.state.is_leader() || site.state.head.is_none() || site.is_read_only() {
                continue;
            }
            // A later time comes from a clock that was ahead.
            let latest_due = now.plus(record.period()).plus(namespace::TIME_SLACK);
            if record.first_seen.is_none() {
                Verification::update(&self.context, &site, |record| record.first_seen = Some(now)).await?;
            } else if record.next_run().is_some_and(|due| due <= now || due > latest_due) {
                if record.next_run().is_some_and(|due| now < due.plus(ABSENCE_MAX)) && self.is_away(&site).await {
                    continue;
                }
                let job = Verify::new(&site, record.scheduled_read(now));
                self.context.jobs().start_scheduled(&job, record.period().min(RETRY_DELAY)).await?;
            }
        }
        Ok(())
    }
}
