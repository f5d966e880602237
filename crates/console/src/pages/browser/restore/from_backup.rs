//! Starts the job that restores a path from a backup.

use std::time::Duration;

use client::{Client, ClientError};
use repo::RecoveryKit;
use runtime::Clock;
use types::{Epoch, SiteId};
use wire::v1::{self, start_restore_request};

use crate::pages::browser::location::Location;
use crate::{Page, PageError};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the job's ID. Without a kit, the nodes must hold the site's read key.
pub async fn start(
    page: &Page,
    (site, backup): (SiteId, Epoch),
    source: &Location,
    destination: &Location,
    kit: Option<RecoveryKit>,
) -> Result<u64, PageError> {
    let path = source.path().into();
    let destination = destination.path().into();
    let path = v1::RestorePath { backup: backup.0, path, destination, interval: None };
    let request = v1::StartRestoreRequest {
        site: Some(site.0),
        private_key: kit.map(|kit| kit.private.expose().to_vec()).unwrap_or_default().into(),
        scope: Some(start_restore_request::Scope::Path(path)),
        ..Default::default()
    };
    let client = page.client().await?;
    let mut job = client.start_restore(request.clone()).await?;
    if job.finished.is_some() {
        // That is an earlier, equal job that nobody has acknowledged. What it restored has been deleted since.
        client.acknowledge_restore(job.id).await?;
        job = client.start_restore(request).await?;
    }
    let id = job.id;
    let clock = page.clock().clone();
    let shutdown = page.app.tasks.shutdown();
    let work = async move {
        if let Some(Err(error)) = shutdown.unless_cancelled(acknowledge_end(&client, &clock, id)).await {
            tracing::info!(job = id, %error, "failed to acknowledge a restore job");
        }
    };
    super::run_in_background(page, Box::pin(work)).await;
    Ok(id)
}

/// Waits for a job and acknowledges it, so that an equal request does not mistake its result for its own.
async fn acknowledge_end(client: &Client, clock: &Clock, id: u64) -> Result<(), ClientError> {
    loop {
        let jobs = client.restores().await?;
        if !jobs.iter().any(|job| job.id == id && job.finished.is_none()) {
            return client.acknowledge_restore(id).await.map(drop);
        }
        clock.sleep(POLL_INTERVAL).await;
    }
}
