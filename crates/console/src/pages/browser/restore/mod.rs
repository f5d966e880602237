//! Restores a path from a snapshot or a backup, and shows the progress.
//!
//! The cluster runs a restore from a backup as a job. One from a snapshot runs in this process, because it only clones
//! files. Both are described by a [`RestoreJob`](wire::v1::RestoreJob).

mod form;
mod from_backup;
mod from_snapshot;
mod progress;

use std::sync::Arc;
use std::time::Duration;

use axum::routing::{get, post};
use axum::{Extension, Router};
use futures::channel::oneshot;
use futures::future::BoxFuture;
use runtime::OnError;

use self::from_snapshot::SnapshotRestores;
use crate::{App, Page};

/// A restore that ends within this time is shown with its result at once.
const BRIEF: Duration = Duration::from_secs(2);

pub fn routes() -> Router<App> {
    Router::new()
        .route("/restores", get(progress::list))
        .route("/restores/new", get(form::show).post(form::submit))
        .route("/restores/{kind}/{id}", get(progress::show))
        .route("/restores/{kind}/{id}/cancel", post(progress::cancel))
        .layer(Extension(Arc::<SnapshotRestores>::default()))
}

/// Runs `work` in the background, where it outlives the request, and waits briefly for it.
async fn run_in_background(page: &Page, work: BoxFuture<'static, ()>) {
    let (sender, ended) = oneshot::channel::<()>();
    page.app.tasks.spawn("restore", OnError::Log, async move {
        work.await;
        drop(sender);
    });
    let _still_running = page.clock().timeout(BRIEF, ended).await;
}
