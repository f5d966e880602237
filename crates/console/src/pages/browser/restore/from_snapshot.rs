//! The restores from snapshots that this process runs. A restart stops and forgets them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use client::{ClientError, FilePath, Restored, Session};
use parking_lot::Mutex;
use types::SnapshotId;
use wire::v1::{self, RestoreJob, RestorePhase, restore_job};

use crate::pages::browser::listing::Listing;
use crate::pages::browser::location::Location;
use crate::{Page, PageError};

const RUNNING_MAX: usize = 4;
const LISTED_MAX: usize = 20;
/// How long a shutdown waits to release the snapshot. A session that is not closed expires.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Running and recent restores, by ID. The `url` of each describes its snapshot.
#[derive(Default)]
pub struct SnapshotRestores(Mutex<BTreeMap<u64, RestoreJob>>);

impl SnapshotRestores {
    pub fn list(&self) -> Vec<RestoreJob> {
        self.0.lock().values().cloned().collect()
    }

    /// Stops a restore after its current step.
    pub fn cancel(&self, id: u64) {
        if let Some(job) = self.0.lock().get_mut(&id).filter(|job| job.finished.is_none()) {
            job.set_phase(RestorePhase::Cancelled);
        }
    }

    /// Starts a restore and returns its ID.
    pub async fn start(
        self: &Arc<Self>,
        page: &Page,
        snapshot: SnapshotId,
        source: &Location,
        destination: &Location,
    ) -> Result<u64, PageError> {
        let version = Listing::read(page, source, &[], 0).await?.version;
        let from = source.file_path()?;
        let to = destination.file_path()?;
        let client = page.client().await?;
        let path = source.path().into();
        let destination = destination.path().into();
        let id = self.insert(RestoreJob {
            url: version.map(|version| version.label).unwrap_or_default(),
            scope: Some(restore_job::Scope::Path(v1::RestorePath { path, destination, ..Default::default() })),
            phase: RestorePhase::Copying.into(),
            started: Some(now(page)),
            ..Default::default()
        })?;
        let restores = Arc::clone(self);
        let owner = page.clone();
        let work = async move {
            let result = match client.open_session("console").await {
                Ok(session) => {
                    let shutdown = owner.app.tasks.shutdown();
                    let run = restores.run(id, &session, snapshot, &from, &to);
                    let result = shutdown.unless_cancelled(Box::pin(run)).await;
                    let limit = if result.is_some() { Duration::MAX } else { CLOSE_TIMEOUT };
                    let _ = owner.clock().timeout(limit, session.close()).await;
                    result.unwrap_or(Err(ClientError::Interrupted))
                }
                Err(error) => Err(error),
            };
            restores.finish(id, result, now(&owner));
        };
        super::run_in_background(page, Box::pin(work)).await;
        Ok(id)
    }

    fn insert(&self, job: RestoreJob) -> Result<u64, PageError> {
        let mut jobs = self.0.lock();
        if jobs.values().filter(|job| job.finished.is_none()).count() >= RUNNING_MAX {
            let message = format!("{RUNNING_MAX} restores from snapshots are running: wait for one, or cancel it.");
            return Err(PageError::new(StatusCode::CONFLICT, message));
        }
        let id = jobs.last_key_value().map_or(1, |(newest, _)| newest + 1);
        let oldest = jobs.values().find(|job| job.finished.is_some()).map(|job| job.id);
        if let Some(oldest) = oldest.filter(|_| jobs.len() >= LISTED_MAX) {
            jobs.remove(&oldest);
        }
        jobs.insert(id, RestoreJob { id, ..job });
        Ok(id)
    }

    /// Returns the phase in which the restore has ended.
    async fn run(
        &self,
        id: u64,
        session: &Session,
        snapshot: SnapshotId,
        source: &FilePath,
        destination: &FilePath,
    ) -> Result<RestorePhase, ClientError> {
        let mut restore = Box::pin(session.restore_from_snapshot(snapshot, source, destination)).await?;
        loop {
            let has_more = Box::pin(restore.step()).await;
            let is_cancelled = self.report(id, restore.restored().clone());
            match (has_more?, is_cancelled) {
                (false, _) => return Ok(RestorePhase::Finished),
                (true, true) => return Ok(RestorePhase::Cancelled),
                (true, false) => {}
            }
        }
    }

    /// Records the progress, and returns whether the restore should stop.
    fn report(&self, id: u64, Restored { counts, failed, failures }: Restored) -> bool {
        let mut jobs = self.0.lock();
        let Some(job) = jobs.get_mut(&id) else { return true };
        (job.restored, job.failed, job.failures) = (Some(counts), failed, failures);
        job.phase() == RestorePhase::Cancelled
    }

    fn finish(&self, id: u64, result: Result<RestorePhase, ClientError>, now: v1::Timestamp) {
        if let Some(job) = self.0.lock().get_mut(&id) {
            job.problem = result.as_ref().err().map(ToString::to_string).unwrap_or_default();
            job.set_phase(result.unwrap_or(RestorePhase::Failed));
            job.finished = Some(now);
        }
    }
}

fn now(page: &Page) -> v1::Timestamp {
    v1::Timestamp { seconds: page.now(), nanos: 0 }
}
