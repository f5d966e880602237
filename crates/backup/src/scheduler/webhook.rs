//! Notifies webhooks when the health of a schedule changes.
//!
//! Delivery is at least once: a notification is recorded in the replicated state only after the receiver has accepted
//! it, and whichever node leads retries until then.

use std::time::Duration;

use control::{StateError, wall_time};
use futures::future::join_all;
use policy::schedule::utc;
use reqwest::header::CONTENT_TYPE;
use reqwest::redirect;
use serde_json::{Value, json};
use types::{Health, ScheduleOperation, Timestamp};

use super::{ScheduleStatus, Scheduler};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// An unresolved alert is repeated at this interval.
const REPEAT_INTERVAL: Duration = Duration::from_hours(24);

impl Scheduler {
    /// Sends the pending notifications, if this node is the leader.
    pub(super) async fn notify(&self) -> Result<(), StateError> {
        if !self.state.is_leader() {
            return Ok(());
        }
        let all = self.read(ScheduleStatus::all).await?;
        let now = wall_time(&self.clock);
        let is_pending = |status: &&ScheduleStatus| {
            status.is_unreported() || status.schedule.state.alert.is_some_and(|(_, at)| now >= at.plus(REPEAT_INTERVAL))
        };
        join_all(all.iter().filter(is_pending).map(|status| self.deliver(status, now))).await.into_iter().collect()
    }

    async fn deliver(&self, status: &ScheduleStatus, now: Timestamp) -> Result<(), StateError> {
        let Some(url) = &status.schedule.spec.webhook else { return Ok(()) };
        if let Err(error) = post(url, &self.payload(status, now)).await {
            tracing::warn!(schedule = status.schedule.name, error, "webhook delivery failed; retrying");
            self.clock.sleep(RETRY_DELAY).await;
            return Ok(());
        }
        self.propose(ScheduleOperation::Notified { schedule: status.schedule.id, health: status.health }).await
    }

    /// The request body. `text` is the field that Slack-compatible receivers display.
    fn payload(&self, status: &ScheduleStatus, now: Timestamp) -> Value {
        let kind = if status.is_policy() { "policy" } else { "snapshot_schedule" };
        let name = &status.schedule.name;
        let time = |time| utc(time).to_string();
        json!({
            "event": if status.health == Health::Ok { "recovered" } else { status.health.name() },
            "cluster": self.cluster.to_string(),
            "kind": kind,
            "name": name,
            "time": time(now),
            "problem": status.problem,
            "consecutive_failures": status.consecutive_failures(),
            "last_success": status.schedule.state.last_success.map(time),
            "next_run": status.timing.next_run.map(time),
            "text": format!("Holdfast {kind} {name}: {}", status.problem.as_deref().unwrap_or("recovered")),
        })
    }
}

async fn post(url: &str, body: &Value) -> Result<(), String> {
    let send = async {
        // Fails only if a provider is installed already.
        let _ = rustls::crypto::ring::default_provider().install_default();
        // A redirect would turn the POST into a GET, whose success means nothing.
        let client = reqwest::Client::builder().timeout(REQUEST_TIMEOUT).redirect(redirect::Policy::none());
        // Building a client reads the system's root certificates.
        let client = runtime::blocking(|| client.build()).await?;
        client.post(url).header(CONTENT_TYPE, "application/json").body(body.to_string()).send().await
    };
    match send.await {
        Ok(response) if response.status().is_success() => Ok(()),
        Ok(response) => Err(format!("HTTP status {}", response.status())),
        // The URL may contain a token.
        Err(error) => Err(runtime::error_chain(&error.without_url())),
    }
}
