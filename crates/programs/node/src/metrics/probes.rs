//! Liveness and readiness for container orchestrators, which have no certificate for the gRPC health service.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::routing::get;
use http::StatusCode;

use crate::daemon::Daemon;

/// Longer than an election.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the routes `/livez` and `/readyz`. Liveness does not depend on other nodes, because a restart would not help.
pub fn routes(daemon: Arc<Daemon>) -> Router {
    let live = || std::future::ready("live\n");
    let ready = move || readiness(Arc::clone(&daemon));
    Router::new().route("/livez", get(live)).route("/readyz", get(ready))
}

/// A node is ready if it can serve a linearizable read, for which it must reach a quorum and have caught up.
async fn readiness(daemon: Arc<Daemon>) -> (StatusCode, &'static str) {
    let is_serving = *daemon.serving.borrow();
    let Some(member) = daemon.started_member().filter(|_| is_serving) else {
        return (StatusCode::SERVICE_UNAVAILABLE, "starting, stopping or not a member of a cluster\n");
    };
    let reading = member.state.latest();
    let has_read = matches!(daemon.platform.clock.timeout(READ_TIMEOUT, reading).await, Ok(Ok(_)));
    if has_read {
        (StatusCode::OK, "ready\n")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "no quorum, or catching up\n")
    }
}
